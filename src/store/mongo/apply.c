/* apply.c - what a transaction of the host did, as one MongoDB transaction; how it is undone. */
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "store/mongo/admin/edit_batch.h"
#include "store/mongo/admin/records.h"
#include "store/mongo/apply.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/catalog/settle_split.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/consumer/settle.h"
#include "store/mongo/lifecycle/compensation.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/java_claims.h"
#include "store/mongo/lifecycle/outbox_receipt.h"
#include "store/mongo/lifecycle/steps.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"
#include "store/mongo/producer/check.h"
#include "store/mongo/producer/producer.h"
#include "store/mongo/producer/publish.h"
#include "store/mongo/producer/put.h"
#include "store/mongo/producer/signals.h"

#define NOT_VALID 121  /* the server's DocumentValidationFailure */
#define MANY_PUTS 1000 /* with more, their number may be why time ran out */

/* --- applying ------------------------------------------------------------------------------ */

struct applying {
  const msg_actor *actor;
  msg_unit *unit;
  msg_fanout *jobs;
  msg_mongo_routes routes; /* of its puts */
  msg_mongo_split settled; /* The items of all its settlements, by collection. */
  bool has_edits;          /* The transaction also makes the edits. */
  msg_mongo_edited edited;
  msg_mongo_burial burial; /* This is for the cancelled sends. */
  bool worked;             /* the work was done: what fails then is the commit */
};

/* Gives a run to each id that a sender knows, although no job is stored under it. */
static int record_unstored(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                           msg_err *err) {
  msg_put *sends = bson_malloc((unit->cancelled_count + unit->put_count) * sizeof *sends);
  size_t n = 0;
  for (size_t i = 0; i < unit->cancelled_count; i++)
    sends[n++] = (msg_put){.message = unit->cancelled[i]};
  for (size_t i = 0; i < unit->put_count; i++) {
    const msg_put *put = &unit->puts[i];
    if (put->reports_drop && msg_oid_cmp(&put->id, &put->message->id) != 0)
      sends[n++] = *put;
  }
  const int rc = msg_mongo_runs_add_unstored(s, u, sends, n, err);
  bson_free(sends);
  return rc;
}

static int fail_sets(msg_mongo_session *s, msg_mongo_use *u, struct applying *a, msg_err *err) {
  int rc = MSG_OK;
  msg_mongo_burial_finish(s, u, &a->burial, false);
  for (size_t i = 0; rc == MSG_OK && s->queue->uses_sets && i < a->unit->cancelled_count; i++)
    rc = msg_mongo_burial_add(&a->burial, a->unit->cancelled[i], err);
  return rc == MSG_OK ? msg_mongo_burial_write(s, u, &a->burial, err) : rc;
}

static int work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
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
  if (receipt && u->attempt.session)
    rc = msg_mongo_outbox_receipt_write(s, u, receipt, err);
  if (rc == MSG_OK && a->unit->step_count > 0)
    rc = msg_mongo_steps_add(s, u, a->unit, err);
  if (rc == MSG_OK)
    rc = msg_mongo_settle_unit(s, u, a->unit, &a->settled, err);
  if (rc == MSG_OK)
    rc = msg_mongo_records_change(s, u, a->unit->changes, a->unit->change_count, false, err);
  if (rc == MSG_OK && a->has_edits)
    rc = msg_mongo_edit_within(s, u, a->unit, &a->edited, err);
  if (rc == MSG_OK && p.n > 0)
    rc = msg_mongo_put_work(s, u, &p, err);
  if (rc == MSG_OK)
    rc = msg_mongo_signals_add(s, u, a->unit, err);
  if (rc == MSG_OK)
    rc = record_unstored(s, u, a->unit, err);
  if (rc == MSG_OK)
    rc = fail_sets(s, u, a, err);
  if (rc == MSG_OK && receipt && !u->attempt.session)
    rc = msg_mongo_outbox_receipt_write(s, u, receipt, err);
  a->worked = a->worked || rc == MSG_OK; /* An earlier run may have committed. */
  /* A link that has dropped during this upload may do so again, so the caller sends less. */
  if (rc != MSG_OK && a->unit->is_divisible && u->attempt.session &&
      mongoc_client_session_get_dirty(u->attempt.session))
    u->attempt.again = false;
  return rc;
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

static int probe_records(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  char name[MSG_OID_HEX + 1];
  msg_oid unique = msg_oid_new();
  (void)arg;
  msg_oid_hex(&unique, name);
  const msg_change probe[] = {{"probe", name, "", NULL}, {"probe", name, NULL, NULL}};
  return msg_mongo_records_change(s, u, probe, 2, false, err);
}

