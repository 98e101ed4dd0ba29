/* settle.c - what an owner does with a claim: ack, release, extend, reject; and an operator: free.
 *
 * A token fences: who lost the lease, or shares only the node's name with its later owner, changes
 * nothing. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/sort.h"
#include "base/str.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/counters.h"
#include "store/local/lifecycle/expiry.h"
#include "store/local/lifecycle/lapsed.h"
#include "store/local/lifecycle/lease.h"
#include "store/local/lifecycle/move.h"
#include "store/local/lifecycle/runs.h"
#include "store/local/lifecycle/signals.h"
#include "store/local/lifecycle/steps.h"

/* Theirs, while the lease holds: by token, else by the node's own name. (A join might scan the
 * leases when statistics found few.) */
#define THEIRS                                                                                     \
  " FROM @.msg_store_message AS m WHERE m.id = ?1 AND m.queue = ?2"                                \
  " AND (SELECT (SELECT " MSG_LOCAL_LEASE_END(                                                     \
      "l.seq") " > ?3 AND (l.token = ?4 OR (?4 IS NULL AND l.owner = ?5))"                         \
               "  FROM @.msg_store_claim AS l WHERE l.seq = c.lease)"                              \
               "  FROM @.msg_store_claim AS c WHERE c.seq = m.seq)"

static const char *const WHAT[] = {[MSG_SETTLE_ACK] = "ack",
                                   [MSG_SETTLE_RELEASE] = "release",
                                   [MSG_SETTLE_EXTEND] = "extend",
                                   [MSG_SETTLE_REJECT] = "reject",
                                   [MSG_SETTLE_FREE] = "free"};

struct settling {
  const msg_actor *actor;
  const msg_settle *how;
  msg_settle_item *items;
  size_t n;
  int64_t now_ms;
  int64_t lease, extended; /* the last lease of which a message was extended, and its new one */
};

/* A statement on one message of theirs, by THEIRS. */
static int theirs(msg_local_session *s, const char *sql, const struct settling *w,
                  const msg_settle_item *item, sqlite3_stmt **out, msg_err *err) {
  const bool any_age = s->leases_held || !w->how->progress;
  return msg_local_bound(s, sql, out, err, "dtitt", &item->id, s->queue, any_age ? 0 : w->now_ms,
                         item->token, w->actor->node);
}

/* ---- one by one ---- */

/* The message, if the claim may be settled by this caller. */
static int owned(msg_local_session *s, const struct settling *w, const msg_settle_item *item,
                 msg_local_item *out, msg_err *err) {
  static const char sql[] = "SELECT " MSG_LOCAL_ITEM_COLUMNS THEIRS;
  static const char sql_any[] =
      "SELECT " MSG_LOCAL_ITEM_COLUMNS " FROM @.msg_store_message AS m WHERE m.id = ?1"
      " AND m.queue = ?2 AND " MSG_LOCAL_CLAIM("lease", "m.seq") " IS NOT NULL";
  sqlite3_stmt *stmt = NULL;
  int rc = w->how->verb == MSG_SETTLE_FREE && !item->token
               ? msg_local_bound(s, sql_any, &stmt, err, "dt", &item->id, s->queue)
               : theirs(s, sql, w, item, &stmt, err);
  return rc == MSG_OK ? msg_local_item_read(s, stmt, out, err) : rc;
}

/* Messages of one lease stay together. */
static int extend(msg_local_session *s, struct settling *w, const msg_local_item *item,
                  msg_err *err) {
  static const char sql[] = "UPDATE @.msg_store_claim SET lease = ?2 WHERE seq = ?1";
  int64_t end_ms = msg_clock_add(w->now_ms, w->how->lease_ms);
  int rc = MSG_OK;
  if (msg_local_lease_end_ms(item->lease) == msg_local_lease_end_for(end_ms))
    return MSG_OK;
  if (w->lease != item->lease)
    rc = msg_local_lease_copy(s, item->lease, end_ms, item->seq, &w->extended, err);
  else
    rc = msg_local_lease_joined(s, w->extended, item->seq, err);
  w->lease = item->lease;
  if (rc == MSG_OK)
    rc = msg_local_exec(s, sql, NULL, err, "ii", item->seq, w->extended);
  return rc == MSG_OK ? msg_local_lease_left(s, item->lease, 1, err) : rc;
}

