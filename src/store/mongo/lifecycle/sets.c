/* A decision runs twice. The first run only reads, outside a transaction, and mostly ends at an
 * unfinished member. If it finds a job to move, the second run reads one snapshot and moves it. */
#include "store/mongo/lifecycle/sets.h"

#include "base/clock.h"
#include "base/mem.h"
#include "store/hold.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/updates.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/set_query.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/sweep_apart.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"

#define WHAT           "look at sets"
#define BATCH          1000   /* One transaction moves about this many waiting jobs. */
#define GUARD_MS       120000 /* This is twice the server's default limit for a transaction. */
#define SWEEP_PAUSE_MS 400
#define SWEEP_MS       50 /* A turn of the sweep that moves no job ends after this time. */
#define REVIVAL_MS     5000

/* What one run has found and done. */
struct decision {
  const char *set;
  bool sweeps;
  msg_policies *policies; /* They say whether a killed job gets a run. */
  msg_mongo_places places;
  bool unfinished, dead;
  msg_oid dead_member;
  msg_mongo_ids moved;   /* The first run only finds these jobs. */
  msg_texts failed_sets; /* These sets have a new dead member. */
  msg_tally dead_letters;
};

static void reset(struct decision *d) {
  msg_mongo_places_clear(&d->places);
  msg_mongo_ids_clear(&d->moved);
  msg_texts_clear(&d->failed_sets);
  msg_tally_clear(&d->dead_letters);
  *d = (struct decision){.set = d->set, .sweeps = d->sweeps, .policies = d->policies};
}

/* Takes over the filter. A lane may have been dropped, or may lack our indexes. */
static int query(msg_mongo_txn *t, msg_mongo_place *place, bson_t *filter, const char *index,
                 const char *order, int64_t limit, msg_mongo_row_fn row, void *arg, msg_err *err) {
  msg_mongo_session at = msg_mongo_session_at(t->s, place);
  bson_t *opts = BCON_NEW("limit", BCON_INT64(limit), "projection", "{", "topic", BCON_INT32(1),
                          "sq.part_of", BCON_INT32(1), "sq.wait_for", BCON_INT32(1), "}");
  if (place->kind != MSG_MONGO_LANES)
    BSON_APPEND_UTF8(opts, "hint", index);
  if (order)
    BCON_APPEND(opts, "sort", "{", order, BCON_INT32(1), "}");
  int rc = msg_mongo_txn_each(t, place->at.messages, WHAT, filter, opts, row, arg, err);
  if (rc != MSG_OK && msg_mongo_lost_indexes(&at, err)) {
    msg_mongo_need_sets(&at);
    t->again = msg_mongo_indexes(&at, t->u, NULL) == MSG_OK;
  }
  bson_destroy(opts);
  bson_destroy(filter);
  return rc;
}

/* --- looking at the members ------------------------------------------------------------------ */

int msg_mongo_holds_each(msg_mongo_txn *t, msg_mongo_row_fn row, void *arg, msg_err *err) {
  bson_t *filter = msg_mongo_record_range(&(msg_record_range){.kind = MSG_HOLD_KIND});
  int rc = msg_mongo_txn_each(t, t->s->queue->records, WHAT, filter, NULL, row, arg, err);
  bson_destroy(filter);
  return rc;
}

int msg_mongo_locked_ids(msg_mongo_txn *t, const msg_mongo_place *place, msg_mongo_ids *out,
                         msg_err *err) {
  bson_t alive = BSON_INITIALIZER;
  msg_mongo_append_alive(&alive, msg_mongo_now_ms(t->s->store));
  int rc = msg_mongo_txn_each(t, place->at.locks, WHAT, &alive, NULL, msg_mongo_note_id, out, err);
  bson_destroy(&alive);
  return rc;
}

static int note_unfinished(void *arg, const bson_t *doc, msg_err *err) {
  (void)doc, (void)err;
  ((struct decision *)arg)->unfinished = true;
  return MSG_OK;
}

static int note_dead(void *arg, const bson_t *doc, msg_err *err) {
  struct decision *d = arg;
  (void)err;
  d->dead = msg_mongo_get_oid(doc, "_id", &d->dead_member);
  return MSG_OK;
}

static int note_hold(void *arg, const bson_t *doc, msg_err *err) {
  struct decision *d = arg;
  const char *body = msg_mongo_get_text(doc, "body");
  char set[MSG_KEY_MAX + 1];
  (void)err;
  while (body && !d->unfinished && msg_hold_next(&body, set))
    d->unfinished = strcmp(set, d->set) == 0;
  return MSG_OK;
}

