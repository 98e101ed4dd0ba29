#include "store/mongo/lifecycle/ending.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/in_transit.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/run_writes.h"
#include "store/mongo/lifecycle/transaction.h"

enum { BATCH_JOBS = 500 };

typedef struct job {
  msg_message m; /* This is the job before its ending, but `reason` is that of a burial. */
  const msg_mongo_ending *ending;
  const msg_settle_item *item; /* NULL unless the job is settled. */
  int64_t now_ms;
  bool ended, dies, is_short;
} job;

typedef struct jobs {
  msg_mongo_session *s;
  msg_mongo_use *u;
  const msg_mongo_ending *endings;
  size_t ending_count;
  bool partial; /* The caller accepts that only some of the jobs end, */
  bool more;    /* and this says that others may remain. */
  job *at;
  size_t n, cap;
  size_t read; /* This also counts the documents that are no messages. */
} jobs;

/* --- changing the jobs ----------------------------------------------------------------------- */

/* The server's own time keeps the runs of a job in order, whichever machines write them. */
static bson_t *job_fields(void) {
  return MSG_BSON({"topic": 1, "name": 1, "value": 1, "exclusive": 1, "timestamp": 1,
                   "processed_by": 1, "ttl": 1, "timing_out": 1, "delete_at": 1, "sq": 1,
                   "sq_now": Now(0)});
}

static int compare_item(const void *id, const void *item) {
  return msg_oid_cmp(id, &(*(msg_settle_item *const *)item)->id);
}

static const msg_settle_item *find_item(const msg_mongo_ending *e, const msg_oid *id) {
  msg_settle_item *const *item =
      e->items ? bsearch(id, e->items, e->item_count, sizeof *e->items, compare_item) : NULL;
  return item ? *item : NULL;
}

static size_t length_of(const char *text) {
  return text ? strlen(text) : 0;
}

static int fit_into_transaction(jobs *l, job *j, msg_err *err) {
  const msg_settle *how = j->ending->how;
  const size_t other_bytes = (j->item && j->item->result ? j->item->result->n : 0) +
                             (how ? length_of(how->reason) + length_of(how->detail) : 0);
  return msg_mongo_run_fit(l->u, l->partial, &j->m.value, other_bytes, &j->is_short, err);
}

static int add_job(void *arg, const bson_t *doc, msg_err *err) {
  jobs *l = arg;
  const msg_mongo_ending *e = l->endings;
  l->more =
      l->partial && l->n > 0 &&
      (l->u->attempt.run_bytes >= MSG_MONGO_RUN_BYTES || (!e->items && l->read == BATCH_JOBS));
  l->read++;
  if (l->more)
    return MSG_NOTFOUND;
  if (msg_grow(&l->at, &l->cap, l->n + 1, sizeof *l->at) != MSG_OK)
    return msg_err_nomem(err);
  job *j = &l->at[l->n];
  *j = (job){.now_ms = msg_mongo_get_int(doc, "sq_now", msg_mongo_now_ms(l->s->store))};
  int rc = msg_mongo_message(doc, 0, true, &j->m, err); /* At time 0 no claim has ended. */
  if (rc != MSG_OK)
    return rc == MSG_CORRUPT ? MSG_OK : rc;
  l->n++;
  for (size_t i = 0; !j->item && i < l->ending_count; i++) {
    j->ending = &l->endings[i];
    j->item = find_item(j->ending, &j->m.id);
    if (!j->item && !msg_oid_is_zero(&j->m.origin)) /* A late acknowledgement has the first id. */
      j->item = find_item(j->ending, &j->m.origin);
  }
  return fit_into_transaction(l, j, err);
}

static int compare_jobs(const void *a, const void *b) {
  return msg_oid_cmp(&((const job *)a)->m.id, &((const job *)b)->m.id);
}

static int note_changed(void *arg, const bson_t *doc, msg_err *err) {
  const jobs *l = arg;
  job key = {0};
  job *j = msg_mongo_get_oid(doc, "_id", &key.m.id)
               ? bsearch(&key, l->at, l->n, sizeof key, compare_jobs)
               : NULL;
  const char *mark = msg_mongo_get_text(doc, "sq.mark");
  if (!j || (j->ending->change && (!mark || strcmp(mark, j->ending->mark) != 0)))
    return MSG_OK;
  const char *state = msg_mongo_get_text(doc, "sq.state");
  const char *reason = msg_mongo_get_text(doc, "sq.reason");
  j->ended = j->ending->change != NULL;
  j->dies = state && strcmp(state, "dead") == 0;
  msg_free(j->m.reason);
  j->m.reason = msg_strdup(reason);
  return reason && !j->m.reason ? msg_err_nomem(err) : MSG_OK;
}

