#include "store/mongo/client/chores.h"

#include "base/clock.h"

#define STOP_MS 3000 /* how long unfinished work is tried after a stop */
#define IDLE_MS 60000

static void run(void *arg) {
  msg_mongo_store *store = arg;
  msg_mongo_worker *worker = &store->worker;
  int64_t end_ms = MSG_NEVER;
  msg_mutex_lock(store->mtx);
  for (;;) {
    if (worker->stop && end_ms == MSG_NEVER)
      end_ms = msg_clock_mono_ms() + STOP_MS;
    int64_t next_ms = msg_clock_mono_ms() + IDLE_MS;
    bool idle = true;
    for (const msg_mongo_task *task = worker->tasks; *task; task++)
      if ((*task)(store, &next_ms))
        idle = false;
    if (worker->stop && (idle || msg_clock_mono_ms() >= end_ms))
      break;
    if (idle)
      msg_cond_wait_until(worker->changed, store->mtx, next_ms);
  }
  msg_mutex_unlock(store->mtx);
}

/* Started by whoever is first; its start holds the lock, which it takes first thing. */
static int start_locked(msg_mongo_store *store, msg_err *err) {
  if (store->worker.thread)
    return MSG_OK;
  if (!store->worker.changed && !(store->worker.changed = msg_cond_new()))
    return msg_err_nomem(err);
  return msg_thread_start(&store->worker.thread, "msg-marker", run, store, err);
}

int msg_mongo_chores_start(msg_mongo_store *store, msg_err *err) {
  msg_mutex_lock(store->mtx);
  int rc = start_locked(store, err);
  msg_mutex_unlock(store->mtx);
  return rc;
}

bool msg_mongo_chores_rouse_locked(msg_mongo_store *store) {
  bool ok = !store->worker.stop && start_locked(store, NULL) == MSG_OK;
  if (ok)
    msg_cond_broadcast(store->worker.changed);
  return ok;
}

void msg_mongo_chores_stop(msg_mongo_store *store) {
  msg_mutex_lock(store->mtx);
  msg_thread *marker = store->worker.thread;
  store->worker.thread = NULL;
  store->worker.stop = true;
  if (store->worker.changed)
    msg_cond_broadcast(store->worker.changed);
  msg_mutex_unlock(store->mtx);
  msg_thread_join(marker);
}
