#include "support/fault_store.h"

#include <stdatomic.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/thread.h"
#include "support/timing.h"

#define SLICE_MS 20

typedef struct fault {
  int rc, skip, times;
  int64_t delay_ms;
  long calls;
} fault;

typedef struct fault_store {
  msg_store base;
  msg_store *inner;
  unsigned with, without;
  msg_mutex *mtx;
  msg_cond *delay_changed;
  /* guarded by mtx */
  fault faults[FAULT_VERBS];
  int lost_events, lost_seen, watches;
  msg_message *tells; /* NULL none */
  _Atomic int64_t told_ms;
  atomic_long idle_slices;
} fault_store;

typedef struct fault_session {
  msg_session base;
  fault_store *f;
  msg_session *inner;
} fault_session;

typedef struct fault_watch {
  msg_watch base;
  fault_store *f;
  msg_watch *inner;
} fault_watch;

static atomic_int alive;
static const struct msg_session_ops SESSION_OPS;
static const struct msg_watch_ops WATCH_OPS;

static const char *const NAMES[FAULT_VERBS] = {"put",
                                               "get",
                                               "listen",
                                               "unlisten",
                                               "unseen",
                                               "seen",
                                               "seen_soon",
                                               "still_unseen",
                                               "claim",
                                               "claimable",
                                               "settle",
                                               "presence_put",
                                               "presence_withdraw",
                                               "record_put",
                                               "deadline",
                                               "watch_open",
                                               "watch_next"};

/* Waits out the verb's delay, which the test may shorten meanwhile. */
static void rest(fault_store *f, enum fault_verb verb) {
  int64_t began = msg_clock_mono_ms();
  msg_mutex_lock(f->mtx);
  while (msg_cond_wait_until(f->delay_changed, f->mtx, began + f->faults[verb].delay_ms))
    ;
  msg_mutex_unlock(f->mtx);
}

/* MSG_OK, or the failure that is planned now. */
static int planned(fault_store *f, enum fault_verb verb, bool count, msg_err *err) {
  msg_mutex_lock(f->mtx);
  fault *p = &f->faults[verb];
  int rc = MSG_OK;
  int64_t delay_ms = p->delay_ms;
  p->calls += count;
  if (p->rc != MSG_OK && p->skip == 0 && p->times != 0) {
    rc = p->rc;
    if (p->times > 0)
      p->times--;
  } else if (p->skip > 0) {
    p->skip--;
  }
  msg_mutex_unlock(f->mtx);
  if (count && delay_ms > 0)
    rest(f, verb);
  return rc == MSG_OK ? MSG_OK : msg_err_set(err, rc, "planned failure of %s", NAMES[verb]);
}

static bool take_one(fault_store *f, int *counter) {
  msg_mutex_lock(f->mtx);
  bool take = *counter != 0;
  if (*counter > 0)
    --*counter;
  msg_mutex_unlock(f->mtx);
  return take;
}

/* --- session verbs ------------------------------------------------------------------------- */

#define INNER(s) (((fault_session *)(s))->inner)

#define WRAP(name, slot, VERB, params, ...)                                                        \
  static int fault_##name params {                                                                 \
    int rc = planned(((fault_session *)s)->f, VERB, true, err);                                    \
    return rc == MSG_OK ? INNER(s)->ops->slot(INNER(s), __VA_ARGS__) : rc;                         \
  }

WRAP(put, put, FAULT_PUT,
     (msg_session * s, const msg_actor *a, msg_put *items, size_t n, msg_err *err), a, items, n,
     err)
WRAP(get, get, FAULT_GET, (msg_session * s, const msg_oid *id, msg_message *out, msg_err *err), id,
     out, err)
WRAP(listen, membership.listen, FAULT_LISTEN,
     (msg_session * s, const msg_actor *a, const char *pattern, bool catch_up, msg_err *err), a,
     pattern, catch_up, err)
WRAP(unlisten, membership.unlisten, FAULT_UNLISTEN,
     (msg_session * s, const msg_actor *a, const char *pattern, msg_err *err), a, pattern, err)
