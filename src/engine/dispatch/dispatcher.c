/* dispatcher.c - starts, shares and stops the dispatchers of a process. */
#include "engine/dispatch/dispatcher.h"

#include <string.h>

#include "base/mem.h"

enum { SPARES_MAX = 64 };

/* The global lock guards all changes of these. A receipt stays in the store for good, so a new
 * dispatcher continues that of a stopped one. */
static msg_dispatcher *_Atomic dispatchers;
static struct {
  msg_receipt at[SPARES_MAX];
  size_t n;
  int generation;
} spares;

bool msg_dispatch_active(void) {
  return dispatchers != NULL;
}

static msg_receipt take_receipt(int generation) {
  msg_receipt receipt = {.writer = msg_oid_new(), .first = 1, .last = 1};
  msg_global_lock();
  if (spares.generation != generation)
    spares.n = 0;
  spares.generation = generation;
  if (spares.n > 0)
    receipt = spares.at[--spares.n];
  msg_global_unlock();
  return receipt;
}

static void stop_thread(msg_dispatcher *d) {
  msg_global_lock();
  msg_thread *thread = d->thread;
  d->thread = NULL;
  msg_global_unlock();
  msg_thread_stop(thread, d->mtx, d->work, &d->stop);
}

static void destroy(msg_dispatcher *d) {
  stop_thread(d);
  msg_global_lock();
  if (!d->first && spares.n < SPARES_MAX) /* An unfinished batch could still take its number. */
    spares.at[spares.n++] = d->receipt;
  msg_global_unlock();
  while (d->first)
    msg_writer_remove_locked(d, d->first);
  d->session->ops->session_close(d->session);
  msg_registry_unref(d->store);
  msg_tally_clear(&d->tally);
  msg_settings_clear(&d->settings);
  msg_cond_free(d->work);
  msg_cond_free(d->progress);
  msg_mutex_free(d->mtx);
  msg_free(d);
}

/* Many programs exit without closing their connections. */
static void drain_at_exit(void) {
  int generation = msg_fork_generation();
  msg_global_lock();
  for (msg_dispatcher *d = dispatchers; d; d = d->next) {
    if (d->generation != generation || !d->thread)
      continue;
    d->refs++; /* This keeps it in the list. */
    msg_global_unlock();
    msg_mutex_lock(d->mtx);
    d->exiting = true;
    msg_mutex_unlock(d->mtx);
    msg_writer_wait(d, NULL, INT64_MAX, d->settings.write_timeout_ms, true, NULL);
    stop_thread(d);
    msg_global_lock();
  }
  msg_global_unlock();
}

/* Takes a reference to the queue's dispatcher. If there is none, `made` (or NULL) becomes it. */
static msg_dispatcher *share(const msg_node *node, msg_dispatcher *made) {
  msg_global_lock();
  msg_dispatcher *d = dispatchers;
  while (d && (d->generation != node->process || d->store != node->store ||
               strcmp(msg_settings_queue(&d->settings), node->queue) != 0))
    d = d->next;
  if (!d && made) {
    d = made;
    d->next = dispatchers;
    dispatchers = d;
  }
  if (d)
    d->refs++;
  msg_global_unlock();
  return d;
}

msg_dispatcher *msg_dispatcher_find(const msg_node *node) {
  return dispatchers ? share(node, NULL) : NULL;
}

int msg_dispatcher_acquire(msg_node *node, msg_session *session, msg_dispatcher **out,
                           msg_err *err) {
  *out = msg_dispatcher_find(node);
  msg_dispatcher *d = *out ? NULL : msg_zalloc(sizeof *d);
  if (!d) {
    session->ops->session_close(session);
    return *out ? MSG_OK : msg_err_nomem(err);
  }
  /* Exit handlers run in reverse order, and ours must precede that of a remote store's driver. */
  static bool local_once, remote_once;
  msg_atexit_once(msg_session_is_local(session) ? &local_once : &remote_once, drain_at_exit);

  msg_registry_ref(node->store);
  *d = (msg_dispatcher){.store = node->store,
                        .generation = node->process,
                        .session = session,
                        .receipt = take_receipt(node->process),
                        .mtx = msg_mutex_new(),
                        .work = msg_cond_new(),
                        .progress = msg_cond_new()};
  msg_oid name = msg_oid_new();
  msg_oid_hex(&name, d->name);
  int rc = d->mtx && d->work && d->progress ? msg_node_settings(node, &d->settings, err)
                                            : msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_thread_start(&d->thread, "msg-writer", msg_writer_run, d, err);
  if (rc == MSG_OK)
    *out = share(node, d);
  if (*out != d)
    destroy(d);
  return rc;
}

void msg_dispatcher_release(msg_dispatcher *d) {
  if (!d)
    return;
  msg_global_lock();
  bool last = --d->refs == 0;
  if (last && dispatchers == d)
    dispatchers = d->next;
  for (msg_dispatcher *other = dispatchers; last && other; other = other->next)
    if (other->next == d)
      other->next = d->next;
  msg_global_unlock();
  if (last)
    destroy(d);
}
