/* A decision covers several sets, and runs twice. The first run only reads, outside a transaction,
 * and mostly ends at unfinished members. If it finds a job to move, the second run reads one
 * snapshot and moves the jobs. */
#include "store/mongo/lifecycle/sets.h"

#include "base/clock.h"
#include "base/mem.h"
#include "base/sort.h"
#include "store/hold.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/set_query.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/sweep_apart.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"

#define WHAT           "look at sets"
#define BATCH          1000   /* One transaction moves about this many waiting jobs. */
#define SETS_MAX       100    /* One decision covers at most this many sets. */
#define SAMPLE         5      /* A query for several sets reads this many members per set. */
#define GUARD_MS       120000 /* This is twice the server's default limit for a transaction. */
#define SWEEP_PAUSE_MS 400
#define SWEEP_MS       50 /* A turn of the sweep that moves no job ends after this time. */
#define REVIVAL_MS     5000

struct set {
  char *name; /* The name is borrowed. */
  bool unfinished, dead;
  msg_oid dead_member;
};

/* What one run has found and done. */
struct decision {
  struct set sets[SETS_MAX];
  size_t n;
  size_t members; /* This counts the results of the latest query for members. */
  bool sweeps;
  bool removes;           /* The dead member of each set is being removed. */
  msg_policies *policies; /* They say whether a killed job gets a run. */
  msg_mongo_moves moves;  /* The first run only finds these jobs. */
};

static void clear_moves(msg_mongo_moves *moves) {
  msg_mongo_places_clear(&moves->places);
  msg_mongo_ids_clear(&moves->ids);
  msg_texts_clear(&moves->failed_sets);
  msg_tally_clear(&moves->dead_letters);
}

static void reset(struct decision *d) {
  clear_moves(&d->moves);
  for (size_t i = 0; i < d->n; i++)
    d->sets[i].unfinished = d->sets[i].dead = false;
}

static struct set *find_set(struct decision *d, const char *name) {
  for (size_t i = 0; name && i < d->n; i++)
    if (strcmp(d->sets[i].name, name) == 0)
      return &d->sets[i];
  return NULL;
}

/* Takes over the filter. A lane may have been dropped, or may lack our indexes. */
static int query(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_place *place, bson_t *filter,
                 const char *index, const char *order, int64_t limit, msg_mongo_row_fn row,
                 void *arg, msg_err *err) {
  msg_mongo_session at = msg_mongo_session_at(s, place);
  msg_auto_bson *opts = MSG_BSON({"projection": {"topic": 1, "sq.part_of": 1, "sq.wait_for": 1}});
  msg_mongo_append_limit(opts, limit);
  MSG_BSON_APPEND(opts, {If(place->kind != MSG_MONGO_LANES) "hint": Name(index),
                         If(order) "sort": {Name(order): 1}});
  int rc = msg_mongo_each(u, place->at.messages, WHAT, filter, opts, row, arg, err);
  if (rc != MSG_OK && msg_mongo_lost_indexes(&at, u, err)) {
    msg_mongo_need_sets(&at);
    u->attempt.again = msg_mongo_indexes(&at, u, NULL) == MSG_OK;
  }
  bson_destroy(filter);
  return rc;
}

/* --- looking at the members ------------------------------------------------------------------ */

int msg_mongo_holds_each(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_row_fn row, void *arg,
                         msg_err *err) {
  msg_auto_bson *filter = msg_mongo_record_range(&(msg_record_range){.kind = MSG_HOLD_KIND});
  return msg_mongo_each(u, s->queue->records, WHAT, filter, NULL, row, arg, err);
}

int msg_mongo_locked_ids(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_place *place,
                         msg_mongo_ids *out, msg_err *err) {
  bson_t alive = BSON_INITIALIZER;
  msg_mongo_append_alive(&alive, msg_mongo_now_ms(s->store));
  int rc = msg_mongo_each(u, place->at.locks, WHAT, &alive, NULL, msg_mongo_note_id, out, err);
  bson_destroy(&alive);
  return rc;
}

