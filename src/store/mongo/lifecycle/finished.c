#include "store/mongo/lifecycle/finished.h"

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/transaction.h"

#define BATCH          500
#define PAUSE_MS       2000 /* This follows a batch that was not full. */
#define HANDLER_MS     1000 /* A claimed job is expected to be acknowledged within this time. */
#define REMEMBERED_MAX 100000

struct msg_mongo_finished {
  msg_oid id;
  int64_t removable_ms; /* by the server's clock */
};

void msg_mongo_finished_expect(msg_mongo_session *s, const msg_message *claimed, size_t n) {
  struct msg_mongo_finished_list *l = &s->place->finished;
  const int64_t kept_ms = msg_mongo_now_ms(s->store) + HANDLER_MS + MSG_MONGO_KEPT_MS;
  msg_mutex_lock(s->store->mtx);
  for (const msg_message *m = claimed; m < claimed + n && l->n < REMEMBERED_MAX; m++) {
    int64_t removable_ms = m->group || m->until_ms < kept_ms ? kept_ms : m->until_ms;
    if (msg_grow(&l->at, &l->cap, l->n + 1, sizeof *l->at) != MSG_OK)
      break;
    if (l->n == 0 || removable_ms < l->first_ms)
      l->first_ms = removable_ms;
    l->at[l->n++] = (struct msg_mongo_finished){m->id, removable_ms};
  }
  msg_mutex_unlock(s->store->mtx);
}

static bool is_due_locked(const struct msg_mongo_finished_list *l, int64_t now_ms) {
  return l->n > 0 && l->first_ms <= now_ms && l->paused_until_ms <= now_ms;
}

static msg_mongo_place *next_due_place(const msg_mongo_session *s) {
  int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_mutex_lock(s->store->mtx);
  msg_mongo_place *p = s->store->places;
  while (p && (p->queue != s->queue || !is_due_locked(&p->finished, now_ms)))
    p = p->next;
  msg_mutex_unlock(s->store->mtx);
  return p;
}

static void take_batch(msg_mongo_session *s, msg_mongo_ids *out) {
  struct msg_mongo_finished_list *l = &s->place->finished;
  int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_mutex_lock(s->store->mtx);
  if (is_due_locked(l, now_ms)) {
    size_t kept = 0;
    l->first_ms = INT64_MAX;
    for (const struct msg_mongo_finished *job = l->at; job < l->at + l->n; job++) {
      if (job->removable_ms <= now_ms && out->n < BATCH) {
        (void)msg_mongo_ids_add(out, &job->id);
        continue;
      }
      l->first_ms = job->removable_ms < l->first_ms ? job->removable_ms : l->first_ms;
      l->at[kept++] = *job;
    }
    l->n = kept;
    l->paused_until_ms = out->n < BATCH ? now_ms + PAUSE_MS : 0;
  }
  msg_mutex_unlock(s->store->mtx);
}

int msg_mongo_remove_done(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids,
                          msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({
    "$expr": {"$lte": ["$sq.at", Now(-MSG_MONGO_KEPT_MS)]},
    "sq.until": {"$lte": Date(msg_mongo_now_ms(s->store) + MSG_MONGO_OWNER_FIRST_MS)},
    "_id": {"$in": ObjectIds(ids->at, ids->n)}});
  msg_mongo_append_done(filter);
  return msg_mongo_update_batch(s, u, "sweep", ids->n, filter, NULL, NULL, err);
}

int msg_mongo_finished_remove(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  msg_mongo_ids ids = {0};
  take_batch(s, &ids);
  if (ids.n == 0)
    return MSG_OK;
  /* Until its group has another head, a finished job is what reminds the sweeps of that group. */
  int rc = msg_mongo_is_grouped(s) ? msg_mongo_groups_after(s, u, ids.at, ids.n, err) : MSG_OK;
  rc = msg_mongo_groups_drop_refusal(s, u, rc, err);
  u->yields = true;
  if (rc == MSG_OK)
    rc = msg_mongo_remove_done(s, u, &ids, err);
  u->yields = false;
  msg_mongo_ids_clear(&ids);
  return rc == MSG_LOCKED ? MSG_OK : rc;
}

void msg_mongo_finished_remove_all(msg_mongo_session *s, int64_t until_ms) {
  int rc = MSG_OK;
  for (msg_mongo_place *p;
       rc == MSG_OK && msg_clock_mono_ms() < until_ms && (p = next_due_place(s));) {
    msg_mongo_session at = msg_mongo_session_at(s, p);
    msg_mongo_use u;
    msg_err ignored = MSG_ERR_INIT;
    rc = msg_mongo_take_bounded(s, "sweep", &u, &ignored);
    if (rc == MSG_OK)
      rc = msg_mongo_finished_remove(&at, &u, &ignored);
    msg_mongo_give(&u);
  }
}