/* Makes the edits of a delivery, and finds where everything else is and goes. */
static int prepare(msg_mongo_session *s, msg_mongo_use *u, struct applying *a, msg_err *err) {
  const msg_unit *unit = a->unit;
  int rc = unit->edit_count > 0 ? msg_mongo_migrate_leases(s, u, err) : MSG_OK;
  if (rc == MSG_OK && unit->edit_count > 0 && unit->receipt)
    rc = msg_mongo_edit_in_parts(s, u, unit, err);
  bool fails_sets = false;
  for (size_t i = 0; i < unit->cancelled_count; i++)
    fails_sets = fails_sets || unit->cancelled[i]->part_of;
  if (rc == MSG_OK && fails_sets)
    rc = msg_mongo_sets_detect(s, u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_routes_of(s, unit->puts, unit->put_count, &a->routes, err);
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
  return rc == MSG_OK ? msg_mongo_split_unit(s, u, unit, &a->settled, err) : rc;
}

/* Estimates the upload of all writes but the sends, which msg_mongo_routes_ready adds. */
static void expect_upload(const msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit) {
  enum { STATEMENT_BYTES = 1000 };
  bool has_runs = false;
  size_t bytes = (unit->step_count + unit->signal_count + unit->change_count) * STATEMENT_BYTES;
  for (size_t i = 0; i < unit->step_count; i++)
    bytes += unit->steps[i].result.n;
  for (size_t i = 0; i < unit->signal_count; i++)
    bytes += unit->signals[i].step.result.n;
  for (size_t i = 0; i < unit->settle_count; i++) {
    const struct msg_unit_settle *settle = &unit->settles[i];
    for (size_t k = 0; k < settle->n; k++) {
      bytes += STATEMENT_BYTES + (settle->items[k].result ? settle->items[k].result->n : 0);
      has_runs = has_runs || settle->items[k].keep_ms > 0;
    }
  }
  u->upload_bytes += bytes;
  if (has_runs)
    msg_mongo_runs_expect(s, u);
}

static size_t count_other_writes(const msg_unit *unit) {
  return unit->step_count + unit->settle_count + unit->change_count + unit->put_count +
         unit->signal_count + unit->cancelled_count;
}

static int write_unit(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                      msg_fanout *jobs, msg_err *err) {
  const bool only_edits = unit->edit_count > 0 && count_other_writes(unit) == 0;
  const bool edits_directly = unit->edit_count > 0 && !unit->receipt;
  struct applying a = {.actor = actor,
                       .unit = unit,
                       .jobs = jobs,
                       .has_edits = edits_directly && !only_edits && s->store->replicated &&
                                    unit->edit_count <= MSG_ATOMIC_EDITS_MAX};
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, "commit", &u, err);
  if (rc != MSG_OK)
    return rc;
  expect_upload(s, &u, unit);
  u.delivers = unit->receipt != NULL;
  u.timeout.shared_progress_ms = unit->progress_ms;
  rc = prepare(s, &u, &a, err);
  msg_mongo_java_claims_acknowledging(s, unit, true);
  if (rc == MSG_OK) {
    rc = only_edits ? msg_mongo_alone(s, &u, work, &a, err) /* At most a receipt is left. */
                    : msg_mongo_transact(s, &u, "commit", work, &a, err);
    unit->reached = rc != MSG_OK && (a.worked || !s->store->replicated);
    unit->contended = msg_mongo_is_conflict(rc, err);
  }
  if (rc == MSG_OK) {
    msg_mongo_compensations_forget(s, unit);
    msg_mongo_put_follow_up(s, &u, &a.routes, unit->puts, unit->put_count);
    msg_mongo_settle_follow_up(s, &u, unit, &a.settled);
    msg_mongo_note_applied(s, unit);
  }
  msg_mongo_java_claims_acknowledging(s, unit, false);
  msg_mongo_burial_finish(s, &u, &a.burial, rc == MSG_OK);
  msg_mongo_edit_finish(s, &u, &a.edited, rc == MSG_OK);
  if (rc == MSG_OK && edits_directly && !a.has_edits) {
    rc = msg_mongo_edit_in_parts(s, &u, unit, err);
    unit->reached = rc != MSG_OK;
  }
  msg_mongo_split_clear(&a.settled);
  msg_mongo_routes_clear(&a.routes);
  msg_mongo_give(&u);
  return rc;
}

static int apply_now(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  unit->reached = false;
  if (!unit->receipt && count_other_writes(unit) + unit->edit_count == 1 && unit->put_count == 1 &&
      msg_mongo_is_plain(unit->puts[0].message))
    return put_alone(s, actor, unit, err);
  int rc = msg_mongo_compensate_before(s, unit, err);
  return rc == MSG_OK ? msg_mongo_publish(s, actor, unit, write_unit, err) : rc;
}

int msg_mongo_apply(msg_session *base, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  int rc = apply_now(s, actor, unit, err);
  if (rc == MSG_BACKEND && unit->receipt && err && err->native == NOT_VALID)
    rc = err->rc = MSG_INVALID;
  if (rc == MSG_BACKEND && unit->receipt && err && err->native == MSG_MONGO_CACHE_FULL)
    err->retry = true; /* A batch is far smaller than the cache, so other work has filled it. */
  if (rc == MSG_UNAVAILABLE && unit->put_count > MANY_PUTS && !unit->receipt && err) {
    bool retry = err->retry;
    msg_err_native(err, rc, err->domain, err->native,
                   "%s; if the server is up, send fewer messages at once", err->text);
    err->retry = retry;
  }
  if (rc == MSG_OK)
    msg_mongo_note_puts_due(s, unit->puts, unit->put_count);
  return rc;
}

/* --- record changes outside a transaction --------------------------------------------------- */

static int restore_records(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const msg_unit *unit = arg;
  return msg_mongo_records_change(s, u, unit->changes, unit->change_count, true, err);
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
  if (rc == MSG_OK)
    rc = msg_mongo_check_grouped_events(s, unit, err);
  if (rc == MSG_OK && unit->signal_count > 0 && !s->queue->writes_signals) {
    rc = run_alone(s, msg_mongo_steps_create, NULL, err);
    s->queue->writes_signals = rc == MSG_OK;
  }
  if (rc != MSG_OK)
    return rc;
  msg_mongo_compensations_forget(s, unit);
  bool changes = unit->change_count > 0;
  for (size_t i = 0; !changes && i < unit->put_count; i++)
    changes = unit->puts[i].message->part_of != NULL; /* The relay keeps holds in records. */
  if (!changes || s->queue->changes_records)
    return rc;
  rc = run_alone(s, probe_records, NULL, err);
  s->queue->changes_records = rc == MSG_OK;
  return rc;
}
