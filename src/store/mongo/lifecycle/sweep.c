/* sweep.c - what is due: delays and leases that are over, lives that are over, groups whose head
 * went. One look by indexes; writes only if something is due. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/dead_letters.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/finished.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/skipped.h"
#include "store/mongo/lifecycle/sweep.h"
#include "store/mongo/lifecycle/sweep_apart.h"
#include "store/mongo/lifecycle/transaction.h"

#define PAUSE_MS  50
#define IDLE_MS   1000 /* A sweep that finds nothing is followed by at most this pause. */
#define PASS_MS   500  /* between looks for heads that Java nodes took, and ... */
#define REPAIR_MS 3000 /* for groups without head; */
#define ORPHAN_MS 1000 /* A process that blocks a removal for this long may have died. */
#define SHARE     20   /* at most one part of so many of the time */
#define BATCH     256

enum { LONGEST_MS = SHARE * MSG_MONGO_SOCKET_MS };

struct due {
  msg_mongo_ids over;          /* past their life */
  msg_mongo_ids heads;         /* The heads of groups among `over`. */
  msg_mongo_ids back;          /* delayed, claimed, or requeued after its ack: return */
  msg_mongo_ids done;          /* settled long enough ago: go */
  msg_mongo_ids recent;        /* settled just now: stay a moment */
  msg_mongo_ids settled;       /* heads that died or yielded: their group needs another */
  msg_mongo_documents expired; /* The envelopes of `over`, for the counters. */
  msg_mongo_affected affected;
  int64_t now_ms;
  bool ends_attempts, expires_jobs; /* Only these have runs, and need the policies. */
};

static void due_clear(struct due *d) {
  msg_mongo_ids_clear(&d->over);
  msg_mongo_ids_clear(&d->heads);
  msg_mongo_documents_clear(&d->expired);
  msg_mongo_ids_clear(&d->back);
  msg_mongo_ids_clear(&d->done);
  msg_mongo_ids_clear(&d->recent);
  msg_mongo_ids_clear(&d->settled);
  msg_mongo_groups_clear(&d->affected.groups);
  msg_mongo_ids_clear(&d->affected.dying);
}

static int add(struct due *d, msg_mongo_ids *to, const msg_oid *id, const bson_t *doc,
               msg_err *err) {
  if (msg_mongo_ids_add(to, id) != MSG_OK)
    return msg_err_nomem(err);
  return msg_mongo_groups_add_of(&d->affected.groups, doc, err);
}

