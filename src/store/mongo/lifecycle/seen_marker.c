/* seen_marker.c - what the store's thread does behind the verbs: it writes marks after the
 * hand-out, all that have gathered by one call. */
#include "base/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/quarantine.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/lifecycle/transaction.h"

#define BATCH        1000 /* of a node */
#define PAUSE_MS     200  /* after a failure */
#define FIRST_TRY_MS 1000 /* for a few receipts */
#define FORGET_TRIES 3000 /* then they are handed out once more: ten minutes */

/* ---- the marks of one place ---- */

/* processed_by, which may be null, missing or an array, and behind it who is new. */
static void append_marked(bson_t *set, const msg_mongo_seen_by *by) {
  bson_t *before = BCON_NEW("$cond", "[", "{", "$isArray", BCON_UTF8("$processed_by"), "}",
                            BCON_UTF8("$processed_by"), "[", "]", "]");
  bson_t both, array, new, names;
  BSON_APPEND_DOCUMENT_BEGIN(set, "processed_by", &both);
  BSON_APPEND_ARRAY_BEGIN(&both, "$concatArrays", &array);
  BSON_APPEND_DOCUMENT(&array, "0", before);
  BSON_APPEND_DOCUMENT_BEGIN(&array, "1", &new);
  BSON_APPEND_ARRAY_BEGIN(&new, "$setDifference", &names);
  msg_mongo_append_texts(&names, "0", "$literal", by->nodes.at, by->nodes.n, false);
  BSON_APPEND_DOCUMENT(&names, "1", before);
  bson_append_array_end(&new, &names);
  bson_append_document_end(&array, &new);
  bson_append_array_end(&both, &array);
  bson_append_document_end(set, &both);
  bson_destroy(before);
}

/* A copy in a lane goes with its owner's mark, another once nobody else is to have it. */
static void append_deletion(bson_t *pipeline, bool in_lane) {
  bson_t now;
  msg_mongo_now_expr(&now, 0);
  bson_t *over = in_lane ? BCON_NEW("$literal", BCON_BOOL(true))
                         : BCON_NEW("$cond", "[", "{", "$isArray", BCON_UTF8("$recipients"), "}",
                                    "{", "$setIsSubset", "[", BCON_UTF8("$recipients"),
                                    BCON_UTF8("$processed_by"), "]", "}", BCON_BOOL(true), "]");
  BCON_APPEND(pipeline, "1", "{", "$set", "{", "delete_at", "{", "$cond", "[", BCON_DOCUMENT(over),
              "{", "$add", "[", BCON_DOCUMENT(&now), "{", "$ifNull", "[",
              BCON_UTF8("$delete_after_processing_time"), BCON_INT32(0), "]", "}", "]", "}",
              BCON_UTF8("$delete_at"), "]", "}", "}", "}");
  bson_destroy(over);
  bson_destroy(&now);
}

static void add_part(msg_mongo_bulk *bulk, const msg_mongo_seen_by *by, bool in_lane) {
  bson_t filter = BSON_INITIALIZER, set = BSON_INITIALIZER, names;
  msg_mongo_append_ids(&filter, "_id", "$in", by->ids.at, by->ids.n);
  BSON_APPEND_DOCUMENT_BEGIN(&filter, "processed_by", &names);
  msg_mongo_append_texts(&names, "$not", "$all", by->nodes.at, by->nodes.n, false);
  bson_append_document_end(&filter, &names);
  append_marked(&set, by);
  bson_t *change = BCON_NEW("0", "{", "$set", BCON_DOCUMENT(&set), "}");
  if (by->deletes)
    append_deletion(change, in_lane);
  msg_mongo_bulk_add(bulk, &filter, change, MSG_MONGO_WRITE_MANY);
  bson_destroy(change);
  bson_destroy(&set);
  bson_destroy(&filter);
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
  bson_t filter = BSON_INITIALIZER, now;
  msg_mongo_ids ids = {0};
  for (size_t i = 0; i < l->n; i++)
    for (size_t k = 0; l->at[i].deletes && k < l->at[i].ids.n; k++)
      msg_mongo_ids_add(&ids, &l->at[i].ids.at[k]);
  msg_mongo_now_expr(&now, 0);
  msg_mongo_append_ids(&filter, "_id", "$in", ids.at, ids.n);
  BSON_APPEND_BOOL(&filter, "delete_after_processing", true);
  BCON_APPEND(&filter, "$expr", "{", "$and", "[", "{", "$gt", "[", BCON_UTF8("$delete_at"),
              BCON_NULL, "]", "}", "{", "$lte", "[", BCON_UTF8("$delete_at"), BCON_DOCUMENT(&now),
              "]", "}", "]", "}");
  msg_mongo_session s = session_at(u->store, l->place);
  if (ids.n)
    msg_mongo_update_batch(&s, u, "await", ids.n, &filter, NULL, NULL, NULL);
  msg_mongo_ids_clear(&ids);
  bson_destroy(&now);
  bson_destroy(&filter);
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

bool msg_mongo_marks_try_locked(msg_mongo_store *store, int64_t *next_ms) {
  msg_mongo_receipts *r = &store->receipts;
  if (!r->behind && r->due_ms > msg_clock_mono_ms() && !store->worker.stop) {
    if (r->due_ms < *next_ms)
      *next_ms = r->due_ms;
    return false;
  }
  msg_mongo_seen_list l;
  r->due_ms = r->first_ms = 0;
  msg_mongo_marks_gather_locked(store, BATCH, &l, &r->behind);
  if (!l.place) {
    if (r->due_ms && r->due_ms < *next_ms)
      *next_ms = r->due_ms;
    return false;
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
  r->refusals = rc == MSG_OK ? 0 : r->refusals + (rc != MSG_UNAVAILABLE);
  msg_mongo_marks_written_locked(&l, rc == MSG_OK || r->refusals > FORGET_TRIES);
  msg_cond_broadcast(store->worker.changed);
  msg_mongo_seen_list_clear(&l);
  if (rc != MSG_OK)
    msg_cond_wait_until(store->worker.changed, store->mtx, msg_clock_mono_ms() + PAUSE_MS);
  return true;
}