static int record(msg_local_session *s, const struct settling *w, const msg_local_item *item,
                  bool dies, const char *error, const msg_value *result, msg_err *err) {
  const msg_local_ending ending = {.outcome = msg_history_outcome(w->how, dies),
                                   .now_ms = w->now_ms,
                                   .error = error,
                                   .detail = w->how->detail,
                                   .results = &result,
                                   .attempt = item->attempts,
                                   .policies = w->actor->policies};
  return msg_local_runs_add(s, &ending, item->seq, item->seq, err);
}

static int bury(msg_local_session *s, const struct settling *w, const msg_local_item *item,
                const char *reason, msg_err *err) {
  int rc = record(s, w, item, true, reason, NULL, err);
  return rc == MSG_OK ? msg_local_item_set_dead(s, item, reason, w->now_ms, err) : rc;
}

/* Makes the job a dead letter if it would return too late, and sets *died. */
static int bury_if_too_late(msg_local_session *s, const struct settling *w,
                            const msg_local_item *item, bool *died, msg_err *err) {
  const msg_settle *how = w->how;
  const bool is_freed = how->verb == MSG_SETTLE_FREE;
  const int64_t delay_ms = is_freed || how->signal || how->delay_ms < 0 ? 0 : how->delay_ms;
  char *reason = NULL;
  int rc = msg_local_expiry_reason(s, item, msg_clock_add(w->now_ms, delay_ms),
                                   is_freed ? MSG_RUN_FREED : MSG_RUN_POSTPONED, &reason, err);
  *died = reason != NULL;
  if (reason)
    rc = bury(s, w, item, reason, err);
  msg_free(reason);
  return rc;
}

static int free_claim(msg_local_session *s, const struct settling *w, msg_local_item *item,
                      msg_err *err) {
  bool died;
  int rc = bury_if_too_late(s, w, item, &died, err);
  if (rc != MSG_OK || died)
    return rc;
  rc = record(s, w, item, false, MSG_RUN_FREED, NULL, err);
  return rc == MSG_OK ? msg_local_item_lapse(s, item, w->now_ms, err) : rc;
}

static int release(msg_local_session *s, struct settling *w, const msg_oid *id,
                   msg_local_item *item, msg_err *err) {
  static const char sql[] = "UPDATE @.msg_store_message SET reason = ?2 WHERE seq = ?1";
  const char *error = w->how->reason;
  int64_t max_attempts = item->max_attempts ? item->max_attempts : w->how->max_attempts;
  int rc = max_attempts
               ? MSG_OK
               : msg_local_lease_max_attempts(s, item->lease, w->actor, &max_attempts, err);
  if (rc == MSG_OK && error)
    rc = msg_local_exec(s, sql, NULL, err, "it", item->seq, error);
  if (rc != MSG_OK)
    return rc;
  if (w->how->refund && (rc = msg_local_lapsed_forget(s, item->seq, err)) != MSG_OK)
    return rc;
  item->attempts -= w->how->refund;
  if (item->attempts >= max_attempts)
    return bury(s, w, item, error ? error : "max_attempts", err);
  bool died = false;
  if (!msg_settle_undoes_claim(w->how))
    rc = bury_if_too_late(s, w, item, &died, err);
  if (rc != MSG_OK || died || (rc = record(s, w, item, false, error, NULL, err)) != MSG_OK)
    return rc;
  if (w->how->delay_ms == MSG_DELAY_REQUEUE)
    item->deliver_at_ms = w->now_ms;
  else if (w->how->delay_ms > 0)
    item->deliver_at_ms = msg_clock_add(w->now_ms, w->how->delay_ms);
  rc = msg_local_wait_begin(s, id, item, w->how, w->now_ms, err);
  return rc == MSG_OK ? msg_local_item_free(s, item, w->now_ms, err) : rc;
}

