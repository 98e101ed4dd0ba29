/* seen_marker.c - what the store's thread does behind the verbs: it writes marks after the
 * hand-out, all that have gathered by one call. */
#include "base/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/change.h"
#include "store/mongo/lifecycle/quarantine.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/lifecycle/transaction.h"

#define BATCH        1000 /* of a node */
#define PAUSE_MS     200  /* after a failure */
#define FIRST_TRY_MS 1000 /* for a few receipts */
#define FORGET_TRIES 3000 /* then they are handed out once more: ten minutes */

/* ---- the marks of one place ---- */

/* A copy in a lane goes with its owner's mark, another once nobody else is to have it. */
static bson_t *deletion_stage(bool in_lane) {
  return MSG_BSON({"$set": {"delete_at": {"$cond": [
    If(in_lane) {"$literal": true},
    If(!in_lane) {"$cond": [{"$isArray": "$recipients"},
                            {"$setIsSubset": ["$recipients", "$processed_by"]},
                            true]},
    {"$add": [Now(0), {"$ifNull": ["$delete_after_processing_time", 0]}]},
    "$delete_at"]}}});
}

static void add_part(msg_mongo_bulk *bulk, const msg_mongo_seen_by *by, bool in_lane) {
  msg_auto_bson *filter =
      MSG_BSON({
    "_id": {"$in": ObjectIds(by->ids.at, by->ids.n)},
    "processed_by": {"$not": {"$all": Texts(by->nodes.at, by->nodes.n)}}});
  /* The field may also be null or missing. */
  msg_auto_bson *before = MSG_BSON({"$cond": [{"$isArray": "$processed_by"}, "$processed_by", []]});
  msg_auto_bson *change = MSG_BSON([
    {"$set": {"processed_by": {"$concatArrays": [
      Doc(before),
      {"$setDifference": [{"$literal": Texts(by->nodes.at, by->nodes.n)}, Doc(before)]}]}}},
    If(by->deletes) ...[Take(deletion_stage(in_lane)), Take(msg_mongo_ttl_stage())]]);
  msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_WRITE_MANY);
}

static int write_parts(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const msg_mongo_seen_list *l = arg;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, "await");
  for (size_t i = 0; i < l->n; i++)
    add_part(&bulk, &l->at[i], l->place->kind == MSG_MONGO_LANES);
  return msg_mongo_bulk_finish(&bulk, err);
}

static msg_mongo_session session_at(msg_mongo_store *store, msg_mongo_place *place) {
  msg_mongo_session s = {.store = store, .queue = place->queue, .names = place->queue->names};
  return msg_mongo_session_at(&s, place);
}

static size_t count_of(const msg_mongo_seen_list *l) {
  size_t n = 0;
  for (size_t i = 0; i < l->n; i++)
    n += l->at[i].ids.n;
  return n;
}

static int write_all(msg_mongo_use *u, const msg_mongo_seen_list *l, msg_err *err) {
  msg_mongo_session s = session_at(u->store, l->place);
  return msg_mongo_write_batch(&s, u, "await", count_of(l), write_parts, (void *)l, err);
}

/* What fails here goes by its delete_at. */
static void remove_done(msg_mongo_use *u, const msg_mongo_seen_list *l) {
  msg_mongo_ids ids = {0};
  for (size_t i = 0; i < l->n; i++)
    for (size_t k = 0; l->at[i].deletes && k < l->at[i].ids.n; k++)
      msg_mongo_ids_add(&ids, &l->at[i].ids.at[k]);
  msg_auto_bson *filter =
      MSG_BSON({"_id": {"$in": ObjectIds(ids.at, ids.n)}, "delete_after_processing": true});
  msg_mongo_append_expired_now(filter);
  msg_mongo_session s = session_at(u->store, l->place);
  if (ids.n)
    msg_mongo_update_batch(&s, u, "await", ids.n, filter, NULL, NULL, NULL);
  msg_mongo_ids_clear(&ids);
}

/* One bad document ends a whole update. Halve the ids until it is alone, and skip it from now on:
 * without its mark it would be handed out again and again. */