/* Morphium marks a job before its handler runs, and removes the lock afterwards. */
static int find_locked(msg_mongo_txn *t, struct decision *d, msg_mongo_place *place, msg_err *err) {
  msg_mongo_ids locks = {0};
  int rc = msg_mongo_locked_ids(t, place, &locks, err);
  if (rc == MSG_OK && locks.n > 0)
    rc = query(t, place, msg_mongo_locked_members(d->set, &locks), "_id_", NULL, 1, note_unfinished,
               d, err);
  msg_mongo_ids_clear(&locks);
  return rc;
}

static int find_members(msg_mongo_txn *t, struct decision *d, msg_err *err) {
  int rc = msg_mongo_set_places(t, &d->places, err);
  for (size_t i = 0; rc == MSG_OK && !d->dead && i < d->places.n; i++)
    rc = query(t, d->places.at[i], msg_mongo_dead_members(d->set), "sq_member", NULL, 1, note_dead,
               d, err);
  for (size_t i = 0; rc == MSG_OK && !d->unfinished && i < d->places.n; i++)
    rc = query(t, d->places.at[i], msg_mongo_unfinished_members(d->set), "sq_member", NULL, 1,
               note_unfinished, d, err);
  for (size_t i = 0; rc == MSG_OK && !d->unfinished && i < d->places.n; i++)
    rc = find_locked(t, d, d->places.at[i], err);
  return rc == MSG_OK && !d->unfinished ? msg_mongo_holds_each(t, note_hold, d, err) : rc;
}

/* --- moving the waiting jobs ----------------------------------------------------------------- */

static int note_released(void *arg, const bson_t *doc, msg_err *err) {
  return msg_mongo_note_id(&((struct decision *)arg)->moved, doc, err);
}

static int note_killed(void *arg, const bson_t *doc, msg_err *err) {
  struct decision *d = arg;
  const char *topic = msg_mongo_get_text(doc, "topic");
  const char *part_of = msg_mongo_get_text(doc, "sq.part_of");
  if (part_of && msg_texts_note(&d->failed_sets, part_of) != MSG_OK)
    return msg_err_nomem(err);
  if (topic)
    msg_tally_add(&d->dead_letters, topic, MSG_FIGURE_DEAD_LETTERED, 1);
  return msg_mongo_note_id(&d->moved, doc, err);
}

static int release(msg_mongo_txn *t, const bson_t *filter, msg_err *err) {
  bson_t *change = msg_mongo_change_end_wait(t->s->place->kind == MSG_MONGO_APART);
  int rc = msg_mongo_txn_update(t, t->s->names.messages, WHAT, filter, change, NULL, err);
  bson_destroy(change);
  return rc;
}

static int bury(msg_mongo_txn *t, const struct decision *d, const bson_t *filter, msg_err *err) {
  char *reason = msg_dependency_reason(d->set, &d->dead_member);
  if (!reason)
    return msg_err_nomem(err);
  bson_t *change = msg_mongo_change_bury("set", reason);
  msg_mongo_ending ending = {WHAT, filter, change, "set", .policies = d->policies};
  int rc = msg_mongo_end(t, &ending, NULL, err);
  bson_destroy(change);
  msg_free(reason);
  return rc;
}

static int move_waiting(msg_mongo_txn *t, struct decision *d, msg_mongo_place *place,
                        bool runs_on_failure, msg_err *err) {
  enum msg_decision decision = msg_dependency_decide(d->unfinished, d->dead, runs_on_failure);
  if (decision == MSG_DECISION_WAIT || d->moved.n >= (t->session ? BATCH : 1))
    return MSG_OK;
  bool fails = decision == MSG_DECISION_FAIL;
  int64_t now_ms = msg_mongo_now_ms(t->s->store);
  size_t first = d->moved.n;
  bson_t *waiting = msg_mongo_waiting_jobs(d->set, now_ms);
  if (runs_on_failure)
    BSON_APPEND_UTF8(waiting, "sq.on_failure", "run");
  else
    BSON_APPEND_NULL(waiting, "sq.on_failure");
  /* A redrive is not atomic. It may be about to revive the dead member, and then decides itself. */
  if (fails && d->sweeps)
    BCON_APPEND(waiting, "sq.revived", "{", "$not", "{", "$gt", BCON_DATE_TIME(now_ms - REVIVAL_MS),
                "}", "}");
  int rc = query(t, place, waiting, "sq_waiting", NULL, t->session ? BATCH : 1,
                 fails ? note_killed : note_released, d, err);
  if (rc != MSG_OK || !t->session || d->moved.n == first)
    return rc;

  msg_mongo_session at = msg_mongo_session_at(t->s, place), *s = t->s;
  bson_t filter = BSON_INITIALIZER;
  msg_mongo_append_ids(&filter, "_id", "$in", d->moved.at + first, d->moved.n - first);
  t->s = &at;
  rc = fails ? bury(t, d, &filter, err) : release(t, &filter, err);
  t->s = s;
  bson_destroy(&filter);
  return rc;
}

