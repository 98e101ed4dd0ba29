#include "store/mongo/lifecycle/skipped.h"

#include <stdio.h>
#include <string.h>

#include "store/matches.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"

typedef struct scan {
  const msg_mongo_documents *envelopes;
  msg_matches *matches;
} scan;

typedef struct field_name {
  char s[MSG_NODE_MAX + MSG_PATTERN_MAX + 2];
} field_name;

static field_name field_of(const char *node, const char *pattern) {
  field_name name;
  snprintf(name.s, sizeof name.s, "%s\n%s", node, pattern);
  return name;
}

bool msg_mongo_was_skipped(const bson_t *envelope, const char *node, const char *pattern) {
  bson_iter_t it;
  return bson_iter_init_find(&it, envelope, field_of(node, pattern).s);
}

static int add_record(void *set, const bson_t *doc, msg_err *err) {
  const char *id = msg_mongo_get_text(doc, "_id"), *body = msg_mongo_get_text(doc, "body");
  if (!id || !body)
    return MSG_OK;
  msg_named_record record = {.name = id + strlen(MSG_MATCH_KIND "/"), .body = body};
  return msg_matches_add_record(set, &record, err);
}

/* The session's record operations would take a second client from the pool. */
static int read_matches(msg_mongo_session *s, msg_mongo_use *u, msg_matches **set, msg_err *err) {
  bson_t *filter = msg_mongo_record_range(&(msg_record_range){.kind = MSG_MATCH_KIND});
  int rc = msg_mongo_each(u, s->queue->records, "sweep", filter, NULL, add_record, set, err);
  bson_destroy(filter);
  return rc;
}

static int note_message(void *arg, const bson_t *doc, msg_err *err) {
  const scan *found = arg;
  msg_message m = MSG_MESSAGE_INIT;
  int rc = msg_mongo_message(doc, 0, true, &m, err);
  for (size_t i = 0; rc == MSG_OK && m.topic && i < found->envelopes->n; i++) {
    bson_t *envelope = found->envelopes->at[i];
    msg_oid id;
    if (!msg_mongo_get_oid(envelope, "_id", &id) || msg_oid_cmp(&id, &m.id) != 0)
      continue;
    for (size_t k = 0; k < found->matches->n; k++) {
      const msg_match *one = &found->matches->at[k];
      if (msg_pattern_match(one->topic, m.topic) && !msg_match_accepts(found->matches, one, &m))
        bson_append_null(envelope, field_of(one->node, msg_pattern_text(one->topic)).s, -1);
    }
  }
  msg_message_clear(&m);
  return rc;
}

int msg_mongo_note_skipped(msg_mongo_session *s, msg_mongo_use *u,
                           const msg_mongo_documents *envelopes, msg_err *err) {
  scan found = {.envelopes = envelopes};
  msg_mongo_ids ids = {0};
  bool loaded = false;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < envelopes->n; i++) {
    const bson_t *envelope = envelopes->at[i];
    const char *topic = msg_mongo_get_text(envelope, "topic");
    msg_oid id;
    if (!topic || msg_mongo_get_int(envelope, "exclusive", 0) ||
        bson_has_field(envelope, "recipients.0") || !msg_mongo_get_oid(envelope, "_id", &id))
      continue;
    if (!loaded)
      rc = read_matches(s, u, &found.matches, err);
    loaded = true;
    bool filtered = false;
    for (size_t k = 0; found.matches && k < found.matches->n && !filtered; k++)
      filtered = msg_pattern_match(found.matches->at[k].topic, topic);
    if (filtered && msg_mongo_ids_add(&ids, &id) != MSG_OK)
      rc = msg_err_nomem(err);
  }
  if (rc == MSG_OK && ids.n > 0) {
    bson_t filter = BSON_INITIALIZER;
    msg_mongo_append_ids(&filter, "_id", "$in", ids.at, ids.n);
    rc = msg_mongo_each(u, s->names.messages, "sweep", &filter, NULL, note_message, &found, err);
    bson_destroy(&filter);
  }
  msg_mongo_ids_clear(&ids);
  msg_matches_unref(found.matches);
  return rc;
}
