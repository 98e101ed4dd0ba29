#include "store/health.h"

#include <stdatomic.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/thread.h"

enum {
  GRACE_MS = 40,      /* A call waits this long for the end of an outage. Some calls ask twice. */
  PAUSE_MS = 250,     /* The thread pauses this long after a failed probe, unless somebody asks. */
  PROBE_MS = 5000,    /* A probe gets at least this long. */
  ELECTION_MS = 25000 /* With MongoDB's defaults, replacing a silent primary takes about 21 s. */
};

struct msg_health {
  msg_store *store;
  msg_session *session; /* Only the thread uses this. */
  atomic_bool connected;
  _Atomic int64_t failed_ms; /* This is the monotonic time of the last error. */
  msg_mutex *mtx;            /* It guards the members below. `state` may be read without it. */
  msg_cond *changed;
  _Atomic enum msg_health_state state;
  int64_t since_ms; /* The state left MSG_HEALTH_UP at this monotonic time. */
  msg_err error;
  msg_thread *thread;
  bool running, hurry, stop;
};

static int connect_store(msg_store *store, bool is_optional, msg_err *err) {
  int rc =
      msg_store_has(store, MSG_CAP_SERVER) ? store->ops->connect(store, is_optional, err) : MSG_OK;
  if (rc == MSG_OK && store->health)
    store->health->connected = true;
  if (rc == MSG_UNAVAILABLE)
    msg_health_report(store, is_optional ? MSG_HEALTH_SUSPECTED : MSG_HEALTH_DOWN, err);
  return rc;
}

static int probe(msg_store *store, msg_session *session, msg_err *err) {
  int rc = connect_store(store, false, err);
  return rc == MSG_OK ? session->ops->transaction.check(session, &(msg_unit){0}, err) : rc;
}

/* Any other error than MSG_UNAVAILABLE ends the outage, because calls do not wait for it. */
static void run(void *arg) {
  msg_health *h = arg;
  int64_t due_ms = 0;
  msg_mutex_lock(h->mtx);
  while (!h->stop && h->state != MSG_HEALTH_UP) {
    if (!h->hurry && msg_cond_wait_until(h->changed, h->mtx, due_ms))
      continue;
    h->hurry = false;
    msg_mutex_unlock(h->mtx);
    int rc = probe(h->store, h->session, &(msg_err)MSG_ERR_INIT);
    msg_mutex_lock(h->mtx);
    due_ms = msg_clock_mono_ms() + PAUSE_MS;
    if (rc != MSG_UNAVAILABLE)
      h->state = MSG_HEALTH_UP;
    else if (h->state == MSG_HEALTH_SUSPECTED && msg_clock_mono_ms() - h->since_ms >= ELECTION_MS)
      h->state = MSG_HEALTH_DOWN;
  }
  h->running = false;
  msg_cond_broadcast(h->changed);
  msg_mutex_unlock(h->mtx);
}

/* --- reports ------------------------------------------------------------------------------- */

void msg_health_note_error(const msg_store *store, const msg_err *error) {
  msg_health *h = store->health;
  if (!h)
    return;
  msg_mutex_lock(h->mtx);
  h->error = *error;
  h->failed_ms = msg_clock_mono_ms();
  msg_mutex_unlock(h->mtx);
}

bool msg_health_failed_since(const msg_store *store, int64_t since_ms) {
  return store->health && store->health->failed_ms >= since_ms;
}

void msg_health_report(const msg_store *store, enum msg_health_state state, const msg_err *error) {
  msg_health *h = store->health;
  if (!h)
    return;
  msg_mutex_lock(h->mtx);
  if (state != MSG_HEALTH_UP && !h->running && !h->stop) {
    msg_thread_join(h->thread);
    h->thread = NULL;
    h->running = msg_thread_start(&h->thread, "msg-probe", run, h, NULL) == MSG_OK;
  }
  if (h->state == MSG_HEALTH_UP)
    h->since_ms = msg_clock_mono_ms();
  if (error && state > h->state)
    h->error = *error;
  /* Without the thread nothing would end the outage, so the calls then go on waiting. */
  if (state == MSG_HEALTH_UP || (state > h->state && h->running))
    h->state = state;
  msg_cond_broadcast(h->changed);
  msg_mutex_unlock(h->mtx);
}

/* --- calls --------------------------------------------------------------------------------- */

