#include "store/mongo/producer/copy_events.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/format/query.h"
#include "store/mongo/producer/put.h"
#include "store/mongo/producer/subscriptions.h"
#include "store/mongo/producer/unflagged.h"

#define WHAT "copy events"
enum {
  BATCH_BYTES = MSG_MONGO_FANOUT_BYTES / 4,
  BACKOFF_MAX_MS = 500,
  PASS_MS = 250,    /* A claim returns to its own work after this long. */
  REFUSALS_MAX = 20 /* A subscription's pass ends after this many refused transactions. */
};

typedef struct pass {
  msg_mongo_session *s;
  msg_mongo_use u;
  msg_subscriptions *set;
  const char *only;  /* Unless this is NULL, only the subscription of this name gets jobs. */
  int64_t end_ms;    /* The pass ends at this monotonic time. */
  int64_t before_ms; /* Unless this is 0, the pass leaves out later events. */
  size_t flagged;    /* This counts the events that the pass has flagged, or marked for a name. */
  bool unfinished;   /* The time has ended before the events did. */
} pass;

/* --- one transaction ------------------------------------------------------------------------- */

typedef struct batch {
  const char *only;
  msg_fanout jobs;
  msg_mongo_routes events, job_routes;
  const msg_mongo_route *route; /* These events are being flagged. */
  size_t flagged, job_count, job_bytes;
  bool has_rival; /* The last attempt has met a conflict. */
} batch;

static bool lists_subscriber(const bson_t *doc, const char *name) {
  bson_iter_t it, names;
  if (!bson_iter_init(&it, doc) || !bson_iter_find_descendant(&it, "sq.subscribers", &names) ||
      !bson_iter_recurse(&names, &it))
    return false;
  while (bson_iter_next(&it))
    if (BSON_ITER_HOLDS_UTF8(&it) && strcmp(bson_iter_utf8(&it, NULL), name) == 0)
      return true;
  return false;
}

/* The transaction sees this event without the flag, so it inserts the jobs that the event lacks. */
static int select_jobs(void *arg, const bson_t *doc, msg_err *err) {
  batch *b = arg;
  const msg_put *event = NULL;
  msg_oid id = {0};
  (void)err;
  msg_mongo_get_oid(doc, "_id", &id);
  for (size_t i = 0; !event && i < b->route->n; i++)
    if (msg_oid_cmp(&b->route->items[i]->message->id, &id) == 0)
      event = b->route->items[i];
  for (size_t i = 0; i < b->jobs.n; i++) {
    struct msg_fanout_job *job = &b->jobs.jobs[i];
    if (job->event != event || lists_subscriber(doc, job->message.topic))
      continue;
    job->put.existed = false;
    b->job_count++;
    b->job_bytes += msg_mongo_insert_bytes(&job->message);
  }
  b->flagged++;
  return MSG_OK;
}

/* A rival that has changed one of the events since this transaction's snapshot makes it restart. */
static int flag_events(msg_mongo_txn *t, batch *b, size_t first, size_t n, msg_err *err) {
  const char *collection = b->route->place->at.messages;
  msg_oid *ids = msg_alloc(n * sizeof *ids);
  if (!ids)
    return msg_err_nomem(err);
  for (size_t i = 0; i < n; i++)
    ids[i] = b->route->items[first + i]->message->id;
  /* $expr keeps the server from searching sq_event, which has every event without the flag. */
  bson_t *filter = BCON_NEW("$expr", "{", "$in", "[", "{", "$type", "$sq.fanout", "}", "[",
                            "missing", "null", "]", "]", "}");
  bson_t *opts = BCON_NEW("projection", "{", "sq.subscribers", BCON_INT32(1), "}");
  bson_t *change = b->only ? BCON_NEW("$addToSet", "{", "sq.subscribers", BCON_UTF8(b->only), "}")
                           : BCON_NEW("$set", "{", "sq.fanout", BCON_BOOL(true), "}");
  msg_mongo_append_ids(filter, "_id", "$in", ids, n);
  const size_t before = b->flagged;
  int rc = msg_mongo_txn_each(t, collection, WHAT, filter, opts, select_jobs, b, err);
  if (rc == MSG_OK && b->job_count > 1 && b->job_bytes > MSG_MONGO_FANOUT_BYTES)
    rc = msg_err_set(err, MSG_TOOBIG, WHAT ": the jobs are too large for one transaction");
  if (rc == MSG_OK && b->flagged > before)
    rc = msg_mongo_txn_update(t, collection, WHAT, filter, change, NULL, err);
  bson_destroy(change);
  bson_destroy(opts);
  bson_destroy(filter);
  msg_free(ids);
  return rc;
}

