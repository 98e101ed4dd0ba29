#include "store/mongo/admin/scan.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "store/mongo/admin/count.h"
#include "store/mongo/admin/find_browse.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/search_query.h"
#include "store/mongo/lifecycle/quarantine.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/lifecycle/steps.h"

#define SORT_KEY "sq_sort_key"

/* A scan lists at most so many ids before it reads the documents. Those that a search has found
 * include its sample. */
enum { LISTED_IDS_MAX = 10000, FOUND_IDS_MAX = 50000 };

/* ---- beginning and ending ---- */

/* Of the topics' places, those of a wanted topic. None is made: most that are asked for may not be
 * there. */
static void mark_wanted(const msg_mongo_session *s, const msg_filter *f,
                        const msg_mongo_places *places, bool *wanted) {
  msg_mongo_at at;
  for (size_t t = 0; t < f->topic_count; t++) {
    if (msg_mongo_topic_at(s, f->topics[t], &at, NULL) != MSG_OK)
      continue; /* A topic without a valid collection name can still have messages in a lane. */
    for (size_t i = 0; i < places->n; i++)
      wanted[i] = wanted[i] || strcmp(places->at[i]->at.messages, at.messages) == 0;
  }
}

/* A topic's place is looked at if its topic is wanted. */
static int places_of(msg_mongo_session *s, msg_mongo_use *u, const msg_filter *f,
                     msg_mongo_places *out, msg_err *err) {
  int rc = msg_mongo_places_all(s, u, out, err);
  if (rc != MSG_OK || !s->queue->layout->topics || !f->topic_count)
    return rc;
  bool *wanted = msg_zalloc((out->n + 1) * sizeof *wanted);
  if (!wanted)
    return msg_err_nomem(err);
  mark_wanted(s, f, out, wanted);
  size_t n = 0;
  for (size_t i = 0; i < out->n; i++)
    if (out->at[i]->kind != MSG_MONGO_TOPIC || wanted[i])
      out->at[n++] = out->at[i];
  out->n = n;
  msg_free(wanted);
  return rc;
}

static bool may_be_locked(const msg_filter *f) {
  return f->states == 0 || f->states & (1U << MSG_STATE_CLAIMED | 1U << MSG_STATE_READY |
                                        1U << MSG_STATE_PROCESSED | 1U << MSG_STATE_EXPIRED);
}

/* A query for nothing but one id does not depend on the locks, so it reads the lock only if the
 * document needs it. */
static bool reads_lock_last(const msg_filter *f) {
  return f->id_count == 1 && !f->states && !f->term_count && !f->ignores_locks;
}

/* Such a query brings the lock with it. Older servers cannot join a sharded collection. */
static bool joins_lock(const msg_mongo_scan *scan, const msg_filter *f) {
  return reads_lock_last(f) && !scan->s->store->sharded;
}

static int apply_lock(msg_mongo_scan *scan, const msg_filter *f, const bson_t *doc, msg_message *m,
                      msg_err *err) {
  int rc = MSG_OK;
  if (joins_lock(scan, f))
    rc = msg_mongo_locks_add(&scan->locks, doc, scan->now_ms, err);
  else if (reads_lock_last(f) && m->exclusive && m->state != MSG_STATE_CLAIMED)
    rc = msg_mongo_locks_read(&scan->u, &scan->places, &m->id, scan->now_ms, &scan->locks, err);
  if (rc == MSG_OK)
    return msg_mongo_locks_apply(&scan->locks, m, err);
  msg_message_clear(m);
  return rc;
}

static int note_found(void *found, const bson_t *doc, msg_err *err) {
  (void)doc;
  (void)err;
  *(bool *)found = true;
  return MSG_OK;
}

/* A sweep moves a due job from one index to another, and a query that reads these in turn could
 * miss it in both. The ready jobs are therefore found by those indexes only while none is due. */
static int find_due(msg_mongo_scan *scan, bool *found, msg_err *err) {
  msg_auto_bson *due =
      MSG_BSON({"sq.until": {"$lte": Date(scan->now_ms)}, "sq.state": {"$ne": "done"}});
  msg_auto_bson *only_id = MSG_BSON({"_id": 1});
  const msg_mongo_pipe pipe = {&scan->places, .match = due, .one = true, .project = only_id};
  return msg_mongo_pipe_each(&pipe, &scan->u, "find", note_found, found, err);
}