/* Returns NULL if another client has stored the name in a form that only the server can match. */
static struct set *set_of_member(struct decision *d, const bson_t *doc, msg_err *err) {
  struct set *set = d->n == 1 ? d->sets : find_set(d, msg_mongo_get_text(doc, "sq.part_of"));
  if (!set)
    msg_err_set(err, MSG_CORRUPT, WHAT ": the field sq.part_of of a job is not a name");
  d->members++;
  return set;
}

static int note_unfinished(void *arg, const bson_t *doc, msg_err *err) {
  struct set *set = set_of_member(arg, doc, err);
  if (set)
    set->unfinished = true;
  return set ? MSG_OK : MSG_CORRUPT;
}

static int note_dead(void *arg, const bson_t *doc, msg_err *err) {
  struct set *set = set_of_member(arg, doc, err);
  if (set && !set->dead)
    set->dead = msg_mongo_get_oid(doc, "_id", &set->dead_member);
  return set ? MSG_OK : MSG_CORRUPT;
}

static int note_hold(void *arg, const bson_t *doc, msg_err *err) {
  const char *body = msg_mongo_get_text(doc, "body");
  char name[MSG_KEY_MAX + 1];
  (void)err;
  while (body && msg_hold_next(&body, name)) {
    struct set *set = find_set(arg, name);
    if (set)
      set->unfinished = true;
  }
  return MSG_OK;
}

enum member { DEAD, UNFINISHED };

/* Lists the sets in which no such member has been found. The list is stored in `names`. */
static msg_texts sets_without(const struct decision *d, enum member kind, char *names[SETS_MAX]) {
  msg_texts sets = {.at = names};
  for (size_t i = 0; i < d->n; i++)
    if (!(kind == DEAD ? d->sets[i].dead : d->sets[i].unfinished))
      names[sets.n++] = d->sets[i].name;
  return sets;
}

/* One member of a set is enough. If large sets fill a sample, the next one leaves them out. */
static int sample_members(msg_mongo_session *s, msg_mongo_use *u, struct decision *d,
                          msg_mongo_place *place, enum member kind, msg_err *err) {
  char *names[SETS_MAX];
  for (size_t before = 0;;) {
    msg_texts sets = sets_without(d, kind, names);
    if (sets.n == 0 || sets.n == before)
      return MSG_OK;
    before = sets.n;
    size_t limit = sets.n == 1 ? 1 : SAMPLE * sets.n;
    bson_t *filter =
        kind == DEAD ? msg_mongo_dead_members(&sets) : msg_mongo_unfinished_members(&sets);
    d->members = 0;
    int rc = query(s, u, place, filter, "sq_member", NULL, (int64_t)limit,
                   kind == DEAD ? note_dead : note_unfinished, d, err);
    if (rc != MSG_OK || d->members < limit)
      return rc;
  }
}

/* Morphium marks a job before its handler runs, and removes the lock afterwards. */
static int find_locked(msg_mongo_session *s, msg_mongo_use *u, struct decision *d,
                       msg_mongo_place *place, msg_err *err) {
  char *names[SETS_MAX];
  msg_texts sets = sets_without(d, UNFINISHED, names);
  msg_mongo_ids locks = {0};
  int rc = sets.n > 0 ? msg_mongo_locked_ids(s, u, place, &locks, err) : MSG_OK;
  if (rc == MSG_OK && locks.n > 0)
    rc = query(s, u, place, msg_mongo_locked_members(&sets, &locks), "_id_", NULL, (int64_t)locks.n,
               note_unfinished, d, err);
  msg_mongo_ids_clear(&locks);
  return rc;
}

static int find_members(msg_mongo_session *s, msg_mongo_use *u, struct decision *d, msg_err *err) {
  char *names[SETS_MAX];
  int rc = msg_mongo_set_places(s, u, &d->moves.places, err);
  for (size_t i = 0; rc == MSG_OK && i < d->moves.places.n; i++)
    rc = sample_members(s, u, d, d->moves.places.at[i], DEAD, err);
  for (size_t i = 0; rc == MSG_OK && i < d->moves.places.n; i++)
    rc = sample_members(s, u, d, d->moves.places.at[i], UNFINISHED, err);
  for (size_t i = 0; rc == MSG_OK && i < d->moves.places.n; i++)
    rc = find_locked(s, u, d, d->moves.places.at[i], err);
  if (rc != MSG_OK || sets_without(d, UNFINISHED, names).n == 0)
    return rc;
  return msg_mongo_holds_each(s, u, note_hold, d, err);
}