/* Restricts the filter to the jobs that were read for an ending, or for any if `e` is NULL.
 * Returns whether there are such jobs. */
static bool append_job_ids(const jobs *l, const msg_mongo_ending *e, bson_t *filter) {
  msg_oid *ids = bson_malloc(l->n * sizeof *ids);
  size_t n = 0;
  for (size_t i = 0; i < l->n; i++)
    if (!e || l->at[i].ending == e)
      ids[n++] = l->at[i].m.id;
  msg_mongo_append_ids(filter, "_id", "$in", ids, n);
  bson_free(ids);
  return n > 0;
}

/* Finds out which jobs have ended and which have died. Only the server knows whether a release
 * kills a job, and a lease can end between the read and the write. */
static int read_outcomes(jobs *l, int64_t matched, msg_err *err) {
  const msg_mongo_ending *e = l->endings;
  bool certain = matched == (int64_t)l->n;
  for (size_t i = 0; certain && i < l->ending_count; i++)
    certain = !e[i].change || (e[i].how && e[i].how->verb == MSG_SETTLE_ACK);
  for (size_t i = 0; i < l->n; i++)
    l->at[i].ended = matched > 0 && (certain || !e->change);
  if (certain || matched == 0)
    return MSG_OK;
  msg_auto_bson *filter = bson_new(), *opts = MSG_BSON({"projection": {"sq": 1}});
  qsort(l->at, l->n, sizeof *l->at, compare_jobs);
  append_job_ids(l, NULL, filter);
  return msg_mongo_each(l->u, l->s->names.messages, e->what, filter, opts, note_changed, l, err);
}

/* Reads and changes one job with a single command. */
static int change_one(jobs *l, int64_t *matched, msg_err *err) {
  const msg_mongo_ending *e = l->endings;
  msg_auto_bson *command = MSG_BSON({
    "findAndModify": Name(l->s->names.messages), "query": Doc(e->filter), "hint": "_id_",
    If(e->change) "update": [...Doc(e->change)],
    If(!e->change) "remove": true,
    "fields": Take(job_fields())});
  bson_t reply, doc;
  bson_iter_t it;
  int rc = msg_mongo_write_command(l->u, l->s->store->db, e->what, command, &reply, err);
  if (rc == MSG_OK && bson_iter_init_find(&it, &reply, "value") && BSON_ITER_HOLDS_DOCUMENT(&it)) {
    uint32_t length;
    const uint8_t *data;
    bson_iter_document(&it, &length, &data);
    if (bson_init_static(&doc, data, length))
      rc = add_job(l, &doc, err);
    if (rc == MSG_OK && l->n > 0 && e->on_deleted)
      rc = e->on_deleted(e->arg, &doc, err);
  }
  *matched = (int64_t)l->n;
  bson_destroy(&reply);
  return rc;
}

/* The list of ids lets one index scan serve all the branches. */
static bson_t *any_ending(const jobs *l) {
  if (l->ending_count == 1)
    return bson_copy(l->endings->filter);
  const msg_mongo_ending *end = l->endings + l->ending_count;
  size_t n = 0;
  for (const msg_mongo_ending *e = l->endings; e < end; e++)
    n += e->item_count;
  msg_oid *ids = bson_malloc(n * sizeof *ids), *next = ids;
  msg_auto_bson *branches = bson_new();
  for (const msg_mongo_ending *e = l->endings; e < end; e++) {
    MSG_BSON_APPEND(branches, [Doc(e->filter)]);
    for (size_t i = 0; i < e->item_count; i++)
      *next++ = e->items[i]->id;
  }
  bson_t *filter =
      MSG_BSON({"$or": [...Doc(branches)], "_id": Take(msg_mongo_ids_or_moved(ids, n))});
  bson_free(ids);
  return filter;
}

