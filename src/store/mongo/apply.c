/* apply.c - what a transaction of the host did, as one MongoDB transaction; how it is undone. */
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/admin/records.h"
#include "store/mongo/apply.h"
#include "store/mongo/catalog/settle_split.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/consumer/settle.h"
#include "store/mongo/lifecycle/compensation.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/lease.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/mongo/lifecycle/sets.h"
#include "store/mongo/lifecycle/signals.h"
#include "store/mongo/lifecycle/steps.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"
#include "store/mongo/producer/check.h"
#include "store/mongo/producer/outbox_receipt.h"
#include "store/mongo/producer/producer.h"
#include "store/mongo/producer/publish.h"
#include "store/mongo/producer/put.h"
#include "store/mongo/producer/put_keys.h"

#define RECLAIM_MS 10000 /* the lease under which a late ack is applied */
#define NOT_VALID  121   /* the server's DocumentValidationFailure */
#define CACHE_FULL 388   /* the server's TransactionTooLargeForCache */
#define MANY_PUTS  1000  /* with more, their number may be why time ran out */

/* --- applying ------------------------------------------------------------------------------ */

struct applying {
  const msg_actor *actor; /* of the settle that is being applied */
  msg_unit *unit;
  msg_fanout *jobs;
  msg_mongo_routes routes;      /* of its puts */
  msg_mongo_split *splits;      /* of each of its settles */
  char nobody[MSG_OID_HEX + 1]; /* a mark that no document bears */
  bool worked;                  /* the work was done: what fails then is the commit */
};

static int not_theirs(const struct msg_unit_settle *settle, const msg_mongo_part *part,
                      const msg_mongo_parts *parts, int64_t matched, msg_err *err) {
  char hex[MSG_OID_HEX + 1];
  (void)settle;
  msg_oid_hex(&parts->ids[part->first], hex);
  return msg_err_set(
      err, MSG_LOCKED,
      "commit: %lld of %zu claims of token '%s', such as message %s, have ended "
      "since they were settled in this transaction: claim again, with a longer lease",
      (long long)((int64_t)part->n - matched), part->n, part->token, hex);
}

/* What is acked or rejected bears its token as mark, by which it can be undone. */
static const char *mark_of(const struct applying *a, const msg_settle *how, const char *token) {
  return how->verb == MSG_SETTLE_ACK || how->verb == MSG_SETTLE_REJECT ? token : a->nobody;
}

static int update_part(msg_mongo_txn *t, const struct applying *a,
                       const struct msg_unit_settle *settle, const msg_mongo_parts *parts,
                       const msg_mongo_part *part, int64_t *matched, msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  int64_t n = 0;
  const char *mark = mark_of(a, &settle->how, part->token);
  bson_t *change = msg_mongo_change_of(&settle->how, mark, a->actor);
  msg_mongo_append_theirs(&filter, parts, part, a->actor->node, settle->how.verb);
  if (settle->how.verb == MSG_SETTLE_FREE && a->unit->receipt) /* It spares a later claim. */
    BSON_APPEND_UTF8(&filter, "sq.token", part->token);
  msg_mongo_ending ending = msg_mongo_ending_of(parts, part, &settle->how);
  ending.what = "commit";
  ending.filter = &filter;
  ending.change = change;
  ending.mark = mark;
  int rc = msg_mongo_end(t, &ending, &n, err);
  bson_destroy(change);
  bson_destroy(&filter);
  *matched += n;
  return rc;
}

/* What a Java node held is freed with its lock; one that is done meanwhile needs it no more. */
static int free_locks(msg_mongo_txn *t, const msg_mongo_parts *parts, const msg_mongo_part *part,
                      msg_err *err) {
  const msg_mongo_ids ids = {.at = parts->ids + part->first, .n = part->n};
  msg_mongo_ids freed = {0};
  int rc = msg_mongo_locks_free(t, "commit", &ids, &freed, err);
  msg_mongo_ids_clear(&freed);
  return rc;
}

