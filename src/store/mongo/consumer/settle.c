/* settle.c - acknowledges, releases, rejects, extends and frees claims.
 *
 * A direct call is handled as a unit with one settlement. Both take the same steps:
 *   1. The items are divided by collection (settle_split.h), and then by token.
 *   2. A bulk write changes the jobs whose claims still hold.
 *   3. A direct call finds out which items are done. A unit holds as a whole, or fails.
 *   4. The follow-up lets groups and sets go on.
 *
 * Nothing is deleted here. Each write leaves a mark in its jobs, by which a repeated call finds
 * them. That call leaves them alone, because they may have another claim by then. */
#include "store/mongo/consumer/settle.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/history.h"
#include "store/mongo/catalog/group_presence.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/consumer/consumer.h"
#include "store/mongo/consumer/lapsed.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/dead_letters.h"
#include "store/mongo/lifecycle/done_twice.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/java_claims.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"

#define RECLAIM_MS 10000 /* A late acknowledgement is applied under a lease of this length. */

static const char *const WHAT[] = {[MSG_SETTLE_ACK] = "ack",
                                   [MSG_SETTLE_RELEASE] = "release",
                                   [MSG_SETTLE_EXTEND] = "extend",
                                   [MSG_SETTLE_REJECT] = "reject",
                                   [MSG_SETTLE_FREE] = "free"};

typedef struct settling {
  const msg_unit *unit;
  const msg_actor *caller; /* This is NULL unless the call is direct. */
  const char *what;
  char mark[MSG_OID_HEX + 1];
  bool keeps_history; /* A job of the direct call may get a run. */
  bool misses_jobs;   /* An acknowledgement from the outbox has found no job that it could end. */
} settling;

/* The jobs of one settlement that have the same token and collection, sorted by id. */
typedef struct claim {
  const struct msg_unit_settle *settle;
  const char *token; /* NULL stands for any claim of the settlement's node. */
  msg_settle_item **items;
  msg_oid *ids;
  size_t n;
} claim;

/* Consecutive claims that share their commands. Each has the ending with the same index. */
typedef struct batch {
  settling *w;
  const claim *claims;
  msg_mongo_ending *endings;
  size_t count;
  msg_mongo_ids jobs; /* These are the ids of all the claims. The list is borrowed. */
  int64_t matched;
} batch;

/* --- the write ------------------------------------------------------------------------------- */

static bool frees(const claim *c) {
  return c->settle->how.verb == MSG_SETTLE_FREE;
}

static bson_t *filter_of(const claim *c) {
  return MSG_BSON({"_id": {"$in": ObjectIds(c->ids, c->n)}, "sq.state": "claimed",
                   If(c->token) "sq.token": Text(c->token),
                   If(!c->token && !frees(c)) "sq.owner": Text(c->settle->node),
                   If(!frees(c)) "$expr": {"$gt": ["$sq.until", Now(0)]}});
}

static bson_t *change_of(const struct msg_unit_settle *settle, const char *mark) {
  const msg_settle *how = &settle->how;
  switch (how->verb) {
  case MSG_SETTLE_ACK: return msg_mongo_change_ack(mark);
  case MSG_SETTLE_RELEASE:
    return msg_mongo_change_release(mark, how, settle->node, settle->max_attempts);
  case MSG_SETTLE_EXTEND: return msg_mongo_change_extend(mark, how);
  case MSG_SETTLE_REJECT: return msg_mongo_change_bury(mark, how->reason);
  case MSG_SETTLE_FREE: break;
  }
  return msg_mongo_change_free(mark);
}

/* Describes a claim's ending, apart from its filter and change. */
static msg_mongo_ending ending_of(const settling *w, const claim *c) {
  const msg_settle *how = &c->settle->how;
  /* A unit marks an acknowledgement or a rejection with its token, by which it can be undone. */
  const bool can_be_undone =
      !w->caller && (how->verb == MSG_SETTLE_ACK || how->verb == MSG_SETTLE_REJECT);
  msg_mongo_ending e = {.what = w->what, .mark = can_be_undone ? c->token : w->mark, .how = how};
  if (w->caller && !w->keeps_history)
    return e;
  e.error = how->verb == MSG_SETTLE_FREE ? MSG_RUN_FREED : NULL;
  e.items = c->items;
  e.item_count = c->n;
  e.policies = w->caller ? w->caller->policies : NULL;
  return e;
}