static int read_jobs(jobs *l, msg_err *err) {
  const msg_mongo_ending *e = l->endings;
  msg_auto_bson *filter = any_ending(l), *opts = bson_new();
  if (l->partial && !e->items)
    msg_mongo_append_limit(opts, BATCH_JOBS + 1);
  else
    BSON_APPEND_INT32(opts, "batchSize", INT32_MAX);
  MSG_BSON_APPEND(opts, {"projection": Take(job_fields()),
                         If(bson_has_field(e->filter, "_id")) "hint": "_id_"});
  return msg_mongo_each(l->u, l->s->names.messages, e->what, filter, opts, add_job, l, err);
}

static int change_many(jobs *l, int64_t *matched, msg_err *err) {
  int rc = read_jobs(l, err);
  if (rc != MSG_OK)
    return rc;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(l->u, l->s->names.messages, l->endings->what);
  for (const msg_mongo_ending *e = l->endings; e < l->endings + l->ending_count; e++) {
    msg_auto_bson *filter = MSG_BSON({"$and": [Doc(e->filter)]});
    if (append_job_ids(l, e, filter))
      msg_mongo_bulk_add(&bulk, filter, e->change, MSG_MONGO_WRITE_MANY);
  }
  rc = msg_mongo_bulk_finish(&bulk, err);
  *matched = bulk.matched;
  return rc;
}

/* --- writing their runs ---------------------------------------------------------------------- */

/* A settlement from the outbox knows its claim better than the document does, which a late ack
 * claims once more. It keeps its own time, unless its run must follow those of later attempts. */
static void take_from_item(const job *j, const msg_settle_item *item, msg_run *run) {
  if (item->result)
    run->result = *item->result;
  if (!item->attempts)
    return;
  run->attempt = item->attempts;
  run->started_ms = item->started_ms;
  bool overtaken = j->m.attempts < item->attempts || j->m.attempts - 1 > item->attempts;
  if (!overtaken && item->settled_ms < j->now_ms)
    run->finished_ms = item->settled_ms;
}

/* Fills in the job's run, and returns how long it is kept. Returns 0 if the job gets none. */
static int64_t run_of(const job *j, msg_run *run) {
  const msg_mongo_ending *e = j->ending;
  const msg_message *m = &j->m;
  bool claimed = m->state == MSG_STATE_CLAIMED;
  bool moves =
      (j->dies || !e->change) && m->reason && strcmp(m->reason, MSG_REASON_IN_TRANSIT) == 0;
  if (!j->ended || !m->exclusive || m->state == MSG_STATE_PROCESSED || moves)
    return 0;
  *run = (msg_run){.id = m->id,
                   .topic = m->topic,
                   .node = m->owner,
                   .attempt = m->attempts,
                   .sent_ms = m->timestamp_ms,
                   .started_ms = m->since_ms,
                   .finished_ms = j->now_ms,
                   .value = m->value,
                   .error = e->error};
  if (!e->change) {
    run->outcome = MSG_OUTCOME_CANCELLED;
  } else if (claimed && e->how) {
    run->outcome = msg_history_outcome(e->how, j->dies);
    run->error = e->how->verb == MSG_SETTLE_RELEASE ? e->how->reason : e->error;
    run->detail = e->how->detail;
  }
  if (j->dies) {
    run->outcome = MSG_OUTCOME_DEAD;
    run->error = m->reason;
  }
  if (j->item)
    take_from_item(j, j->item, run);
  if (claimed && e->how && e->how->refund)
    run->attempt--;
  if (run->finished_ms < run->started_ms)
    run->finished_ms = run->started_ms;
  if (run->outcome == MSG_OUTCOME_NONE)
    return 0;
  int64_t keep_ms = j->item && j->item->keep_ms ? j->item->keep_ms : e->keep_ms;
  return keep_ms ? keep_ms : msg_policies_keep_ms(e->policies, m->topic);
}

/* Without a transaction, two processes can both think that they have deleted a job. They then
 * choose the same key, because it is the time of sending. */
static void choose_key(const job *j, char key[MSG_OID_HEX + 1]) {
  const msg_oid unique = msg_oid_new();
  if (j->m.token[0])
    memcpy(key, j->m.token, sizeof j->m.token);
  else if (j->dies)
    msg_oid_hex(&unique, key);
  else
    snprintf(key, MSG_OID_HEX + 1, "%lld", (long long)j->m.timestamp_ms);
}

