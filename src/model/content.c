#include "model/content.h"

#include "model/rpc.h"

static uint64_t hash_field(const msg_message *m, unsigned fields, enum msg_field field) {
  const msg_value v = msg_message_field(m, field);
  return fields >> field & 1 ? msg_value_hash(&v) : 0;
}

msg_content_hashes msg_content_hash(const msg_message *m, unsigned fields) {
  return (msg_content_hashes){hash_field(m, fields, MSG_FIELD_TOPIC),
                              hash_field(m, fields, MSG_FIELD_VALUE),
                              hash_field(m, fields, MSG_FIELD_MAP)};
}

unsigned msg_content_hashed(msg_content_hashes hashes) {
  return (hashes.topic ? MSG_FIELD_BIT(TOPIC) : 0) | (hashes.value ? MSG_FIELD_BIT(VALUE) : 0) |
         (hashes.map ? MSG_FIELD_BIT(MAP) : 0);
}

bool msg_content_matches(const msg_message *m, msg_content_hashes hashes) {
  const msg_content_hashes own = msg_content_hash(m, msg_content_hashed(hashes));
  return own.topic == hashes.topic && own.value == hashes.value && own.map == hashes.map;
}

const char *msg_content_refusal(const msg_message *m, enum msg_field field) {
  if (!m->exclusive || !msg_oid_is_zero(&m->in_answer_to))
    return "it is a broadcast, a direct message or an answer, which others may have read already";
  if (field == MSG_FIELD_VALUE)
    return NULL;
  if (msg_rpc_is_call(m))
    return "it is a call, and its caller relies on its topic and its map";
  if (field == MSG_FIELD_MAP)
    return NULL;
  return m->group             ? "it has a group, which orders the jobs of one topic"
         : m->key             ? "it has a key, which is unique within one topic"
         : m->recipient_count ? "it has a recipient, who may not work on the other topic"
                              : NULL;
}

int msg_content_refuse_claimed(const msg_oid *id, msg_err *err) {
  return msg_err_set(err, MSG_MISUSE,
                     "update: a worker has taken job %s, so its value, map and topic cannot "
                     "change: wait for the attempt to end, or add AND state <> 'claimed'",
                     msg_oid_text(id).s);
}