/* The host has committed the work, so an ack from the outbox holds even after its lease has ended.
 * This takes the jobs back under their old token, whoever has them now. A message that was sent
 * later than they were merely reuses an id, and is left alone. The time of the ack cannot tell
 * that, because a sender's clock may be ahead. */
static int reclaim(msg_mongo_txn *t, const struct applying *a, const struct msg_unit_settle *settle,
                   const msg_mongo_parts *parts, const msg_mongo_part *part, msg_err *err) {
  int64_t later_ms = msg_clock_add(settle->last_sent_ms, 1); /* A stored time may be a double. */
  bson_t *filter =
      BCON_NEW("exclusive", BCON_BOOL(true), "sq.state", "{", "$ne", "done", "}", "$or", "[", "{",
               "sq.sent", "{", "$lt", BCON_INT64(later_ms), "}", "}", "{", "sq.sent", BCON_NULL,
               "timestamp", "{", "$lt", BCON_INT64(later_ms), "}", "}", "]");
  bson_t *change =
      msg_mongo_change_claim(a->actor->node, part->token, RECLAIM_MS, settle->max_attempts, true);
  bool plain = false;
  msg_mongo_append_ids(filter, "_id", "$in", parts->ids + part->first, part->n);
  int rc = msg_mongo_leases_break(t, "relay", filter, &plain, NULL, NULL, err);
  if (rc == MSG_OK)
    rc = msg_mongo_txn_update(t, t->s->names.messages, "relay", filter, change, NULL, err);
  bson_destroy(change);
  bson_destroy(filter);
  return rc;
}

static int settle_part(msg_mongo_txn *t, struct applying *a, const struct msg_unit_settle *settle,
                       const msg_mongo_parts *parts, const msg_mongo_part *part, msg_err *err) {
  bson_t leased = BSON_INITIALIZER;
  int64_t matched = 0;
  bool plain = false;
  if (!part->token[0])
    return free_locks(t, parts, part, err);
  int rc = update_part(t, a, settle, parts, part, &matched, err);
  msg_mongo_append_held(&leased, parts, part, a->actor->node, settle->how.verb);
  if (rc == MSG_OK && matched < (int64_t)part->n)
    rc = msg_mongo_leases_break(t, "commit", &leased, &plain, NULL, NULL, err);
  bson_destroy(&leased);
  if (rc == MSG_OK && plain)
    rc = update_part(t, a, settle, parts, part, &matched, err);
  if (rc != MSG_OK || matched >= (int64_t)part->n)
    return rc;
  if (!a->unit->receipt)
    return not_theirs(settle, part, parts, matched, err);
  if (settle->how.verb == MSG_SETTLE_ACK &&
      (rc = reclaim(t, a, settle, parts, part, err)) == MSG_OK)
    rc = update_part(t, a, settle, parts, part, &matched, err);
  return rc;
}

static int settle_piece(msg_mongo_txn *t, struct applying *a, const struct msg_unit_settle *settle,
                        msg_mongo_piece *piece, msg_err *err) {
  msg_mongo_session at = msg_mongo_session_at(t->s, piece->place), *s = t->s;
  msg_mongo_parts parts = {0};
  t->s = &at;
  int rc = msg_mongo_parts_of(piece->items, piece->n, &parts, err);
  for (size_t i = 0; rc == MSG_OK && i < parts.n; i++)
    rc = settle_part(t, a, settle, &parts, &parts.at[i], err);
  msg_mongo_parts_clear(&parts);
  t->s = s;
  return rc;
}

static int settle_all(msg_mongo_txn *t, struct applying *a, size_t number, msg_err *err) {
  const struct msg_unit_settle *settle = &a->unit->settles[number];
  const msg_mongo_split *split = &a->splits[number];
  const msg_actor *committer = a->actor;
  msg_settings settings = *committer->settings;
  settings.max_attempts = settle->max_attempts;
  a->actor = &(msg_actor){settle->node, committer->process, &settings, NULL};
  size_t found = 0;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < split->n; i++) {
    rc = settle_piece(t, a, settle, &split->at[i], err);
    found += split->at[i].n;
  }
  a->actor = committer;
  if (rc == MSG_OK && found < settle->n && !a->unit->receipt && settle->how.verb != MSG_SETTLE_FREE)
    rc = msg_err_set(err, MSG_LOCKED,
                     "commit: %zu of %zu messages that were settled in this transaction are gone",
                     settle->n - found, settle->n);
  return rc;
}

