#include "store/mongo/lifecycle/compensation_queue.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/chores.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/format/template.h"

#define REPEAT_MS 3600000 /* A send with a given id can be repeated for this long. */
#define MERGE_MAX 1000    /* Actions are merged up to this number of ids. */

typedef msg_mongo_compensation compensation;

void msg_mongo_compensation_clear(compensation *c) {
  for (size_t i = 0; i < c->n; i++) {
    msg_mongo_ids_clear(&c->actions[i].ids);
    if (c->actions[i].kind == MSG_MONGO_END_SESSION)
      bson_destroy(c->actions[i].lsids);
  }
  msg_free(c->actions);
}

bool msg_mongo_action_add_ids(msg_mongo_action *a, const msg_oid *ids, size_t n) {
  for (size_t i = 0; i < n; i++)
    if (!msg_mongo_ids_hold(&a->ids, &ids[i]) && !msg_mongo_ids_insert(&a->ids, &ids[i]))
      return false;
  return true;
}

msg_mongo_action *msg_mongo_compensation_add(compensation *c, msg_mongo_action action) {
  if (msg_grow(&c->actions, &c->cap, c->n + 1, sizeof action) != MSG_OK)
    return NULL;
  c->actions[c->n] = action;
  return &c->actions[c->n++];
}

/* Merging lets one command undo many calls that have failed during an outage. */
static bool merge_locked(compensation *into, const compensation *c) {
  msg_mongo_action *a = into->actions;
  const msg_mongo_action *b = c->actions;
  if (into->running || into->succeeded || into->n + c->n > 2 || a->kind != b->kind ||
      a->ids.n + b->ids.n > MERGE_MAX)
    return false;
  if (a->kind == MSG_MONGO_RELEASE_CLAIMS)
    return strcmp(a->claim.token, b->claim.token) == 0 &&
           msg_mongo_action_add_ids(a, b->ids.at, b->ids.n);
  if (a->kind != MSG_MONGO_REMOVE_SENDS || b->sends.waits)
    return false;
  into->since_ms = c->since_ms;
  a->sends.from_ms = BSON_MIN(a->sends.from_ms, b->sends.from_ms);
  a->sends.to_ms = BSON_MAX(a->sends.to_ms, b->sends.to_ms);
  return msg_mongo_action_add_ids(a, b->ids.at, b->ids.n);
}

bool msg_mongo_compensation_enqueue(msg_mongo_session *s, compensation *c) {
  c->since_ms = msg_clock_mono_ms();
  c->due_ms = c->since_ms + (c->actions->kind == MSG_MONGO_CONFIRM_SENDS ? REPEAT_MS : 0);
  msg_mutex_lock(s->store->mtx);
  compensation **at = &s->queue->compensations;
  while (*at && !merge_locked(*at, c))
    at = &(*at)->next;
  if (!*at && msg_mongo_chores_rouse_locked(s->store) && (*at = msg_alloc(sizeof *c))) {
    **at = *c;
    *c = (compensation){0};
  }
  bool queued = *at != NULL;
  msg_mutex_unlock(s->store->mtx);
  return queued;
}

void msg_mongo_compensate_session(msg_mongo_session *s, msg_mongo_use *u, const bson_t *lsid) {
  compensation c = {0};
  bson_t *lsids = MSG_BSON([Doc(lsid)]);
  bool added = msg_mongo_compensation_add(
      &c, (msg_mongo_action){.kind = MSG_MONGO_END_SESSION, .lsids = lsids});
  if (!added || !msg_mongo_compensation_enqueue(s, &c))
    msg_mongo_sessions_end(u, lsids, NULL); /* If this fails too, the server ends it later. */
  if (!added)
    bson_destroy(lsids);
  msg_mongo_compensation_clear(&c);
}