int msg_mongo_scan_begin(msg_mongo_scan *scan, msg_mongo_session *s, const msg_filter *f,
                         msg_err *err) {
  *scan = (msg_mongo_scan){.s = s, .now_ms = msg_mongo_now_ms(s->store)};
  if (f->id_count != 1)
    scan->search = msg_mongo_search_query(&f->search, "sq.type", !s->store->poppydb);
  if (f->descending)
    memset(&scan->last, 0xFF, sizeof scan->last);
  bool uses_deliver_at = f->order == MSG_ORDER_DELIVERY || f->order == MSG_ORDER_DELIVER_AT;
  for (size_t i = 0; i < f->term_count; i++)
    uses_deliver_at = uses_deliver_at || f->terms[i].field == MSG_FIELD_DELIVER_AT;
  msg_mongo_seen_flush(s);
  int rc = msg_mongo_take_for_call(s, "find", &scan->u, err);
  if (rc == MSG_OK && (rc = msg_mongo_migrate_leases(s, &scan->u, err)) == MSG_OK)
    rc = places_of(s, &scan->u, f, &scan->places, err);
  if (rc == MSG_OK && uses_deliver_at)
    rc = msg_mongo_sets_detect(s, &scan->u, err);
  if (rc == MSG_OK && scan->places.n && !f->ignores_locks && may_be_locked(f) &&
      !reads_lock_last(f))
    rc = msg_mongo_locks_read(&scan->u, &scan->places, f->id_count == 1 ? f->ids : NULL,
                              scan->now_ms, &scan->locks, err);
  return rc;
}

static bson_t *query_of(const msg_mongo_scan *scan, const msg_filter *f,
                        const msg_mongo_part *part) {
  return msg_mongo_join("$and",
                        msg_mongo_browse_query(f, &scan->locks, scan->now_ms, part->may_wait),
                        part->query ? bson_copy(part->query) : NULL);
}

/* A server that has to sort does not answer before it has searched all documents. The search
 * therefore runs without an order first, and the part becomes the list of what that has found. */
static int search_first(msg_mongo_scan *scan, const msg_filter *f, msg_mongo_part *part,
                        msg_err *err) {
  msg_mongo_ids ids = {0};
  msg_auto_bson *match = msg_mongo_join("$and", query_of(scan, f, part), bson_copy(scan->search));
  msg_auto_bson *only_id = MSG_BSON({"_id": 1}),
                                    *limit = MSG_BSON([{"$limit": Long(FOUND_IDS_MAX)}]);
  const msg_mongo_pipe pipe = {&scan->places, .match = match, .project = only_id, .stages = limit};
  msg_auto_bson *pipeline = msg_mongo_pipe_build(&pipe);
  msg_auto_bson *opts = MSG_BSON({"batchSize": Int32(MSG_MONGO_SEARCH_BATCH)});
  const int rc = msg_mongo_each(&scan->u, scan->places.at[0]->at.messages, "find", pipeline, opts,
                                msg_mongo_note_id, &ids, err);
  if (ids.n < FOUND_IDS_MAX) {
    bson_destroy(part->query);
    part->query = MSG_BSON({"_id": {"$in": ObjectIds(ids.at, ids.n)}});
  }
  msg_mongo_ids_clear(&ids);
  return rc;
}

int msg_mongo_scan_whole(msg_mongo_scan *scan, const msg_filter *f, msg_mongo_part *out,
                         msg_err *err) {
  bool has_due = false;
  *out = (msg_mongo_part){.may_wait = scan->s->queue->uses_sets};
  if (f->id_count || f->part_of || f->wait_for)
    return MSG_OK;
  int rc = f->states == 1U << MSG_STATE_READY ? find_due(scan, &has_due, err) : MSG_OK;
  if (rc == MSG_OK && !has_due)
    out->query = msg_mongo_browse_implied(f->states, &scan->locks, scan->now_ms);
  const bool has_to_sort = scan->places.n > 1 || f->order >= MSG_ORDER_TIMESTAMP;
  return rc == MSG_OK && scan->search && has_to_sort ? search_first(scan, f, out, err) : rc;
}

void msg_mongo_scan_end(msg_mongo_scan *scan) {
  msg_mongo_rows_end(&scan->rows);
  msg_mongo_give(&scan->u);
  msg_mongo_places_clear(&scan->places);
  msg_mongo_locks_clear(&scan->locks);
  bson_destroy(scan->search);
  scan->search = NULL;
}

/* ---- queries ---- */

/* A document's timestamp is its time of delivery, unless the job waits for a set. */
static bson_t *computed_key(const msg_filter *f, bool may_wait) {
  if (f->order < MSG_ORDER_TIMESTAMP || (f->order == MSG_ORDER_DELIVERY && !may_wait))
    return NULL;
  const char *override = f->order == MSG_ORDER_TIMESTAMP ? "$sq.sent" : "$sq.deliver_at";
  bson_t *stored = MSG_BSON({"$ifNull": [
    If(f->order == MSG_ORDER_ATTEMPTS) ...["$sq.attempts", 0],
    If(f->order != MSG_ORDER_ATTEMPTS) ...[Name(override), "$timestamp"]]});
  return MSG_BSON({"$convert": {"input": Take(stored), "to": "long", "onError": 0, "onNull": 0}});
}

