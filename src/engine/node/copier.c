#include "engine/node/copier.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "engine/node/node_int.h"
#include "engine/node/registry.h"
#include "store/health.h"

enum {
  GRACE_MS = 250, /* A claim may be this late before the thread takes over. */
  RETRY_MS = 1000
};

/* One queue in one layout. It stays in the list until the copier is freed. */
typedef struct queue {
  struct queue *next;
  char *name;
  char layout[16];
  msg_session *session; /* Only the thread uses this. */
  int64_t due_ms;       /* The thread copies next at this monotonic time. */
} queue;

struct msg_copier {
  msg_store *store;
  msg_mutex *mtx; /* It guards the members below, and the due_ms of each queue. */
  msg_cond *changed;
  queue *queues;
  msg_thread *thread;
  bool is_copying, stop;
};

/* --- the thread ------------------------------------------------------------------------------ */

struct writer_search {
  const char *queue;
  bool found;
};

static void find_writer(msg_node *node, void *arg) {
  struct writer_search *search = arg;
  if (node->shut || strcmp(node->queue, search->queue) != 0)
    return;
  msg_mutex_lock(node->mtx);
  search->found = search->found || !node->policy->settings.read_only;
  msg_mutex_unlock(node->mtx);
}

/* Returns the time of the next turn. An outage is left to the probes, so that no close waits. */
static int64_t copy(msg_store *store, const queue *q) {
  struct writer_search search = {.queue = q->name};
  int64_t due_ms = MSG_NEVER;
  msg_nodes_each(store, find_writer, &search);
  if (search.found &&
      (msg_health_get(store) == MSG_HEALTH_DOWN ||
       q->session->ops->copy_events(q->session, &due_ms, &(msg_err)MSG_ERR_INIT) != MSG_OK))
    return msg_clock_mono_ms() + RETRY_MS;
  return due_ms;
}

static void run(void *arg) {
  msg_copier *c = arg;
  msg_mutex_lock(c->mtx);
  while (!c->stop) {
    queue *first = c->queues;
    for (queue *q = first->next; q; q = q->next)
      if (q->due_ms < first->due_ms)
        first = q;
    if (first->due_ms > msg_clock_mono_ms()) {
      msg_cond_wait_until(c->changed, c->mtx, first->due_ms);
      continue;
    }
    first->due_ms = MSG_NEVER;
    c->is_copying = true;
    msg_mutex_unlock(c->mtx);
    const int64_t due_ms = copy(c->store, first);
    msg_mutex_lock(c->mtx);
    c->is_copying = false;
    if (first->due_ms == MSG_NEVER) /* Otherwise a claim has come meanwhile. */
      first->due_ms = due_ms;
  }
  msg_cond_broadcast(c->changed);
  msg_mutex_unlock(c->mtx);
}

/* --- claims ---------------------------------------------------------------------------------- */

/* Opening a session on a server does no I/O. */
static queue *find_or_add_locked(msg_copier *c, const char *name, const msg_settings *settings) {
  const char *layout = msg_settings_layout(settings);
  queue *q = c->queues;
  while (q && (strcmp(q->name, name) != 0 || strcmp(q->layout, layout) != 0))
    q = q->next;
  if (q || !(q = msg_alloc(sizeof *q)))
    return q;
  *q = (queue){.next = c->queues, .name = msg_strdup(name), .due_ms = MSG_NEVER};
  snprintf(q->layout, sizeof q->layout, "%s", layout);
  if (q->name &&
      c->store->ops->session_open(c->store, NULL, name, settings, &q->session, NULL) == MSG_OK)
    return c->queues = q;
  msg_free(q->name);
  msg_free(q);
  return NULL;
}

void msg_copier_expect_claim(msg_node *node, const msg_settings *settings, int64_t due_ms) {
  msg_copier *c = msg_registry_copier(node->store);
  if (!c)
    return;
  msg_mutex_lock(c->mtx);
  queue *q = c->stop ? NULL : find_or_add_locked(c, node->queue, settings);
  if (q) {
    q->due_ms = due_ms + GRACE_MS;
    msg_cond_broadcast(c->changed);
  }
  if (q && !c->thread)
    msg_thread_start(&c->thread, "msg-copier", run, c, NULL);
  msg_mutex_unlock(c->mtx);
}

/* --- opening and closing --------------------------------------------------------------------- */

msg_copier *msg_copier_new(msg_store *store) {
  msg_copier *c = msg_zalloc(sizeof *c);
  if (!c || !(c->mtx = msg_mutex_new()) || !(c->changed = msg_cond_new())) {
    msg_copier_free(c);
    return NULL;
  }
  c->store = store;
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
  for (queue *q; (q = c->queues);) {
    c->queues = q->next;
    q->session->ops->session_close(q->session);
    msg_free(q->name);
    msg_free(q);
  }
  msg_cond_free(c->changed);
  msg_mutex_free(c->mtx);
  msg_free(c);
}