static int end_claims(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  batch *b = arg;
  return msg_mongo_end(s, u, b->endings, b->count, &b->matched, err);
}

static bool may_move(const msg_mongo_session *s, const claim *c, size_t i) {
  const enum msg_settle_verb verb = c->settle->how.verb;
  return (verb == MSG_SETTLE_RELEASE || verb == MSG_SETTLE_REJECT) &&
         msg_mongo_java_claims_move_at_once(s, &c->ids[i]);
}

static bool any_may_move(const msg_mongo_session *s, const claim *claims, size_t count) {
  for (const claim *c = claims; c < claims + count; c++)
    for (size_t i = 0; i < c->n; i++)
      if (may_move(s, c, i))
        return true;
  return false;
}

/* In one transaction with the write, a Java sender's deletion comes either before a job is
 * restored, or after its dead letter has moved. */
static int end_java_claims(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  batch *b = arg;
  msg_mongo_ids dying = {0};
  int rc = MSG_OK;
  for (const claim *c = b->claims; c < b->claims + b->count; c++) {
    for (size_t i = 0; rc == MSG_OK && i < c->n; i++) {
      if (!may_move(s, c, i))
        continue;
      rc = msg_mongo_ids_add(&dying, &c->ids[i]) == MSG_OK
               ? msg_mongo_java_claims_restore(s, u, c->settle->node, c->items[i], &(bool){0}, err)
               : msg_err_nomem(err);
    }
  }
  if (rc == MSG_OK && (rc = end_claims(s, u, b, err)) == MSG_OK)
    rc = msg_mongo_dead_letters_move_within(s, u, &dying, err);
  msg_mongo_ids_clear(&dying);
  return rc;
}

/* A unit is in its transaction already. A direct call starts those that it needs. */
static int write_claims(msg_mongo_session *s, msg_mongo_use *u, batch *b, msg_err *err) {
  if (!b->w->caller)
    return end_java_claims(s, u, b, err);
  if (b->count <= MSG_MONGO_BULK_ENDINGS && any_may_move(s, b->claims, b->count)) {
    if (b->w->keeps_history)
      msg_mongo_runs_expect(s, u);
    return msg_mongo_write_atomically(s, u, b->w->what, end_java_claims, b, err);
  }
  return b->w->keeps_history
             ? msg_mongo_end_each(s, u, b->endings, b->count, &b->matched, err)
             : msg_mongo_write_batch(s, u, b->w->what, b->jobs.n, end_claims, b, err);
}

/* --- the locks of Java nodes ----------------------------------------------------------------- */

struct freeing {
  const char *what;
  msg_mongo_ids ids, freed;
};

static int free_locks(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct freeing *f = arg;
  return msg_mongo_locks_free(s, u, f->what, &f->ids, &f->freed, err);
}

/* A unit knows which of its claims are such locks. It does not matter if they are gone. */
static bool is_lock(const settling *w, const claim *c) {
  return !w->caller && !c->token[0];
}

static int free_known_locks(msg_mongo_session *s, msg_mongo_use *u, const settling *w,
                            const claim *c, msg_err *err) {
  struct freeing f = {w->what, {.at = c->ids, .n = c->n}, {0}};
  const int rc = free_locks(s, u, &f, err);
  msg_mongo_ids_clear(&f.freed);
  return rc;
}

/* A direct call looks for a lock on each job that it has not freed otherwise, unless it has named
 * a token, which no lock has. */