static const msg_put *find_put(const msg_unit *unit, const msg_oid *id) {
  for (size_t i = 0; i < unit->put_count; i++)
    if (msg_oid_cmp(&unit->puts[i].message->id, id) == 0)
      return &unit->puts[i];
  return NULL;
}

/* Another sender may have stored the key of a job that was sent together with its signal. That
 * send was then dropped as a duplicate, so the signal goes to the job that it repeats. */
static int signal_one(msg_mongo_txn *t, const msg_unit *unit, msg_signal signal, msg_err *err) {
  bool has_job = false;
  int rc = msg_mongo_signal_add(t, &signal, &has_job, err);
  if (rc != MSG_OK || has_job || signal.step.sent_ms != 0 || !signal.job->key)
    return rc;

  const msg_put *own = find_put(unit, &signal.step.id);
  msg_put send = own ? *own : (msg_put){.message = signal.job};
  int64_t before_ms = MSG_NEVER;
  /* If an earlier unit had the send, a job that is newer than the commit may be its successor. */
  if (!own && signal.committed_ms > 0) {
    before_ms = signal.committed_ms + msg_mongo_clock_offset_ms(t->s->store);
    rc = msg_mongo_key_find(t, &send, err);
  }
  if (rc != MSG_OK || !send.existed)
    return rc;
  const msg_put *other = find_put(unit, &send.id);
  if (other && (!own || other > own))
    return MSG_OK; /* A later send has replaced or followed the signal's job. */
  signal.step.id = send.id;
  signal.job = other ? other->message : signal.job;
  return msg_mongo_signal_redirect(t, &signal, before_ms, err);
}

static int signal_all(msg_mongo_txn *t, const msg_unit *unit, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->signal_count; i++) {
    rc = signal_one(t, unit, unit->signals[i], err);
  }
  return rc;
}

static int work(msg_mongo_txn *t, void *arg, msg_err *err) {
  struct applying *a = arg;
  msg_mongo_putting p = {.actor = a->actor,
                         .items = a->unit->puts,
                         .n = a->unit->put_count,
                         .routes = &a->routes,
                         .stamp = true,
                         .jobs = a->jobs};
  int rc = MSG_OK;
  /* In a transaction the receipt goes first, to stop a replay early. Without one it goes last, so
   * that an interruption repeats the batch instead of losing it. */
  const msg_receipt *receipt = a->unit->receipt;
  if (receipt && t->session)
    rc = msg_mongo_outbox_receipt_write(t, receipt, err);
  if (rc == MSG_OK && a->unit->step_count > 0)
    rc = msg_mongo_steps_add(t, a->unit, err);
  for (size_t i = 0; rc == MSG_OK && i < a->unit->settle_count; i++)
    rc = settle_all(t, a, i, err);
  if (rc == MSG_OK)
    rc = msg_mongo_records_change(t, a->unit->changes, a->unit->change_count, false, err);
  if (rc == MSG_OK && p.n > 0)
    rc = msg_mongo_put_work(t, &p, err);
  if (rc == MSG_OK)
    rc = signal_all(t, a->unit, err);
  if (rc == MSG_OK && receipt && !t->session)
    rc = msg_mongo_outbox_receipt_write(t, receipt, err);
  a->worked = a->worked || rc == MSG_OK; /* An earlier run may have committed. */
  return rc;
}

/* --- groups and sets ----------------------------------------------------------------------- */

/* The next of a group is called when its head is done, and a first one that came while it went. The
 * sweeper does it too, and decides about sets: no failure is worth telling. */