enum msg_health_state msg_health_get(const msg_store *store) {
  return store->health ? store->health->state : MSG_HEALTH_UP;
}

static int await_recovery(msg_health *h, int64_t timeout_ms, msg_err *err) {
  int64_t deadline_ms = msg_clock_mono_ms() + timeout_ms;
  int rc = MSG_OK;
  msg_mutex_lock(h->mtx);
  h->hurry = true;
  msg_cond_broadcast(h->changed);
  while (h->state != MSG_HEALTH_UP && timeout_ms > 0 &&
         msg_cond_wait_until(h->changed, h->mtx, deadline_ms))
    continue;
  if (h->state != MSG_HEALTH_UP)
    rc = msg_err_set(err, MSG_UNAVAILABLE, "the server is still unreachable: %s", h->error.text);
  msg_mutex_unlock(h->mtx);
  return rc;
}

int msg_health_require(const msg_store *store, msg_err *err) {
  bool down = msg_health_get(store) == MSG_HEALTH_DOWN;
  return down ? await_recovery(store->health, GRACE_MS, err) : MSG_OK;
}

bool msg_health_forbids_wait(const msg_session *s) {
  if (s && s->is_optional)
    return msg_health_get(s->store) != MSG_HEALTH_UP;
  return s && s->holds_write_lock && msg_health_get(s->store) == MSG_HEALTH_DOWN &&
         s->holds_write_lock(s->caller);
}

int msg_health_check(const msg_session *session, msg_err *err) {
  if (!msg_health_forbids_wait(session))
    return MSG_OK;
  return await_recovery(session->store->health, session->is_optional ? 0 : GRACE_MS, err);
}

int msg_health_connect(msg_store *store, msg_session *session, msg_err *err) {
  int rc = store->health && !store->health->connected ? msg_health_check(session, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = connect_store(store, session && session->is_optional, err);
  if (rc == MSG_OK && session && msg_store_has(store, MSG_CAP_SERVER))
    rc = session->ops->membership.join(session, err);
  return rc;
}

bool msg_health_is_connected(const msg_store *store) {
  return store->health && store->health->connected;
}

int msg_health_ping(msg_session *session, msg_err *err) {
  msg_health *h = session->store->health;
  if (!h)
    return MSG_OK;
  return h->state == MSG_HEALTH_UP ? probe(h->store, session, err) : await_recovery(h, 0, err);
}

/* --- opening and closing ------------------------------------------------------------------- */

int msg_health_open(msg_store *store, const msg_settings *settings, msg_err *err) {
  if (store->health)
    return MSG_OK;
  msg_health *h = msg_zalloc(sizeof *h), *none = NULL;
  if (!h || !(h->mtx = msg_mutex_new()) || !(h->changed = msg_cond_new())) {
    msg_health_free(h);
    return msg_err_nomem(err);
  }
  h->store = store;
  msg_settings own = *settings;
  own.write_timeout_ms = own.write_timeout_ms > PROBE_MS ? own.write_timeout_ms : PROBE_MS;
  int rc = store->ops->session_open(store, NULL, msg_settings_queue(&own), &own, &h->session, err);
  if (rc != MSG_OK || !atomic_compare_exchange_strong(&store->health, &none, h))
    msg_health_free(h);
  return rc;
}

bool msg_health_stop(msg_store *store, int64_t deadline_ms) {
  msg_health *h = store->health;
  if (!h)
    return true;
  msg_mutex_lock(h->mtx);
  if (h->state == MSG_HEALTH_DOWN && deadline_ms > msg_clock_mono_ms() + PAUSE_MS)
    deadline_ms = msg_clock_mono_ms() + PAUSE_MS; /* A probe that takes longer will time out. */
  h->stop = true;
  msg_cond_broadcast(h->changed);
  while (h->running && msg_cond_wait_until(h->changed, h->mtx, deadline_ms))
    continue;
  bool stopped = !h->running;
  if (stopped && h->session) {
    msg_thread_join(h->thread);
    h->session->ops->session_close(h->session);
    h->session = NULL;
  }
  msg_mutex_unlock(h->mtx);
  return stopped;
}

void msg_health_free(msg_health *h) {
  if (!h)
    return;
  if (h->session)
    h->session->ops->session_close(h->session);
  msg_cond_free(h->changed);
  msg_mutex_free(h->mtx);
  msg_free(h);
}