static int free_other_locks(msg_mongo_session *s, msg_mongo_use *u, const batch *b, msg_err *err) {
  msg_settle_item *const *items = b->claims->items;
  struct freeing f = {.what = b->w->what};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < b->jobs.n; i++)
    if (!items[i]->done && !(items[i]->token && items[i]->token[0]) &&
        msg_mongo_ids_add(&f.ids, &items[i]->id) != MSG_OK)
      rc = msg_err_nomem(err);
  if (rc == MSG_OK && f.ids.n > 0)
    rc = msg_mongo_transact(s, u, f.what, free_locks, &f, err);
  for (size_t i = 0; rc == MSG_OK && i < b->jobs.n; i++)
    items[i]->done = items[i]->done || msg_mongo_ids_have(&f.freed, &items[i]->id);
  msg_mongo_ids_clear(&f.freed);
  msg_mongo_ids_clear(&f.ids);
  return rc;
}

/* --- the outcome of a direct call ------------------------------------------------------------ */

static int note_done(void *arg, const bson_t *doc, msg_err *err) {
  const batch *b = arg;
  const size_t i = msg_mongo_moved_index(b->jobs.at, b->jobs.n, doc);
  (void)err;
  if (i < b->jobs.n)
    b->claims->items[i]->done = true;
  return MSG_OK;
}

static int report_items(msg_mongo_session *s, msg_mongo_use *u, batch *b, msg_err *err) {
  const settling *w = b->w;
  const msg_settle *how = &b->claims->settle->how;
  if (b->matched == (int64_t)b->jobs.n) {
    for (size_t i = 0; i < b->jobs.n; i++)
      b->claims->items[i]->done = true;
    return MSG_OK;
  }
  msg_auto_bson *marked = MSG_BSON({"_id": Take(msg_mongo_ids_or_moved(b->jobs.at, b->jobs.n)),
                                    "sq.mark": Text(w->mark)});
  msg_auto_bson *opts = MSG_BSON({"projection": {"sq.origin": 1}});
  const int rc = msg_mongo_each(u, s->names.messages, w->what, marked, opts, note_done, b, err);
  if (rc == MSG_OK && how->verb == MSG_SETTLE_FREE)
    return free_other_locks(s, u, b, err);
  if (rc == MSG_OK && how->verb == MSG_SETTLE_EXTEND && msg_settle_may_be_late(how))
    return msg_mongo_lapsed_extend(s, u, w->caller, how, w->mark, b->claims->items, b->jobs.n, err);
  return rc;
}

/* --- the claims of a unit that have ended ---------------------------------------------------- */

static int refuse_ended(const batch *b, msg_err *err) {
  char which[128] = "";
  if (b->count == 1) /* The reply to a bulk write does not say which statement has not matched. */
    bson_snprintf(which, sizeof which, " of token '%s', such as message %s,", b->claims->token,
                  msg_oid_text(b->jobs.at).s);
  return msg_err_set(err, MSG_LOCKED,
                     "commit: %zu of %zu claims%s have ended since they were settled in this "
                     "transaction: claim again, with a longer lease",
                     b->jobs.n - (size_t)b->matched, b->jobs.n, which);
}

/* Takes the jobs back under their old token, whoever has them now, unless they are done. A message
 * that was sent later than they were merely reuses an id, and is left alone. The time of the ack
 * cannot tell that, because a sender's clock may be ahead. */
static void add_reclaim(msg_mongo_bulk *bulk, const claim *c) {
  int64_t later_ms = msg_clock_add(c->settle->last_sent_ms, 1); /* A stored time may be a double. */
  msg_auto_bson *filter =
      MSG_BSON({
    "exclusive": true, "sq.state": {"$ne": "done"},
    "$or": [{"sq.sent": {"$lt": Long(later_ms)}},
            {"sq.sent": null, "timestamp": {"$lt": Long(later_ms)}}],
    "_id": Take(msg_mongo_ids_or_moved(c->ids, c->n))});
  msg_auto_bson *change =
      msg_mongo_change_claim(c->settle->node, c->token, RECLAIM_MS, c->settle->max_attempts, true);
  msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_WRITE_MANY);
}

/* The host has committed the work, so an ack from the outbox holds even after its lease has ended.
 * On a slow link, the new lease too can end while the jobs are read for their runs. */