WRAP(unseen, unseen, FAULT_UNSEEN,
     (msg_session * s, const msg_actor *a, const msg_unseen *q, msg_list *out, msg_err *err), a, q,
     out, err)
WRAP(claim, claim, FAULT_CLAIM,
     (msg_session * s, const msg_actor *a, const msg_claim *q, msg_list *out, msg_err *err), a, q,
     out, err)
WRAP(claimable, claimable, FAULT_CLAIMABLE,
     (msg_session * s, const msg_actor *a, const msg_claim *q, bool *out, msg_err *err), a, q, out,
     err)
WRAP(settle, settle, FAULT_SETTLE,
     (msg_session * s, const msg_actor *a, const msg_settle *how, msg_settle_item *items, size_t n,
      msg_err *err),
     a, how, items, n, err)
WRAP(presence_put, membership.presence_put, FAULT_PRESENCE_PUT,
     (msg_session * s, const msg_participant *p, msg_err *err), p, err)
WRAP(presence_withdraw, membership.presence_withdraw, FAULT_PRESENCE_WITHDRAW,
     (msg_session * s, const char *node, bool only_dead, msg_err *err), node, only_dead, err)
WRAP(deadline, deadline, FAULT_DEADLINE, (msg_session * s, int64_t *at_ms, msg_err *err), at_ms,
     err)

WRAP(still_unseen, still_unseen, FAULT_STILL_UNSEEN,
     (msg_session * s, const msg_actor *a, const msg_list *list, bool *still, msg_err *err), a,
     list, still, err)

typedef int (*seen_fn)(msg_session *, const msg_actor *, const msg_list *, bool *won, msg_err *);

static int seen(fault_session *s, enum fault_verb verb, seen_fn fn, const msg_actor *a,
                const msg_list *list, bool *won, msg_err *err) {
  int rc = planned(s->f, verb, true, err);
  if (rc != MSG_OK)
    return rc;
  if (!take_one(s->f, &s->f->lost_seen))
    return fn(s->inner, a, list, won, err);
  for (size_t i = 0; i < list->n; i++)
    won[i] = false;
  return MSG_OK;
}

static int fault_seen(msg_session *s, const msg_actor *a, const msg_list *list, bool *won,
                      msg_err *err) {
  return seen((fault_session *)s, FAULT_SEEN, INNER(s)->ops->seen, a, list, won, err);
}

static int fault_seen_soon(msg_session *s, const msg_actor *a, const msg_list *list, bool *won,
                           msg_err *err) {
  return seen((fault_session *)s, FAULT_SEEN_SOON, INNER(s)->ops->seen_soon, a, list, won, err);
}

/* --- what is only passed on ---------------------------------------------------------------- */

#define PASS(name, slot, params, ...)                                                              \
  static int pass_##name params {                                                                  \
    return INNER(s)->ops->slot(INNER(s), __VA_ARGS__);                                             \
  }

static int pass_lock(msg_session *s, msg_err *err) {
  return INNER(s)->ops->transaction.lock ? INNER(s)->ops->transaction.lock(INNER(s), err) : MSG_OK;
}

static bool pass_blocks_writers(msg_session *s) {
  return INNER(s)->ops->transaction.blocks_writers(INNER(s));
}

PASS(atomically, transaction.atomically,
     (msg_session * s, msg_atomic_fn fn, void *arg, msg_err *err), fn, arg, err)
PASS(find, admin.find, (msg_session * s, const msg_filter *f, msg_find **out, msg_err *err), f, out,
     err)
PASS(listeners, membership.listeners,
     (msg_session * s, msg_listener_fn fn, void *arg, msg_err *err), fn, arg, err)
PASS(update, admin.update,
     (msg_session * s, const msg_actor *a, const msg_oid *id, const msg_update *u, msg_err *err), a,
     id, u, err)
PASS(remove, admin.remove,
     (msg_session * s, const msg_actor *a, const msg_oid *id, msg_expect expect, msg_err *err), a,
     id, expect, err)