/* --- moving the waiting jobs ----------------------------------------------------------------- */

static int note_released(void *arg, const bson_t *doc, msg_err *err) {
  return msg_mongo_note_id(&((struct decision *)arg)->moves.ids, doc, err);
}

static int note_killed(void *arg, const bson_t *doc, msg_err *err) {
  struct decision *d = arg;
  const char *topic = msg_mongo_get_text(doc, "topic");
  const char *part_of = msg_mongo_get_text(doc, "sq.part_of");
  if (part_of && msg_texts_note(&d->moves.failed_sets, part_of) != MSG_OK)
    return msg_err_nomem(err);
  if (topic)
    msg_tally_add(&d->moves.dead_letters, topic, MSG_FIGURE_DEAD_LETTERED, 1);
  return msg_mongo_note_id(&d->moves.ids, doc, err);
}

static int release(msg_mongo_session *s, msg_mongo_use *u, const bson_t *filter, msg_err *err) {
  msg_auto_bson *change = msg_mongo_change_end_wait(s->place->kind == MSG_MONGO_APART);
  return msg_mongo_update(u, s->names.messages, WHAT, filter, change, NULL, err);
}

/* The server gives each job the reason of the set that it waits for. */
static int bury(msg_mongo_session *s, msg_mongo_use *u, struct decision *d, const bson_t *filter,
                msg_err *err) {
  msg_auto_bson *reasons = bson_new();
  int rc = d->policies ? MSG_OK : msg_mongo_policies_load(s, u, &d->policies, err);
  for (const struct set *set = d->sets; rc == MSG_OK && set < d->sets + d->n; set++) {
    char *reason =
        set->dead ? msg_dependency_reason(set->name, &set->dead_member, d->removes) : NULL;
    if (reason)
      MSG_BSON_APPEND(reasons, [{"case": {"$eq": ["$sq.wait_for", Literal(set->name)]},
                                 "then": Literal(reason)}]);
    else if (set->dead)
      rc = msg_err_nomem(err);
    msg_free(reason);
  }
  msg_auto_bson *change = MSG_BSON([
    ...Take(msg_mongo_change_bury("set", NULL)),
    {"$set": {"sq.reason": {"$switch": {"branches": [...Doc(reasons)], "default": ""}}}}]);
  msg_mongo_ending ending = {WHAT, filter, change, "set", .policies = d->policies};
  return rc == MSG_OK ? msg_mongo_end(s, u, &ending, 1, NULL, err) : rc;
}

static int move_waiting(msg_mongo_session *s, msg_mongo_use *u, struct decision *d,
                        msg_mongo_place *place, bool runs_on_failure, enum msg_decision decision,
                        msg_err *err) {
  char *names[SETS_MAX];
  msg_texts sets = {.at = names};
  for (const struct set *set = d->sets; set < d->sets + d->n; set++)
    if (msg_dependency_decide(set->unfinished, set->dead, runs_on_failure) == decision)
      names[sets.n++] = set->name;
  if (sets.n == 0 || d->moves.ids.n >= (u->attempt.session ? BATCH : 1))
    return MSG_OK;
  bool fails = decision == MSG_DECISION_FAIL;
  int64_t now_ms = msg_mongo_now_ms(s->store);
  size_t first = d->moves.ids.n;
  bson_t *waiting = MSG_BSON({
    ...Take(msg_mongo_waiting_jobs(&sets, now_ms)),
    "sq.on_failure": Text(runs_on_failure ? "run" : NULL),
    /* A redrive is not atomic. It may be about to revive the dead member, and then decides. */
    If(fails && d->sweeps) "sq.revived": {"$not": {"$gt": Date(now_ms - REVIVAL_MS)}}});
  int rc = query(s, u, place, waiting, "sq_waiting", NULL, u->attempt.session ? BATCH : 1,
                 fails ? note_killed : note_released, d, err);
  if (rc != MSG_OK || !u->attempt.session || d->moves.ids.n == first)
    return rc;

  msg_mongo_session at = msg_mongo_session_at(s, place);
  msg_auto_bson *filter =
      MSG_BSON({"_id": {"$in": ObjectIds(d->moves.ids.at + first, d->moves.ids.n - first)}});
  return fails ? bury(&at, u, d, filter, err) : release(&at, u, filter, err);
}

