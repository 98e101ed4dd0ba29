#include "model/subscription.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "model/fields.h"

#define CELERY_BINDINGS_TOPIC "kombu.bindings"

void msg_subscription_decode(const char *record, const char *body, msg_subscription *out) {
  const char *open = strstr(record, " ["), *close = open ? strrchr(open, ']') : NULL;
  *out = (msg_subscription){.ttl_ms = msg_fields_int(body, "ttl_ms", MSG_NEVER),
                            .since_ms = msg_fields_int(body, "since", 0)};
  if (!close)
    return;
  snprintf(out->name, sizeof out->name, "%.*s", (int)(open - record), record);
  snprintf(out->pattern, sizeof out->pattern, "%.*s", (int)(close - open - 2), open + 2);
}

char *msg_subscription_record(const char *name, const char *pattern) {
  msg_str record = MSG_STR_INIT;
  msg_str_appendf(&record, "%s [%s]", name, pattern);
  return msg_str_take(&record);
}

char *msg_subscription_encode(const msg_subscription *subscription) {
  msg_str body = MSG_STR_INIT;
  msg_str_appendf(&body, "since=%lld", (long long)subscription->since_ms);
  if (subscription->ttl_ms != MSG_NEVER)
    msg_str_appendf(&body, " ttl_ms=%lld", (long long)subscription->ttl_ms);
  return msg_str_take(&body);
}

bool msg_topic_has_events(const char *topic) {
  return strcmp(topic, MSG_TOPIC_STATUS) != 0 && strcmp(topic, CELERY_BINDINGS_TOPIC) != 0 &&
         !msg_topic_is_cache_notice(topic);
}

/* A Java node's topic can be longer than MSG_TOPIC_MAX. */
char *msg_subscription_job_key(const msg_message *event) {
  size_t size = strlen(event->topic) + 1;
  char *key = msg_alloc(MSG_OID_HEX + 1 + size);
  if (!key)
    return NULL;
  msg_oid_hex(&event->id, key);
  key[MSG_OID_HEX] = ' ';
  memcpy(key + MSG_OID_HEX + 1, event->topic, size);
  return key;
}

const char *msg_job_event_topic(const msg_message *job) {
  const char *key = job->key;
  if (!job->exclusive || !key || strspn(key, "0123456789abcdef") != MSG_OID_HEX)
    return NULL;
  return key[MSG_OID_HEX] == ' ' && key[MSG_OID_HEX + 1] ? key + MSG_OID_HEX + 1 : NULL;
}

/* An event is dead only if another client has stored something that cannot be delivered. */
msg_message msg_subscription_job(const msg_message *event, char *key, char *name, int64_t ttl_ms) {
  const bool expires = ttl_ms != MSG_NEVER, dead = event->state == MSG_STATE_DEAD;
  const int64_t due_ms =
      event->deliver_at_ms > event->timestamp_ms ? event->deliver_at_ms : event->timestamp_ms;
  return (msg_message){.id = msg_oid_new(),
                       .topic = name,
                       .key = key,
                       .group = event->group,
                       .exclusive = true,
                       .value = event->value,
                       .msg = event->msg,
                       .map = event->map,
                       .additional = event->additional,
                       .extra = event->extra,
                       .priority = event->priority,
                       .sender = event->sender,
                       .sender_host = event->sender_host,
                       .timestamp_ms = event->timestamp_ms,
                       .deliver_at_ms = event->deliver_at_ms,
                       .timing_out = expires,
                       .ttl_ms = expires ? ttl_ms : 0,
                       .delete_at_ms = expires && !dead ? msg_clock_add(due_ms, ttl_ms) : MSG_NEVER,
                       .state = dead ? MSG_STATE_DEAD : MSG_STATE_READY,
                       .reason = dead ? event->reason : NULL};
}