PASS(check_edit, admin.check_edit,
     (msg_session * s, const msg_edit *edit, const msg_message *scanned, msg_err *err), edit,
     scanned, err)
PASS(find_duplicates, transaction.find_duplicates,
     (msg_session * s, msg_put **items, size_t n, msg_err *err), items, n, err)
PASS(purge, admin.purge,
     (msg_session * s, const msg_actor *a, const msg_pattern *p, int64_t *count, msg_err *err), a,
     p, count, err)
PASS(redrive, admin.redrive,
     (msg_session * s, const msg_actor *a, const msg_pattern *p, int64_t *count, msg_err *err), a,
     p, count, err)
PASS(sets, admin.sets, (msg_session * s, const char *name, msg_set_fn fn, void *arg, msg_err *err),
     name, fn, arg, err)
PASS(topics, admin.topics,
     (msg_session * s, const char *topic, msg_count_fn fn, void *arg, msg_err *err), topic, fn, arg,
     err)
PASS(queues, admin.queues, (msg_session * s, msg_count_fn fn, void *arg, msg_err *err), fn, arg,
     err)
PASS(presence_list, membership.presence_list,
     (msg_session * s, msg_participant_fn fn, void *arg, msg_err *err), fn, arg, err)
PASS(lanes, membership.lanes, (msg_session * s, msg_lane_fn fn, void *arg, msg_err *err), fn, arg,
     err)
PASS(lane_drop, membership.lane_drop, (msg_session * s, const char *lane, msg_err *err), lane, err)
PASS(describe, admin.describe, (msg_session * s, msg_describe_fn fn, void *arg, msg_err *err), fn,
     arg, err)
PASS(find_duplicate, find_duplicate, (msg_session * s, msg_put *item, msg_err *err), item, err)
PASS(peek, peek,
     (msg_session * s, const msg_actor *a, const msg_claim *q, int64_t *priority, msg_err *err), a,
     q, priority, err)
PASS(claimed, flow.claimed,
     (msg_session * s, const char *const *topics, size_t n, int64_t *counts, msg_err *err), topics,
     n, counts, err)
PASS(history_find, history.find,
     (msg_session * s, const msg_run_filter *f, msg_runs **out, msg_err *err), f, out, err)
PASS(history_remove, history.remove,
     (msg_session * s, const msg_oid *id, const char *key, msg_err *err), id, key, err)
PASS(steps_list, steps.list,
     (msg_session * s, const msg_step_filter *f, msg_step_fn fn, void *arg, msg_err *err), f, fn,
     arg, err)
PASS(steps_signal, steps.signal, (msg_session * s, const msg_step *step, msg_err *err), step, err)
PASS(steps_remove, steps.remove, (msg_session * s, const msg_step *steps, size_t n, msg_err *err),
     steps, n, err)
PASS(steps_put, steps.put, (msg_session * s, const msg_step *step, msg_err *err), step, err)
PASS(counters_enable, counters.enable, (msg_session * s, bool on, msg_err *err), on, err)
PASS(counters_add, counters.add, (msg_session * s, const msg_tally *t, msg_err *err), t, err)
PASS(counters_fold, counters.fold, (msg_session * s, const msg_tally *t, msg_err *err), t, err)
PASS(counters_sweep, counters.sweep, (msg_session * s, msg_err *err), err)
PASS(counters_read, counters.read, (msg_session * s, bool *on, msg_tally *out, msg_err *err), on,
     out, err)
PASS(counters_lag, counters.lag,
     (msg_session * s, bool backlog, msg_lag_fn fn, void *arg, msg_err *err), backlog, fn, arg, err)
PASS(record_get, records.get,
     (msg_session * s, const char *kind, const char *name, char **body, int64_t *version,
      msg_err *err),
     kind, name, body, version, err)
PASS(record_list, records.list,
     (msg_session * s, const msg_record_range *range, msg_record_fn fn, void *arg, msg_err *err),
     range, fn, arg, err)