/* A snapshot does not see a job that is added meanwhile. So a decision or a burial writes the set's
 * guard, and a sender does so after its commit: either the transaction conflicts and starts again,
 * or it has committed before the send returns. Inside their transactions, senders would abort each
 * other. */
static int write_guards(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const msg_texts *sets = arg;
  msg_auto_bson *change = MSG_BSON({"$set": {"until": Date(msg_mongo_now_ms(s->store) + GUARD_MS)},
                                    "$inc": {"writes": 1}});
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.keys, WHAT);
  for (size_t i = 0; i < sets->n; i++) {
    msg_auto_bson *filter = MSG_BSON({"_id": {"set": Text(sets->at[i])}});
    msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
  }
  int rc = msg_mongo_bulk_finish(&bulk, err);
  u->attempt.again = u->attempt.again || rc == MSG_EXISTS;
  return rc;
}

static int run_decision(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct decision *d = arg;
  reset(d);
  char *names[SETS_MAX];
  for (size_t i = 0; i < d->n; i++)
    names[i] = d->sets[i].name;
  int rc =
      u->attempt.session ? write_guards(s, u, &(msg_texts){.at = names, .n = d->n}, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = find_members(s, u, d, err);
  for (size_t i = 0; rc == MSG_OK && i < 2 * d->moves.places.n; i++) {
    rc = move_waiting(s, u, d, d->moves.places.at[i / 2], i % 2, MSG_DECISION_FAIL, err);
    if (rc == MSG_OK)
      rc = move_waiting(s, u, d, d->moves.places.at[i / 2], i % 2, MSG_DECISION_RELEASE, err);
  }
  return rc;
}

/* The guard of a set that moves no job would only make the transaction conflict with senders. */
static void drop_running_sets(struct decision *d) {
  size_t kept = 0;
  for (size_t i = 0; i < d->n; i++)
    if (d->sets[i].dead || !d->sets[i].unfinished)
      d->sets[kept++] = d->sets[i];
  d->n = kept;
}

static void follow_up(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_moves *moves) {
  msg_mongo_counters_add(&s->base, &moves->dead_letters, NULL);
  for (size_t i = 0; i < moves->places.n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, moves->places.at[i]);
    if (at.place->kind == MSG_MONGO_APART)
      msg_mongo_apart_out(&at, u, &moves->ids, NULL);
    else if (moves->dead_letters.n > 0)
      msg_mongo_groups_after(&at, u, moves->ids.at, moves->ids.n, NULL);
  }
}

/* Moves all the jobs that d's sets let move, and adds to `pending` the sets in which one dies. */
static int carry_out(msg_mongo_session *s, msg_mongo_use *u, struct decision *d, msg_texts *pending,
                     bool *moved, msg_err *err) {
  int rc;
  do {
    if ((rc = msg_mongo_alone(s, u, run_decision, d, err)) != MSG_OK || d->moves.ids.n == 0)
      break;
    drop_running_sets(d);
    if ((rc = msg_mongo_transact(s, u, WHAT, run_decision, d, err)) != MSG_OK ||
        d->moves.ids.n == 0)
      break;
    *moved = true;
    follow_up(s, u, &d->moves);
    for (size_t i = 0; rc == MSG_OK && i < d->moves.failed_sets.n; i++)
      if (msg_texts_add(pending, d->moves.failed_sets.at[i]) != MSG_OK)
        rc = msg_err_nomem(err);
  } while (rc == MSG_OK && d->moves.ids.n >= BATCH);
  msg_policies_release(d->policies);
  reset(d);
  return rc;
}

