#include "store/mongo/admin/runs.h"

#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"
#include "store/mongo/format/run_document.h"
#include "store/mongo/format/search_query.h"

typedef struct listing {
  msg_runs base;
  msg_mongo_use u;
  mongoc_cursor_t *cursor; /* NULL after the last document. */
  const bson_t *first;     /* The document that opening has read, until it is handed out. */
  msg_mongo_run current;
  int64_t now_ms;
  uint32_t batch; /* Unless this is 0, it is the size of the next batch. */
} listing;

static void end_cursor(listing *l) {
  if (l->cursor)
    mongoc_cursor_destroy(l->cursor);
  l->cursor = NULL;
  msg_mongo_give(&l->u);
}

/* The server removes old runs only once a minute. With this condition in the query, it could choose
 * the TTL index and sort, which changes the order of equal times from one query to the next. */
static bool is_expired(const bson_t *doc, int64_t now_ms) {
  bson_iter_t it;
  return bson_iter_init_find(&it, doc, "delete_at") && BSON_ITER_HOLDS_DATE_TIME(&it) &&
         bson_iter_date_time(&it) <= now_ms;
}

static int listing_next(msg_runs *base, msg_run *out, msg_err *err) {
  listing *l = (listing *)base;
  int rc = MSG_CORRUPT; /* A document that is no run, or no longer one, is skipped. */
  while (rc == MSG_CORRUPT && l->cursor) {
    const bson_t *doc = l->first;
    l->first = NULL;
    if (l->batch > 0 && l->batch < MSG_MONGO_BATCH_MAX) /* The reader may stop at any run. */
      mongoc_cursor_set_batch_size(l->cursor, l->batch += MSG_MONGO_BATCH_GROWTH);
    msg_mongo_run_clear(&l->current);
    rc = doc ? MSG_OK : msg_mongo_next(&l->u, l->cursor, "runs", &doc, err);
    if (rc == MSG_OK)
      rc = is_expired(doc, l->now_ms) ? MSG_CORRUPT : msg_mongo_run_read(doc, &l->current, err);
    else
      end_cursor(l);
  }
  if (rc == MSG_OK)
    *out = l->current.run;
  return rc == MSG_CORRUPT ? MSG_NOTFOUND : rc;
}

static void listing_close(msg_runs *base) {
  listing *l = (listing *)base;
  msg_mongo_run_clear(&l->current);
  end_cursor(l);
  msg_free(l);
}

static const struct msg_runs_ops LISTING_OPS = {listing_next, listing_close};

static bson_t *filter_of(const msg_run_filter *f, bool poppydb) {
  msg_auto_bson *ids = f->id ? msg_mongo_run_ids(f->id) : NULL;
  return MSG_BSON({
    "finished_at": {"$gte": Date(f->from_ms), "$lte": Date(f->to_ms)},
    If(f->topic) "topic": Text(f->topic),
    If(f->topic_count && poppydb) "topic": {"$in": Texts(f->topics, f->topic_count)},
    If(f->outcome) "outcome": Name(f->outcome ? msg_outcome_name(f->outcome) : NULL),
    /* With all five outcomes named, the server merges their index scans instead of sorting. */
    If(!f->outcome && f->newest_first && !f->topic && !f->topic_count && !f->id)
      "outcome": {"$in": ["done", "failed", "lost", "dead", "cancelled"]},
    If(f->id) "_id": Doc(ids),
    ...Take(msg_mongo_search_query(&f->search, "value_type", !poppydb))});
}

static bson_t *options_of(const msg_run_filter *f, const msg_mongo_store *store) {
  const int order = f->newest_first ? -1 : 1;
  const size_t batch = f->search.n > 0 ? MSG_MONGO_SEARCH_BATCH : f->batch;
  msg_auto_bson *omitted = MSG_BSON({
    If(f->unused & MSG_RUN_BIT(VALUE)) "value": 0, If(f->unused & MSG_RUN_BIT(RESULT)) "result": 0,
    If(f->unused & MSG_RUN_BIT(ERROR)) "error": 0,
    If(f->unused & MSG_RUN_BIT(DETAIL)) "detail": 0});
  bson_t *opts =
      MSG_BSON({If(f->id || f->newest_first) ...{
                  "sort": {"finished_at": Int32(order), If(f->id) "attempt": Int32(order)},
                  "allowDiskUse": true},
                If(!bson_empty(omitted)) "projection": Doc(omitted),
                If(batch) "batchSize": Long((int64_t)batch)});
  if (f->durable)
    msg_mongo_append_majority(store, opts);
  return opts;
}

/* This pipeline runs the query once for each topic, so that an index ends each after `batch` runs.
 * It needs one document to start from. PoppyDB cannot run it (server.h). */
static bson_t *for_each_topic(const char *runs, const msg_run_filter *f) {
  return MSG_BSON([
    {"$limit": 1},
    {"$project": {"topic": {"$literal": Texts(f->topics, f->topic_count)}}},
    {"$unwind": "$topic"},
    {"$lookup": {"from": Name(runs), "localField": "topic", "foreignField": "topic", "as": "run",
                 "pipeline": [{"$match": Take(filter_of(f, false))},
                              {"$sort": {"finished_at": -1}},
                              {"$limit": Long((int64_t)f->batch)},
                              {"$unset": ["value", "result", "error", "detail"]}]}},
    {"$unwind": "$run"},
    {"$replaceWith": "$run"}]);
}

int msg_mongo_runs_find(msg_session *base, const msg_run_filter *filter, msg_runs **out,
                        msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  listing *l = msg_zalloc(sizeof *l);
  if (!l)
    return msg_err_nomem(err);
  l->base.ops = &LISTING_OPS;
  int rc = msg_mongo_take_for_call(s, "runs", &l->u, err);
  if (rc != MSG_OK) {
    msg_free(l);
    return rc;
  }
  l->now_ms = msg_mongo_now_ms(s->store);
  l->batch = !filter->batch && !filter->search.n;
  const bool by_topic = filter->topic_count && !s->store->poppydb;
  msg_auto_bson *query =
      by_topic ? for_each_topic(s->queue->runs, filter) : filter_of(filter, s->store->poppydb);
  msg_auto_bson *opts = by_topic ? NULL : options_of(filter, s->store);
  rc = msg_mongo_query(&l->u, s->queue->runs, "runs", query, opts, &l->cursor, &l->first, err);
  if (rc != MSG_OK)
    end_cursor(l);
  if (rc != MSG_OK && rc != MSG_NOTFOUND) {
    msg_free(l);
    return rc;
  }
  *out = &l->base;
  return MSG_OK;
}

int msg_mongo_runs_remove(msg_session *base, const msg_oid *id, const char *key, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, "delete", &u, err);
  if (rc != MSG_OK)
    return rc;
  int64_t deleted;
  msg_auto_bson *filter = bson_new();
  msg_mongo_append_run_id(filter, "_id", id, key);
  rc = msg_mongo_update(&u, s->queue->runs, "delete", filter, NULL, &deleted, err);
  msg_mongo_give(&u);
  return rc == MSG_OK && deleted == 0 ? MSG_NOTFOUND : rc;
}