static int copy_work(msg_mongo_txn *t, void *arg, msg_err *err) {
  batch *b = arg;
  b->flagged = b->job_count = b->job_bytes = 0;
  for (size_t i = 0; i < b->jobs.n; i++)
    b->jobs.jobs[i].put.existed = true;
  /* A rival usually has the same oldest event. A retry flags that one alone first, so that waiting
   * for the rival costs the server little. */
  const size_t alone = b->has_rival ? 1 : 0;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < b->events.n; i++) {
    b->route = &b->events.at[i];
    if (alone)
      rc = flag_events(t, b, 0, alone, err);
    if (rc == MSG_OK && b->route->n > alone)
      rc = flag_events(t, b, alone, b->route->n - alone, err);
  }
  if (rc == MSG_OK)
    rc = msg_mongo_put_work(t, &(msg_mongo_putting){.routes = &b->job_routes}, err);
  b->has_rival = msg_mongo_is_conflict(rc, err);
  return rc;
}

/* Copies as many of the *n events as one transaction takes, and sets *n to their number. */
static int copy_batch(pass *p, msg_put *events, size_t *n, msg_err *err) {
  batch b = {.only = p->only, .job_routes.now_ms = msg_mongo_now_ms(p->s->store)};
  size_t taken = 0;
  int rc = MSG_OK;
  for (size_t bytes = 0; rc == MSG_OK && taken < *n && bytes < BATCH_BYTES; taken++) {
    const size_t before = b.jobs.n;
    rc = msg_fanout_add(&b.jobs, p->set, p->only, &events[taken], err);
    bytes += (1 + b.jobs.n - before) * msg_mongo_insert_bytes(events[taken].message);
  }
  *n = taken;
  if (rc != MSG_OK || (rc = msg_mongo_routes_of(p->s, events, taken, &b.events, err)) != MSG_OK ||
      (rc = msg_mongo_routes_add_jobs(p->s, &b.jobs, &b.job_routes, err)) != MSG_OK ||
      (rc = msg_mongo_routes_ready(p->s, &p->u, &b.job_routes, err)) != MSG_OK ||
      (rc = msg_mongo_transact(p->s, &p->u, WHAT, copy_work, &b, err)) != MSG_OK)
    goto done;
  p->flagged += b.flagged;
  msg_mongo_note_jobs(p->s, &b.jobs);
done:
  msg_mongo_routes_clear(&b.job_routes);
  msg_mongo_routes_clear(&b.events);
  msg_fanout_clear(&b.jobs);
  return rc;
}

/* --- one pass -------------------------------------------------------------------------------- */

static void report_refusal(const pass *p, const msg_err *why) {
  msg_err warning;
  msg_err_set(&warning, why->rc, "subscription '%s' has not got an event: %s", msg_show(p->only).s,
              why->text);
  msg_mongo_warn(p->s->store, MSG_MONGO_WARN_EVENTS, warning.text);
}

/* For one subscription, a refused batch is tried event by event, so that a bad event holds up no
 * later ones. The batches then double again. */
static int copy_list(pass *p, const msg_list *list, msg_err *err) {
  msg_put *events = msg_zalloc((list->n + 1) * sizeof *events);
  if (!events)
    return msg_err_nomem(err);
  for (size_t i = 0; i < list->n; i++)
    events[i].message = &list->at[i];
  int rc = MSG_OK;
  for (size_t at = 0, most = list->n, refusals = 0; rc == MSG_OK && at < list->n;) {
    size_t n = BSON_MIN(most, list->n - at);
    rc = copy_batch(p, events + at, &n, err);
    most = rc == MSG_OK ? 2 * n : 1;
    at += rc == MSG_OK || n == 1 ? n : 0;
    if (rc == MSG_OK && at < list->n && msg_clock_mono_ms() >= p->end_ms) {
      p->unfinished = true;
      break;
    }
    if (!p->only || !msg_mongo_is_refusal(rc) || rc == MSG_AUTH || ++refusals > REFUSALS_MAX)
      continue;
    if (n == 1)
      report_refusal(p, err);
    rc = MSG_OK;
  }
  msg_free(events);
  return rc;
}

