/* queue.c - the queues that this process has open on a store, and whose a session is. */
#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/catalog/queue.h"
#include "store/mongo/client/events.h"
#include "store/subscriptions.h"

static void queue_free(msg_mongo_queue *q) {
  msg_mongo_event_log_free(q->events);
  msg_subscriptions_release(q->subscriptions.set);
  msg_free(q->name);
  msg_free(q);
}

static bool make_main_locked(msg_mongo_store *store, msg_mongo_queue *q) {
  msg_mongo_at at;
  if (q->layout->topics)
    return true;
  msg_mongo_at_main(&q->names, &at);
  q->main = msg_mongo_place_add_locked(store, q, MSG_MONGO_MAIN, &at);
  return q->main != NULL;
}

static msg_mongo_queue *add_queue_locked(msg_mongo_store *store, const char *name,
                                         const msg_mongo_layout *layout,
                                         const msg_mongo_names *names) {
  msg_mongo_queue *q = msg_zalloc(sizeof *q);
  if (!q)
    return NULL;
  q->layout = layout;
  q->names = *names;
  snprintf(q->records, sizeof q->records, MSG_MONGO_RECORDS "%s", name);
  snprintf(q->runs, sizeof q->runs, MSG_MONGO_RUNS "%s", name);
  snprintf(q->steps, sizeof q->steps, MSG_MONGO_STEPS "%s", name);
  q->name = msg_strdup(name);
  q->events = msg_mongo_event_log_new();
  if (!q->name || !q->events || !make_main_locked(store, q)) {
    queue_free(q);
    return NULL;
  }
  q->next = store->queues;
  return store->queues = q;
}

static int queue_of(msg_mongo_store *store, const char *name, const msg_mongo_layout *layout,
                    msg_mongo_queue **out, msg_err *err) {
  msg_mongo_names names;
  int rc = msg_mongo_names_of(name, &names, err);
  if (rc != MSG_OK)
    return rc;
  msg_mutex_lock(store->mtx);
  msg_mongo_queue *q = store->queues;
  while (q && (q->layout != layout || strcmp(q->name, name) != 0))
    q = q->next;
  if (!q)
    q = add_queue_locked(store, name, layout, &names);
  msg_mutex_unlock(store->mtx);
  *out = q;
  return q ? MSG_OK : msg_err_nomem(err);
}

/* ---- of a session ---- */

int msg_mongo_session_set(msg_mongo_session *s, const char *queue, const msg_mongo_layout *layout,
                          msg_err *err) {
  int rc = queue_of(s->store, queue, layout, &s->queue, err);
  if (rc != MSG_OK)
    return rc;
  s->names = s->queue->names;
  s->place = s->queue->main;
  if (!s->place) /* no collection of the queue's may be hit by mistake */
    s->names.messages[0] = s->names.locks[0] = '\0';
  return MSG_OK;
}

int msg_mongo_session_on(const msg_mongo_session *s, const char *queue, msg_mongo_session *out,
                         msg_err *err) {
  *out = *s;
  return msg_mongo_session_set(out, queue, s->queue->layout, err);
}

void msg_mongo_queues_free(msg_mongo_store *store) {
  while (store->queues) {
    msg_mongo_queue *q = store->queues;
    store->queues = q->next;
    queue_free(q);
  }
}

bool msg_mongo_queue_is_lane_of(const msg_mongo_queue *queue, const char *node,
                                const char *collection) {
  msg_mongo_at at;
  msg_mongo_at_lane(queue->layout, &queue->names, node, &at);
  return strcmp(at.messages, collection) == 0;
}