static int acknowledge_late(msg_mongo_session *s, msg_mongo_use *u, const batch *b, msg_err *err) {
  msg_mongo_ending acks[MSG_MONGO_BULK_ENDINGS];
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, "relay");
  size_t count = 0;
  for (size_t i = 0; i < b->count; i++) {
    if (b->endings[i].how->verb != MSG_SETTLE_ACK)
      continue;
    const claim *c = &b->claims[i];
    add_reclaim(&bulk, c);
    bson_destroy((bson_t *)b->endings[i].filter);
    b->endings[i].filter = MSG_BSON({"_id": Take(msg_mongo_ids_or_moved(c->ids, c->n)),
                                     "sq.state": "claimed", "sq.token": Text(c->token)});
    acks[count++] = b->endings[i];
  }
  int64_t late = 0;
  int rc = msg_mongo_bulk_finish(&bulk, err);
  if (rc == MSG_OK && count > 0)
    rc = msg_mongo_end(s, u, acks, count, &late, err);
  if (count > 0 && b->matched + late < (int64_t)b->jobs.n)
    b->w->misses_jobs = true;
  return rc;
}

/* --- one collection -------------------------------------------------------------------------- */

/* Settles as many of the *count claims as can share their commands, and sets *count to that. */
static int settle_batch(msg_mongo_session *s, msg_mongo_use *u, settling *w, const claim *claims,
                        size_t *count, msg_err *err) {
  const size_t most = w->caller ? *count : BSON_MIN(*count, MSG_MONGO_BULK_ENDINGS);
  batch b = {w, claims, msg_alloc(most * sizeof *b.endings), .jobs.at = claims->ids};
  if (!b.endings)
    return msg_err_nomem(err);
  /* A claim that is to be freed may have ended, so it is not counted together with others. */
  for (;
       b.count < most && !is_lock(w, &claims[b.count]) && frees(&claims[b.count]) == frees(claims);
       b.count++)
    b.endings[b.count] = ending_of(w, &claims[b.count]);
  if (!w->caller)
    b.count = msg_mongo_bulk_length(b.endings, b.count);
  for (size_t i = 0; i < b.count; i++) {
    const claim *c = &claims[i];
    msg_mongo_ending *e = &b.endings[i];
    e->filter = filter_of(c);
    e->change = i > 0 && w->caller ? bson_copy(e[-1].change) : change_of(c->settle, e->mark);
    b.jobs.n += c->n;
  }
  int rc = write_claims(s, u, &b, err);
  if (rc == MSG_OK && w->caller)
    rc = report_items(s, u, &b, err);
  else if (rc == MSG_OK && b.matched < (int64_t)b.jobs.n && !frees(claims))
    rc = w->unit->receipt ? acknowledge_late(s, u, &b, err) : refuse_ended(&b, err);
  for (size_t i = 0; i < b.count; i++) {
    bson_destroy((bson_t *)b.endings[i].filter);
    bson_destroy((bson_t *)b.endings[i].change);
  }
  msg_free(b.endings);
  *count = b.count;
  return rc;
}

static int compare_tokens(const char *a, const char *b) {
  return a && b ? strcmp(a, b) : (a != NULL) - (b != NULL);
}

static int by_token(const void *pa, const void *pb) {
  const msg_settle_item *a = *(msg_settle_item *const *)pa, *b = *(msg_settle_item *const *)pb;
  const int order = compare_tokens(a->token, b->token);
  return order ? order : msg_oid_cmp(&a->id, &b->id);
}

/* Fills the arrays, and returns the number of claims. They keep the order of the settlements. */
static size_t find_claims(const msg_mongo_piece *piece, msg_settle_item **items, msg_oid *ids,
                          claim *claims) {
  size_t count = 0;
  for (size_t first = 0, end = 0; first < piece->n; first = end) {
    const struct msg_unit_settle *settle = piece->from[first].settle;
    for (; end < piece->n && piece->from[end].settle == settle; end++)
      items[end] = &piece->items[end];
    qsort(items + first, end - first, sizeof *items, by_token);
    for (size_t i = first; i < end; i++) {
      if (i == first || compare_tokens(items[i - 1]->token, items[i]->token) != 0)
        claims[count++] = (claim){settle, items[i]->token, items + i, ids + i, 0};
      claims[count - 1].n++;
      ids[i] = items[i]->id;
    }
  }
  return count;
}