static void follow_up(msg_mongo_session *s, msg_mongo_use *u, const struct applying *a) {
  msg_mongo_put_groups(s, u, &a->routes);
  msg_mongo_sets_after_put(s, u, a->unit->puts, a->unit->put_count);
  for (size_t i = 0; i < a->unit->settle_count; i++) {
    for (size_t k = 0; k < a->splits[i].n; k++) {
      const msg_mongo_piece *piece = &a->splits[i].at[k];
      msg_mongo_session at = msg_mongo_session_at(s, piece->place);
      msg_mongo_ids ids = {0};
      for (size_t n = 0; n < piece->n; n++)
        msg_mongo_ids_add(&ids, &piece->items[n].id);
      if (msg_mongo_is_grouped(&at))
        msg_mongo_groups_after(&at, u, ids.at, ids.n, NULL);
      msg_mongo_sets_after_ending(&at, u, ids.at, ids.n);
      msg_mongo_ids_clear(&ids);
    }
  }
}

/* One message alone needs no transaction. */
static int put_alone(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  msg_message now = msg_mongo_stamped(unit->puts[0].message, msg_clock_now_ms());
  msg_put one = {.message = &now};
  int rc = msg_mongo_put(&s->base, actor, &one, 1, err);
  unit->puts[0].existed = one.existed;
  unit->reached = rc == MSG_UNAVAILABLE;
  return rc;
}

static int probe_records(msg_mongo_txn *t, void *arg, msg_err *err) {
  char name[MSG_OID_HEX + 1];
  msg_oid unique = msg_oid_new();
  (void)arg;
  msg_oid_hex(&unique, name);
  const msg_change probe[] = {{"probe", name, "", NULL}, {"probe", name, NULL, NULL}};
  return msg_mongo_records_change(t, probe, 2, false, err);
}

/* Where everything is and goes, before the transaction. */
static int prepare(msg_mongo_session *s, msg_mongo_use *u, struct applying *a, msg_err *err) {
  const msg_unit *unit = a->unit;
  int rc = msg_mongo_routes_of(s, unit->puts, unit->put_count, &a->routes, err);
  if (rc == MSG_OK)
    rc = msg_mongo_routes_add_jobs(s, a->jobs, &a->routes, err);
  if (rc == MSG_OK)
    rc = msg_mongo_routes_ready(s, u, &a->routes, err);
  if (rc == MSG_OK && unit->receipt && !s->store->replicated)
    rc = msg_mongo_skip_existing(s, u, &a->routes, err);
  /* A transaction that spans shards cannot create the collection for the holds of an offline
   * commit, which msg_mongo_check_unit has not seen. */
  bool writes_records = false;
  for (size_t i = 0; i < unit->change_count; i++)
    writes_records = writes_records || unit->changes[i].body;
  if (rc == MSG_OK && unit->receipt && s->store->sharded && writes_records)
    rc = msg_mongo_alone(s, u, probe_records, NULL, err);
  if (rc == MSG_OK && s->store->sharded && unit->step_count + unit->signal_count > 0)
    rc = msg_mongo_alone(s, u, msg_mongo_steps_create, NULL, err);
  if (rc == MSG_OK && !(a->splits = msg_zalloc((unit->settle_count + 1) * sizeof *a->splits)))
    rc = msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && i < unit->settle_count; i++)
    rc = msg_mongo_split_of(s, u, unit->settles[i].items, unit->settles[i].n, &a->splits[i], err);
  return rc;
}

static void applying_clear(struct applying *a) {
  for (size_t i = 0; a->splits && i < a->unit->settle_count; i++)
    msg_mongo_split_clear(&a->splits[i]);
  msg_free(a->splits);
  msg_mongo_routes_clear(&a->routes);
}

static int write_unit(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                      msg_fanout *jobs, msg_err *err) {
  struct applying a = {.actor = actor, .unit = unit, .jobs = jobs};
  msg_oid nobody = msg_oid_new();
  msg_mongo_use u;
  msg_oid_hex(&nobody, a.nobody);
  int rc = msg_mongo_take_bounded(s, "commit", &u, err);
  if (rc != MSG_OK)
    return rc;
  u.delivers = unit->receipt != NULL;
  u.timeout.shared_progress_ms = unit->progress_ms;
  rc = prepare(s, &u, &a, err);
  if (rc == MSG_OK) {
    rc = msg_mongo_transact(s, &u, "commit", work, &a, err);
    unit->reached = rc != MSG_OK && (a.worked || !s->store->replicated);
    unit->contended = msg_mongo_is_conflict(rc, err);
  }
  if (rc == MSG_OK) {
    msg_mongo_compensations_forget(s, unit);
    follow_up(s, &u, &a);
    msg_mongo_note_applied(s, unit);
  }
  applying_clear(&a);
  msg_mongo_give(&u);
  return rc;
}

