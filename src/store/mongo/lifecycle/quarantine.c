#include "store/mongo/lifecycle/quarantine.h"

#include <stdio.h>
#include <string.h>

#include "model/topic.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/dead_letters.h"
#include "store/mongo/lifecycle/ending.h"

/* Truncation can split a character, and both BSON and SQL text must be valid UTF-8. */
static void trim_to_utf8(char *text) {
  size_t n = strlen(text);
  while (!msg_utf8_valid(text, n))
    text[--n] = '\0';
}

static void report_document(msg_mongo_store *store, const msg_mongo_place *place, const msg_oid *id,
                            const char *outcome, const char *cause) {
  char text[MSG_MONGO_WARNING_MAX];
  bson_snprintf(text, sizeof text, "document %s in collection '%s' %s: %s", msg_oid_text(id).s,
                msg_show(place->at.messages).s, outcome, cause);
  trim_to_utf8(text);
  msg_mongo_warn(store, MSG_MONGO_WARN_DOCUMENT, text);
}

int msg_mongo_quarantine(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *id,
                         const char *cause, msg_err *err) {
  msg_err failure = MSG_ERR_INIT;
  msg_mongo_place *place = s->place;
  int64_t matched = 0;
  char *reason = bson_strdup_printf("undeliverable: %s", cause);
  trim_to_utf8(reason);
  bson_t *filter = bson_new(), *change = msg_mongo_change_bury("quarantine", reason);
  msg_mongo_append_oid(filter, "_id", id);
  if (place->kind != MSG_MONGO_APART) /* Nobody takes a message from there. */
    msg_mongo_append_untaken(filter);
  msg_mongo_ending ending = {"quarantine", filter, change, .mark = "quarantine"};
  int rc = msg_mongo_end_by_policy(s, u, &ending, 0, &matched, &failure);
  bson_destroy(change);
  bson_destroy(filter);
  bson_free(reason);
  if (rc != MSG_OK && msg_mongo_is_document_error(&failure))
    return msg_mongo_quarantine_skip(u->store, place, id, cause, err);
  if (rc != MSG_OK && err)
    *err = failure;
  if (!matched)
    return rc;
  report_document(u->store, place, id, "became a dead letter", cause);
  (void)msg_mongo_dead_letters_move(s, u, id, 1, &failure); /* The sweep repeats this. */
  return rc;
}

int msg_mongo_quarantine_skip(msg_mongo_store *store, msg_mongo_place *place, const msg_oid *id,
                              const char *cause, msg_err *err) {
  msg_mutex_lock(store->mtx);
  bool listed =
      msg_mongo_ids_hold(&place->skipped, id) || msg_mongo_ids_insert(&place->skipped, id);
  msg_mutex_unlock(store->mtx);
  if (!listed)
    return msg_err_nomem(err);
  report_document(store, place, id, "is skipped", cause);
  return MSG_OK;
}

void msg_mongo_append_not_skipped(bson_t *filter, const msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  const msg_mongo_ids *skipped = &s->place->skipped;
  if (skipped->n)
    MSG_BSON_APPEND(filter, {"$nor": [{"_id": {"$in": ObjectIds(skipped->at, skipped->n)}}]});
  msg_mutex_unlock(s->store->mtx);
}

void msg_mongo_quarantine_foreign_id(msg_mongo_store *store) {
  msg_mongo_warn(store, MSG_MONGO_WARN_DOCUMENT,
                 "a document is skipped because its _id is not an ObjectId");
}
