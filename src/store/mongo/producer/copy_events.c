#include "store/mongo/producer/copy_events.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"
#include "store/mongo/producer/put.h"
#include "store/mongo/producer/subscriptions.h"
#include "store/mongo/producer/unflagged.h"

#define WHAT "copy events"
enum {
  BATCH_BYTES = MSG_MONGO_FANOUT_BYTES / 4,
  BACKLOG = 32,       /* A batch of this many events is too costly to split for every rival. */
  CONFLICTS_MAX = 16, /* This many conflicts suffice to single out one event of any batch. */
  PASS_MS = 250,      /* A claim returns to its own work after this long. */
  REFUSALS_MAX = 20   /* A subscription's pass ends after this many refused transactions. */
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
  /* Only a fallback pass sets these two. Any other begins at the oldest event. */
  bool newest_first;
  size_t rotation; /* The pass begins this far into the events that it has read. */
  /* The remaining members record the contention that the pass has met. */
  int conflicts;          /* The events of the last read have met this many. */
  bool has_given_up;      /* Conflicts have kept the pass from trying all events. */
  uint64_t first_skipped; /* This is the hash of the first id that the pass has skipped, or 0. */
} pass;

/* --- one transaction ------------------------------------------------------------------------- */

typedef struct batch {
  const char *only;
  msg_fanout jobs;
  msg_mongo_routes events, job_routes;
  const msg_mongo_route *route; /* These events are being flagged. */
  size_t flagged, job_count, job_bytes;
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

/* A rival that has changed one of the events since this transaction's snapshot makes it fail. */
static int flag_events(msg_mongo_use *u, batch *b, msg_err *err) {
  const size_t n = b->route->n;
  const char *collection = b->route->place->at.messages;
  msg_oid *ids = msg_alloc(n * sizeof *ids);
  if (!ids)
    return msg_err_nomem(err);
  for (size_t i = 0; i < n; i++)
    ids[i] = b->route->items[i]->message->id;
  msg_auto_bson *filter = MSG_BSON({
    /* $expr keeps the server from searching sq_event, which has every event without the flag. */
    "$expr": {"$in": [{"$type": "$sq.fanout"}, ["missing", "null"]]},
    "_id": {"$in": ObjectIds(ids, n)}});
  msg_auto_bson *opts = MSG_BSON({"projection": {"sq.subscribers": 1}});
  msg_auto_bson *change = MSG_BSON({If(b->only) "$addToSet": {"sq.subscribers": Text(b->only)},
                                    If(!b->only) "$set": {"sq.fanout": true}});
  const size_t before = b->flagged;
  int rc = msg_mongo_each(u, collection, WHAT, filter, opts, select_jobs, b, err);
  if (rc == MSG_OK && b->job_count > 1 && b->job_bytes > MSG_MONGO_FANOUT_BYTES)
    rc = msg_err_set(err, MSG_TOOBIG, WHAT ": the jobs are too large for one transaction");
  if (rc == MSG_OK && b->flagged > before)
    rc = msg_mongo_update(u, collection, WHAT, filter, change, NULL, err);
  msg_free(ids);
  return rc;
}

static int copy_work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  batch *b = arg;
  b->flagged = b->job_count = b->job_bytes = 0;
  for (size_t i = 0; i < b->jobs.n; i++)
    b->jobs.jobs[i].put.existed = true;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < b->events.n; i++) {
    b->route = &b->events.at[i];
    rc = flag_events(u, b, err);
  }
  if (rc == MSG_OK)
    rc = msg_mongo_put_work(s, u, &(msg_mongo_putting){.routes = &b->job_routes}, err);
  if (msg_mongo_is_conflict(rc, err))
    u->attempt.again = false;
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

/* --- contended events ------------------------------------------------------------------------ */

/* Calls copy_batch and counts a conflict. A pass that has given up leaves the events untried. */
static int try_batch(pass *p, msg_put *events, size_t *n, msg_err *err) {
  p->has_given_up = p->has_given_up || p->conflicts >= CONFLICTS_MAX;
  const int rc = *n == 0 || p->has_given_up ? MSG_OK : copy_batch(p, events, n, err);
  p->conflicts += msg_mongo_is_conflict(rc, err);
  return rc;
}

/* Halves a part of a batch after each conflict, and skips an event that has a conflict alone. */
static int bisect(pass *p, msg_put *events, size_t n, msg_err *err) {
  int rc = try_batch(p, events, &n, err);
  if (!msg_mongo_is_conflict(rc, err))
    return rc;
  if (n == 1) {
    p->first_skipped = p->first_skipped ? p->first_skipped : msg_oid_hash(&events->message->id);
    return MSG_OK;
  }
  rc = bisect(p, events, n / 2, err);
  return rc == MSG_OK ? bisect(p, events + n / 2, n - n / 2, err) : rc;
}

/* Does what copy_batch does, but skips the contended events. A rival usually has the oldest event,
 * so after a conflict that one is tried alone. A batch of one event thus gets a second attempt. */