static int apply_now(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  unit->reached = false;
  if (!unit->receipt && unit->step_count + unit->settle_count + unit->change_count == 0 &&
      unit->signal_count == 0 && unit->put_count == 1 && msg_mongo_is_plain(unit->puts[0].message))
    return put_alone(s, actor, unit, err);
  int rc = msg_mongo_compensate_before(s, unit, err);
  return rc == MSG_OK ? msg_mongo_publish(s, actor, unit, write_unit, err) : rc;
}

int msg_mongo_apply(msg_session *base, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  int rc = apply_now(s, actor, unit, err);
  if (rc == MSG_BACKEND && unit->receipt && err && err->native == NOT_VALID)
    rc = err->rc = MSG_INVALID;
  if (rc == MSG_BACKEND && unit->receipt && err && err->native == CACHE_FULL)
    err->retry = true; /* A batch is far smaller than the cache, so other work has filled it. */
  if (rc == MSG_UNAVAILABLE && unit->put_count > MANY_PUTS && !unit->receipt && err) {
    bool retry = err->retry;
    msg_err_native(err, rc, err->domain, err->native,
                   "%s; if the server is up, send fewer messages at once", err->text);
    err->retry = retry;
  }
  if (rc == MSG_OK)
    msg_mongo_note_puts_due(s, unit->puts, unit->put_count);
  for (size_t i = 0; rc == MSG_OK && i < unit->settle_count; i++)
    msg_mongo_note_settle_due(s, &unit->settles[i].how);
  return rc;
}

/* --- record changes outside a transaction --------------------------------------------------- */

static int restore_records(msg_mongo_txn *t, void *arg, msg_err *err) {
  const msg_unit *unit = arg;
  return msg_mongo_records_change(t, unit->changes, unit->change_count, true, err);
}

static int run_alone(msg_mongo_session *s, msg_mongo_work run, void *arg, msg_err *err) {
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, "commit", &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_alone(s, &u, run, arg, err);
  msg_mongo_give(&u);
  return rc;
}

int msg_mongo_undo(msg_session *base, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  (void)actor;
  int rc = msg_mongo_compensate_unit((msg_mongo_session *)base, unit, err);
  if (rc == MSG_OK && unit->step_count > 0)
    rc = run_alone((msg_mongo_session *)base, msg_mongo_steps_undo, unit, err);
  if (rc != MSG_OK || unit->change_count == 0)
    return rc;
  return run_alone((msg_mongo_session *)base, restore_records, unit, err);
}

/* A change that the user may not make would stay in the outbox and block every job behind it.
 * Writing and removing a record proves the rights. It also creates the collection, which a
 * transaction that spans shards could not do. */
int msg_mongo_check_unit(msg_session *base, const msg_unit *unit, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  int rc = msg_mongo_check(base, unit, err);
  if (rc == MSG_OK && unit->signal_count > 0 && !s->writes_signals) {
    rc = run_alone(s, msg_mongo_steps_create, NULL, err);
    s->writes_signals = rc == MSG_OK;
  }
  if (rc != MSG_OK)
    return rc;
  msg_mongo_compensations_forget(s, unit);
  bool changes = unit->change_count > 0;
  for (size_t i = 0; !changes && i < unit->put_count; i++)
    changes = unit->puts[i].message->part_of != NULL; /* The relay keeps holds in records. */
  if (!changes || s->changes_records)
    return rc;
  rc = run_alone(s, probe_records, NULL, err);
  s->changes_records = rc == MSG_OK;
  return rc;
}
