#include "ext/vtab/columns.h"

static const struct {
  const char *name, *type;
} EXTRA[MSG_COLUMN_COUNT] = {
    [MSG_COLUMN_OPTIONS] = {"options", ""},
    [MSG_COLUMN_NODE] = {"node", "TEXT"},
    [MSG_COLUMN_TTL_MS] = {"ttl_ms", "INTEGER"},
    [MSG_COLUMN_DELAY_MS] = {"delay_ms", "INTEGER"},
    [MSG_COLUMN_RECIPIENT] = {"recipient", "TEXT"},
    [MSG_COLUMN_ON_DUPLICATE] = {"on_duplicate", "TEXT"},
    [MSG_COLUMN_DELETE_AFTER_MS] = {"delete_after_processing_ms", "INTEGER"},
    [MSG_COLUMN_MAX_ATTEMPTS] = {"max_attempts", "INTEGER"},
    [MSG_COLUMN_PART_OF] = {"part_of", "TEXT"},
    [MSG_COLUMN_WAIT_FOR] = {"wait_for", "TEXT"},
    [MSG_COLUMN_ON_FAILURE] = {"on_failure", "TEXT"},
    [MSG_COLUMN_CALL_TIMEOUT_MS] = {"call_timeout_ms", "INTEGER"},
    [MSG_COLUMN_EXTRA] = {"extra", "TEXT"},
    [MSG_COLUMN_EVENT_ID] = {"event_id", "TEXT"},
    [MSG_COLUMN_EVENT_TOPIC] = {"event_topic", "TEXT"},
    [MSG_COLUMN_GROUP_SEQ] = {"group_seq", "INTEGER"},
};

const char *msg_column_name(int column) {
  return column < MSG_FIELD_COUNT ? msg_field_name((enum msg_field)column) : EXTRA[column].name;
}

const char *msg_column_type(int column) {
  return column < MSG_FIELD_COUNT ? msg_field_type((enum msg_field)column) : EXTRA[column].type;
}

msg_value msg_column_extra_value(const msg_opened *o, const msg_message *m, int column) {
  const msg_value null = {0};
  switch (column) {
  case MSG_COLUMN_NODE: return msg_value_text(msg_node_id(o->node));
  case MSG_COLUMN_TTL_MS: return m->timing_out ? msg_value_int(m->ttl_ms) : null;
  case MSG_COLUMN_MAX_ATTEMPTS: return m->max_attempts ? msg_value_int(m->max_attempts) : null;
  case MSG_COLUMN_PART_OF: return msg_value_text(m->part_of);
  case MSG_COLUMN_WAIT_FOR: return msg_value_text(m->wait_for);
  case MSG_COLUMN_ON_FAILURE:
    return m->wait_for ? msg_value_text(m->runs_on_failure ? "run" : "fail") : null;
  case MSG_COLUMN_RECIPIENT:
    return m->recipient_count == 1 ? msg_value_text(m->recipients[0]) : null;
  case MSG_COLUMN_DELETE_AFTER_MS:
    return m->delete_after_processing ? msg_value_int(m->delete_after_processing_ms) : null;
  case MSG_COLUMN_EXTRA: return msg_message_field(m, MSG_FIELD_EXTRA);
  case MSG_COLUMN_EVENT_ID: return msg_message_field(m, MSG_FIELD_EVENT_ID);
  case MSG_COLUMN_EVENT_TOPIC: return msg_message_field(m, MSG_FIELD_EVENT_TOPIC);
  case MSG_COLUMN_GROUP_SEQ: return m->group_seq ? msg_value_int(m->group_seq) : null;
  default: return null;
  }
}