static int settle_owned(msg_local_session *s, struct settling *w, const msg_settle_item *named,
                        msg_local_item *item, msg_err *err) {
  int rc;
  switch (w->how->verb) {
  case MSG_SETTLE_ACK:
    rc = record(s, w, item, false, NULL, named->result, err);
    return rc == MSG_OK ? msg_local_item_drop(s, item, w->now_ms, err) : rc;
  case MSG_SETTLE_RELEASE: return release(s, w, &named->id, item, err);
  case MSG_SETTLE_REJECT: return bury(s, w, item, w->how->reason, err);
  case MSG_SETTLE_FREE: return free_claim(s, w, item, err);
  case MSG_SETTLE_EXTEND:
    rc = w->how->progress
             ? msg_local_progress_put(s, &named->id, named->token, w->how->progress, err)
             : MSG_OK;
    return rc == MSG_OK ? extend(s, w, item, err) : rc;
  }
  return msg_err_set(err, MSG_INVALID, "unknown way to settle: %d", (int)w->how->verb);
}

static int settle_item(msg_local_session *s, struct settling *w, msg_settle_item *item,
                       msg_err *err) {
  msg_local_item found;
  item->done = false;
  int rc = owned(s, w, item, &found, err);
  if (rc == MSG_OK)
    rc = w->how->only_checks ? MSG_OK : settle_owned(s, w, item, &found, err);
  else if (rc == MSG_NOTFOUND && w->how->verb == MSG_SETTLE_EXTEND &&
           msg_settle_may_be_late(w->how))
    rc = msg_local_lapsed_restore(
        s, w->actor, item, w->now_ms,
        w->how->only_checks ? 0 : msg_clock_add(w->now_ms, w->how->lease_ms), err);
  else if (rc == MSG_NOTFOUND && w->how->verb == MSG_SETTLE_RELEASE && w->how->reason &&
           !w->how->refund)
    return msg_local_runs_amend(s, item, w->how, err);
  if (rc == MSG_OK && w->how->verb == MSG_SETTLE_ACK)
    rc = msg_local_count(s, found.queue, found.topic, MSG_FIGURE_ACKED, 1, err);
  item->done = rc == MSG_OK;
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- many acks ---- */

/* An item's row. */
struct found {
  int64_t seq, lease;
  msg_settle_item *item;
};

/* An item to be found. */
struct wanted {
  msg_settle_item *item;
  bool found;
};

struct batch {
  struct found *at;
  size_t n;
  struct wanted *wanted; /* by id */
  size_t wanted_n;
  bool alone; /* leases have been of one message each: not worth reading through */
};

/* The lease of an item. */
struct held {
  int64_t lease;
  int64_t last; /* seq: none of its messages is after it */
  bool whole;   /* it has every number up to there, from its first message */
  char token[MSG_OID_HEX + 1];
  bool own; /* the caller's by name */
};

static int by_id(const void *a, const void *b) {
  const struct wanted *x = a, *y = b;
  return msg_oid_cmp(&x->item->id, &y->item->id);
}

static int by_seq(const void *a, const void *b) {
  const struct found *x = a, *y = b;
  return (x->seq > y->seq) - (x->seq < y->seq);
}

static void add_found(struct batch *b, struct wanted *x, int64_t seq, int64_t lease) {
  x->found = x->item->done = true;
  b->at[b->n++] = (struct found){seq, lease, x->item};
}

/* Jobs of groups and sets are left to settle_item, because other jobs may wait for them. */
#define INDEPENDENT " AND m.grp IS NULL AND m." MSG_LOCAL_IN_SETS " IS NOT TRUE"

/* MSG_NOTFOUND: not to settle by this way. */
static int find_one(msg_local_session *s, const struct settling *w, struct batch *b,
                    struct wanted *x, msg_err *err) {
  static const char sql[] = "SELECT m.seq, " MSG_LOCAL_CLAIM("lease", "m.seq") THEIRS INDEPENDENT;
  sqlite3_stmt *stmt = NULL;
  int rc = theirs(s, sql, w, x->item, &stmt, err);
  if (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK)
    add_found(b, x, sqlite3_column_int64(stmt, 0), sqlite3_column_int64(stmt, 1));
  msg_local_done(s, stmt);
  return rc;
}

static int look_at_lease(msg_local_session *s, const struct settling *w, int64_t lease,
                         struct held *out, msg_err *err) {
  static const char sql[] = "SELECT token, owner = ?2, last, last - first + 1 = messages FROM "
                            "@.msg_store_claim WHERE seq = ?1";
  sqlite3_stmt *stmt = NULL;
  *out = (struct held){.lease = lease};
  int rc = msg_local_first(s, sql, &stmt, err, "it", lease, w->actor->node);
  if (rc == MSG_OK) {
    const char *token = (const char *)sqlite3_column_text(stmt, 0);
    if (token && strlen(token) < sizeof out->token)
      memcpy(out->token, token, strlen(token) + 1);
    out->own = sqlite3_column_int(stmt, 1) != 0;
    out->last = sqlite3_column_int64(stmt, 2);
    out->whole = sqlite3_column_int(stmt, 3) != 0;
  }
  msg_local_done(s, stmt);
  return rc;
}

static bool holds(const struct held *h, const msg_settle_item *item) {
  return item->token ? strcmp(item->token, h->token) == 0 : h->own;
}

/* The first of `id` or after it. */
static size_t first_of(const struct batch *b, const msg_oid *id) {
  size_t lo = 0, hi = b->wanted_n;
  while (lo < hi) {
    size_t mid = lo + (hi - lo) / 2;
    if (msg_oid_cmp(&b->wanted[mid].item->id, id) < 0)
      lo = mid + 1;
    else
      hi = mid;
  }
  return lo;
}

/* *next: where the one after the last is expected. */
static void take_row(struct batch *b, const struct held *h, int64_t seq, const msg_oid *id,
                     size_t *next) {
  size_t first = *next < b->wanted_n && msg_oid_cmp(&b->wanted[*next].item->id, id) == 0 &&
                         !b->wanted[*next].found
                     ? *next
                     : first_of(b, id);
  *next = first + 1;
  struct wanted *x = &b->wanted[first];
  if (first < b->wanted_n && msg_oid_cmp(&x->item->id, id) == 0 && !x->found && holds(h, x->item))
    add_found(b, x, seq, h->lease);
}

/* Those of a run of a lease's messages that are wanted. */
static int take_run(msg_local_session *s, struct batch *b, const struct held *h, int64_t first,
                    int64_t last, size_t *next, msg_err *err) {
  static const char sql[] = "SELECT m.seq, m.id FROM @.msg_store_message AS m NOT INDEXED"
                            " WHERE m.seq BETWEEN ?1 AND ?2 AND m.queue = ?3" INDEPENDENT;
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql, &stmt, err, "iit", first, last, s->queue);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    msg_oid id;
    if (msg_oid_parse((const char *)sqlite3_column_text(stmt, 1), &id))
      take_row(b, h, sqlite3_column_int64(stmt, 0), &id, next);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* What is wanted of a lease's messages from `first` on, wherever they are. */
static int take_scattered(msg_local_session *s, struct batch *b, const struct held *h,
                          int64_t first, size_t *next, msg_err *err) {
  static const char sql[] = "SELECT seq FROM @.msg_store_claim WHERE lease = ?1"
                            " AND seq BETWEEN ?2 AND ?3 ORDER BY seq LIMIT ?4";
  sqlite3_stmt *stmt = NULL;
  msg_local_seqs of_lease = {0};
  int rc = msg_local_bound(s, sql, &stmt, err, "iiii", h->lease, first, h->last,
                           (int64_t)(2 * b->wanted_n));
  if (rc == MSG_OK)
    rc = msg_local_seqs_read(s, stmt, &of_lease, err);
  for (size_t i = 0, n; rc == MSG_OK && i < of_lease.n; i += n) {
    n = msg_local_seqs_run(&of_lease.at[i], of_lease.n - i);
    rc = take_run(s, b, h, of_lease.at[i], of_lease.at[i + n - 1], next, err);
  }
  msg_free(of_lease.at);
  return rc;
}

/* What else is wanted of the lease of the last one found, of what follows in it. */
static int find_rest(msg_local_session *s, const struct settling *w, struct batch *b,
                     msg_err *err) {
  const struct found *found = &b->at[b->n - 1];
  int64_t first = found->seq + 1, last = found->seq + (int64_t)(2 * b->wanted_n);
  size_t before = b->n, next = 0;
  struct held held;
  int rc = look_at_lease(s, w, found->lease, &held, err);
  last = last < held.last ? last : held.last;
  if (rc == MSG_OK && !held.whole)
    rc = take_scattered(s, b, &held, first, &next, err);
  else if (rc == MSG_OK && first <= last)
    rc = take_run(s, b, &held, first, last, &next, err);
  b->alone = b->n == before;
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* Finds the rows that may be settled: by id, and those of the same lease with it. */
static int find_rows(msg_local_session *s, const struct settling *w, struct batch *b,
                     msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < b->wanted_n; i++) {
    if (b->wanted[i].found)
      continue;
    rc = find_one(s, w, b, &b->wanted[i], err);
    if (rc == MSG_OK && !b->alone && i + 1 < b->wanted_n)
      rc = find_rest(s, w, b, err);
    else if (rc == MSG_NOTFOUND)
      rc = MSG_OK;
  }
  return rc;
}

/* Every number from one to another is one of theirs. */
static int drop_run(msg_local_session *s, msg_local_seqs *run, msg_err *err) {
  static const char sql_one[] = "DELETE FROM @.msg_store_claim WHERE seq = ?1";
  static const char sql_run[] = "DELETE FROM @.msg_store_claim WHERE seq BETWEEN ?1 AND ?2";
  int rc = msg_local_count_acked(s, run->at[0], run->at[run->n - 1], err);
  if (rc == MSG_OK)
    rc = msg_local_seqs_delete(s, run, err);
  if (rc != MSG_OK)
    return rc;
  return run->n == 1 ? msg_local_exec(s, sql_one, NULL, err, "i", run->at[0])
                     : msg_local_exec(s, sql_run, NULL, err, "ii", run->at[0], run->at[run->n - 1]);
}

/* Where its messages follow each other, a lease is left once. */
static int leave_leases(msg_local_session *s, const struct batch *b, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0, n; rc == MSG_OK && i < b->n; i += n) {
    for (n = 1; i + n < b->n && b->at[i + n].lease == b->at[i].lease;)
      n++;
    rc = msg_local_lease_left(s, b->at[i].lease, (int64_t)n, err);
  }
  return rc;
}