/* Returns whether it has moved a job. The list grows while deaths spread along a chain. */
static bool decide(msg_mongo_session *s, msg_mongo_use *u, msg_texts *sets, bool sweeps) {
  bool moved = false;
  int rc = MSG_OK;
  for (size_t next = 0; rc == MSG_OK && next < sets->n;) {
    struct decision d = {.sweeps = sweeps};
    msg_err err = MSG_ERR_INIT;
    for (; next < sets->n && d.n < SETS_MAX; next++)
      if (!find_set(&d, sets->at[next]))
        d.sets[d.n++].name = sets->at[next];
    rc = carry_out(s, u, &d, sets, &moved, &err);
    if (rc == MSG_OK || rc == MSG_UNAVAILABLE || err.retry)
      continue;
    msg_mongo_warn(s->store, MSG_MONGO_WARN_SETS, err.text);
    /* A set whose jobs the server refuses to move must not hold back the others. */
    for (size_t i = 0; d.n > 1 && i < d.n && rc != MSG_AUTH && rc != MSG_UNAVAILABLE; i++) {
      struct decision alone = {.sets = {d.sets[i]}, .n = 1, .sweeps = sweeps};
      rc = carry_out(s, u, &alone, sets, &moved, &err);
    }
  }
  msg_texts_clear(sets);
  return moved;
}

/* --- removed members ------------------------------------------------------------------------- */

int msg_mongo_burial_add(msg_mongo_burial *b, const msg_message *member, msg_err *err) {
  if (!member->part_of || msg_texts_have(&b->sets, member->part_of))
    return MSG_OK;
  return msg_mongo_ids_add(&b->members, &member->id) == MSG_OK &&
                 msg_texts_add(&b->sets, member->part_of) == MSG_OK
             ? MSG_OK
             : msg_err_nomem(err);
}

static int bury_all(msg_mongo_session *s, msg_mongo_use *u, struct decision *d,
                    msg_mongo_place *place, const bson_t *waiting, msg_err *err) {
  msg_mongo_session at = msg_mongo_session_at(s, place);
  const msg_mongo_ids *ids = &d->moves.ids;
  size_t next = ids->n;
  int rc =
      query(s, u, place, bson_copy(waiting), "sq_waiting", NULL, INT32_MAX, note_killed, d, err);
  for (; rc == MSG_OK && next < ids->n; next += BATCH) {
    msg_auto_bson *filter = MSG_BSON({
      "_id": {"$in": ObjectIds(ids->at + next, BSON_MIN(ids->n - next, BATCH))},
      "sq.deliver_at": {"$exists": true}});
    rc = bury(&at, u, d, filter, err);
  }
  return rc;
}

int msg_mongo_burial_write(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_burial *b,
                           msg_err *err) {
  if (b->sets.n == 0)
    return MSG_OK;
  struct decision d = {.removes = true};
  int rc = write_guards(s, u, &b->sets, err);
  if (rc == MSG_OK)
    rc = msg_mongo_set_places(s, u, &d.moves.places, err);
  for (size_t first = 0; rc == MSG_OK && first < b->sets.n; first += SETS_MAX) {
    d.n = BSON_MIN(b->sets.n - first, SETS_MAX);
    for (size_t i = 0; i < d.n; i++)
      d.sets[i] = (struct set){b->sets.at[first + i], .dead = true,
                               .dead_member = b->members.at[first + i]};
    const msg_texts sets = {.at = b->sets.at + first, .n = d.n};
    msg_auto_bson *waiting = MSG_BSON({
      ...Take(msg_mongo_waiting_jobs(&sets, msg_mongo_now_ms(s->store))), "sq.on_failure": null,
      "_id": {"$nin": ObjectIds(b->spared.at, b->spared.n)}});
    for (size_t i = 0; rc == MSG_OK && i < d.moves.places.n; i++)
      rc = bury_all(s, u, &d, d.moves.places.at[i], waiting, err);
  }
  msg_policies_release(d.policies);
  b->moves = d.moves;
  return rc;
}

