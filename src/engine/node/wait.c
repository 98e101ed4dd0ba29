#include "base/clock.h"
#include "base/str.h"
#include "base/thread.h"
#include "engine/node/follow.h"
#include "engine/node/node_int.h"

/* Longest sleep between two probes for interruption, which shall end a wait within 100 ms. Each
 * wake costs some 0.05 ms of CPU, most of it the system's: 20 a second are 1 ms and more, which is
 * all that an idle waiter may take; 11 leave room for the probes. */
#define SLICE_MS 90
/* A watch that told nothing newer for so long may hang. */
#define FRESH_MS 2000
/* A program without the extension gives no signal, so a wait polls the intake table. */
#define INTAKE_POLL_MS 250

int msg_wait_probe(const msg_wait *w, msg_err *err) {
  if (atomic_load(&w->use->node->shut))
    return msg_err_set(err, MSG_SHUTDOWN, "%s on '%s': node closed: open it again with msg_open",
                       w->verb, msg_show(w->topic).s);
  if (msg_call_interrupted(w->call))
    return msg_err_set(err, MSG_INTERRUPTED, "%s on '%s': interrupted", w->verb,
                       msg_show(w->topic).s);
  return MSG_OK;
}

/* The jobs that this adds wake the wait as any others do. */
static int poll_intake(msg_wait *w, msg_err *err) {
  const msg_call *call = w->call;
  if (!call || !call->move_intake || msg_clock_mono_ms() < w->intake_ms)
    return MSG_OK;
  int rc = call->move_intake(call->intake, w->waits, err);
  w->intake_ms = msg_clock_mono_ms() + INTAKE_POLL_MS;
  int probed = msg_wait_probe(w, err);
  return probed != MSG_OK ? probed : rc;
}

int msg_wait_begin(msg_wait *w, msg_use *use, msg_call *call, const char *verb, const char *topic,
                   int64_t timeout_ms, msg_err *err) {
  *w = (msg_wait){.use = use, .call = call, .verb = verb, .topic = topic ? topic : "*"};
  if (timeout_ms < 0)
    return msg_err_set(err, MSG_INVALID,
                       "%s on '%s': a time-out of %lld ms is negative: give 0 to look once", verb,
                       msg_show(w->topic).s, (long long)timeout_ms);
  w->waits = timeout_ms > 0;
  w->look_ms = MSG_NEVER;
  w->since_ms = w->begin_ms = msg_clock_mono_ms();
  w->deadline_ms = msg_clock_add(w->begin_ms, timeout_ms);
  w->lock_backoff = msg_patience_of(timeout_ms);
  int rc = msg_wait_probe(w, err);
  return rc == MSG_OK ? poll_intake(w, err) : rc;
}

void msg_wait_mark(msg_wait *w) {
  if (w->waits)
    w->mark = msg_gate_read(w->use->node->changes);
}

int msg_wait_blind(const char *verb, const char *topic, msg_err *err) {
  return msg_err_set(err, MSG_MISUSE,
                     "%s on '%s': nothing new can arrive while this transaction or statement locks "
                     "the file: COMMIT first, or collect the rows into a TEMP table, then wait",
                     verb, msg_show(topic ? topic : "*").s);
}

/* When to look again though no watch wakes us: after a pause, or when the store says that something
 * changes by itself. Monotonic. */
static int64_t next_poll(const msg_wait *w) {
  int64_t pause_ms = w->use->policy->settings.poll_pause_ms, at_ms = MSG_NEVER;
  msg_session *session = msg_call_looks(w->call);
  if (pause_ms < 1)
    pause_ms = 1;
  if (MSG_STORE(w->use, session, deadline, &at_ms, NULL) == MSG_OK && at_ms != MSG_NEVER) {
    int64_t in_ms = at_ms - msg_clock_now_ms();
    if (in_ms < pause_ms)
      pause_ms = in_ms > 1 ? in_ms : 1;
  }
  return msg_clock_mono_ms() + pause_ms;
}

/* Before the last look, which finds what was pushed until now. A watch vouches for nothing between
 * two rounds, so a continued wait also relies on what the previous call has learned. */
static bool is_told(msg_wait *w) {
  const int64_t told_ms = msg_cursor_told(w->use->node->cursor);
  w->told_ms = told_ms > w->told_ms ? told_ms : w->told_ms;
  return w->told_ms >= w->since_ms && w->told_ms >= w->deadline_ms - FRESH_MS;
}

