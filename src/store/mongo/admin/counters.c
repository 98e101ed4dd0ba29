/* The totals are one record, and the queue is counted while that record exists. */
#include "store/mongo/admin/counters.h"

#include "base/mem.h"
#include "store/mongo/admin/lag.h"
#include "store/mongo/admin/records.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/lifecycle/sweep.h"

#define KIND "monitor"
#define NAME "totals"

enum { IDS_PER_QUERY = 10000, CONFLICTS_MAX = 50, SWEEPS_MAX = 40, FULL_SWEEP = 200 };

static int read_totals(msg_mongo_session *s, msg_tally *out, int64_t *version, msg_err *err) {
  char *body = NULL;
  int rc = msg_mongo_record_get(&s->base, KIND, NAME, &body, version, err);
  const char *text = body;
  if (rc == MSG_OK && body && out)
    rc = msg_tally_read(out, &text, err);
  msg_free(body);
  return rc;
}

/* Errors: MSG_LOCKED if another process has written the totals since they had this version. */
static int write_totals(msg_mongo_session *s, const msg_tally *totals, int64_t version,
                        msg_err *err) {
  msg_str body = MSG_STR_INIT;
  msg_tally_write(totals, &body);
  msg_named_record record = {.kind = KIND, .name = NAME, .body = body.s, .version = version};
  int rc = body.nomem ? msg_err_nomem(err) : msg_mongo_record_put(&s->base, &record, err);
  msg_str_clear(&body);
  return rc;
}

/* ---- finding the topics of settled messages ---- */

typedef struct lookup {
  enum msg_mongo_outcome outcome;
  msg_tally found;
} lookup;

/* Several processes may try to return a message. The one whose mark it bears counts it. */
static int count_group(void *arg, const bson_t *doc, msg_err *err) {
  lookup *l = arg;
  const char *topic = msg_mongo_get_text(doc, "_id.topic");
  const char *mark = msg_mongo_get_text(doc, "_id.mark");
  msg_oid ours = msg_oid_new(), theirs;
  bool marked = mark && msg_oid_parse(mark, &theirs) && msg_oid_same_process(&ours, &theirs);
  (void)err;
  if (topic && (l->outcome != MSG_MONGO_RETURNED || marked))
    msg_tally_add(&l->found, topic,
                  l->outcome == MSG_MONGO_ACKED ? MSG_FIGURE_ACKED : MSG_FIGURE_DEAD_LETTERED,
                  msg_mongo_get_int(doc, "n", 0));
  return MSG_OK;
}

/* Moves some ids from the end of their list into the tally. */
static int count_some(msg_mongo_use *u, const msg_mongo_places *places, msg_mongo_events *events,
                      enum msg_mongo_outcome outcome, msg_err *err) {
  msg_mongo_ids *ids = &events->settled[outcome];
  size_t n = ids->n < IDS_PER_QUERY ? ids->n : IDS_PER_QUERY;
  lookup l = {.outcome = outcome};
  const bool returned = outcome == MSG_MONGO_RETURNED;
  msg_auto_bson *match = MSG_BSON({
    "_id": Take(msg_mongo_ids_or_moved(&ids->at[ids->n - n], n)),
    If(returned) ...{"sq.state": "dead",
                     "$or": [{"sq.reason": "max_attempts"},
                             {"sq.reason": Name(MSG_RUN_LAST_LOST MSG_RUN_LEASE_ENDED)},
                             {"$expr": {"$eq": ["$sq.retry", "$sq.mark"]}}]}});
  msg_auto_bson *stages = MSG_BSON([{"$group": {
    "_id": {"topic": {"$ifNull": ["$topic", "$name"]}, If(returned) "mark": "$sq.mark"},
    "n": {"$sum": 1}}}]);
  const msg_mongo_pipe pipe = {places, .match = match, .stages = stages};
  int rc = msg_mongo_pipe_each(&pipe, u, KIND, count_group, &l, err);
  if (rc == MSG_OK) {
    msg_tally_merge(&events->tally, &l.found);
    ids->n -= n;
  }
  msg_tally_clear(&l.found);
  return rc;
}

static int count_settled(msg_mongo_session *s, msg_mongo_events *events, msg_err *err) {
  msg_mongo_use u = {0};
  msg_mongo_places places = {0};
  int rc = msg_mongo_take_bounded(s, KIND, &u, err);
  for (enum msg_mongo_outcome i = 0; rc == MSG_OK && i < MSG_MONGO_OUTCOMES; i++) {
    if (events->settled[i].n > 0 && places.n == 0)
      rc = msg_mongo_places_all(s, &u, &places, err);
    while (rc == MSG_OK && events->settled[i].n > 0 && places.n > 0)
      rc = count_some(&u, &places, events, i, err);
  }
  msg_mongo_places_clear(&places);
  msg_mongo_give(&u);
  return rc;
}

/* ---- publishing ---- */