WRAP(record_put, records.put, FAULT_RECORD_PUT,
     (msg_session * s, msg_named_record *record, msg_err *err), record, err)
PASS(record_remove, records.remove,
     (msg_session * s, const char *kind, const char *name, int64_t version, msg_err *err), kind,
     name, version, err)
PASS(record_remove_range, records.remove_range,
     (msg_session * s, const msg_record_range *range, msg_err *err), range, err)

static int64_t pass_record_now_ms(msg_session *s) {
  return INNER(s)->ops->records.now_ms(INNER(s));
}

static int fault_session_open(msg_store *store, msg_host *host, const char *queue,
                              const msg_settings *settings, msg_session **out, msg_err *err) {
  fault_store *f = (fault_store *)store;
  fault_session *s = msg_zalloc(sizeof *s);
  if (!s)
    return msg_err_nomem(err);
  s->base = (msg_session){.ops = &SESSION_OPS, .store = store};
  s->f = f;
  int rc = f->inner->ops->session_open(f->inner, host, queue, settings, &s->inner, err);
  if (rc == MSG_OK)
    *out = &s->base;
  else
    msg_free(s);
  return rc;
}

static void fault_session_close(msg_session *s) {
  if (!s)
    return;
  INNER(s)->ops->session_close(INNER(s));
  msg_free(s);
}

static void fault_session_release(msg_session *s) {
  INNER(s)->ops->transaction.session_release(INNER(s));
}

/* --- watch --------------------------------------------------------------------------------- */

static void count_watches(fault_store *f, int by) {
  msg_mutex_lock(f->mtx);
  f->watches += by;
  msg_mutex_unlock(f->mtx);
}

static int fault_watch_open(msg_store *store, const msg_settings *settings, msg_watch **out,
                            msg_err *err) {
  fault_store *f = (fault_store *)store;
  int rc = planned(f, FAULT_WATCH_OPEN, true, err);
  if (rc != MSG_OK)
    return rc;
  fault_watch *w = msg_zalloc(sizeof *w);
  if (!w)
    return msg_err_nomem(err);
  w->base.ops = &WATCH_OPS;
  w->f = f;
  rc = f->inner->ops->watch_open(f->inner, settings, &w->inner, err);
  if (rc != MSG_OK) {
    msg_free(w);
    return rc;
  }
  count_watches(f, 1);
  *out = &w->base;
  return MSG_OK;
}

/* In slices, so that a failure planned meanwhile comes soon. */
/* What it was told to tell. */
static bool tell_event(fault_store *f, msg_event *out) {
  msg_mutex_lock(f->mtx);
  bool tells = f->tells != NULL;
  if (tells) {
    out->kind = MSG_EVENT_MESSAGE;
    out->message = *f->tells;
    out->told_ms = msg_clock_mono_ms();
    msg_message_init(f->tells);
    f->tells = NULL;
  }
  msg_mutex_unlock(f->mtx);
  return tells;
}

static int fault_watch_next(msg_watch *watch, int64_t deadline_ms, msg_event *out, msg_err *err) {
  fault_watch *w = (fault_watch *)watch;
  bool first = true;
  for (;;) {
    int rc = planned(w->f, FAULT_WATCH_NEXT, first, err);
    if (rc != MSG_OK)
      return rc;
    first = false;
    if (tell_event(w->f, out))
      return MSG_OK;
    int64_t until = msg_clock_mono_ms() + SLICE_MS;
    if (until > deadline_ms)
      until = deadline_ms;
    rc = w->inner->ops->watch_next(w->inner, until, out, err);
    if (rc == MSG_OK && take_one(w->f, &w->f->lost_events)) {
      msg_message_clear(&out->message);
      continue;
    }
    if (rc == MSG_TIMEOUT)
      w->f->idle_slices++;
    if (rc != MSG_TIMEOUT || msg_clock_mono_ms() >= deadline_ms)
      return rc;
  }
}

