#include "store/mongo/admin/runs.h"

#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"
#include "store/mongo/format/run_document.h"

typedef struct listing {
  msg_runs base;
  msg_mongo_use u;
  mongoc_cursor_t *cursor; /* NULL after the last document. */
  const bson_t *first;     /* The document that opening has read, until it is handed out. */
  msg_mongo_run current;
  int64_t now_ms;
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

static void append_projection(bson_t *opts, const msg_run_filter *f) {
  static const char *const FIELDS[] = {"value", "result", "error", "detail"};
  const bool omitted[] = {f->omits_value, f->omits_result, f->omits_error, f->omits_detail};
  bson_t fields = BSON_INITIALIZER;
  for (size_t i = 0; i < sizeof FIELDS / sizeof *FIELDS; i++)
    if (omitted[i])
      BSON_APPEND_INT32(&fields, FIELDS[i], 0);
  if (!bson_empty(&fields))
    BSON_APPEND_DOCUMENT(opts, "projection", &fields);
  bson_destroy(&fields);
}

/* Runs the query once for each topic within one command, so that an index ends each after `batch`
 * runs. The pipeline needs one document to start from. */
static int query_each_topic(listing *l, const char *runs, const msg_run_filter *f,
                            const bson_t *query, msg_err *err) {
  bson_t topics = BSON_INITIALIZER;
  msg_mongo_append_texts(&topics, "topic", "$literal", f->topics, f->topic_count, false);
  /* clang-format off */
  bson_t *pipeline = BCON_NEW("pipeline", "[",
      "{", "$limit", BCON_INT32(1), "}",
      "{", "$project", BCON_DOCUMENT(&topics), "}",
      "{", "$unwind", "$topic", "}",
      "{", "$lookup", "{", "from", BCON_UTF8(runs), "localField", "topic", "foreignField", "topic",
          "as", "run", "pipeline", "[",
          "{", "$match", BCON_DOCUMENT(query), "}",
          "{", "$sort", "{", "finished_at", BCON_INT32(-1), "}", "}",
          "{", "$limit", BCON_INT64((int64_t)f->batch), "}",
          "{", "$unset", "[", "value", "result", "error", "detail", "]", "}", "]", "}", "}",
      "{", "$unwind", "$run", "}",
      "{", "$replaceWith", "$run", "}", "]");
  /* clang-format on */
  bson_t *opts = BCON_NEW("allowDiskUse", BCON_BOOL(true), "batchSize", BCON_INT32(INT32_MAX));
  int rc = msg_mongo_query(&l->u, runs, "runs", pipeline, opts, &l->cursor, &l->first, err);
  bson_destroy(opts);
  bson_destroy(pipeline);
  bson_destroy(&topics);
  return rc;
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
  bson_t opts = BSON_INITIALIZER, ids;
  bson_t *query = BCON_NEW("finished_at", "{", "$gte", BCON_DATE_TIME(filter->from_ms), "$lte",
                           BCON_DATE_TIME(filter->to_ms), "}");
  if (filter->topic)
    BSON_APPEND_UTF8(query, "topic", filter->topic);
  if (filter->topic_count && s->store->plain)
    msg_mongo_append_texts(query, "topic", "$in", filter->topics, filter->topic_count, false);
  /* With all five outcomes named, the server merges their index scans instead of sorting. */
  if (filter->outcome)
    BSON_APPEND_UTF8(query, "outcome", msg_outcome_name(filter->outcome));
  else if (filter->newest_first && !filter->topic && !filter->topic_count && !filter->id)
    BCON_APPEND(query, "outcome", "{", "$in", "[", "done", "failed", "lost", "dead", "cancelled",
                "]", "}");
  int order = filter->newest_first ? -1 : 1;
  if (filter->id) {
    BSON_APPEND_DOCUMENT_BEGIN(query, "_id", &ids);
    msg_mongo_append_run_id(&ids, "$gte", filter->id, "");
    msg_mongo_append_run_id(&ids, "$lt", filter->id, "~");
    bson_append_document_end(query, &ids);
    BCON_APPEND(&opts, "sort", "{", "finished_at", BCON_INT32(order), "attempt", BCON_INT32(order),
                "}", "allowDiskUse", BCON_BOOL(true));
  } else if (filter->newest_first) {
    BCON_APPEND(&opts, "sort", "{", "finished_at", BCON_INT32(order), "}", "allowDiskUse",
                BCON_BOOL(true));
  }
  if (!s->store->plain)
    append_projection(&opts, filter);
  if (filter->batch)
    BSON_APPEND_INT64(&opts, "batchSize", (int64_t)filter->batch);
  if (filter->durable)
    msg_mongo_append_majority(s->store, &opts);
  if (filter->topic_count && !s->store->plain)
    rc = query_each_topic(l, s->queue->runs, filter, query, err);
  else
    rc = msg_mongo_query(&l->u, s->queue->runs, "runs", query, &opts, &l->cursor, &l->first, err);
  bson_destroy(query);
  bson_destroy(&opts);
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
  bson_t filter = BSON_INITIALIZER;
  msg_mongo_append_run_id(&filter, "_id", id, key);
  rc = msg_mongo_update(&u, s->queue->runs, "delete", &filter, NULL, &deleted, err);
  bson_destroy(&filter);
  msg_mongo_give(&u);
  return rc == MSG_OK && deleted == 0 ? MSG_NOTFOUND : rc;
}