/* These stages keep the first documents of each topic. Each state has its own ranks, and each lock
 * adds one, so that documents which the filter will refuse do not take the place of others. */
static bson_t *limit_topics(const msg_mongo_scan *scan, const msg_filter *f) {
  return MSG_BSON([
    {"$setWindowFields": {
      "partitionBy": {"st": Take(msg_mongo_state_expr()), "topic": {"$ifNull": ["$topic", "$name"]},
                      "stored": "$sq.state", "waits": {"$gt": ["$sq.wait_for", null]}},
      "sortBy": {"_id": Int32(f->descending ? -1 : 1)},
      "output": {"sq_rank": {"$denseRank": {}}}}},
    {"$match": {"sq_rank": {"$lte": Long(f->topic_limit + (int64_t)scan->locks.n)}}}]);
}

struct query {
  bson_t *filter, *sort, *opts;
  bson_t *projection, *key; /* These may be NULL. `key` computes SORT_KEY. */
  bool limits_topics;
};

/* The limit applies at each place, so that no copy of a message in several lanes is cut off. After
 * the last stage has sorted, the cursor reads no collection that could be dropped. */
static int query_many(msg_mongo_scan *scan, const msg_filter *f, const struct query *q,
                      msg_err *err) {
  /* A projection with "timestamp" lists what to keep, not what to omit. */
  const bool keeps = q->projection && bson_has_field(q->projection, "timestamp");
  msg_auto_bson *each = MSG_BSON([
    If(q->key) {"$addFields": {Name(SORT_KEY): Doc(q->key)}},
    If(scan->most < INT64_MAX && !f->without_step)
      ...[{"$sort": Doc(q->sort)}, {"$limit": Long(scan->most)}],
    If(q->projection) {"$project": {...Doc(q->projection), If(keeps) Name(SORT_KEY): 1}}]);
  msg_auto_bson *stages = MSG_BSON([
    ...Take(f->without_step ? msg_mongo_steps_exclude(scan->s, f->without_step) : NULL),
    ...Take(q->limits_topics ? limit_topics(scan, f) : NULL),
    {"$sort": Doc(q->sort)}]);
  const msg_mongo_pipe pipe = {&scan->places, .match = q->filter, .each = each,
                               .joins_lock = joins_lock(scan, f), .stages = stages};
  msg_auto_bson *pipeline = msg_mongo_pipe_build(&pipe);
  mongoc_cursor_t *cursor;
  const bson_t *first = NULL;
  int rc = msg_mongo_query(&scan->u, scan->places.at[0]->at.messages, "find", pipeline, q->opts,
                           &cursor, &first, err);
  msg_mongo_rows_begin_merged(&scan->rows, cursor, rc == MSG_OK ? first : NULL);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int64_t next_batch(const msg_mongo_scan *scan) {
  const int64_t size = MSG_MONGO_FIRST_BATCH + scan->read * MSG_MONGO_BATCH_GROWTH;
  return scan->search ? BSON_MIN(size, MSG_MONGO_SEARCH_BATCH) : size;
}

int msg_mongo_scan_query(msg_mongo_scan *scan, const msg_filter *f, const msg_mongo_part *part,
                         int64_t most, msg_err *err) {
  const bool limits_topics = f->topic_limit > 0;
  const int direction = f->descending ? -1 : 1;
  const int64_t expected = most < INT64_MAX ? most : f->limit;
  msg_auto_bson *filter = msg_mongo_join("$and", query_of(scan, f, part),
                                         scan->search ? bson_copy(scan->search) : NULL);
  msg_auto_bson *projection = msg_mongo_browse_projection(f);
  msg_auto_bson *key = computed_key(f, part->may_wait);
  msg_auto_bson *sort = MSG_BSON({
    If(f->order == MSG_ORDER_DELIVERY) "priority": Int32(direction),
    If(f->order >= MSG_ORDER_TIMESTAMP) Name(key ? SORT_KEY : "timestamp"): Int32(direction),
    "_id": Int32(direction)});
  msg_auto_bson *opts = MSG_BSON({"allowDiskUse": true});
  if (f->topic_limit > 0)
    BSON_APPEND_INT64(opts, "batchSize", MSG_MONGO_BATCH_MAX);
  else if (expected > 0 && expected < MSG_MONGO_BATCH_MAX)
    BSON_APPEND_INT64(opts, "batchSize", expected + 1);
  else if (scan->read > 0)
    BSON_APPEND_INT64(opts, "batchSize", next_batch(scan));
  if (f->durable)
    msg_mongo_append_majority(scan->s->store, opts);
  msg_mongo_rows_end(&scan->rows);
  scan->read = 0;
  scan->most = most;
  if (part->query && bson_has_field(part->query, "_id.$in"))
    BSON_APPEND_UTF8(opts, "hint", "_id_");
  if (scan->places.n > 1 || f->without_step || key || limits_topics || joins_lock(scan, f))
    return query_many(scan, f, &(struct query){filter, sort, opts, projection, key, limits_topics},
                      err);
  MSG_BSON_APPEND(opts, {"sort": Doc(sort), If(projection) "projection": Doc(projection),
                         If(most < INT64_MAX) "limit": Long(most)});
  msg_mongo_rows_begin(&scan->rows,
                       msg_mongo_cursor(&scan->u, scan->places.at[0]->at.messages, filter, opts));
  return MSG_OK;
}

bool msg_mongo_scan_may_read_all(const msg_mongo_scan *scan, const msg_filter *f,
                                 const msg_mongo_part *part) {
  const bool has_index = part->query || (f->topics && !f->ids && !f->part_of && !f->wait_for);
  return has_index && f->order <= MSG_ORDER_SEQ && scan->places.n == 1 && !f->without_step &&
         !f->topic_limit && (f->limit < 0 || f->limit > MSG_MONGO_FIRST_BATCH);
}

/* A query without an order gets the best index, so one lists the ids first. If they are too many
 * for a list, they may also be too many to sort, and the server chooses. */
int msg_mongo_scan_rest(msg_mongo_scan *scan, const msg_filter *f, const msg_mongo_part *part,
                        msg_err *err) {
  msg_mongo_ids ids = {0};
  msg_auto_bson *whole = query_of(scan, f, part), *opts = MSG_BSON({"projection": {"_id": 1}});
  msg_mongo_append_limit(opts, LISTED_IDS_MAX);
  if (f->durable)
    msg_mongo_append_majority(scan->s->store, opts);
  int rc = msg_mongo_each(&scan->u, scan->places.at[0]->at.messages, "find", whole, opts,
                          msg_mongo_note_id, &ids, err);
  const bool is_listed = ids.n < LISTED_IDS_MAX;
  msg_auto_bson *rest = MSG_BSON({
    "_id": {Name(f->descending ? "$lt" : "$gt"): ObjectId(&scan->last),
            If(is_listed) "$in": ObjectIds(ids.at, ids.n)},
    ...Doc(is_listed ? NULL : part->query)});
  msg_mongo_ids_clear(&ids);
  return rc == MSG_OK ? msg_mongo_scan_query(scan, f, &(msg_mongo_part){rest, part->may_wait},
                                             INT64_MAX, err)
                      : rc;
}

int msg_mongo_scan_next(msg_mongo_scan *scan, const msg_filter *f, msg_message *out, msg_err *err) {
  const bson_t *doc;
  while (scan->rows.cursor && scan->read < scan->most) {
    int rc = msg_mongo_rows_next(&scan->rows, &scan->u, "find", &doc, err);
    if (rc != MSG_OK)
      return rc;
    msg_mongo_get_oid(doc, "_id", &scan->last);
    if (++scan->read < MSG_MONGO_BATCH_MAX && !f->id_count)
      mongoc_cursor_set_batch_size(scan->rows.cursor, (uint32_t)next_batch(scan));
    rc = msg_mongo_message(doc, scan->now_ms, f->bare, out, err);
    if (rc == MSG_CORRUPT) {
      msg_mongo_quarantine_foreign_id(scan->s->store);
      continue;
    }
    if (rc == MSG_OK)
      rc = apply_lock(scan, f, doc, out, err);
    if (rc != MSG_OK)
      return rc;
    if (msg_message_uses_sets(out))
      scan->s->queue->uses_sets = true;
    if (msg_filter_match(f, out))
      return MSG_OK;
    msg_message_clear(out);
  }
  return MSG_NOTFOUND;
}

/* ---- ties ---- */

bool msg_mongo_scan_ties(const msg_filter *f, const msg_message *a, const msg_message *b) {
  const enum msg_field key = msg_order_field(f->order);
  return msg_oid_seconds(&a->id) == msg_oid_seconds(&b->id) &&
         msg_message_field(a, key).i == msg_message_field(b, key).i &&
         (f->order != MSG_ORDER_DELIVERY || a->priority == b->priority);
}