static void fault_watch_wake(msg_watch *watch) {
  fault_watch *w = (fault_watch *)watch;
  w->inner->ops->watch_wake(w->inner);
}

/* The inner watch stays unmuted, so that tests can drive it with events while nobody waits. */
static void fault_watch_mute(msg_watch *watch, bool muted) {
  (void)watch, (void)muted;
}

static void fault_watch_info(const msg_watch *watch, msg_watch_info *out) {
  const fault_watch *w = (const fault_watch *)watch;
  w->inner->ops->watch_info(w->inner, out);
  int64_t told_ms = atomic_load(&w->f->told_ms);
  out->told_ms = told_ms == MSG_NEVER ? msg_clock_mono_ms() : told_ms;
}

static void fault_watch_close(msg_watch *watch) {
  fault_watch *w = (fault_watch *)watch;
  count_watches(w->f, -1);
  w->inner->ops->watch_close(w->inner);
  msg_free(w);
}

/* --- store --------------------------------------------------------------------------------- */

static void fault_close(msg_store *store) {
  fault_store *f = (fault_store *)store;
  f->inner->ops->store_close(f->inner);
  msg_cond_free(f->delay_changed);
  msg_mutex_free(f->mtx);
  msg_free(f);
  atomic_fetch_sub(&alive, 1);
}

static unsigned fault_caps(const msg_store *store) {
  const fault_store *f = (const fault_store *)store;
  return (f->inner->ops->caps(f->inner) | f->with) & ~f->without;
}

static const char *fault_place(const msg_store *store) {
  const fault_store *f = (const fault_store *)store;
  return f->inner->ops->place(f->inner);
}

static void fault_undone(msg_store *store, const msg_oid *ids, size_t n) {
  fault_store *f = (fault_store *)store;
  f->inner->ops->claims_undone(f->inner, ids, n);
}

static const struct msg_watch_ops WATCH_OPS = {
    .watch_next = fault_watch_next,
    .watch_wake = fault_watch_wake,
    .watch_mute = fault_watch_mute,
    .watch_info = fault_watch_info,
    .watch_close = fault_watch_close,
};

static const struct msg_session_ops SESSION_OPS = {
    .session_close = fault_session_close,
    .put = fault_put,
    .find_duplicate = pass_find_duplicate,
    .get = fault_get,
    .unseen = fault_unseen,
    .seen = fault_seen,
    .seen_soon = fault_seen_soon,
    .still_unseen = fault_still_unseen,
    .claim = fault_claim,
    .claimable = fault_claimable,
    .peek = pass_peek,
    .settle = fault_settle,
    .deadline = fault_deadline,
    .transaction.session_release = fault_session_release,
    .transaction.lock = pass_lock,
    .transaction.atomically = pass_atomically,
    .transaction.blocks_writers = pass_blocks_writers,
    .membership.listen = fault_listen,
    .membership.unlisten = fault_unlisten,
    .membership.listeners = pass_listeners,
    .membership.presence_put = fault_presence_put,
    .membership.presence_list = pass_presence_list,
    .membership.presence_withdraw = fault_presence_withdraw,
    .membership.lanes = pass_lanes,
    .membership.lane_drop = pass_lane_drop,
    .admin.find = pass_find,
    .admin.update = pass_update,
    .admin.remove = pass_remove,
    .admin.check_edit = pass_check_edit,
    .transaction.find_duplicates = pass_find_duplicates,
    .admin.purge = pass_purge,
    .admin.redrive = pass_redrive,
    .admin.topics = pass_topics,
    .admin.sets = pass_sets,
    .admin.queues = pass_queues,
    .admin.describe = pass_describe,
    .flow.claimed = pass_claimed,
    .history.find = pass_history_find,
    .history.remove = pass_history_remove,
    .steps.list = pass_steps_list,
    .steps.signal = pass_steps_signal,
    .steps.remove = pass_steps_remove,
    .steps.put = pass_steps_put,
    .counters.enable = pass_counters_enable,
    .counters.add = pass_counters_add,
    .counters.fold = pass_counters_fold,
    .counters.sweep = pass_counters_sweep,
    .counters.read = pass_counters_read,
    .counters.lag = pass_counters_lag,
    .records.get = pass_record_get,
    .records.list = pass_record_list,
    .records.put = fault_record_put,
    .records.remove = pass_record_remove,
    .records.remove_range = pass_record_remove_range,
    .records.now_ms = pass_record_now_ms,
};