/* A snapshot does not see a member that is added meanwhile. So a decision writes the set's guard,
 * and a sender does so after its commit: either the decision conflicts and starts again, or it has
 * committed before the send returns. Inside their transactions, senders would abort each other. */
static int write_guards(msg_mongo_txn *t, void *arg, msg_err *err) {
  const msg_texts *sets = arg;
  msg_mongo_updates updates;
  bson_t *change =
      BCON_NEW("$set", "{", "until", BCON_DATE_TIME(msg_mongo_now_ms(t->s->store) + GUARD_MS), "}",
               "$inc", "{", "writes", BCON_INT32(1), "}");
  msg_mongo_updates_begin(&updates, t, t->s->names.keys, WHAT);
  for (size_t i = 0; i < sets->n; i++) {
    bson_t *filter = BCON_NEW("_id", "{", "set", BCON_UTF8(sets->at[i]), "}");
    msg_mongo_updates_add(&updates, filter, change, MSG_MONGO_UPSERT);
    bson_destroy(filter);
  }
  bson_destroy(change);
  int rc = msg_mongo_updates_finish(&updates, err);
  t->again = t->again || rc == MSG_EXISTS;
  return rc;
}

static int run_decision(msg_mongo_txn *t, void *arg, msg_err *err) {
  struct decision *d = arg;
  reset(d);
  int rc = t->session ? write_guards(t, &(msg_texts){(char **)&d->set, 1, 1}, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = find_members(t, d, err);
  if (rc == MSG_OK && t->session && d->dead && !d->policies)
    rc = msg_mongo_policies_load(t->s, t->u, &d->policies, err);
  for (size_t i = 0; rc == MSG_OK && i < 2 * d->places.n; i++)
    rc = move_waiting(t, d, d->places.at[i / 2], i % 2, err);
  return rc;
}

static void follow_up(msg_mongo_session *s, msg_mongo_use *u, const struct decision *d) {
  msg_mongo_counters_add(&s->base, &d->dead_letters, NULL);
  for (size_t i = 0; i < d->places.n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, d->places.at[i]);
    if (at.place->kind == MSG_MONGO_APART)
      msg_mongo_apart_out(&at, u, &d->moved, NULL);
    else if (d->dead_letters.n > 0)
      msg_mongo_groups_after(&at, u, d->moved.at, d->moved.n, NULL);
  }
}

/* Returns whether it has moved a job. The list grows while deaths spread along a chain. */
static bool decide(msg_mongo_session *s, msg_mongo_use *u, msg_texts *sets, bool sweeps) {
  bool moved = false;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < sets->n;) {
    struct decision d = {.set = sets->at[i], .sweeps = sweeps};
    msg_err err = MSG_ERR_INIT;
    rc = msg_mongo_alone(s, u, run_decision, &d, &err);
    if (rc == MSG_OK && d.moved.n > 0)
      rc = msg_mongo_transact(s, u, WHAT, run_decision, &d, &err);
    if (rc == MSG_OK && d.moved.n > 0) {
      moved = true;
      follow_up(s, u, &d);
    }
    if (rc != MSG_OK && rc != MSG_UNAVAILABLE && !err.retry)
      msg_mongo_warn(s->store, MSG_MONGO_WARN_SETS, err.text);
    for (size_t k = 0; rc == MSG_OK && k < d.failed_sets.n; k++)
      rc = msg_texts_add(sets, d.failed_sets.at[k]);
    i += d.moved.n < BATCH;
    msg_policies_release(d.policies);
    reset(&d);
  }
  msg_texts_clear(sets);
  return moved;
}

/* --- when to decide -------------------------------------------------------------------------- */

void msg_mongo_sets_decide(msg_mongo_session *s, msg_mongo_use *u, msg_texts *sets) {
  decide(s, u, sets, false);
}

static int note_set(void *sets, const bson_t *doc, msg_err *err) {
  const char *set = msg_mongo_get_text(doc, "_id");
  return set && msg_texts_add(sets, set) != MSG_OK ? msg_err_nomem(err) : MSG_OK;
}