/* The worker of a freed claim must not restore its job (java_claims.h). */
static int revoke_freed(msg_mongo_session *s, msg_mongo_use *u, const settling *w,
                        const msg_mongo_piece *piece, msg_err *err) {
  msg_mongo_ids freed = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < piece->n; i++)
    if (piece->from[i].settle->how.verb == MSG_SETTLE_FREE &&
        msg_mongo_java_claims_have(s, &piece->items[i].id) &&
        msg_mongo_ids_add(&freed, &piece->items[i].id) != MSG_OK)
      rc = msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_mongo_java_claims_revoke(s, u, w->what, &freed, 0, err);
  msg_mongo_ids_clear(&freed);
  return rc;
}

static int settle_piece(msg_mongo_session *s, msg_mongo_use *u, settling *w,
                        const msg_mongo_piece *piece, msg_err *err) {
  msg_mongo_session at = msg_mongo_session_at(s, piece->place);
  msg_settle_item **items = msg_alloc(piece->n * sizeof *items);
  msg_oid *ids = msg_alloc(piece->n * sizeof *ids);
  claim *claims = msg_alloc(piece->n * sizeof *claims);
  const size_t count = items && ids && claims ? find_claims(piece, items, ids, claims) : 0;
  int rc = items && ids && claims ? revoke_freed(s, u, w, piece, err) : msg_err_nomem(err);
  for (size_t first = 0, n; rc == MSG_OK && first < count; first += n) {
    n = is_lock(w, &claims[first]) ? 1 : count - first;
    rc = is_lock(w, &claims[first]) ? free_known_locks(&at, u, w, &claims[first], err)
                                    : settle_batch(&at, u, w, &claims[first], &n, err);
  }
  msg_free(claims);
  msg_free(ids);
  msg_free(items);
  return rc;
}

/* --- the two entries ------------------------------------------------------------------------- */

/* The topic of a job cannot change while it is claimed. */
static bool may_get_runs(const struct msg_unit_settle *settle, const msg_policies *policies) {
  const msg_settle *how = &settle->how;
  const bool may_die = !msg_settle_undoes_claim(how) || how->max_attempts < INT32_MAX;
  if (how->verb == MSG_SETTLE_EXTEND || !msg_policies_keep_history(policies) ||
      msg_history_outcome(how, may_die) == MSG_OUTCOME_NONE)
    return false;
  for (const msg_settle_item *item = settle->items; item < settle->items + settle->n; item++)
    if (!item->claim || msg_policies_keep_ms(policies, item->claim->topic) > 0)
      return true;
  return false;
}

static settling new_settling(const msg_unit *unit, const msg_actor *caller, const char *what) {
  settling w = {.unit = unit,
                .caller = caller,
                .what = what,
                .keeps_history = caller && may_get_runs(unit->settles, caller->policies)};
  const msg_oid mark = msg_oid_new();
  msg_oid_hex(&mark, w.mark);
  return w;
}

/* A direct call has set `done` of its items, and a unit has not. */
static void follow_up(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_piece *piece,
                      bool is_direct, bool is_shared) {
  msg_mongo_session at = msg_mongo_session_at(s, piece->place);
  msg_mongo_ids ids = {0}, dying = {0};
  for (size_t i = 0; i < piece->n; i++) {
    const msg_settle_item *item = &piece->items[i];
    (void)msg_mongo_ids_add(&ids, &item->id);
    if ((item->done || !is_direct) && msg_mongo_java_claims_end(s, item) &&
        piece->from[i].settle->how.verb != MSG_SETTLE_ACK)
      (void)msg_mongo_ids_add(&dying, &item->id);
  }
  if (is_shared)
    (void)msg_mongo_look_followers(&at, u, NULL);
  (void)msg_mongo_follow_up(&at, u,
                            &(msg_mongo_affected){.ids = ids.at, .n = ids.n, .dying = dying}, NULL);
  msg_mongo_ids_clear(&ids);
}

