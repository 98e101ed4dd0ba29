#include "engine/node/copier.h"

#include "base/clock.h"
#include "base/mem.h"
#include "base/thread.h"

enum { GRACE_MS = 250 }; /* A claim may be this late before the thread takes over. */

struct msg_copier {
  msg_mutex *mtx; /* It guards the members below. */
  msg_cond *changed;
  msg_session *session; /* This and `copy` do not change while the thread runs. */
  msg_copy_fn copy;
  msg_thread *thread;
  int64_t due_ms; /* The thread copies next at this monotonic time. */
  bool is_copying, stop;
};

static void run(void *arg) {
  msg_copier *c = arg;
  msg_mutex_lock(c->mtx);
  while (!c->stop) {
    if (c->due_ms > msg_clock_mono_ms()) {
      msg_cond_wait_until(c->changed, c->mtx, c->due_ms);
      continue;
    }
    c->due_ms = MSG_NEVER;
    c->is_copying = true;
    msg_mutex_unlock(c->mtx);
    const int64_t due_ms = c->copy(c->session);
    msg_mutex_lock(c->mtx);
    c->is_copying = false;
    if (c->due_ms == MSG_NEVER) /* Otherwise a claim has come meanwhile. */
      c->due_ms = due_ms;
  }
  msg_cond_broadcast(c->changed);
  msg_mutex_unlock(c->mtx);
}

void msg_copier_schedule(msg_copier *c, msg_store *store, const msg_settings *settings,
                         msg_copy_fn copy, int64_t due_ms) {
  msg_mutex_lock(c->mtx);
  c->due_ms = due_ms + GRACE_MS;
  msg_cond_broadcast(c->changed);
  if (!c->session) /* Opening a session on a server does no I/O. */
    store->ops->session_open(store, NULL, msg_settings_queue(settings), settings, &c->session,
                             NULL);
  if (c->session && !c->thread && !c->stop) {
    c->copy = copy;
    msg_thread_start(&c->thread, "msg-copier", run, c, NULL);
  }
  msg_mutex_unlock(c->mtx);
}

msg_copier *msg_copier_new(void) {
  msg_copier *c = msg_zalloc(sizeof *c);
  if (!c || !(c->mtx = msg_mutex_new()) || !(c->changed = msg_cond_new())) {
    msg_copier_free(c);
    return NULL;
  }
  return c;
}

bool msg_copier_stop(msg_copier *c, int64_t deadline_ms) {
  if (!c)
    return true;
  msg_mutex_lock(c->mtx);
  c->stop = true;
  msg_cond_broadcast(c->changed);
  while (c->is_copying && msg_cond_wait_until(c->changed, c->mtx, deadline_ms))
    continue;
  const bool has_stopped = !c->is_copying;
  msg_thread *thread = has_stopped ? c->thread : NULL;
  if (thread)
    c->thread = NULL;
  msg_mutex_unlock(c->mtx);
  msg_thread_join(thread);
  return has_stopped;
}

void msg_copier_free(msg_copier *c) {
  if (!c)
    return;
  if (c->session)
    c->session->ops->session_close(c->session);
  msg_cond_free(c->changed);
  msg_mutex_free(c->mtx);
  msg_free(c);
}
