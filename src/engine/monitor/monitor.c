#include "engine/monitor/monitor.h"

#include "base/mem.h"
#include "base/thread.h"
#include "engine/monitor/history.h"
#include "engine/node/exit_guard.h"

/* The lock that a sample waits for may belong to the connection that is stopping the monitor. */
enum { BUSY_TIMEOUT_MS = 500 };

struct msg_monitor {
  msg_session *session;
  msg_thread *thread;
  int64_t interval_ms;
  msg_mutex *mtx; /* The mutex guards `stopping` and `last`. */
  msg_cond *wake;
  bool stopping;
  msg_err last;
};

static void run(void *arg) {
  msg_monitor *m = arg;
  int64_t wait_ms = m->interval_ms + 1;
  msg_mutex_lock(m->mtx);
  for (;;) {
    int64_t due_ms = msg_clock_mono_ms() + wait_ms;
    while (!m->stopping && msg_cond_wait_until(m->wake, m->mtx, due_ms))
      continue;
    if (m->stopping)
      break;
    msg_mutex_unlock(m->mtx);
    msg_err err = MSG_ERR_INIT;
    if (msg_exit_guard_enter()) {
      err.rc = msg_history_tick(m->session, m->interval_ms, &wait_ms, &err);
      msg_exit_guard_leave();
    }
    msg_mutex_lock(m->mtx);
    m->last = err;
  }
  msg_mutex_unlock(m->mtx);
}

int msg_monitor_start(msg_node *node, int64_t interval_ms, msg_monitor **out, msg_err *err) {
  msg_monitor *m = msg_zalloc(sizeof *m);
  if (!m)
    return msg_err_nomem(err);
  m->interval_ms = interval_ms;
  m->mtx = msg_mutex_new();
  m->wake = msg_cond_new();
  int rc = m->mtx && m->wake ? msg_node_open_session(node, BUSY_TIMEOUT_MS, &m->session, err)
                             : msg_err_nomem(err);
  if (rc == MSG_OK) {
    msg_exit_guard_install(msg_node_store(node));
    rc = msg_thread_start(&m->thread, "msg-monitor", run, m, err);
  }
  if (rc == MSG_OK)
    *out = m;
  else
    msg_monitor_stop(m);
  return rc;
}

void msg_monitor_stop(msg_monitor *monitor) {
  if (!monitor)
    return;
  msg_thread_stop(monitor->thread, monitor->mtx, monitor->wake, &monitor->stopping);
  if (monitor->session)
    monitor->session->ops->session_close(monitor->session);
  msg_cond_free(monitor->wake);
  msg_mutex_free(monitor->mtx);
  msg_free(monitor);
}

int64_t msg_monitor_status(msg_monitor *monitor, msg_err *last) {
  msg_mutex_lock(monitor->mtx);
  *last = monitor->last;
  msg_mutex_unlock(monitor->mtx);
  return monitor->interval_ms;
}
