#include "store/mongo/lifecycle/locks.h"

#include <stdlib.h>

#include "base/mem.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"

#define LOCKS_MAX 10000

static int add(msg_mongo_locks *l, const bson_t *doc, const char *owner, int64_t until_ms,
               msg_err *err) {
  struct msg_mongo_lock one = {.until_ms = until_ms};
  if (!msg_mongo_get_oid(doc, "_id", &one.id))
    return MSG_OK;
  one.owner = msg_strdup(owner ? owner : "");
  if (!one.owner || msg_grow(&l->at, &l->cap, l->n + 1, sizeof *l->at) != MSG_OK) {
    msg_free(one.owner);
    return msg_err_nomem(err);
  }
  l->at[l->n++] = one;
  return l->n < LOCKS_MAX ? MSG_OK : MSG_NOTFOUND;
}

static int note(void *l, const bson_t *doc, msg_err *err) {
  return add(l, doc, msg_mongo_get_text(doc, "lock_id"),
             msg_mongo_get_int(doc, "delete_at", MSG_NEVER), err);
}

int msg_mongo_locks_add(msg_mongo_locks *l, const bson_t *row, int64_t now_ms, msg_err *err) {
  const int64_t until_ms = msg_mongo_get_int(row, "sq_lock.0.delete_at", MSG_NEVER);
  return bson_has_field(row, "sq_lock.0") && until_ms > now_ms
             ? add(l, row, msg_mongo_get_text(row, "sq_lock.0.lock_id"), until_ms, err)
             : MSG_OK;
}

int msg_mongo_locks_read(msg_mongo_use *u, const msg_mongo_places *places, const msg_oid *id,
                         int64_t now_ms, msg_mongo_locks *out, msg_err *err) {
  msg_auto_bson *match = MSG_BSON({If(id) "_id": ObjectId(id)});
  msg_mongo_append_alive(match, now_ms);
  msg_auto_bson *stages = MSG_BSON([{"$sort": {"_id": 1}}]);
  const msg_mongo_pipe pipe = {places, .locks = true, .match = match, .stages = stages};
  return msg_mongo_pipe_each(&pipe, u, "look at locks", note, out, err);
}

void msg_mongo_locks_clear(msg_mongo_locks *l) {
  for (size_t i = 0; i < l->n; i++)
    msg_free(l->at[i].owner);
  msg_free(l->at);
  *l = (msg_mongo_locks){0};
}

bson_t *msg_mongo_lock_ids(const msg_mongo_locks *locks) {
  msg_oid *ids = bson_malloc(locks->n * sizeof *ids);
  for (size_t i = 0; i < locks->n; i++)
    ids[i] = locks->at[i].id;
  bson_t *array = MSG_BSON([...ObjectIds(ids, locks->n)]);
  bson_free(ids);
  return array;
}

void msg_mongo_append_unlocked(bson_t *filter, const msg_mongo_locks *locks) {
  if (locks->n > 0)
    MSG_BSON_APPEND(filter, {"_id": {"$nin": [...Take(msg_mongo_lock_ids(locks))]}});
}

const struct msg_mongo_lock *msg_mongo_locks_find(const msg_mongo_locks *l, const msg_message *m) {
  if (l->n == 0 || !m->exclusive || m->state == MSG_STATE_CLAIMED || m->state == MSG_STATE_DEAD)
    return NULL;
  return bsearch(&m->id, l->at, l->n, sizeof *l->at, msg_oid_order);
}

int msg_mongo_locks_apply(const msg_mongo_locks *l, msg_message *m, msg_err *err) {
  const struct msg_mongo_lock *lock = msg_mongo_locks_find(l, m);
  if (!lock)
    return MSG_OK;
  char *owner = msg_strdup(lock->owner);
  if (!owner) {
    msg_message_clear(m);
    return msg_err_nomem(err);
  }
  msg_free(m->owner);
  m->owner = owner;
  m->until_ms = lock->until_ms;
  m->state = MSG_STATE_CLAIMED;
  return MSG_OK;
}

/* One by one: whose owner is done and has unlocked it meanwhile stays done, also where there are no
 * transactions. */
static int unlock(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                  const msg_mongo_ids *locked, msg_mongo_ids *freed, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < locked->n; i++) {
    msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&locked->at[i])});
    int64_t deleted = 0;
    rc = msg_mongo_update(u, s->names.locks, what, filter, NULL, &deleted, err);
    if (deleted && msg_mongo_ids_add(freed, &locked->at[i]) != MSG_OK)
      rc = msg_err_nomem(err);
  }
  return rc;
}

int msg_mongo_locks_free(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                         const msg_mongo_ids *ids, msg_mongo_ids *freed, msg_err *err) {
  msg_mongo_ids locked = {0};
  freed->n = 0; /* of a run before */
  msg_auto_bson *asked = MSG_BSON({"_id": {"$in": ObjectIds(ids->at, ids->n)}});
  msg_mongo_append_alive(asked, msg_mongo_now_ms(s->store));
  int rc = msg_mongo_each(u, s->names.locks, what, asked, NULL, msg_mongo_note_id, &locked, err);
  if (rc == MSG_OK)
    rc = unlock(s, u, what, &locked, freed, err);
  msg_mongo_ids_clear(&locked);
  if (rc != MSG_OK || freed->n == 0)
    return rc;
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(freed->at, freed->n)}});
  msg_auto_bson *requeue = MSG_BSON({"$set": {"processed_by": []}});
  return msg_mongo_update(u, s->names.messages, what, filter, requeue, NULL, err);
}