static int record(const jobs *l, msg_err *err) {
  msg_mongo_new_run *runs = bson_malloc(l->n * sizeof *runs);
  for (size_t i = 0; i < l->n; i++) {
    runs[i].keep_ms = run_of(&l->at[i], &runs[i].run);
    runs[i].is_short = l->at[i].is_short;
    choose_key(&l->at[i], runs[i].key);
  }
  const int rc = msg_mongo_runs_write(l->s, l->u, l->endings->what, runs, l->n, err);
  bson_free(runs);
  return rc;
}

/* --- endings --------------------------------------------------------------------------------- */

void msg_mongo_runs_note_claim(msg_mongo_session *s, size_t bytes) {
  enum { REMEMBER_MS = 600000 };
  if (bytes >= MSG_MONGO_LARGE_BYTES / 2) /* Each value is downloaded and uploaded. */
    s->queue->large_jobs_until_ms = msg_clock_mono_ms() + REMEMBER_MS;
}

void msg_mongo_runs_expect(const msg_mongo_session *s, msg_mongo_use *u) {
  if (msg_clock_mono_ms() < s->queue->large_jobs_until_ms)
    u->upload_bytes += MSG_MONGO_LARGE_BYTES;
}

static bool may_have_runs(const msg_mongo_ending *e) {
  for (size_t i = 0; i < e->item_count; i++)
    if (e->items[i]->keep_ms > 0)
      return true;
  return e->keep_ms > 0 || msg_policies_keep_history(e->policies);
}

/* Unless `more` is NULL, this may leave some jobs for another transaction, and then sets *more. */
static int end_with_runs(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *e,
                         size_t count, bool *more, int64_t *matched, msg_err *err) {
  jobs l = {.s = s, .u = u, .endings = e, .ending_count = count, .partial = more != NULL};
  *matched = 0;
  int rc = e->on_deleted && !may_have_runs(e) ? MSG_OK : msg_mongo_runs_prepare(s, u, err);
  if (rc != MSG_OK)
    return rc;
  /* On a sharded cluster, findAndModify would need the shard key. */
  bool one = count == 1 && e->item_count == 1 && u->attempt.session && !s->store->sharded;
  rc = one || e->on_deleted ? change_one(&l, matched, err) : change_many(&l, matched, err);
  if (rc == MSG_OK)
    rc = read_outcomes(&l, *matched, err);
  if (rc == MSG_OK)
    rc = record(&l, err);
  if (more)
    *more = l.more;
  for (size_t i = 0; i < l.n; i++)
    msg_message_clear(&l.at[i].m);
  msg_free(l.at);
  return rc;
}

size_t msg_mongo_bulk_length(const msg_mongo_ending *endings, size_t count) {
  size_t n = 1;
  for (; n < count && n < MSG_MONGO_BULK_ENDINGS; n++)
    for (size_t earlier = 0; earlier < n; earlier++)
      for (size_t i = 0; i < endings[n].item_count; i++)
        if (find_item(&endings[earlier], &endings[n].items[i]->id))
          return n;
  return n;
}

int msg_mongo_end(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *endings,
                  size_t count, int64_t *matched, msg_err *err) {
  msg_mongo_ending with_runs[MSG_MONGO_BULK_ENDINGS];
  size_t n = 0;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, endings->what);
  for (const msg_mongo_ending *e = endings; e < endings + count; e++) {
    if (may_have_runs(e) || e->on_deleted)
      with_runs[n++] = *e;
    else
      msg_mongo_bulk_add(&bulk, e->filter, e->change, MSG_MONGO_WRITE_MANY);
  }
  int64_t recorded = 0;
  int rc = msg_mongo_bulk_finish(&bulk, err);
  if (rc == MSG_OK && n > 0)
    rc = end_with_runs(s, u, with_runs, n, NULL, &recorded, err);
  if (matched)
    *matched = bulk.matched + recorded;
  return rc;
}

typedef struct batch {
  const msg_mongo_ending *endings;
  size_t count, finished;
  int64_t matched;
} batch;

static int end_batch(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  batch *b = arg;
  bool more = false;
  b->matched = 0;
  u->attempt.run_bytes = 0;
  for (b->finished = 0; b->finished < b->count && u->attempt.run_bytes < MSG_MONGO_RUN_BYTES;) {
    const msg_mongo_ending *next = &b->endings[b->finished];
    size_t n = msg_mongo_bulk_length(next, b->count - b->finished);
    int64_t matched = 0;
    int rc = end_with_runs(s, u, next, n, &more, &matched, err);
    b->matched += matched;
    if (rc != MSG_OK || more)
      return rc;
    b->finished += n;
  }
  return MSG_OK;
}