void msg_mongo_burial_finish(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_burial *b,
                             bool has_committed) {
  if (has_committed && b->moves.ids.n > 0) {
    follow_up(s, u, &b->moves);
    decide(s, u, &b->moves.failed_sets, false);
  }
  clear_moves(&b->moves);
  msg_texts_clear(&b->sets);
  msg_mongo_ids_clear(&b->members);
  msg_mongo_ids_clear(&b->spared);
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
  if (!msg_mongo_sets_in_use(at, u))
    return;
  msg_auto_bson *pipeline =
      MSG_BSON([
    {"$match": Doc(filter)},
    {"$project": {"set": ["$sq.part_of",
                          {"$cond": [{"$eq": ["$sq.state", "dead"]}, "$sq.wait_for", null]}]}},
    {"$unwind": "$set"},
    {"$group": {"_id": "$set"}}]);
  msg_mongo_each(u, at->names.messages, WHAT, pipeline, NULL, note_set, sets, NULL);
}

void msg_mongo_sets_after_put(msg_mongo_session *s, msg_mongo_use *u, const msg_put *items,
                              size_t n) {
  msg_texts grown = {0}, awaited = {0};
  for (size_t i = 0; i < n; i++) {
    if (items[i].message->part_of)
      (void)msg_texts_note(&grown, items[i].message->part_of);
    if (items[i].message->wait_for) {
      (void)msg_texts_note(&grown, items[i].message->wait_for);
      (void)msg_texts_note(&awaited, items[i].message->wait_for);
    }
  }
  if (grown.n > 0)
    msg_mongo_alone(s, u, write_guards, &grown, NULL);
  msg_texts_clear(&grown);
  decide(s, u, &awaited, false);
}

/* The sweep visits the sets in the order of their names, and each turn goes on after the last. */
struct position {
  char last[MSG_KEY_MAX + 1];
  msg_texts next; /* This has the set of each of the next waiting jobs. */
};

static int note_next(void *arg, const bson_t *doc, msg_err *err) {
  struct position *p = arg;
  const char *set = msg_mongo_get_text(doc, "sq.wait_for");
  return set && msg_texts_add(&p->next, set) != MSG_OK ? msg_err_nomem(err) : MSG_OK;
}

static int find_next(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct position *p = arg;
  msg_mongo_places places = {0};
  msg_texts_clear(&p->next);
  int rc = msg_mongo_set_places(s, u, &places, err);
  for (size_t i = 0; rc == MSG_OK && i < places.n; i++) {
    bson_t *filter = msg_mongo_waiting_jobs(NULL, msg_mongo_now_ms(s->store));
    MSG_BSON_APPEND(filter, {"$and": [{"sq.wait_for": {"$gt": Text(p->last)}}]});
    rc =
        query(s, u, places.at[i], filter, "sq_waiting", "sq.wait_for", SETS_MAX, note_next, p, err);
  }
  /* Beyond this many jobs, the limit of one collection's query could have left a gap. */
  msg_sort(p->next.at, p->next.n, sizeof *p->next.at, msg_texts_order);
  while (p->next.n > SETS_MAX)
    msg_free(p->next.at[--p->next.n]);
  msg_mongo_places_clear(&places);
  return rc;
}

bool msg_mongo_sets_sweep(msg_mongo_session *s, msg_mongo_use *u) {
  msg_mongo_queue *q = s->queue;
  if (!msg_mongo_sets_in_use(s, u))
    return false;
  struct position p = {0};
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
    bson_strncpy(p.last, p.next.n > 0 ? p.next.at[p.next.n - 1] : "", sizeof p.last);
    if (p.next.n == 0)
      break;
    moved = decide(s, u, &p.next, true) || moved;
    if (msg_clock_mono_ms() >= start_ms + (moved ? SWEEP_PAUSE_MS : SWEEP_MS))
      break;
  }
  msg_texts_clear(&p.next);
  msg_mutex_lock(s->store->mtx);
  memcpy(q->set_sweep.last, p.last, sizeof p.last);
  msg_mutex_unlock(s->store->mtx);
  /* No change stream reports a job that was released with some of its delay left. */
  msg_mongo_ask_due(s->store, q);
  return moved;
}