static int record_rows(msg_local_session *s, const struct settling *w, const struct batch *b,
                       msg_err *err) {
  if (b->n == 0 || !msg_policies_keep_history(w->actor->policies))
    return MSG_OK;
  const msg_value **results = msg_alloc(b->n * sizeof(const msg_value *));
  if (!results)
    return msg_err_nomem(err);
  msg_local_ending ending = {MSG_OUTCOME_DONE, w->now_ms, .policies = w->actor->policies};
  int rc = MSG_OK;
  for (size_t i = 0, first = 0; rc == MSG_OK && i < b->n; i++) {
    results[i] = b->at[i].item->result;
    if (i + 1 < b->n && b->at[i + 1].seq == b->at[i].seq + 1)
      continue;
    ending.results = &results[first];
    rc = msg_local_runs_add(s, &ending, b->at[first].seq, b->at[i].seq, err);
    first = i + 1;
  }
  msg_free((void *)results);
  return rc;
}

static int drop_rows(msg_local_session *s, const struct batch *b, msg_err *err) {
  int64_t *seqs = b->n > 0 ? msg_alloc(b->n * sizeof *seqs) : NULL;
  int rc = MSG_OK;
  if (b->n == 0)
    return MSG_OK;
  if (!seqs)
    return msg_err_nomem(err);
  for (size_t i = 0; i < b->n; i++)
    seqs[i] = b->at[i].seq;
  for (size_t i = 0; rc == MSG_OK && i < b->n;) {
    msg_local_seqs run = {.at = &seqs[i], .n = msg_local_seqs_run(&seqs[i], b->n - i)};
    rc = drop_run(s, &run, err);
    i += run.n;
  }
  msg_free(seqs);
  return rc == MSG_OK ? leave_leases(s, b, err) : rc;
}