static int copy_uncontended(pass *p, msg_put *events, size_t *n, msg_err *err) {
  int rc = try_batch(p, events, n, err);
  if (!msg_mongo_is_conflict(rc, err) || (rc = bisect(p, events, 1, err)) != MSG_OK)
    return rc;
  /* A new rival at the head of a backlog is probably copying it, and gets until the next pass. */
  const bool has_new_rival = p->first_skipped == msg_oid_hash(&events->message->id) &&
                             p->first_skipped != p->s->queue->first_skipped;
  if (has_new_rival && *n >= BACKLOG)
    p->has_given_up = true;
  return bisect(p, events + 1, *n - 1, err);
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
    events[i].message = &list->at[p->newest_first ? list->n - 1 - i : (p->rotation + i) % list->n];
  p->conflicts = 0;
  int rc = MSG_OK;
  for (size_t at = 0, most = list->n, refusals = 0; rc == MSG_OK && at < list->n;) {
    size_t n = BSON_MIN(most, list->n - at);
    rc = copy_uncontended(p, events + at, &n, err);
    most = rc == MSG_OK ? 2 * n : 1;
    at += rc == MSG_OK || n == 1 ? n : 0;
    /* A pass that has only skipped events goes on, because the next one would get no further. */
    const bool only_skips = p->first_skipped && p->flagged == 0;
    if (rc == MSG_OK && at < list->n && !only_skips && msg_clock_mono_ms() >= p->end_ms) {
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
    msg_mongo_unflagged found = {.before_ms = p->before_ms, .newest = p->newest_first};
    int rc = msg_mongo_unflagged_read(p->s, &p->u, p->set, p->only, &found, err);
    if (rc == MSG_OK)
      rc = copy_list(p, &found.events, err);
    msg_list_clear(&found.events);
    if (found.has_more && p->flagged == before && p->conflicts > 0)
      p->has_given_up = true;
    if (rc != MSG_OK || !found.has_more || p->flagged == before || p->has_given_up)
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
  return msg_mongo_is_refusal(rc) || msg_mongo_is_conflict(rc, err) ? MSG_OK : rc;
}

/* A rival that copies soon moves on to other events, and the passes keep their order meanwhile. An
 * event that two passes have skipped may belong to a dead process, whose transaction is then ended
 * for the next pass. If there are too many such events to get past them, a fallback pass begins
 * alternately at the newest event and at a random one. */
static int run_pass_with_fallback(pass *p, msg_err *err) {
  msg_mongo_queue *queue = p->s->queue;
  int rc = run_pass(p, err);
  const uint64_t skipped_before = atomic_exchange(&queue->first_skipped, p->first_skipped);
  const bool is_skipped_again = p->first_skipped && p->first_skipped == skipped_before;
  if (rc != MSG_OK || !is_skipped_again)
    return rc;
  msg_mongo_leftovers_end(p->s->store);
  if (!p->has_given_up)
    return MSG_OK;
  const msg_oid random = msg_oid_new();
  p->newest_first = queue->fallback_passes++ % 2 == 0;
  p->rotation = (size_t)(msg_oid_hash(&random) >> 40);
  p->has_given_up = false;
  p->only = NULL;
  return run_pass(p, err);
}

/* The rival may be another publisher, which leaves out the events of this one. */
void msg_mongo_copy_events_now(msg_mongo_session *s) {
  const pass start = {
      .s = s, .end_ms = MSG_NEVER, .before_ms = msg_mongo_now_ms(s->store) + PASS_MS};
  const int64_t until_ms = msg_clock_mono_ms() + s->write_timeout_ms;
  msg_err ignored = MSG_ERR_INIT;
  for (bool goes_on = true; goes_on;) {
    pass p = start;
    goes_on = msg_mongo_subscriptions_acquire(s, &p.set, &ignored) == MSG_OK && p.set &&
              run_pass_with_fallback(&p, &ignored) == MSG_OK && p.has_given_up &&
              msg_clock_mono_ms() < until_ms;
    msg_subscriptions_release(p.set);
    if (goes_on)
      msg_clock_sleep_ms(PASS_MS);
  }
}

/* Of the nodes of a process, the one that sets copy_due_ms to MSG_NEVER copies for all. No other
 * claim starts a pass until that one ends, unless a change of the records resets copy_due_ms. */
int msg_mongo_copy_events(msg_session *base, int64_t *due_ms, msg_err *err) {
  pass p = {.s = (msg_mongo_session *)base};
  _Atomic int64_t *shared_due_ms = &p.s->queue->copy_due_ms;
  *due_ms = MSG_NEVER;
  int rc = msg_mongo_subscriptions_acquire(p.s, &p.set, err);
  if (rc != MSG_OK || !p.set)
    return rc;
  int64_t now_ms = msg_clock_mono_ms(), was_due_ms = *shared_due_ms;
  if (now_ms >= was_due_ms &&
      atomic_compare_exchange_strong(shared_due_ms, &was_due_ms, MSG_NEVER)) {
    p.end_ms = now_ms + PASS_MS;
    rc = run_pass_with_fallback(&p, err);
    /* The short pause lets a worker handle some jobs while it copies a backlog. */
    const bool goes_on = p.unfinished || (p.has_given_up && p.flagged > 0);
    *shared_due_ms = msg_clock_mono_ms() + (goes_on ? PASS_MS / 5 : MSG_MONGO_SUBSCRIPTIONS_MS);
  }
  *due_ms = *shared_due_ms;
  if (*due_ms == MSG_NEVER)
    *due_ms = now_ms + MSG_MONGO_SUBSCRIPTIONS_MS;
  msg_subscriptions_release(p.set);
  return rc;
}
