#include "store/mongo/lifecycle/done_twice.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/sort.h"
#include "base/str.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/query.h"
#include "store/mongo/format/run_document.h"
#include "store/mongo/lifecycle/run_writes.h"
#include "store/moved_id.h"

#define WHAT   "relay"
#define PREFIX "twice:"
#define BEYOND "twice;" /* Every id with the prefix sorts before this one. */

enum {
  WITHOUT_HISTORY_MS = 7 * 24 * 3600 * 1000, /* A finding without runs is kept for so long. */
  QUERY_JOBS = 50, /* A query has two branches for each job, and many more are slow to plan. */
  LISTED = 10
};

typedef struct ack {
  msg_oid id; /* This comes first, for msg_oid_order. */
  const struct msg_unit_settle *settle;
  const msg_settle_item *item;
  bool is_recorded; /* This or an earlier delivery has finished the job under the item's token. */
  /* Unless `topic` is NULL, the remaining fields describe how another claim has done the job. */
  char *topic, *other_node;
  int64_t sent_ms, other_finished_ms;
  msg_value value;
  bool is_short;
} ack;

typedef struct acks {
  ack *at; /* They are sorted by id. Two writers of a file may acknowledge the same job. */
  size_t n;
} acks;

static acks acks_of(const msg_unit *unit) {
  size_t most = 0;
  for (size_t i = 0; i < unit->settle_count; i++)
    most += unit->settles[i].n;
  acks l = {bson_malloc(most * sizeof(ack)), 0};
  for (size_t i = 0; i < unit->settle_count; i++) {
    const struct msg_unit_settle *settle = &unit->settles[i];
    for (size_t k = 0; settle->how.verb == MSG_SETTLE_ACK && k < settle->n; k++)
      l.at[l.n++] = (ack){.id = settle->items[k].id, .settle = settle, .item = &settle->items[k]};
  }
  msg_sort(l.at, l.n, sizeof *l.at, msg_oid_order);
  return l;
}

static bool is_done_twice(const ack *a) {
  return a->topic && !a->is_recorded;
}

/* `done` says how the claim with its key has finished a job that has the acknowledgement's id. A
 * job that was sent later merely reuses that id. */
static int note_done(ack *a, const msg_run *done, msg_err *err) {
  if (strcmp(done->key, a->item->token) == 0)
    a->is_recorded = true;
  if (a->is_recorded || a->topic || done->sent_ms > a->settle->last_sent_ms)
    return MSG_OK;
  a->sent_ms = done->sent_ms;
  a->other_finished_ms = done->finished_ms;
  a->other_node = msg_strdup(done->node ? done->node : "");
  a->topic = msg_strdup(done->topic);
  return a->other_node && a->topic ? MSG_OK : msg_err_nomem(err);
}

/* --- the jobs that are still stored ---------------------------------------------------------- */

static int note_job(void *arg, const bson_t *doc, msg_err *err) {
  const acks *l = arg;
  msg_message m;
  int rc = msg_mongo_message(doc, 0, true, &m, err);
  if (rc != MSG_OK)
    return rc;
  const msg_run done = {.key = msg_mongo_get_text(doc, "sq.token"),
                        .topic = m.topic,
                        .node = msg_mongo_get_text(doc, "sq.owner"),
                        .sent_ms = m.timestamp_ms,
                        .finished_ms = msg_mongo_get_int(doc, "sq.at", 0)};
  const msg_oid ids[] = {m.id, m.origin}; /* A dead letter may have moved before it was redriven. */
  for (const msg_oid *id = ids; done.key && done.topic && id < ids + 2; id++)
    for (size_t i = msg_oid_place(l->at, l->n, sizeof *l->at, id);
         rc == MSG_OK && i < l->n && msg_oid_cmp(&l->at[i].id, id) == 0; i++)
      rc = note_done(&l->at[i], &done, err);
  msg_message_clear(&m);
  return rc;
}

static int read_jobs(msg_mongo_use *u, const msg_mongo_piece *piece, acks *l, msg_err *err) {
  msg_oid *ids = bson_malloc(piece->n * sizeof *ids);
  for (size_t i = 0; i < piece->n; i++)
    ids[i] = piece->items[i].id;
  msg_auto_bson *filter =
      MSG_BSON({"_id": Take(msg_mongo_ids_or_moved(ids, piece->n)), "sq.state": "done"});
  bson_free(ids);
  msg_auto_bson *opts = MSG_BSON({"batchSize": Int32(INT32_MAX),
    "projection": {"topic": 1, "name": 1, "timestamp": 1, "sq": 1}, "hint": "_id_"});
  return msg_mongo_each(u, piece->place->at.messages, WHAT, filter, opts, note_job, l, err);
}