static int note(void *arg, const bson_t *doc, msg_err *err) {
  struct due *d = arg;
  const char *state = msg_mongo_get_text(doc, "sq.state");
  msg_oid id;
  if (!msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  if (msg_mongo_get_int(doc, "delete_at", MSG_NEVER) <= d->now_ms) {
    if (msg_mongo_get_int(doc, "sq.head", 0) && msg_mongo_ids_add(&d->heads, &id) != MSG_OK)
      return msg_err_nomem(err);
    bool finished = state ? strcmp(state, "done") == 0 : bson_has_field(doc, "processed_by.0");
    d->expires_jobs |= !finished && msg_mongo_get_int(doc, "exclusive", 0) != 0;
    msg_mongo_documents_add(&d->expired, doc);
    return add(d, &d->over, &id, doc, err);
  }
  if (!state || msg_mongo_get_int(doc, "sq.until", MSG_NEVER) > d->now_ms)
    return MSG_OK;
  const bool may_die =
      strcmp(state, "claimed") == 0 || msg_mongo_get_int(doc, "sq.life", MSG_NEVER) <= d->now_ms;
  d->ends_attempts |= may_die;
  if ((bson_has_field(doc, "sq.moving") || (may_die && msg_mongo_sender_deletes(doc))) &&
      msg_mongo_ids_add(&d->affected.dying, &id) != MSG_OK)
    return msg_err_nomem(err);
  if (strcmp(state, "claimed") == 0 || strcmp(state, "delayed") == 0)
    return add(d, &d->back, &id, doc, err); /* its group: it may die */
  if (strcmp(state, "done") != 0)
    return add(d, &d->settled, &id, doc, err);
  if (!bson_has_field(doc, "processed_by.0"))
    return add(d, &d->back, &id, doc, err);
  bool old = msg_mongo_get_int(doc, "sq.at", 0) + MSG_MONGO_KEPT_MS <= d->now_ms;
  return add(d, old ? &d->done : &d->recent, &id, doc, err);
}

static int look(msg_mongo_session *s, msg_mongo_use *u, struct due *d, msg_err *err) {
  msg_auto_bson *filter = msg_mongo_due_filter(d->now_ms);
  msg_auto_bson *opts = MSG_BSON({"limit": Long(BATCH), "projection": {
    "topic": 1, "delete_at": 1, "sq.state": 1, "sq.until": 1, "sq.at": 1,
    "sq.group": 1, "processed_by": 1, "name": 1, "sender": 1, "recipients": 1, "exclusive": 1,
    "timestamp": 1, "sq.sent": 1, "delete_after_processing": 1, "sq.head": 1, "sq.life": 1,
    "timing_out": 1, "sq.own": 1, "sq.moving": 1}});
  return msg_mongo_each(u, s->names.messages, "sweep", filter, opts, note, d, err);
}

/* A lease can end while its claim still waits for the server. If the sweep returned that job, the
 * claim would take it again and again, and use up its attempts without ever delivering it. */
static void skip_running_claims(msg_mongo_session *s, msg_mongo_ids *ids) {
  size_t kept = 0;
  msg_mutex_lock(s->store->mtx);
  for (size_t i = 0; i < ids->n; i++)
    if (!msg_mongo_ids_hold(&s->place->claiming, &ids->at[i]))
      ids->at[kept++] = ids->at[i];
  msg_mutex_unlock(s->store->mtx);
  ids->n = kept;
}

/* ---- moves, each guarded by the server's own time ---- */

static void append_due(bson_t *filter) {
  MSG_BSON_APPEND(filter, {"$expr": {"$lte": ["$sq.until", Now(0)]}});
}

/* Changes those of the messages that also match `condition`. Takes over both documents. */
static int update_some(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids,
                       bson_t *condition, bson_t *change, msg_err *err) {
  msg_auto_bson *filter =
      MSG_BSON({"_id": {"$in": ObjectIds(ids->at, ids->n)}, ...Take(condition)});
  const int rc = msg_mongo_update_batch(s, u, "sweep", ids->n, filter, change, NULL, err);
  bson_destroy(change);
  return rc;
}

static int bring_back(msg_mongo_session *s, msg_mongo_use *u, const struct due *d, msg_err *err) {
  static const msg_settle LOST = {.verb = MSG_SETTLE_FREE};
  const msg_mongo_ids *ids = &d->back;
  if (s->place->kind == MSG_MONGO_APART)
    return msg_mongo_apart_out(s, u, ids, err);
  char mark[MSG_OID_HEX + 1];
  msg_oid call = msg_oid_new();
  msg_oid_hex(&call, mark);
  msg_auto_bson *change = msg_mongo_change_release(mark, &(msg_settle){0}, NULL, 0);
  msg_auto_bson *filter = MSG_BSON({
    "_id": {"$in": ObjectIds(ids->at, ids->n)},
    "sq.state": {"$in": ["claimed", "delayed", "done"]},
    /* A lease that has begun since the look may belong to a claim that is still running. */
    "sq.until": {"$lte": Date(d->now_ms)}});
  msg_mongo_append_there(filter);
  append_due(filter);
  msg_mongo_ending ending = {"sweep", filter, change, mark, &LOST, .error = MSG_RUN_LEASE_ENDED};
  int rc = (d->ends_attempts ? msg_mongo_end_by_policy : msg_mongo_end_all)(s, u, &ending, ids->n,
                                                                            NULL, err);
  msg_mongo_note_returned(s, ids);
  return rc;
}

/* An expired head is demoted first, and removed only after the promotion. Until then its document
 * tells every other sweep that the group needs a new head. */
static int demote_heads(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids,
                        msg_err *err) {
  bson_t *expired = bson_new();
  msg_mongo_append_expired_now(expired);
  return update_some(s, u, ids, expired, msg_mongo_change_demote(), err);
}

static int remove_over(msg_mongo_session *s, msg_mongo_use *u, const struct due *d, msg_err *err) {
  const msg_mongo_ids *ids = &d->over;
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids->at, ids->n)}});
  msg_mongo_append_expired_now(filter);
  MSG_BSON_APPEND(filter, {"sq.head": {"$ne": true}});
  (void)msg_mongo_note_skipped(s, u, &d->expired, NULL); /* Counting must not hold up expiry. */
  msg_mongo_ending ending = {"sweep", filter, .error = MSG_RUN_EXPIRED};
  int64_t deleted = 0;
  int rc = (d->expires_jobs ? msg_mongo_end_by_policy : msg_mongo_end_all)(s, u, &ending, ids->n,
                                                                           &deleted, err);
  if (rc == MSG_OK)
    msg_mongo_note_expired(s, &d->expired, deleted);
  return rc;
}

