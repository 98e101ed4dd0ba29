#include "store/mongo/lifecycle/compensation.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/lifecycle/compensation_action.h"

#define PAUSE_MS   500    /* This is the shortest time between two runs. */
#define ARRIVAL_MS 240000 /* A write that has timed out may still arrive for this long. */
#define GIVE_UP_MS 600000 /* A compensation that never succeeds is dropped after this time. */

typedef msg_mongo_compensation compensation;

/* --- adding to the queue --------------------------------------------------------------------- */

static bool add_send(compensation *c, enum msg_mongo_action_kind kind, msg_mongo_store *store,
                     const msg_message *m) {
  if (c->n == 0 &&
      !msg_mongo_compensation_add(c, (msg_mongo_action){.kind = kind, .sends.from_ms = MSG_NEVER}))
    return false;
  msg_mongo_action *a = c->actions;
  int64_t sent_ms = m->timestamp_ms + msg_mongo_clock_offset_ms(store);
  a->sends.from_ms = BSON_MIN(a->sends.from_ms, sent_ms);
  a->sends.to_ms = msg_mongo_now_ms(store);
  a->sends.waits = a->sends.waits || m->wait_for;
  return msg_mongo_action_add_ids(a, &m->id, 1);
}

/* Consecutive items with the same token share an action. */
static bool add_revivals(compensation *c, const struct msg_unit_settle *settle) {
  msg_mongo_action *a = NULL;
  for (const msg_settle_item *item = settle->items; item < settle->items + settle->n; item++) {
    if (!a || strcmp(a->claim.token, item->token) != 0)
      a = msg_mongo_compensation_add(
          c, (msg_mongo_action){.kind = MSG_MONGO_REVIVE_JOBS, .claim.token = ""});
    if (!a || !msg_mongo_action_add_ids(a, &item->id, 1))
      return false;
    bson_strncpy(a->claim.token, item->token, sizeof a->claim.token);
    a->claim.has_runs = a->claim.has_runs || item->keep_ms > 0;
  }
  a = msg_mongo_compensation_add(c, (msg_mongo_action){.kind = MSG_MONGO_REORDER_GROUPS});
  for (size_t i = 0; a && i < settle->n; i++)
    if (!msg_mongo_action_add_ids(a, &settle->items[i].id, 1))
      return false;
  return a != NULL;
}

int msg_mongo_compensate_unit(msg_mongo_session *s, const msg_unit *unit, msg_err *err) {
  compensation undo = {0}, confirm = {0};
  bool ok = true;
  for (size_t i = 0; ok && i < unit->put_count; i++) {
    const msg_message *m = unit->puts[i].message;
    if (!unit->puts[i].stays)
      ok = add_send(&undo, MSG_MONGO_REMOVE_SENDS, s->store, m);
    else if (m->id_given)
      ok = add_send(&confirm, MSG_MONGO_CONFIRM_SENDS, s->store, m);
  }
  for (size_t i = 0; ok && i < unit->settle_count; i++) {
    enum msg_settle_verb verb = unit->settles[i].how.verb;
    if (verb == MSG_SETTLE_ACK || verb == MSG_SETTLE_REJECT)
      ok = add_revivals(&undo, &unit->settles[i]);
  }
  int rc = MSG_OK;
  /* After a timeout the server is probably still away, so the caller does not wait for it. */
  if (ok && undo.n > 0 && !(unit->reached && msg_mongo_compensation_enqueue(s, &undo)))
    rc = msg_mongo_actions_run(s, undo.actions, undo.n, NULL, err);
  if (!ok || (rc == MSG_UNAVAILABLE && !msg_mongo_compensation_enqueue(s, &undo)) ||
      (confirm.n > 0 && !msg_mongo_compensation_enqueue(s, &confirm)))
    rc = msg_err_nomem(err);
  msg_mongo_compensation_clear(&undo);
  msg_mongo_compensation_clear(&confirm);
  return rc;
}

void msg_mongo_compensate_claim(msg_mongo_session *s, const msg_mongo_ids *ids, const char *token,
                                int64_t lease_ms) {
  compensation c = {.lease_ms = lease_ms};
  msg_mongo_action a = {.kind = MSG_MONGO_RELEASE_CLAIMS};
  bson_strncpy(a.claim.token, token, sizeof a.claim.token);
  if (!msg_mongo_compensation_add(&c, a) || !msg_mongo_action_add_ids(c.actions, ids->at, ids->n) ||
      !msg_mongo_compensation_enqueue(s, &c)) {
    a.ids = *ids;
    msg_mongo_actions_run(s, &a, 1, NULL, NULL); /* If this fails too, the lease ends the claim. */
  }
  msg_mongo_compensation_clear(&c);
}

void msg_mongo_undo_claim(msg_session *base, const msg_message *job) {
  msg_oid id = job->id;
  msg_mongo_compensate_claim((msg_mongo_session *)base, &(msg_mongo_ids){&id, 1, 1}, job->token,
                             job->until_ms - job->since_ms);
}

/* --- running the queue ----------------------------------------------------------------------- */

static void drop_locked(msg_mongo_queue *q, compensation *c) {
  compensation **at = &q->compensations;
  while (*at != c)
    at = &(*at)->next;
  *at = c->next;
  msg_mongo_compensation_clear(c);
  msg_free(c);
}

void msg_mongo_compensations_free(msg_mongo_queue *q) {
  while (q->compensations)
    drop_locked(q, q->compensations);
}