static const struct msg_store_ops OPS = {
    .store_close = fault_close,
    .caps = fault_caps,
    .place = fault_place,
    .session_open = fault_session_open,
    .watch_open = fault_watch_open,
    .claims_undone = fault_undone,
};

msg_store *fault_store_new(msg_store *inner) {
  fault_store *f = inner ? msg_zalloc(sizeof *f) : NULL;
  if (!f) {
    if (inner)
      inner->ops->store_close(inner);
    return NULL;
  }
  atomic_fetch_add(&alive, 1);
  f->inner = inner;
  f->base.ops = &OPS;
  f->mtx = msg_mutex_new();
  f->delay_changed = msg_cond_new();
  if (!f->mtx || !f->delay_changed) {
    fault_close(&f->base);
    return NULL;
  }
  return &f->base;
}

void fault_store_fail(msg_store *store, enum fault_verb verb, int rc, int skip, int times) {
  fault_store *f = (fault_store *)store;
  msg_mutex_lock(f->mtx);
  f->faults[verb].rc = rc;
  f->faults[verb].skip = skip;
  f->faults[verb].times = times;
  msg_mutex_unlock(f->mtx);
}

void fault_store_delay(msg_store *store, enum fault_verb verb, int64_t delay_ms) {
  fault_store *f = (fault_store *)store;
  msg_mutex_lock(f->mtx);
  f->faults[verb].delay_ms = delay_ms;
  msg_cond_broadcast(f->delay_changed);
  msg_mutex_unlock(f->mtx);
}

static void set_counter(fault_store *f, int *counter, int n) {
  msg_mutex_lock(f->mtx);
  *counter = n;
  msg_mutex_unlock(f->mtx);
}

void fault_store_lose_events(msg_store *store, int n) {
  fault_store *f = (fault_store *)store;
  set_counter(f, &f->lost_events, n);
}

void fault_store_tell(msg_store *store, msg_message *m) {
  fault_store *f = (fault_store *)store;
  msg_mutex_lock(f->mtx);
  f->tells = m;
  while (f->tells)
    msg_cond_wait_until(f->delay_changed, f->mtx, msg_clock_mono_ms() + SLICE_MS);
  msg_mutex_unlock(f->mtx);
}

void fault_store_lose_seen(msg_store *store, int n) {
  fault_store *f = (fault_store *)store;
  set_counter(f, &f->lost_seen, n);
}

void fault_store_told(msg_store *store, int64_t told_ms) {
  atomic_store(&((fault_store *)store)->told_ms, told_ms);
}

void fault_store_with(msg_store *store, unsigned caps) {
  ((fault_store *)store)->with = caps;
}

void fault_store_without(msg_store *store, unsigned caps) {
  ((fault_store *)store)->without = caps;
}

long fault_store_calls(msg_store *store, enum fault_verb verb) {
  fault_store *f = (fault_store *)store;
  msg_mutex_lock(f->mtx);
  long n = f->faults[verb].calls;
  msg_mutex_unlock(f->mtx);
  return n;
}

void fault_store_until_idle(msg_store *store) {
  fault_store *f = (fault_store *)store;
  long before = f->idle_slices; /* the slice under way may have begun before the last write */
  assert_eventually(f->idle_slices >= before + 2);
}

int fault_store_watches(msg_store *store) {
  fault_store *f = (fault_store *)store;
  msg_mutex_lock(f->mtx);
  int n = f->watches;
  msg_mutex_unlock(f->mtx);
  return n;
}

int fault_store_alive(void) {
  return atomic_load(&alive);
}