int msg_mongo_settle_unit(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                          const msg_mongo_split *split, msg_err *err) {
  settling w = new_settling(unit, NULL, "commit");
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < split->n; i++)
    rc = settle_piece(s, u, &w, &split->at[i], err);
  for (size_t i = 0; rc == MSG_OK && i < unit->settle_count; i++) {
    const struct msg_unit_settle *one = &unit->settles[i];
    if (split->found[i] >= one->n || one->how.verb == MSG_SETTLE_FREE)
      continue;
    if (!unit->receipt)
      return msg_err_set(
          err, MSG_LOCKED,
          "commit: %zu of %zu messages that were settled in this transaction are gone",
          one->n - split->found[i], one->n);
    w.misses_jobs = w.misses_jobs || one->how.verb == MSG_SETTLE_ACK;
  }
  return rc == MSG_OK && w.misses_jobs ? msg_mongo_done_twice_record(s, u, unit, split, err) : rc;
}

void msg_mongo_settle_follow_up(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                                const msg_mongo_split *split) {
  /* This process may not have met the groups and sets of the jobs that others have settled. */
  const bool is_shared = unit->receipt && unit->receipt->next;
  if (is_shared && split->n > 0)
    (void)msg_mongo_sets_detect(s, u, NULL);
  for (size_t i = 0; i < split->n; i++)
    follow_up(s, u, &split->at[i], false, is_shared);
  for (size_t i = 0; i < unit->settle_count; i++)
    msg_mongo_note_settle_due(s, &unit->settles[i].how);
}

/* Copies `done` to the caller's items, and tells whether any is set. */
static bool report_piece(const msg_mongo_piece *piece) {
  bool any = false;
  for (size_t i = 0; i < piece->n; i++)
    if (piece->items[i].done)
      any = piece->from[i].item->done = true;
  return any;
}

static int settle_directly(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                           const msg_settle *how, msg_settle_item *items, size_t n, msg_err *err) {
  struct msg_unit_settle only = {*how, items, n, actor->node, actor->settings->max_attempts, 0};
  const msg_unit unit = {.settles = &only, .settle_count = 1};
  settling w = new_settling(&unit, actor, WHAT[how->verb]);
  msg_mongo_split split;
  int rc = msg_mongo_split_unit(s, u, &unit, &split, err);
  msg_mongo_java_claims_acknowledging(s, &unit, true);
  for (size_t i = 0; rc == MSG_OK && i < split.n; i++) {
    rc = settle_piece(s, u, &w, &split.at[i], err);
    if (report_piece(&split.at[i]) && rc == MSG_OK && how->verb != MSG_SETTLE_EXTEND)
      follow_up(s, u, &split.at[i], true, false);
  }
  msg_mongo_java_claims_acknowledging(s, &unit, false);
  msg_mongo_split_clear(&split);
  return rc;
}

/* Settles an item again if its Java sender has deleted the job under its worker. */
static int settle_restored(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                           const msg_settle *how, msg_settle_item *item, msg_err *err) {
  bool is_stored;
  const int rc = msg_mongo_java_claims_restore(s, u, actor->node, item, &is_stored, err);
  return rc == MSG_OK && is_stored ? settle_directly(s, u, actor, how, item, 1, err) : rc;
}

int msg_mongo_settle(msg_session *base, const msg_actor *actor, const msg_settle *how,
                     msg_settle_item *items, size_t n, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  const int64_t until_ms =
      how->until_ms ? how->until_ms : msg_clock_add(msg_mongo_now_ms(s->store), how->lease_ms);
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, WHAT[how->verb], &u, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; i < n; i++)
    items[i].done = false;
  rc = settle_directly(s, &u, actor, how, items, n, err);
  for (msg_settle_item *item = items; rc == MSG_OK && item < items + n; item++) {
    if (!item->done && how->verb != MSG_SETTLE_FREE)
      rc = settle_restored(s, &u, actor, how, item, err);
    if (item->done && how->verb == MSG_SETTLE_EXTEND)
      msg_mongo_java_claims_extended(s, item, until_ms);
  }
  msg_mongo_give(&u);
  if (rc != MSG_OK)
    return rc;
  msg_mongo_note_settled(s, how->verb, items, n);
  msg_mongo_note_settle_due(s, how);
  return MSG_OK;
}