/* --- their history --------------------------------------------------------------------------- */

typedef struct run_query {
  ack *at[QUERY_JOBS];
  size_t n;
} run_query;

/* A run that ended before the claim began may belong to an earlier job with the same id. */
static bool is_run_of(const ack *a, const msg_run *run) {
  const msg_oid moved = msg_moved_id(&a->id);
  return (msg_oid_cmp(&run->id, &a->id) == 0 || msg_oid_cmp(&run->id, &moved) == 0) &&
         run->finished_ms >= a->item->started_ms && run->sent_ms <= a->settle->last_sent_ms;
}

static int note_run(void *arg, const bson_t *doc, msg_err *err) {
  const run_query *q = arg;
  msg_mongo_run read;
  int rc = msg_mongo_run_read(doc, &read, err);
  for (size_t i = 0; rc == MSG_OK && i < q->n; i++) {
    ack *a = q->at[i];
    if (!is_run_of(a, &read.run))
      continue;
    if (a->value.type == MSG_NULL && msg_value_copy(&a->value, &read.run.value) != MSG_OK)
      rc = msg_err_nomem(err);
    else if (read.run.outcome == MSG_OUTCOME_DONE)
      rc = note_done(a, &read.run, err);
  }
  msg_mongo_run_clear(&read);
  return rc == MSG_CORRUPT ? MSG_OK : rc;
}

/* The query runs outside the transaction, which a refusal would abort. */
static int query_runs(msg_mongo_session *s, msg_mongo_use *u, run_query *q, msg_err *err) {
  msg_auto_bson *branches = bson_new();
  for (size_t i = 0; i < q->n; i++) {
    const msg_oid moved = msg_moved_id(&q->at[i]->id);
    MSG_BSON_APPEND(branches, [{"_id": Take(msg_mongo_run_ids(&q->at[i]->id))},
                               {"_id": Take(msg_mongo_run_ids(&moved))}]);
  }
  msg_auto_bson *filter = MSG_BSON({"$or": [...Doc(branches)]});
  msg_auto_bson *opts = MSG_BSON({"batchSize": Int32(INT32_MAX),
                                  "projection": {"result": 0, "error": 0, "detail": 0}});
  const msg_mongo_attempt work = msg_mongo_suspend(u);
  int rc = msg_mongo_each(u, s->queue->runs, WHAT, filter, opts, note_run, q, err);
  u->attempt = work;
  if (rc == MSG_AUTH)
    rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < q->n; i++) {
    ack *a = q->at[i];
    if (is_done_twice(a))
      rc = msg_mongo_run_fit(u, false, &a->value, a->item->result ? a->item->result->n : 0,
                             &a->is_short, err);
    else
      msg_value_clear(&a->value);
  }
  return rc;
}

static int read_runs(msg_mongo_session *s, msg_mongo_use *u, const acks *l, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < l->n;) {
    run_query q = {0};
    for (; i < l->n && q.n < QUERY_JOBS; i++)
      if (!l->at[i].is_recorded && l->at[i].item->keep_ms > 0)
        q.at[q.n++] = &l->at[i];
    if (q.n > 0)
      rc = query_runs(s, u, &q, err);
  }
  return rc;
}

/* --- recording ------------------------------------------------------------------------------- */

/* The run ends no later than the other one, whose result msg_status may already have shown. */
static msg_mongo_new_run run_of(const ack *a) {
  const msg_settle_item *item = a->item;
  const int64_t finished_ms = BSON_MIN(item->settled_ms, a->other_finished_ms - 1);
  msg_mongo_new_run r = {.run = {.id = a->id,
                                 .topic = a->topic,
                                 .node = a->settle->node,
                                 .attempt = item->attempts,
                                 .outcome = MSG_OUTCOME_DONE,
                                 .sent_ms = a->sent_ms,
                                 .started_ms = item->started_ms,
                                 .finished_ms = BSON_MAX(finished_ms, item->started_ms),
                                 .value = a->value,
                                 .result = item->result ? *item->result : (msg_value){0}},
                         .keep_ms = item->keep_ms,
                         .is_short = a->is_short};
  bson_strncpy(r.key, item->token, sizeof r.key);
  return r;
}