static int put_off(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids, msg_err *err) {
  bson_t *change =
      MSG_BSON([{"$set": {"sq.until": {"$add": ["$sq.at", Long(MSG_MONGO_KEPT_MS)]}}}]);
  return update_some(s, u, ids, MSG_BSON({"sq.state": "done"}), change, err);
}

static int note_settled(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids,
                        msg_err *err) {
  bson_t *filter = MSG_BSON({"sq.state": {"$in": ["dead", "blocked"]}, "sq.moving": null});
  return update_some(s, u, ids, filter, MSG_BSON({"$unset": {"sq.until": 1}}), err);
}

static int move(msg_mongo_session *s, msg_mongo_use *u, struct due *d, msg_err *err) {
  int rc = d->back.n ? bring_back(s, u, d, err) : MSG_OK;
  if (rc == MSG_OK && d->heads.n)
    rc = demote_heads(s, u, &d->heads, err);
  d->affected.ids = d->back.at;
  d->affected.n = d->ends_attempts ? d->back.n : 0; /* A member may have died. */
  if (rc == MSG_OK)
    rc = msg_mongo_groups_drop_refusal(s, u, msg_mongo_follow_up(s, u, &d->affected, err), err);
  if (rc == MSG_OK && d->settled.n)
    rc = note_settled(s, u, &d->settled, err);
  return rc;
}

/* ---- when ---- */

/* A look that is not taken again for a while. */
typedef struct msg_mongo_turn {
  int64_t at_ms, pause_ms; /* the last, 0 never; what follows it */
  int64_t began_mono_ms;   /* A step of the wall clock must not count as time that it took. */
} msg_mongo_turn;

/* When each periodic query of one collection last ran. Guarded by the store's mtx. */
typedef struct msg_mongo_sweep_timers {
  msg_mongo_turn swept;    /* for what is due */
  msg_mongo_turn passed;   /* for heads that Java nodes took */
  msg_mongo_turn repaired; /* for groups without head */
  msg_oid contested; /* The latest removal that met another process began with this message. */
  int64_t orphan_check_ms; /* This is a monotonic time. */
} sweep_timers;

/* Returns NULL when memory is out. */
static sweep_timers *timers_of(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  if (!s->place->sweep_timers)
    s->place->sweep_timers = msg_zalloc(sizeof *s->place->sweep_timers);
  sweep_timers *timers = s->place->sweep_timers;
  msg_mutex_unlock(s->store->mtx);
  return timers;
}

void msg_mongo_sweep_timers_free(msg_mongo_place *place) {
  msg_free(place->sweep_timers);
}

static bool is_time(const msg_mongo_turn *turn, int64_t now_ms) {
  return now_ms - turn->at_ms >= turn->pause_ms || now_ms < turn->at_ms;
}

/* Is it time? Then it is this caller's turn. */
static bool is_turn(msg_mongo_session *s, msg_mongo_turn *turn, int64_t pause_ms) {
  int64_t now_ms = msg_clock_now_ms();
  msg_mutex_lock(s->store->mtx);
  bool is = is_time(turn, now_ms);
  if (is)
    *turn = (msg_mongo_turn){now_ms, pause_ms, msg_clock_mono_ms()};
  msg_mutex_unlock(s->store->mtx);
  return is;
}

/* What takes long is done seldom. */
static void end_turn(msg_mongo_session *s, msg_mongo_turn *turn, int64_t longest_ms) {
  msg_mutex_lock(s->store->mtx);
  int64_t pause_ms = BSON_MIN(SHARE * (msg_clock_mono_ms() - turn->began_mono_ms), longest_ms);
  if (pause_ms > turn->pause_ms)
    turn->pause_ms = pause_ms;
  msg_mutex_unlock(s->store->mtx);
}