static int write_around_bad(msg_mongo_use *u, msg_mongo_place *place, msg_mongo_seen_by by,
                            msg_err *err) {
  int rc = write_all(u, &(msg_mongo_seen_list){.place = place, .at = &by, .n = 1}, err);
  if (rc == MSG_OK || by.ids.n == 0 || !msg_mongo_is_document_error(err))
    return rc;
  if (by.ids.n == 1)
    return msg_mongo_quarantine_skip(u->store, place, by.ids.at, err->text, NULL);
  msg_mongo_seen_by rest = by;
  by.ids.n /= 2;
  rest.ids.at += by.ids.n;
  rest.ids.n -= by.ids.n;
  rc = write_around_bad(u, place, by, err);
  return rc == MSG_OK ? write_around_bad(u, place, rest, err) : rc;
}

/* Idempotent: one call, and one more where some go after processing. */
static int mark_seen(msg_mongo_use *u, const msg_mongo_seen_list *l) {
  msg_err err = MSG_ERR_INIT;
  int rc = write_all(u, l, &err);
  if (rc != MSG_OK && msg_mongo_is_document_error(&err)) {
    rc = MSG_OK;
    for (size_t i = 0; rc == MSG_OK && i < l->n; i++)
      rc = write_around_bad(u, l->place, l->at[i], &err);
  }
  if (rc == MSG_OK)
    remove_done(u, l);
  return rc;
}

/* ---- the worker's task ---- */

/* A pass writes one batch for each collection. Only then does the worker pause to collect more, so
 * that a steady stream on one collection does not hold up the others. */
bool msg_mongo_marks_try_locked(msg_mongo_store *store, int64_t *next_ms) {
  msg_mongo_receipts *r = &store->receipts;
  const bool is_within_pass = r->next_place != NULL;
  if (!is_within_pass) {
    if (!r->behind && r->due_ms > msg_clock_mono_ms() && !store->worker.stop) {
      *next_ms = BSON_MIN(*next_ms, r->due_ms);
      return false;
    }
    r->due_ms = r->first_ms = 0;
    r->behind = false;
  }
  msg_mongo_seen_list l;
  bool full;
  msg_mongo_marks_gather_locked(store, BATCH, &l, &full);
  r->behind = r->behind || full;
  if (!l.place) {
    if (r->due_ms && r->due_ms < *next_ms)
      *next_ms = r->due_ms;
    return is_within_pass; /* The collections at its beginning may have more by now. */
  }
  /* A few receipts are a plain write, which waits behind an orphaned transaction. This thread
   * ends those for the whole process, so its first try is short. */
  bool brief = store->replicated && !r->failed && count_of(&l) < MSG_MONGO_BATCH_MIN;
  msg_mongo_use u;
  msg_mutex_unlock(store->mtx);
  int rc = msg_mongo_take(store, "mark", &u, NULL);
  if (rc == MSG_OK && brief)
    msg_mongo_set_timeout(&u, FIRST_TRY_MS);
  if (rc == MSG_OK)
    rc = mark_seen(&u, &l);
  msg_mongo_give(&u);
  if (rc == MSG_UNAVAILABLE && store->replicated) /* A dead listener may hold these messages. */
    msg_mongo_leftovers_end(store);
  msg_mutex_lock(store->mtx);

  /* Receipts are kept while the server is unreachable, and dropped if it keeps refusing them. */
  r->failed = rc != MSG_OK;
  l.place->seen_refusals = rc == MSG_OK ? 0 : l.place->seen_refusals + (rc != MSG_UNAVAILABLE);
  msg_mongo_marks_written_locked(&l, rc == MSG_OK || l.place->seen_refusals > FORGET_TRIES);
  msg_cond_broadcast(store->worker.changed);
  msg_mongo_seen_list_clear(&l);
  if (rc != MSG_OK)
    msg_cond_wait_until(store->worker.changed, store->mtx, msg_clock_mono_ms() + PAUSE_MS);
  return true;
}