/* Releases the mutex while the actions run. */
static int run_locked(msg_mongo_session *s, compensation *c, const msg_unit *unit, msg_err *err) {
  c->running = true;
  msg_mutex_unlock(s->store->mtx);
  int rc = msg_mongo_actions_run(s, c->actions, c->n, unit, err);
  msg_mutex_lock(s->store->mtx);
  c->running = false;
  c->succeeded = c->succeeded || rc == MSG_OK;
  msg_cond_broadcast(s->store->worker.changed);
  return rc;
}

/* The longest wait goes first. Sessions get a head start, as their transactions block the rest. */
static int64_t turn_ms(const compensation *c) {
  return c->due_ms - (c->actions->kind == MSG_MONGO_END_SESSION ? GIVE_UP_MS : 0);
}

static compensation *find_due_locked(msg_mongo_store *store, msg_mongo_queue **queue,
                                     int64_t *next_ms) {
  int64_t now_ms = msg_clock_mono_ms();
  compensation *due = NULL;
  for (msg_mongo_queue *q = store->queues; q; q = q->next) {
    for (compensation *c = q->compensations; c; c = c->next) {
      if (c->due_ms > now_ms) {
        *next_ms = BSON_MIN(*next_ms, c->due_ms);
      } else if (!c->running && (!due || turn_ms(c) < turn_ms(due))) {
        due = c;
        *queue = q;
      }
    }
  }
  return due;
}

bool msg_mongo_compensate_locked(msg_mongo_store *store, int64_t *next_ms) {
  msg_mongo_session s = {.store = store, .write_timeout_ms = MSG_MONGO_WRITE_MS};
  compensation *c = find_due_locked(store, &s.queue, next_ms);
  if (!c)
    return false;
  s.place = s.queue->main;
  s.names = s.queue->names;
  /* A confirmation runs only for a repeated send. It becomes due when it has expired. */
  bool expired = c->actions->kind == MSG_MONGO_CONFIRM_SENDS;
  bool ok = !expired && run_locked(&s, c, NULL, NULL) == MSG_OK;
  int64_t now_ms = msg_clock_mono_ms(), age_ms = now_ms - c->since_ms;
  c->due_ms = now_ms + (ok ? BSON_MAX(age_ms, PAUSE_MS) : PAUSE_MS);
  if (expired || age_ms > (c->succeeded ? ARRIVAL_MS : BSON_MAX(GIVE_UP_MS, c->lease_ms)))
    drop_locked(s.queue, c);
  return true;
}

/* --- writing the same ids again -------------------------------------------------------------- */

static bool names_id(msg_mongo_action *a, const msg_oid *id, bool forget) {
  bool named = msg_mongo_ids_hold(&a->ids, id);
  if (named && forget)
    msg_mongo_ids_remove(&a->ids, id);
  return named;
}

/* Tells whether `c` concerns a send or settlement of the unit. With `forget` it no longer will. */
static bool concerns(compensation *c, const msg_unit *unit, bool forget) {
  bool found = false;
  for (msg_mongo_action *a = c->actions; a < c->actions + c->n; a++) {
    bool sends = a->kind == MSG_MONGO_REMOVE_SENDS || a->kind == MSG_MONGO_CONFIRM_SENDS;
    for (size_t i = 0; sends && i < unit->put_count; i++)
      found |= names_id(a, &unit->puts[i].message->id, forget);
    for (size_t i = 0; a->kind == MSG_MONGO_REVIVE_JOBS && i < unit->settle_count; i++)
      for (size_t k = 0; k < unit->settles[i].n; k++)
        found |= names_id(a, &unit->settles[i].items[k].id, forget);
  }
  return found;
}

/* Returns the next compensation from `c` on that concerns the unit, once nobody runs it. The search
 * starts again after a wait, because any compensation may have been dropped meanwhile. */
static compensation *next_concerned_locked(msg_mongo_session *s, compensation *c,
                                           const msg_unit *unit) {
  for (;;) {
    while (c && !concerns(c, unit, false))
      c = c->next;
    if (!c || !c->running)
      return c;
    msg_cond_wait_until(s->store->worker.changed, s->store->mtx, MSG_NEVER);
    c = s->queue->compensations;
  }
}

int msg_mongo_compensate_before(msg_mongo_session *s, const msg_unit *unit, msg_err *err) {
  int rc = MSG_OK;
  msg_mutex_lock(s->store->mtx);
  /* Confirmations get a second pass, so that none of them finds a message that is then removed. */
  for (int confirms = 0; confirms <= 1; confirms++) {
    compensation *c = s->queue->compensations;
    for (; (c = next_concerned_locked(s, c, unit)); c = c->next) {
      if ((c->actions->kind == MSG_MONGO_CONFIRM_SENDS) != confirms)
        continue;
      if ((rc = run_locked(s, c, unit, err)) != MSG_OK)
        goto done;
      concerns(c, unit, !confirms);
    }
  }
done:
  msg_mutex_unlock(s->store->mtx);
  return rc;
}

void msg_mongo_compensations_forget(msg_mongo_session *s, const msg_unit *unit) {
  msg_mutex_lock(s->store->mtx);
  for (compensation *c = s->queue->compensations; c; c = c->next)
    if (c->actions->kind == MSG_MONGO_CONFIRM_SENDS && !c->running)
      concerns(c, unit, true);
  msg_mutex_unlock(s->store->mtx);
}