/* ---- groups: what no time tells ---- */

static int tend_groups(msg_mongo_session *s, msg_mongo_use *u, int *moved, msg_err *err) {
  sweep_timers *p = timers_of(s);
  int rc = MSG_OK;
  *moved = 0;
  if (!p)
    return msg_err_nomem(err);
  if (is_turn(s, &p->passed, PASS_MS)) {
    rc = msg_mongo_groups_drop_refusal(s, u, msg_mongo_groups_pass(s, u, moved, err), err);
    end_turn(s, &p->passed, LONGEST_MS);
  }
  if (rc == MSG_OK && is_turn(s, &p->repaired, REPAIR_MS)) {
    rc = msg_mongo_groups_drop_refusal(s, u, msg_mongo_groups_repair(s, u, err), err);
    end_turn(s, &p->repaired, LONGEST_MS);
  }
  return rc;
}

/* One of the queue's whose turn it is. */
static msg_mongo_place *next_grouped(msg_mongo_session *s) {
  int64_t now_ms = msg_clock_now_ms();
  msg_mutex_lock(s->store->mtx);
  msg_mongo_place *p = s->store->places;
  while (p && (p->queue != s->queue || !p->grouped ||
               (p->sweep_timers && !is_time(&p->sweep_timers->passed, now_ms))))
    p = p->next;
  msg_mutex_unlock(s->store->mtx);
  return p;
}

int msg_mongo_sweep_groups(msg_mongo_session *s, int *moved, msg_err *err) {
  msg_mongo_place *p;
  msg_mongo_use u;
  int rc = MSG_OK;
  *moved = 0;
  while (rc == MSG_OK && (p = next_grouped(s))) {
    msg_mongo_session at = msg_mongo_session_at(s, p);
    int passed = 0;
    rc = msg_mongo_take_for_call(s, "look at groups", &u, err);
    if (rc == MSG_OK)
      rc = tend_groups(&at, &u, &passed, err);
    *moved += passed;
    msg_mongo_give(&u);
  }
  return rc;
}

/* ---- the sweep ---- */

/* Tells whether removals have been stuck at this message for a while. */
static bool suspects_orphan(msg_mongo_session *s, sweep_timers *timers, const msg_oid *first) {
  int64_t now_ms = msg_clock_mono_ms();
  msg_mutex_lock(s->store->mtx);
  bool same = msg_oid_cmp(&timers->contested, first) == 0;
  bool stuck = same && now_ms >= timers->orphan_check_ms;
  timers->contested = *first;
  if (stuck || !same)
    timers->orphan_check_ms = now_ms + ORPHAN_MS;
  msg_mutex_unlock(s->store->mtx);
  return stuck;
}

/* No claim or await depends on these writes. All processes find the same messages, so one that
 * meets another leaves them to it. Adds the number of messages that it has written to *n. */
static int remove_or_yield(msg_mongo_session *s, msg_mongo_use *u, sweep_timers *timers,
                           struct due *d, size_t *n, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  u->yields = true;
  int rc = d->over.n ? remove_over(s, u, d, &own) : MSG_OK;
  if (rc == MSG_OK && d->done.n)
    rc = msg_mongo_remove_done(s, u, &d->done, &own);
  if (rc == MSG_OK && d->recent.n)
    rc = put_off(s, u, &d->recent, &own);
  u->yields = false;
  if (rc == MSG_OK)
    *n += d->over.n + d->done.n + d->recent.n;
  else if (rc != MSG_LOCKED && err)
    *err = own;
  if (rc != MSG_LOCKED)
    return rc;
  if (suspects_orphan(s, timers, d->over.n ? d->over.at : d->done.n ? d->done.at : d->recent.at))
    msg_mongo_leftovers_end(s->store);
  return MSG_OK;
}