int msg_mongo_end_each(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *endings,
                       size_t count, int64_t *matched, msg_err *err) {
  *matched = 0;
  for (size_t next = 0; next < count;) {
    batch b = {.endings = endings + next, .count = count - next};
    msg_mongo_runs_expect(s, u);
    int rc = msg_mongo_write_atomically(s, u, endings->what, end_batch, &b, err);
    if (rc != MSG_OK)
      return rc;
    *matched += b.matched;
    next += b.finished;
  }
  return MSG_OK;
}

int msg_mongo_end_all(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *e, size_t n,
                      int64_t *matched, msg_err *err) {
  int64_t ignored;
  matched = matched ? matched : &ignored;
  if (may_have_runs(e))
    return msg_mongo_end_each(s, u, e, 1, matched, err);
  if (n == 0)
    return msg_mongo_update(u, s->names.messages, e->what, e->filter, e->change, matched, err);
  return msg_mongo_update_batch(s, u, e->what, n, e->filter, e->change, matched, err);
}

/* --- policies -------------------------------------------------------------------------------- */

static int add_policy(void *set, const bson_t *doc, msg_err *err) {
  const char *id = msg_mongo_get_text(doc, "_id"), *body = msg_mongo_get_text(doc, "body");
  if (!id || !body)
    return MSG_OK;
  msg_named_record record = {.name = id + strlen(MSG_POLICY_KIND "/"), .body = body};
  return msg_policies_add_record(set, &record, err);
}

/* The session's record operations would take a second client from the pool. */
int msg_mongo_policies_load(msg_mongo_session *s, msg_mongo_use *u, msg_policies **out,
                            msg_err *err) {
  bson_t *filter = msg_mongo_record_range(&(msg_record_range){.kind = MSG_POLICY_KIND});
  const msg_mongo_attempt work = msg_mongo_suspend(u); /* A refusal would abort a transaction. */
  *out = NULL;
  int rc = msg_mongo_each(u, s->queue->records, "policy", filter, NULL, add_policy, out, err);
  u->attempt = work;
  bson_destroy(filter);
  msg_policies_sort(*out);
  return rc == MSG_AUTH ? MSG_OK : rc;
}

int msg_mongo_end_by_policy(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *e,
                            size_t n, int64_t *matched, msg_err *err) {
  msg_policies *policies;
  int rc = msg_mongo_policies_load(s, u, &policies, err);
  msg_mongo_ending ending = *e;
  ending.policies = policies;
  if (rc == MSG_OK)
    rc = msg_mongo_end_all(s, u, &ending, n, matched, err);
  msg_policies_release(policies);
  return rc;
}

/* --- jobs that were never stored ------------------------------------------------------------- */

typedef struct unstored {
  msg_mongo_ending ending;
  char error[sizeof MSG_RUN_DUPLICATE + MSG_OID_HEX];
} unstored;

int msg_mongo_runs_add_unstored(msg_mongo_session *s, msg_mongo_use *u, const msg_put *sends,
                                size_t n, msg_err *err) {
  msg_policies *policies = NULL;
  int rc = n > 0 ? msg_mongo_policies_load(s, u, &policies, err) : MSG_OK;
  if (rc == MSG_OK && msg_policies_keep_history(policies) &&
      (rc = msg_mongo_runs_prepare(s, u, err)) == MSG_OK) {
    unstored *all = bson_malloc(n * sizeof *all);
    jobs l = {.s = s, .u = u, .endings = &all->ending, .at = bson_malloc(n * sizeof(job)), .n = n};
    for (size_t i = 0; i < n; i++) {
      strcpy(all[i].error, MSG_RUN_DUPLICATE);
      msg_oid_hex(&sends[i].id, all[i].error + strlen(MSG_RUN_DUPLICATE));
      all[i].ending =
          (msg_mongo_ending){.what = "commit",
                             .error = sends[i].existed ? all[i].error : sends[i].message->reason,
                             .policies = policies};
      l.at[i] = (job){.m = *sends[i].message,
                      .ending = &all[i].ending,
                      .now_ms = msg_mongo_now_ms(s->store),
                      .ended = true};
    }
    rc = record(&l, err);
    bson_free(l.at);
    bson_free(all);
  }
  msg_policies_release(policies);
  return rc;
}