/* A process whose rivals have copied all that it has read leaves the rest to them too. */
static int copy_all(pass *p, msg_err *err) {
  for (;;) {
    const size_t before = p->flagged;
    msg_mongo_unflagged found = {.before_ms = p->before_ms};
    int rc = msg_mongo_unflagged_read(p->s, &p->u, p->set, p->only, &found, err);
    if (rc == MSG_OK)
      rc = copy_list(p, &found.events, err);
    msg_list_clear(&found.events);
    if (rc != MSG_OK || !found.has_more || p->flagged == before)
      return rc;
    if (msg_clock_mono_ms() >= p->end_ms) {
      p->unfinished = true;
      return MSG_OK;
    }
  }
}

static int run_pass(pass *p, msg_err *err) {
  int rc = msg_mongo_take_bounded(p->s, WHAT, &p->u, err);
  if (rc != MSG_OK)
    return rc;
  /* Every claiming process can be waiting for the same rival, so quick retries would starve it. */
  p->u.backoff_max_ms = BACKOFF_MAX_MS;
  rc = copy_all(p, err);
  const bool is_refused = msg_mongo_is_refusal(rc);
  for (size_t i = 0; is_refused && i < p->set->names.n; i++) {
    p->only = p->set->names.at[i];
    rc = copy_all(p, err);
    if (msg_mongo_is_refusal(rc))
      report_refusal(p, err);
    else if (rc != MSG_OK)
      break;
  }
  msg_mongo_give(&p->u);
  /* Events that a rival has held for the whole timeout are left to it, or to the next pass. */
  if (rc == MSG_OK || msg_mongo_is_conflict(rc, err))
    p->s->queue->copy_is_blocked = rc != MSG_OK;
  return msg_mongo_is_refusal(rc) || msg_mongo_is_conflict(rc, err) ? MSG_OK : rc;
}

void msg_mongo_copy_events_now(msg_mongo_session *s) {
  pass p = {.s = s, .end_ms = MSG_NEVER, .before_ms = msg_mongo_now_ms(s->store) + PASS_MS};
  msg_err ignored = MSG_ERR_INIT;
  if (msg_mongo_subscriptions_acquire(s, &p.set, &ignored) == MSG_OK && p.set)
    run_pass(&p, &ignored);
  msg_subscriptions_release(p.set);
}

/* Of the nodes of a process, the one that sets copy_due_ms to MSG_NEVER copies for all. No other
 * claim starts a pass until that one ends, unless a change of the records resets copy_due_ms. */
int msg_mongo_copy_events(msg_session *base, int64_t *due_ms, msg_err *err) {
  pass p = {.s = (msg_mongo_session *)base};
  _Atomic int64_t *shared_due_ms = &p.s->queue->copy_due_ms;
  *due_ms = MSG_NEVER;
  int rc = msg_mongo_subscriptions_acquire(p.s, &p.set, err);
  if (rc != MSG_OK || !p.set) {
    p.s->queue->copy_is_blocked = false;
    return rc;
  }
  int64_t now_ms = msg_clock_mono_ms(), was_due_ms = *shared_due_ms;
  if (now_ms >= was_due_ms &&
      atomic_compare_exchange_strong(shared_due_ms, &was_due_ms, MSG_NEVER)) {
    p.end_ms = now_ms + PASS_MS;
    rc = run_pass(&p, err);
    /* The short pause lets a worker handle some jobs while it copies a backlog. */
    *shared_due_ms =
        msg_clock_mono_ms() + (p.unfinished ? PASS_MS / 5 : MSG_MONGO_SUBSCRIPTIONS_MS);
  }
  *due_ms = *shared_due_ms;
  if (*due_ms == MSG_NEVER)
    *due_ms = now_ms + MSG_MONGO_SUBSCRIPTIONS_MS;
  msg_subscriptions_release(p.set);
  return rc;
}