/* Adds the number of due messages to *n. */
static int move_due(msg_mongo_session *s, msg_mongo_use *u, sweep_timers *timers, size_t *n,
                    msg_err *err) {
  struct due d = {.now_ms = msg_mongo_now_ms(s->store), .affected.knows_groups = true};
  int rc = look(s, u, &d, err);
  skip_running_claims(s, &d.back);
  const bool has_groups = d.affected.groups.n > 0;
  size_t count = d.back.n + d.settled.n;
  if (rc == MSG_OK)
    rc = move(s, u, &d, err);
  if (rc == MSG_OK)
    rc = remove_or_yield(s, u, timers, &d, &count, err);
  if (rc == MSG_OK && has_groups)
    msg_mongo_note_grouped(s);
  *n += count;
  due_clear(&d);
  return rc;
}

static int sweep(msg_mongo_session *s, msg_mongo_use *u, sweep_timers *timers, int *moved,
                 msg_err *err) {
  size_t n = 0;
  int passed = 0;
  int rc = msg_mongo_migrate_leases(s, u, err);
  if (rc != MSG_OK || (rc = msg_mongo_finished_remove(s, u, err)) != MSG_OK)
    return rc;
  rc = move_due(s, u, timers, &n, err);
  if (rc == MSG_OK && msg_mongo_is_grouped(s))
    rc = tend_groups(s, u, &passed, err);
  if (rc == MSG_OK && moved)
    *moved = (int)n + passed;
  return rc;
}

/* A sweep counts only once it has ended. A claim that skipped its own sweep while this one was
 * running would pass over the due jobs. */
static int sweep_and_pause(msg_mongo_session *s, msg_mongo_use *u, sweep_timers *timers,
                           int64_t pause_ms, int *moved, msg_err *err) {
  const msg_mongo_turn turn = {msg_clock_now_ms(), pause_ms, msg_clock_mono_ms()};
  const int rc = sweep(s, u, timers, moved, err);
  msg_mutex_lock(s->store->mtx);
  timers->swept = turn;
  msg_mutex_unlock(s->store->mtx);
  return rc;
}

int msg_mongo_sweep(msg_mongo_session *s, msg_mongo_use *u, int *moved, msg_err *err) {
  if (moved)
    *moved = 0;
  sweep_timers *timers = timers_of(s);
  return timers ? sweep_and_pause(s, u, timers, PAUSE_MS, moved, err) : msg_err_nomem(err);
}

int msg_mongo_sweep_throttled(msg_mongo_session *s, msg_mongo_use *u, size_t sharers, bool *swept,
                              msg_err *err) {
  sweep_timers *timers = timers_of(s);
  if (!timers)
    return msg_err_nomem(err);
  msg_mutex_lock(s->store->mtx);
  *swept = is_time(&timers->swept, msg_clock_now_ms());
  msg_mutex_unlock(s->store->mtx);
  if (!*swept)
    return MSG_OK;
  int moved = 0, rc = sweep_and_pause(s, u, timers, PAUSE_MS * (int64_t)sharers, &moved, err);
  /* A claim from a distant server outlasts PAUSE_MS, so each one would sweep in vain. */
  if (rc == MSG_OK && moved == 0)
    end_turn(s, &timers->swept, IDLE_MS);
  return rc;
}

int msg_mongo_sweep_after_miss(msg_mongo_session *s, msg_mongo_use *u, bool swept, bool *again,
                               msg_err *err) {
  int moved = 0;
  bool unnamed = msg_mongo_is_unnamed(s);
  int rc = msg_mongo_sweep(s, u, &moved, err);
  if (rc == MSG_OK && !unnamed)
    rc = msg_mongo_look_unnamed(s, u, err);
  if (!swept || moved > 0 || (!unnamed && msg_mongo_is_unnamed(s)))
    *again = true;
  return rc;
}

int msg_mongo_sweep_apart(const msg_mongo_session *s, msg_mongo_use *u, bool throttled,
                          msg_err *err) {
  msg_mongo_at where;
  if (!s->queue->layout->apart)
    return MSG_OK;
  msg_mongo_at_apart(&s->queue->names, &where);
  msg_mongo_place *p = msg_mongo_place_of(s->store, s->queue, MSG_MONGO_APART, &where);
  if (!p)
    return msg_err_nomem(err);
  msg_mongo_session at = msg_mongo_session_at(s, p);
  return throttled ? msg_mongo_sweep_throttled(&at, u, 1, &(bool){0}, err)
                   : msg_mongo_sweep(&at, u, NULL, err);
}