static void add_finding(const msg_mongo_session *s, msg_mongo_bulk *bulk, const ack *a) {
  char id[sizeof PREFIX + MSG_OID_HEX] = PREFIX;
  msg_oid_hex(&a->id, id + strlen(PREFIX));
  const int64_t until_ms = a->item->keep_ms > 0
                               ? msg_clock_add(a->other_finished_ms, a->item->keep_ms)
                               : msg_mongo_now_ms(s->store) + WITHOUT_HISTORY_MS;
  msg_auto_bson *filter = MSG_BSON({"_id": Name(id)});
  msg_auto_bson *change = MSG_BSON({"$set": {"topic": Text(a->topic), "node": Text(a->settle->node),
                         "other_node": Text(a->other_node), "until": Date(until_ms)}});
  msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_UPSERT);
}

/* The findings come first, because without a transaction a repeated delivery stops at the run. */
static int write_all(msg_mongo_session *s, msg_mongo_use *u, const acks *l, msg_err *err) {
  msg_mongo_new_run *runs = bson_malloc(l->n * sizeof *runs);
  size_t n = 0;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.keys, WHAT);
  for (const ack *a = l->at; a < l->at + l->n; a++) {
    if (is_done_twice(a))
      add_finding(s, &bulk, a);
    if (is_done_twice(a) && a->item->keep_ms > 0)
      runs[n++] = run_of(a);
  }
  int rc = msg_mongo_bulk_finish(&bulk, err);
  if (rc == MSG_OK && n > 0 && (rc = msg_mongo_runs_prepare(s, u, err)) == MSG_OK)
    rc = msg_mongo_runs_write(s, u, WHAT, runs, n, err);
  bson_free(runs);
  return rc;
}

int msg_mongo_done_twice_record(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                                const msg_mongo_split *split, msg_err *err) {
  acks l = acks_of(unit);
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < split->n; i++)
    rc = read_jobs(u, &split->at[i], &l, err);
  if (rc == MSG_OK)
    rc = read_runs(s, u, &l, err);
  if (rc == MSG_OK)
    rc = write_all(s, u, &l, err);
  for (size_t i = 0; i < l.n; i++) {
    msg_free(l.at[i].topic);
    msg_free(l.at[i].other_node);
    msg_value_clear(&l.at[i].value);
  }
  bson_free(l.at);
  return rc;
}

/* --- reporting ------------------------------------------------------------------------------- */

typedef struct report {
  const char *collection;
  msg_describe_fn fn;
  void *arg;
} report;

static int describe_finding(void *arg, const bson_t *doc, msg_err *) {
  const report *r = arg;
  const char *id = msg_mongo_get_text(doc, "_id");
  char *value = bson_strdup_printf("%s of topic '%s', by '%s' and '%s'", id + strlen(PREFIX),
                                   msg_show(msg_mongo_get_text(doc, "topic")).s,
                                   msg_show(msg_mongo_get_text(doc, "node")).s,
                                   msg_show(msg_mongo_get_text(doc, "other_node")).s);
  char *advice = bson_strdup_printf(
      "both workers have committed this job, so check its rows and the jobs that it has sent, and "
      "choose a lease that outlasts a restart; to end this warning early, delete the document '%s' "
      "from the collection '%s'",
      id, r->collection);
  const int rc = r->fn(r->arg, "job done twice", value, advice);
  bson_free(advice);
  bson_free(value);
  return rc;
}

int msg_mongo_done_twice_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                  void *arg, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$gt": Name(PREFIX), "$lt": Name(BEYOND)},
                                    "until": {"$gt": Date(msg_mongo_now_ms(s->store))}});
  msg_auto_bson *opts = MSG_BSON({"sort": {"_id": -1}, "hint": "_id_"});
  msg_mongo_append_limit(opts, LISTED);
  const int rc = msg_mongo_each(u, s->names.keys, "doctor", filter, opts, describe_finding,
                                &(report){s->names.keys, fn, arg}, err);
  return rc == MSG_AUTH ? MSG_OK : rc; /* A user may have rights only on single collections. */
}