void msg_mongo_sets_find(msg_mongo_session *at, msg_mongo_use *u, const bson_t *filter,
                         msg_texts *sets) {
  if (!at->queue->uses_sets)
    return;
  bson_t *awaited = BCON_NEW("$cond", "[", "{", "$eq", "[", "$sq.state", "dead", "]", "}",
                             "$sq.wait_for", BCON_NULL, "]");
  bson_t *pipeline =
      BCON_NEW("pipeline", "[", "{", "$match", BCON_DOCUMENT(filter), "}", "{", "$project", "{",
               "set", "[", "$sq.part_of", BCON_DOCUMENT(awaited), "]", "}", "}", "{", "$unwind",
               "$set", "}", "{", "$group", "{", "_id", "$set", "}", "}", "]");
  msg_mongo_aggregate_each(u, at->names.messages, WHAT, pipeline, note_set, sets, NULL);
  bson_destroy(pipeline);
  bson_destroy(awaited);
}

void msg_mongo_sets_after_ending(msg_mongo_session *at, msg_mongo_use *u, const msg_oid *ids,
                                 size_t n) {
  if (!at->queue->uses_sets)
    return;
  msg_texts sets = {0};
  bson_t filter = BSON_INITIALIZER;
  msg_mongo_append_ids(&filter, "_id", "$in", ids, n);
  msg_mongo_sets_find(at, u, &filter, &sets);
  bson_destroy(&filter);
  decide(at, u, &sets, false);
}

void msg_mongo_sets_after_put(msg_mongo_session *s, msg_mongo_use *u, const msg_put *items,
                              size_t n) {
  msg_texts grown = {0}, awaited = {0};
  for (size_t i = 0; i < n; i++) {
    if (items[i].message->part_of)
      (void)msg_texts_note(&grown, items[i].message->part_of);
    if (items[i].message->wait_for)
      (void)msg_texts_note(&awaited, items[i].message->wait_for);
  }
  if (grown.n > 0)
    msg_mongo_alone(s, u, write_guards, &grown, NULL);
  msg_texts_clear(&grown);
  decide(s, u, &awaited, false);
}

/* The sweep visits the sets in the order of their names, and each turn goes on after the last. */
struct position {
  char last[MSG_KEY_MAX + 1], next[MSG_KEY_MAX + 1];
};

static int note_next(void *arg, const bson_t *doc, msg_err *err) {
  struct position *p = arg;
  const char *set = msg_mongo_get_text(doc, "sq.wait_for");
  (void)err;
  if (set && (!p->next[0] || strcmp(set, p->next) < 0))
    bson_strncpy(p->next, set, sizeof p->next);
  return MSG_OK;
}

static int find_next(msg_mongo_txn *t, void *arg, msg_err *err) {
  struct position *p = arg;
  msg_mongo_places places = {0};
  p->next[0] = '\0';
  int rc = msg_mongo_set_places(t, &places, err);
  for (size_t i = 0; rc == MSG_OK && i < places.n; i++) {
    bson_t *filter = msg_mongo_waiting_jobs(NULL, msg_mongo_now_ms(t->s->store));
    BCON_APPEND(filter, "$and", "[", "{", "sq.wait_for", "{", "$gt", BCON_UTF8(p->last), "}", "}",
                "]");
    rc = query(t, places.at[i], filter, "sq_waiting", "sq.wait_for", 1, note_next, p, err);
  }
  msg_mongo_places_clear(&places);
  return rc;
}

bool msg_mongo_sets_sweep(msg_mongo_session *s, msg_mongo_use *u) {
  msg_mongo_queue *q = s->queue;
  if (!q->uses_sets)
    return false;
  struct position p;
  int64_t start_ms = msg_clock_mono_ms();
  msg_mutex_lock(s->store->mtx);
  bool is_turn = start_ms >= q->set_sweep.due_ms;
  if (is_turn)
    q->set_sweep.due_ms = start_ms + SWEEP_PAUSE_MS;
  memcpy(p.last, q->set_sweep.last, sizeof p.last);
  msg_mutex_unlock(s->store->mtx);
  if (!is_turn)
    return false;

  bool moved = false;
  msg_err err = MSG_ERR_INIT;
  while (msg_mongo_alone(s, u, find_next, &p, &err) == MSG_OK) {
    msg_texts sets = {0};
    memcpy(p.last, p.next, sizeof p.last);
    if (!p.last[0] || msg_texts_add(&sets, p.last) != MSG_OK)
      break;
    moved = decide(s, u, &sets, true) || moved;
    if (msg_clock_mono_ms() >= start_ms + (moved ? SWEEP_PAUSE_MS : SWEEP_MS))
      break;
  }
  msg_mutex_lock(s->store->mtx);
  memcpy(q->set_sweep.last, p.last, sizeof p.last);
  msg_mutex_unlock(s->store->mtx);
  /* No change stream reports a job that was released with some of its delay left. */
  msg_mongo_ask_due(s->store, q);
  return moved;
}