/* Sleeps in slices until a look is worth while. */
static int sleep_until_look(msg_wait *w, int64_t look_ms, msg_err *err) {
  msg_node *node = w->use->node;
  for (int64_t now_ms = msg_clock_mono_ms();;) {
    int rc = poll_intake(w, err);
    if (rc != MSG_OK)
      return rc;
    int64_t until_ms = now_ms + SLICE_MS;
    if (until_ms > w->deadline_ms)
      until_ms = w->deadline_ms;
    if (until_ms > look_ms)
      until_ms = look_ms;
    enum msg_wake wake =
        msg_cursor_sleep(node->cursor, node->changes, w->mark, until_ms, &node->shut);
    if (wake == MSG_WAKE_GONE)
      return msg_cursor_gone(node->cursor, err);
    rc = msg_wait_probe(w, err);
    if (rc != MSG_OK)
      return rc;
    if (wake == MSG_WAKE_SHUT)
      return msg_err_set(err, MSG_SHUTDOWN, "%s on '%s': the process exits", w->verb,
                         msg_show(w->topic).s);
    if (wake == MSG_WAKE_CHANGED) {
      msg_node_count(node, MSG_STAT_WAKES, 1);
      return MSG_OK;
    }
    now_ms = msg_clock_mono_ms();
    w->last = now_ms >= w->deadline_ms; /* one look more: what came last was not announced yet */
    w->told = w->last && is_told(w);
    if (w->last || now_ms >= look_ms)
      return MSG_OK;
  }
}

void msg_waker_set_locked(msg_waker *waker) {
  waker->is_set = true;
  if (waker->gate)
    msg_gate_move(waker->gate);
}

/* Tells the waker where the wait sleeps now. Returns whether the waker was set, and clears it
 * unless it is reserved. */
static bool is_woken(msg_waker *waker, msg_gate *gate) {
  if (!waker)
    return false;
  msg_global_lock();
  bool was_set = waker->is_set;
  waker->is_set = was_set && waker->is_reserved;
  waker->gate = was_set ? NULL : gate;
  msg_global_unlock();
  return was_set;
}

bool msg_waker_take(msg_waker *waker) {
  return is_woken(waker, NULL);
}

void msg_waker_reserve(msg_waker *waker, bool reserves) {
  msg_global_lock();
  waker->is_reserved = reserves;
  waker->is_set = waker->is_set && reserves;
  msg_global_unlock();
}

static int nothing_came(const msg_wait *w, msg_err *err) {
  return msg_err_set(err, MSG_TIMEOUT, "%s on '%s': nothing came", w->verb, msg_show(w->topic).s);
}

int msg_wait_again(msg_wait *w, msg_err *err) {
  msg_node *node = w->use->node;
  if (w->waits && w->call->blind)
    return msg_wait_blind(w->verb, w->topic, err);
  if (!w->waits || w->last)
    return nothing_came(w, err);
  if (!w->entered) {
    w->entered = true;
    msg_cursor_count_waiter(node->cursor, 1);
  }
  w->is_watched = msg_cursor_rouse(node->cursor, &w->use->policy->settings, msg_follow);
  int64_t look_ms = w->is_watched ? MSG_NEVER : next_poll(w);
  if (is_woken(w->call->waker, node->changes))
    return nothing_came(w, err);
  int rc = sleep_until_look(w, w->look_ms < look_ms ? w->look_ms : look_ms, err);
  if (is_woken(w->call->waker, NULL) && rc == MSG_OK)
    return nothing_came(w, err);
  if (rc == MSG_OK)
    msg_use_refresh(w->use);
  return rc;
}

bool msg_wait_may_outlast_lock(const msg_wait *w) {
  msg_session *session = w->call->session;
  return w->waits && msg_session_is_local(session) &&
         !session->ops->transaction.blocks_writers(session);
}

int msg_wait_for_lock(msg_wait *w, msg_err *err) {
  if (!msg_wait_may_outlast_lock(w))
    return MSG_BUSY;
  int rc = msg_patience_wait(&w->lock_backoff, false, w->verb, err);
  if (rc != MSG_OK)
    return rc;
  return is_woken(w->call->waker, NULL) ? nothing_came(w, err) : msg_wait_probe(w, err);
}

void msg_wait_end(msg_wait *w) {
  if (w->entered)
    msg_cursor_count_waiter(w->use->node->cursor, -1);
  w->entered = false;
}
