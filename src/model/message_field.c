#include "model/message_field.h"

#include "model/subscription.h"

static msg_value json(const char *text) {
  msg_value v = msg_value_text(text);
  v.json = text != NULL;
  return v;
}

/* Zero, or "never", is how a message says that it has none. */
static msg_value time_or_null(int64_t ms) {
  return ms == 0 || ms == MSG_NEVER ? (msg_value){0} : msg_value_int(ms);
}

static msg_value value_of(const msg_message *m) {
  msg_value v = m->value;
  v.owned = false;
  return v;
}

msg_value msg_message_field(const msg_message *m, enum msg_field f) {
  switch (f) {
  case MSG_FIELD_TOPIC: return msg_value_text(m->topic);
  case MSG_FIELD_VALUE: return value_of(m);
  case MSG_FIELD_MSG: return msg_value_text(m->msg);
  case MSG_FIELD_MAP: return json(m->map);
  case MSG_FIELD_ADDITIONAL: return json(m->additional);
  case MSG_FIELD_EXTRA: return json(m->extra);
  case MSG_FIELD_SENDER: return msg_value_text(m->sender);
  case MSG_FIELD_SENDER_HOST: return msg_value_text(m->sender_host);
  case MSG_FIELD_PROCESSED_BY: return json(m->processed_by);
  case MSG_FIELD_EXCLUSIVE: return msg_value_int(m->exclusive);
  case MSG_FIELD_PRIORITY: return msg_value_int(m->priority);
  case MSG_FIELD_TIMESTAMP: return msg_value_int(m->timestamp_ms);
  case MSG_FIELD_TTL: return msg_value_int(m->timing_out ? m->ttl_ms : 0); /* Morphium: 0 */
  case MSG_FIELD_TIMING_OUT: return msg_value_int(m->timing_out);
  case MSG_FIELD_DELETE_AT: return time_or_null(m->delete_at_ms);
  case MSG_FIELD_DELETE_AFTER_PROCESSING: return msg_value_int(m->delete_after_processing);
  case MSG_FIELD_DELETE_AFTER_PROCESSING_TIME: return msg_value_int(m->delete_after_processing_ms);
  case MSG_FIELD_DELIVER_AT: return msg_value_int(m->deliver_at_ms);
  case MSG_FIELD_KEY: return msg_value_text(m->key);
  case MSG_FIELD_GROUP: return msg_value_text(m->group);
  case MSG_FIELD_STATE: return msg_value_text(msg_state_name(m->state));
  case MSG_FIELD_ATTEMPTS: return msg_value_int(m->attempts);
  case MSG_FIELD_REASON: return msg_value_text(m->reason);
  case MSG_FIELD_OWNER: return msg_value_text(m->owner);
  case MSG_FIELD_TOKEN: return msg_value_text(m->token[0] ? m->token : NULL);
  case MSG_FIELD_SINCE: return time_or_null(m->since_ms);
  case MSG_FIELD_UNTIL: return time_or_null(m->until_ms);
  case MSG_FIELD_SEQ: return time_or_null(m->seq);
  case MSG_FIELD_EVENT_ID:
    return msg_job_event_topic(m) ? (msg_value){.type = MSG_TEXT, .p = m->key, .n = MSG_OID_HEX}
                                  : (msg_value){0};
  case MSG_FIELD_EVENT_TOPIC: return msg_value_text(msg_job_event_topic(m));
  default: return (msg_value){0};
  }
}
