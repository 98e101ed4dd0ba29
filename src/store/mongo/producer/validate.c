#include "store/mongo/producer/validate.h"

#include <string.h>

#include "base/str.h"
#include "model/subscription.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/format/document.h"

static int check_utf8(const char *field, const char *text, msg_err *err) {
  if (!text || msg_utf8_valid(text, strlen(text)))
    return MSG_OK;
  return msg_err_set(err, MSG_INVALID, "%s '%s' is not valid UTF-8: encode it as UTF-8", field,
                     msg_show(text).s);
}

static int check_document(const msg_message *m, msg_err *err) {
  /* A follower in a group has the largest document. */
  msg_mongo_standing standing = {.blocked = m->group != NULL, .turn = 1, .now_ms = m->timestamp_ms};
  bson_t doc = BSON_INITIALIZER;
  int rc = msg_mongo_document(m, &standing, &doc, err);
  bson_destroy(&doc);
  return rc;
}

/* A delayed message is checked against the collections that it goes to once it is due. */
static int check_destination(const msg_mongo_session *s, const msg_message *m, msg_err *err) {
  msg_mongo_places to = {0};
  int rc = msg_mongo_places_put(s, m, false, &to, err);
  for (size_t i = 0; rc == MSG_OK && i < to.n; i++)
    rc = msg_mongo_place_check_topic(s->store, to.at[i], m->topic, err);
  msg_mongo_places_clear(&to);
  return rc;
}

int msg_mongo_check_transactions(const msg_mongo_store *store, const msg_message *m, msg_err *err) {
  const char *option = m->part_of                        ? "part_of"
                       : m->wait_for                     ? "wait_for"
                       : m->replaces                     ? "on_duplicate 'replace'"
                       : m->keeps                        ? "on_duplicate 'keep'"
                       : msg_message_is_grouped_event(m) ? "the group of an event"
                                                         : NULL;
  if (!option || !store->cluster || store->replicated)
    return MSG_OK;
  return msg_err_set(err, MSG_UNSUPPORTED,
                     "send: %s needs transactions, which are not used on the PoppyDB at %s: use a "
                     "MongoDB replica set, which may have a single member",
                     option, store->hosts);
}

/* A Java node runs whatever is inserted into its lane, so no job can wait there for its turn. */
static int check_lane_group(const msg_mongo_session *s, const msg_message *m, msg_err *err) {
  if (!m->exclusive || !m->group || msg_mongo_goes(s->queue->layout, m, false) != MSG_MONGO_LANES)
    return MSG_OK;
  return msg_err_set(err, MSG_UNSUPPORTED,
                     "send: in layout '%s', a job for one recipient cannot have a group, because a "
                     "Java node would not wait for its turn: use a topic instead of the recipient",
                     s->queue->layout->name);
}

int msg_mongo_validate(msg_session *base, const msg_message *m, msg_err *err) {
  const msg_mongo_session *s = (const msg_mongo_session *)base;
  int rc = msg_mongo_check_transactions(s->store, m, err);
  if (rc == MSG_OK)
    rc = check_lane_group(s, m, err);
  /* The other texts are checked for every store when the options are read. */
  if (rc == MSG_OK)
    rc = check_utf8("reason", m->reason, err);
  if (rc == MSG_OK)
    rc = check_utf8("sender_host", m->sender_host, err);
  if (rc == MSG_OK)
    rc = check_document(m, err);
  return rc == MSG_OK ? check_destination(s, m, err) : rc;
}

int msg_mongo_validate_reason(msg_session *base, const char *reason, msg_err *err) {
  (void)base;
  if (strlen(reason) > MSG_MONGO_DOCUMENT_MAX)
    return msg_err_set(err, MSG_TOOBIG,
                       "reason has %zu bytes, MongoDB keeps at most %u: shorten it", strlen(reason),
                       (unsigned)MSG_MONGO_DOCUMENT_MAX);
  return check_utf8("reason", reason, err);
}
