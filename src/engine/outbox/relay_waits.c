/* relay_waits.c - how calls wait for a relay's deliveries. */
#include "engine/node/node_int.h"
#include "engine/outbox/relay_state.h"

#define INTERRUPT_MS     50 /* between probes for an interrupt */
#define LASTING_FAILURES 5

int msg_relay_wait(msg_relay *relay, uint64_t serial, enum msg_relay_wait how, int64_t timeout_ms,
                   const msg_call *call, msg_err *err) {
  const msg_backlog *b = &relay->backlog;
  const msg_session *caller = call ? call->session : NULL;
  const bool is_optional = caller && caller->is_optional;
  if (is_optional && timeout_ms > MSG_SILENCE_MS)
    timeout_ms = MSG_SILENCE_MS;
  int64_t deadline_ms = msg_clock_add(msg_clock_mono_ms(), timeout_ms);
  int rc = MSG_OK;
  bool is_silent = false;
  const int64_t turn_ms = msg_health_forbids_wait(caller) ? 1 : INTERRUPT_MS;
  const bool follows =
      how == MSG_RELAY_PROGRESS && (is_optional || !msg_session_holds_write_lock(caller));
  msg_mutex_lock(b->mtx);
  serial = serial < b->last_serial ? serial : b->last_serial;
  uint64_t rounds = relay->rounds, deliveries = relay->deliveries;
  if (how == MSG_RELAY_FLUSH && b->refused.first)
    relay->retry_refused = true;
  if (relay->retry_refused || relay->retry.failures > 0) {
    relay->hurry = true;
    msg_cond_broadcast(b->changed);
  }
  while (rc == MSG_OK && (relay->retry_refused || (how == MSG_RELAY_FLUSH && b->is_undecided) ||
                          (b->waiting.first && b->waiting.first->serial <= serial))) {
    int64_t now_ms = msg_clock_mono_ms();
    if (how == MSG_RELAY_PROGRESS && relay->deliveries != deliveries)
      deadline_ms = msg_clock_add(now_ms, timeout_ms);
    deliveries = relay->deliveries;
    bool outage = msg_health_get(relay->store) == MSG_HEALTH_DOWN;
    bool failing = relay->rounds != rounds && (outage || relay->retry.failures >= LASTING_FAILURES);
    int64_t until_ms =
        follows ? msg_backoff_wait_until_ms(&relay->retry, deadline_ms, timeout_ms) : deadline_ms;
    if (now_ms >= until_ms || relay->stop || (failing && how != MSG_RELAY_FLUSH)) {
      rc = msg_err_set(
          err, MSG_UNAVAILABLE, "committed writes still wait in the outbox (see msg_pending): %s",
          relay->retry.failures ? relay->retry.error.text : "the server has not answered yet");
      is_silent = now_ms >= until_ms && how == MSG_RELAY_PROGRESS &&
                  (relay->retry.failures == 0 || relay->retry.error.rc == MSG_UNAVAILABLE);
      break;
    }
    msg_cond_wait_until(b->changed, b->mtx,
                        until_ms - now_ms < turn_ms ? until_ms : now_ms + turn_ms);
    msg_mutex_unlock(b->mtx);
    rc = msg_health_check(caller, err);
    if (msg_call_interrupted(call))
      rc = msg_err_set(err, MSG_INTERRUPTED, "outbox: the wait was interrupted; delivery goes on");
    msg_mutex_lock(b->mtx);
  }
  msg_mutex_unlock(b->mtx);
  if (is_silent)
    msg_health_report(relay->store, MSG_HEALTH_SUSPECTED, NULL);
  return rc;
}

void msg_relay_await_others(msg_relay *relay) {
  const msg_backlog *b = &relay->backlog;
  msg_mutex_lock(b->mtx);
  bool others = b->waiting.first && !msg_relay_is_writer(relay, &b->waiting.last->row.writer) &&
                !msg_relay_can_combine_locked(relay);
  msg_mutex_unlock(b->mtx);
  if (others)
    msg_relay_wait(relay, MSG_ALL_ENTRIES, MSG_RELAY_BRIEFLY, MSG_RELAY_TURN_MS, NULL, NULL);
}

int msg_relay_await(msg_relay *r, uint64_t serial, int64_t timeout_ms, const msg_call *call,
                    msg_err *err) {
  const int rc = msg_relay_wait(r, serial, MSG_RELAY_PROGRESS, timeout_ms, call, err);
  const bool has_waited_fully = !call || !call->session->is_optional;
  msg_mutex_lock(r->backlog.mtx);
  r->is_stalled =
      r->is_stalled || (rc == MSG_UNAVAILABLE && has_waited_fully && r->backlog.waiting.first);
  msg_mutex_unlock(r->backlog.mtx);
  return rc;
}

bool msg_relay_is_moving(msg_relay *r) {
  msg_mutex_lock(r->backlog.mtx);
  const bool is_stalled = r->is_stalled;
  msg_mutex_unlock(r->backlog.mtx);
  return !is_stalled && msg_health_get(r->store) != MSG_HEALTH_DOWN;
}

/* --- deferred commits ---------------------------------------------------------------------- */

void msg_relay_defer(msg_relay *relay, uint64_t serial) {
  msg_backlog *b = &relay->backlog;
  msg_mutex_lock(b->mtx);
  if (serial > b->deferred_serial)
    b->deferred_serial = serial;
  msg_mutex_unlock(b->mtx);
}

bool msg_relay_extend_deferral(msg_relay *relay) {
  msg_backlog *b = &relay->backlog;
  msg_mutex_lock(b->mtx);
  const bool extends = b->deferred_serial > 0;
  if (extends)
    b->deferred_serial = b->last_serial;
  msg_mutex_unlock(b->mtx);
  return extends;
}

bool msg_relay_await_deferred(msg_relay *r) {
  const msg_backlog *b = &r->backlog;
  msg_mutex_lock(b->mtx);
  const uint64_t serial = b->deferred_serial;
  const bool has_deferred = b->waiting.first && b->waiting.first->serial <= serial;
  msg_mutex_unlock(b->mtx);
  if (has_deferred && msg_relay_is_moving(r))
    msg_relay_await(r, serial, r->settings.write_timeout_ms, NULL, NULL);
  return has_deferred;
}