static int ack_found(msg_local_session *s, struct settling *w, struct batch *b, msg_err *err) {
  for (size_t i = 0; i < w->n; i++)
    b->wanted[i] = (struct wanted){.item = &w->items[i]};
  b->wanted_n = w->n;
  msg_sort(b->wanted, w->n, sizeof *b->wanted, by_id);
  int rc = find_rows(s, w, b, err);
  if (rc != MSG_OK || w->how->only_checks)
    return rc;
  msg_sort(b->at, b->n, sizeof *b->at, by_seq);
  rc = record_rows(s, w, b, err);
  return rc == MSG_OK ? drop_rows(s, b, err) : rc;
}

static int ack_batch(msg_local_session *s, struct settling *w, msg_err *err) {
  struct batch b = {.at = msg_alloc(w->n * sizeof *b.at),
                    .wanted = msg_alloc(w->n * sizeof *b.wanted)};
  int rc = b.at && b.wanted ? ack_found(s, w, &b, err) : msg_err_nomem(err);
  msg_free(b.at);
  msg_free(b.wanted);
  return rc;
}

/* ---- the verb ---- */

static int settle_work(msg_local_session *s, void *arg, msg_err *err) {
  struct settling *w = arg;
  int rc = MSG_OK;
  w->lease = w->extended = 0;
  for (size_t i = 0; i < w->n; i++)
    w->items[i].done = false;
  if ((w->how->verb == MSG_SETTLE_ACK || w->how->only_checks) && w->n > 0)
    rc = ack_batch(s, w, err);
  for (size_t i = 0; rc == MSG_OK && i < w->n; i++)
    if (!w->items[i].done)
      rc = settle_item(s, w, &w->items[i], err);
  return rc;
}

int msg_local_settle(msg_session *base, const msg_actor *actor, const msg_settle *how,
                     msg_settle_item *items, size_t n, msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  struct settling w = {
      .actor = actor, .how = how, .items = items, .n = n, .now_ms = msg_clock_now_ms()};
  bool backlog;
  int rc =
      msg_settle_may_be_late(how) ? MSG_OK : msg_local_sweep(s, w.now_ms, false, &backlog, err);
  if (rc != MSG_OK)
    return rc;
  bool frees_place = actor->policies && actor->policies->limits_claims;
  bool quiet = how->verb == MSG_SETTLE_EXTEND || (how->verb == MSG_SETTLE_ACK && !frees_place);
  return (quiet ? msg_local_quiet_write : msg_local_write)(s, WHAT[how->verb], true, settle_work,
                                                           &w, err);
}
