#include "engine/worker/renewal.h"

#include "base/mem.h"
#include "base/thread.h"

struct msg_renewal {
  msg_node *node;
  msg_session *session;
  int64_t lease_ms, interval_ms;
  msg_thread *thread;
  msg_cond *changed;
  msg_mutex *mutex; /* Guards the members below. It is not held during a store call. */
  const msg_list *jobs;
  int64_t due_ms; /* monotonic */
  bool extending, stopping;
};

/* A failure needs no report: the next round tries again, and the commit checks the leases. */
static void extend(const msg_renewal *r, const msg_list *jobs) {
  msg_settle_item *items = msg_alloc(jobs->n * sizeof *items);
  size_t n = 0;
  for (size_t i = 0; items && i < jobs->n; i++)
    if (jobs->at[i].token[0])
      items[n++] = (msg_settle_item){.id = jobs->at[i].id, .token = jobs->at[i].token};
  msg_call call = {.session = r->session};
  msg_settle how = {.verb = MSG_SETTLE_EXTEND, .lease_ms = r->lease_ms};
  msg_err ignored = MSG_ERR_INIT;
  msg_node_settle(r->node, &call, &how, items, n, &ignored);
  msg_free(items);
}

static void run(void *arg) {
  msg_renewal *r = arg;
  msg_mutex_lock(r->mutex);
  while (!r->stopping) {
    const msg_list *jobs = r->jobs;
    int64_t now_ms = msg_clock_mono_ms();
    if (!jobs || now_ms < r->due_ms) {
      msg_cond_wait_until(r->changed, r->mutex, jobs ? r->due_ms : MSG_NEVER);
      continue;
    }
    r->due_ms = now_ms + r->interval_ms;
    r->extending = true;
    msg_mutex_unlock(r->mutex);
    extend(r, jobs);
    msg_mutex_lock(r->mutex);
    r->extending = false;
    msg_cond_broadcast(r->changed);
  }
  msg_mutex_unlock(r->mutex);
}

int msg_renewal_start(msg_node *node, int64_t lease_ms, msg_renewal **out, msg_err *err) {
  msg_renewal *r = msg_alloc(sizeof *r);
  if (!r)
    return msg_err_nomem(err);
  *r = (msg_renewal){.node = node,
                     .lease_ms = lease_ms,
                     .interval_ms = (lease_ms + 2) / 3,
                     .changed = msg_cond_new(),
                     .mutex = msg_mutex_new()};
  int rc = r->changed && r->mutex ? msg_node_open_session(node, -1, &r->session, err)
                                  : msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_thread_start(&r->thread, "msg-renew", run, r, err);
  if (rc == MSG_OK)
    *out = r;
  else
    msg_renewal_stop(r);
  return rc;
}

void msg_renewal_set(msg_renewal *renewal, const msg_list *jobs) {
  if (!renewal)
    return;
  msg_mutex_lock(renewal->mutex);
  renewal->jobs = NULL;
  while (renewal->extending)
    msg_cond_wait_until(renewal->changed, renewal->mutex, MSG_NEVER);
  renewal->jobs = jobs;
  renewal->due_ms = msg_clock_mono_ms() + renewal->interval_ms;
  if (jobs)
    msg_cond_broadcast(renewal->changed);
  msg_mutex_unlock(renewal->mutex);
}

void msg_renewal_stop(msg_renewal *renewal) {
  if (!renewal)
    return;
  msg_thread_stop(renewal->thread, renewal->mutex, renewal->changed, &renewal->stopping);
  if (renewal->session)
    renewal->session->ops->session_close(renewal->session);
  msg_cond_free(renewal->changed);
  msg_mutex_free(renewal->mutex);
  msg_free(renewal);
}