/* Errors: MSG_LOCKED if another process wrote the totals meanwhile. */
static int add_to_totals(msg_mongo_session *s, msg_tally *tally, msg_err *err) {
  msg_tally totals = {0};
  int64_t version = MSG_RECORD_ABSENT;
  int rc = read_totals(s, &totals, &version, err);
  if (rc == MSG_OK && version != MSG_RECORD_ABSENT) {
    msg_tally_merge(&totals, tally);
    rc = write_totals(s, &totals, version, err);
    if (rc != MSG_LOCKED) /* Repeating a write of unknown outcome could count twice. */
      msg_tally_clear(tally);
  }
  msg_tally_clear(&totals);
  return rc;
}

static int publish(msg_mongo_session *s, msg_mongo_events *events, msg_err *err) {
  int64_t version = MSG_RECORD_ABSENT;
  if (msg_mongo_events_empty(events))
    return MSG_OK;
  int rc = events->expired.n ? msg_mongo_count_expired(s, events, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = read_totals(s, NULL, &version, err);
  if (rc != MSG_OK || version == MSG_RECORD_ABSENT)
    return rc;
  rc = count_settled(s, events, err);
  if (rc != MSG_OK || events->tally.n == 0)
    return rc;
  int conflicts = 0;
  do
    rc = add_to_totals(s, &events->tally, err);
  while (rc == MSG_LOCKED && ++conflicts < CONFLICTS_MAX);
  return rc;
}

int msg_mongo_counters_publish(msg_mongo_session *s, msg_err *err) {
  msg_mongo_event_log *log = s->queue->events;
  msg_mutex_lock(log->publishing);
  int rc = publish(s, &log->taken, err); /* These are left over from a failure. */
  if (rc == MSG_OK) {
    msg_mongo_events_clear(&log->taken);
    msg_mutex_lock(s->store->mtx);
    log->taken = log->noted;
    log->noted = (msg_mongo_events){0};
    msg_mutex_unlock(s->store->mtx);
    rc = publish(s, &log->taken, err);
  }
  if (rc == MSG_OK)
    msg_mongo_events_clear(&log->taken);
  msg_mutex_unlock(log->publishing);
  return rc;
}

/* ---- the operations ---- */

int msg_mongo_counters_enable(msg_session *base, bool enabled, msg_err *err) {
  msg_named_record empty = {.kind = KIND, .name = NAME, .body = "\n"};
  int rc = enabled ? msg_mongo_record_put(base, &empty, err)
                   : msg_mongo_record_remove(base, KIND, NAME, MSG_RECORD_ANY, err);
  return rc == MSG_LOCKED ? MSG_OK : rc;
}

int msg_mongo_counters_fold(msg_session *base, const msg_tally *idle, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  int rc, conflicts = 0;
  do {
    msg_tally totals = {0};
    int64_t version = MSG_RECORD_ABSENT;
    rc = read_totals(s, &totals, &version, err);
    if (rc == MSG_OK && version != MSG_RECORD_ABSENT && msg_tally_fold(&totals, idle))
      rc = write_totals(s, &totals, version, err);
    else if (totals.nomem)
      rc = msg_err_nomem(err);
    msg_tally_clear(&totals);
  } while (rc == MSG_LOCKED && ++conflicts < CONFLICTS_MAX);
  return rc;
}

static int sweep_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  int rc = MSG_OK, moved = FULL_SWEEP;
  (void)arg;
  for (int i = 0; rc == MSG_OK && moved >= FULL_SWEEP && i < SWEEPS_MAX; i++)
    rc = msg_mongo_sweep(at, u, &moved, err);
  return rc;
}

int msg_mongo_counters_sweep(msg_session *base, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u = {0};
  msg_mongo_seen_flush(s);
  int rc = msg_mongo_take_for_call(s, KIND, &u, err);
  if (rc != MSG_OK)
    return rc;
  int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_auto_bson *due = MSG_BSON({"$or": [{"sq.until": {"$lte": Date(now_ms)}},
                                         {"delete_at": {"$lte": Date(now_ms)}}]});
  rc = msg_mongo_wherever(s, &u, due, sweep_at, NULL, err);
  msg_mongo_give(&u);
  return rc;
}

int msg_mongo_counters_read(msg_session *base, bool *enabled, msg_tally *out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  int64_t version = MSG_RECORD_ABSENT;
  int rc = msg_mongo_counters_publish(s, err);
  if (rc == MSG_OK)
    rc = read_totals(s, out, &version, err);
  *enabled = version != MSG_RECORD_ABSENT;
  return rc;
}

int msg_mongo_counters_lag(msg_session *base, bool backlog, msg_lag_fn fn, void *arg,
                           msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_seen_flush(s);
  (void)msg_mongo_counters_publish(s, NULL); /* The listing does not depend on the totals. */
  return msg_mongo_lag(s, backlog, fn, arg, err);
}
