/* commit_direct.c - the commit of writes that bypass the outbox, and its reversal. */
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/edits.h"
#include "engine/outbox/files.h"
#include "engine/outbox/steps.h"
#include "engine/outbox/writes.h"
#include "engine/write/commit_plan.h"
#include "engine/write/edit.h"
#include "engine/write/take_back.h"

static int add_edits(const msg_channel *channel, msg_unit_builder *out, msg_err *err) {
  msg_write **edits;
  size_t n;
  int rc = msg_channel_order_edits(channel, &edits, &n, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_unit_builder_add(out, &edits[i]->record, err);
  msg_free(edits);
  return rc;
}

static int compare_tokens(const void *a, const void *b) {
  return strcmp(((const msg_settle_item *)a)->token, ((const msg_settle_item *)b)->token);
}

static void mark_applied(const msg_channel *channel, size_t from, bool applied) {
  msg_buffer *buffer = &channel->txn->buffer;
  if (buffer->resolved > from)
    buffer->resolved = from;
  for (size_t i = from; i < buffer->n; i++)
    if (msg_write_belongs(buffer->at[i], channel->store, !applied))
      buffer->at[i]->applied = applied;
}

/* The builder has all unapplied writes except the edits, which this adds. */
static int apply(msg_channel *channel, msg_unit_builder *builder, msg_err *err) {
  msg_unit *unit = &builder->unit;
  msg_use use;
  int rc = add_edits(channel, builder, err);
  if (rc != MSG_OK || (rc = msg_channel_check_steps(channel, unit, err)) != MSG_OK ||
      (rc = msg_use_begin(&use, channel->node, err)) != MSG_OK)
    return rc;
  rc = MSG_STORE(&use, channel->session, transaction.apply, &use.actor, unit, err);
  msg_use_end(&use);
  if (rc == MSG_OK)
    msg_deliver_put(channel->store, unit);
  if (unit->edit_count > 0)
    msg_deliver_doubt(channel->store);
  if (rc == MSG_OK || unit->reached)
    mark_applied(channel, 0, true);
  /* A server without transactions also keeps a part of what it refuses, but leaves no doubt. */
  channel->txn->in_doubt =
      rc != MSG_OK && unit->reached && msg_store_has(channel->store, MSG_CAP_WHOLE);
  return rc;
}

static bool ends_job(const msg_txn *txn) {
  for (size_t i = 0; i < txn->buffer.n; i++)
    if (msg_record_ends_job(&txn->buffer.at[i]->record))
      return true;
  return false;
}

static bool has_removed(const msg_channel *channel) {
  const msg_buffer *buffer = &channel->txn->buffer;
  for (size_t i = 0; i < buffer->n; i++)
    if (msg_write_belongs(buffer->at[i], channel->store, true) &&
        buffer->at[i]->record.edit.removes)
      return true;
  return false;
}

/* Takes back the queue's applied writes from index `from` on. */
static int undo(msg_channel *channel, size_t from, msg_err *err) {
  const msg_txn *txn = channel->txn;
  msg_unit_builder builder = {.unit.reached = txn->in_doubt};
  msg_unit *unit = &builder.unit;
  msg_use use;
  int rc = msg_commit_build_unit(channel, from, true, &builder, err);
  if (rc != MSG_OK || (rc = msg_use_begin(&use, channel->node, err)) != MSG_OK)
    goto done;
  if (has_removed(channel)) /* The sends may be all that is left of the removed jobs. */
    unit->put_count = 0;
  /* The store undoes each run of items with the same token by one set of writes. */
  for (size_t i = 0; i < unit->settle_count; i++)
    qsort(unit->settles[i].items, unit->settles[i].n, sizeof(msg_settle_item), compare_tokens);
  rc = msg_take_back(&use, channel->session, unit, txn->in_doubt && !ends_job(txn), err);
  msg_use_end(&use);
done:
  mark_applied(channel, from, false);
  msg_unit_builder_clear(&builder);
  return rc;
}

/* After the store has found a lease ended, takes back the lapsed claims and sends again. */
static int retry_lapsed(msg_channel *channel, msg_unit_builder *builder, msg_err *err) {
  msg_unit_builder_clear(builder); /* The failed attempt has written its results into the unit. */
  int rc = msg_commit_build_unit(channel, 0, false, builder, err);
  if (rc == MSG_OK && builder->unit.settle_count == 0)
    rc = MSG_LOCKED;
  if (rc == MSG_OK)
    rc = msg_channel_check_leases(channel, builder->unit.settles, builder->unit.settle_count, err);
  return rc == MSG_OK ? apply(channel, builder, err) : rc;
}

static int send_directly(const msg_commit_plan *p, msg_err *err) {
  msg_unit_builder builder = {0};
  const msg_operation write = {
      .kind = MSG_OPERATION_WRITE, .unit = &builder.unit, .settles_member = p->settles_member};
  int rc = msg_health_check(p->channel->session, err);
  if (rc == MSG_OK)
    rc = msg_health_connect(p->channel->store, p->channel->session, err);
  if (rc == MSG_OK && (rc = msg_commit_build_unit(p->channel, 0, false, &builder, err)) == MSG_OK)
    rc = msg_barrier_wait(p->channel, NULL, write, err);
  if (rc == MSG_OK && p->lone_edit) {
    msg_unit_builder_clear(&builder);
    if ((rc = msg_edit_commit(p->channel, p->lone_edit, err)) == MSG_OK)
      mark_applied(p->channel, 0, true);
    return rc; /* Nothing was written on MSG_BUSY, so the host may retry the commit. */
  }
  if (rc == MSG_OK && p->checks_edits)
    rc = msg_channel_check_edits(p->channel, err);
  if (rc == MSG_OK && (rc = apply(p->channel, &builder, err)) == MSG_LOCKED)
    rc = retry_lapsed(p->channel, &builder, err);
  msg_unit_builder_clear(&builder);
  return rc == MSG_BUSY ? MSG_UNAVAILABLE : rc; /* On BUSY the host would retry the commit. */
}

/* Others may have seen a job end, so its acknowledgement or rejection stands if the commit fails,
 * and the sends with it. It is undone only if work that belongs to it may be lost: the host's rows,
 * or a send or change that did not go with it. `failed` is the store that has failed, or NULL. */
static bool endings_stand(msg_txn *txn, const msg_store *failed) {
  bool ends = false, ends_elsewhere = false, sends_in_doubt = false;
  for (size_t i = 0; i < txn->buffer.n; i++) {
    const msg_write *w = txn->buffer.at[i];
    if (w->is_obsolete)
      continue;
    if (!msg_record_kind_settles(w->record.kind) && !w->applied)
      return false;
    if (!msg_record_kind_settles(w->record.kind)) {
      sends_in_doubt = sends_in_doubt || w->store == failed;
    } else if (w->applied && msg_record_ends_job(&w->record)) {
      ends = true;
      ends_elsewhere = ends_elsewhere || w->store != failed;
    }
  }
  if (failed && sends_in_doubt && (ends_elsewhere || !msg_store_has(failed, MSG_CAP_WHOLE)))
    return false;
  return ends && !msg_txn_has_changes(txn);
}

/* A failure between the removals and the sends would lose the jobs that a transaction moves. */
static int check_direct_removals(const msg_commit_plan *plans, size_t n, msg_err *err) {
  for (const msg_commit_plan *p = plans; p < plans + n; p++) {
    const bool is_atomic =
        msg_store_has(p->channel->store, MSG_CAP_WHOLE) && p->edits <= MSG_ATOMIC_EDITS_MAX;
    for (const msg_commit_plan *other = plans; p->removes && !p->recorded && other < plans + n;
         other++)
      if (other->sends && (other != p || !is_atomic))
        return msg_err_set(err, MSG_UNSUPPORTED,
                           "commit: without an outbox, a transaction can remove and send only on "
                           "one queue of a replica set, with at most %d edits: open a database "
                           "file and leave the setting outbox on, or commit the sends first",
                           MSG_ATOMIC_EDITS_MAX);
  }
  return MSG_OK;
}

/* Queues with settlements or edits go last, so that another's failure finds no job changed. */
int msg_commit_directly(msg_txn *txn, const msg_commit_plan *plans, size_t n, msg_err *err) {
  const msg_store *failed = NULL;
  int rc = check_direct_removals(plans, n, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t turn = 0; !failed && turn < 2 * n; turn++) {
    const msg_commit_plan *p = &plans[turn % n];
    if (!p->recorded && (p->settles || p->edits > 0) == (turn >= n) &&
        (rc = send_directly(p, err)) != MSG_OK)
      failed = p->channel->store;
  }
  txn->in_doubt = txn->in_doubt || rc == MSG_UNAVAILABLE;
  txn->stands = endings_stand(txn, failed);
  return rc;
}

void msg_commit_undo_direct(msg_txn *txn, size_t from) {
  bool has_warned = false;
  for (size_t i = from; !txn->stands && i < txn->buffer.n; i++) {
    const msg_write *w = txn->buffer.at[i];
    msg_err cause, warning;
    if (w->applied && w->record.kind == MSG_RECORD_EDIT && !has_warned) {
      txn->warn("rolled back, but jobs were edited without the outbox, and may stay so");
      has_warned = true;
    }
    if (w->applied && w->record.kind != MSG_RECORD_EDIT && undo(w->channel, i, &cause) != MSG_OK) {
      msg_err_set(&warning, cause.rc, "rolled back, but what was sent may stay: %s", cause.text);
      txn->warn(warning.text);
    }
  }
}
