#include "engine/write/edit.h"

#include "base/clock.h"
#include "engine/dispatch/handoff.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/edits.h"
#include "engine/outbox/files.h"
#include "engine/outbox/overlay.h"

enum { MAJORITY_PAUSE_MS = 10 };

typedef struct edit {
  enum { UPDATE, REMOVE, CANCEL, PURGE, REDRIVE } kind;
  const msg_oid *id; /* This is NULL for an edit of whole topics. */
  const msg_update *update;
  msg_expect expect;
  const msg_pattern *pattern;
  int64_t *count;
  bool records; /* The removed jobs get runs. */
} edit;

/* Returns MSG_NOTFOUND unless the job is unfinished. The caller clears *job in any case. */
static int read_unfinished(msg_use *u, const msg_call *call, const msg_oid *id, bool durable,
                           msg_message *job, msg_err *err) {
  msg_filter filter = msg_overlay_state_filter(durable);
  filter.ignores_locks = !durable;
  msg_node_count(u->node, MSG_STAT_STORE_CALLS, 1);
  int rc = msg_overlay_get(call, filter, id, job, err);
  if (rc == MSG_OK && filter.ignores_locks &&
      (job->state == MSG_STATE_PROCESSED || job->state == MSG_STATE_EXPIRED)) {
    msg_message_clear(job); /* Only its lock shows that a Java node is still running this job. */
    rc = msg_overlay_get(call, msg_overlay_state_filter(durable), id, job, err);
  }
  return rc == MSG_OK && !msg_message_is_unfinished_job(job) ? MSG_NOTFOUND : rc;
}

static int try_cancel(msg_use *u, const msg_call *call, const edit *e, msg_err *err) {
  if (!call->buffered)
    return MSG_STORE(u, call->session, admin.remove, &u->actor, e->id, e->expect, err);
  const msg_edit removal = {
      .id = *e->id, .removes = true, .update.expect = e->expect, .records = e->records};
  msg_message job = MSG_MESSAGE_INIT;
  int rc = read_unfinished(u, call, e->id, false, &job, err);
  if (rc == MSG_OK)
    rc = msg_channel_edit(call, &u->actor, &removal, &job, true, err);
  msg_message_clear(&job);
  return rc;
}

/* MSG_NOTFOUND tells the caller that the job will not run. A failover can undo an ending that only
 * the primary has, so the removal is repeated until it succeeds or a majority has that ending. */
static int cancel_durably(msg_use *u, const msg_call *call, const edit *e, msg_err *err) {
  const int64_t deadline_ms = msg_clock_mono_ms() + u->actor.settings->write_timeout_ms;
  /* A COMMIT must not hide the job that it is removing. */
  const msg_call reader = call->buffered ? *call : (msg_call){.session = call->session};
  for (;;) {
    int rc = try_cancel(u, call, e, err);
    if (rc != MSG_NOTFOUND || !msg_store_has(u->node->store, MSG_CAP_FAILOVER))
      return rc;
    msg_message job = MSG_MESSAGE_INIT;
    rc = read_unfinished(u, &reader, e->id, true, &job, err);
    msg_message_clear(&job);
    if (rc != MSG_OK)
      return rc;
    if (msg_clock_mono_ms() >= deadline_ms)
      return msg_err_set(err, MSG_UNAVAILABLE,
                         "cancel: the job has ended on the primary, but no majority has confirmed "
                         "that, so it may still run: try again");
    msg_clock_sleep_ms(MAJORITY_PAUSE_MS);
  }
}

static int call_store(msg_use *u, const msg_call *call, const edit *e, msg_err *err) {
  msg_session *s = call->session;
  switch (e->kind) {
  case UPDATE: return MSG_STORE(u, s, admin.update, &u->actor, e->id, e->update, err);
  case CANCEL: return cancel_durably(u, call, e, err);
  case PURGE: return MSG_STORE(u, s, admin.purge, &u->actor, e->pattern, e->count, err);
  case REDRIVE: return MSG_STORE(u, s, admin.redrive, &u->actor, e->pattern, e->count, err);
  default: return MSG_STORE(u, s, admin.remove, &u->actor, e->id, e->expect, err);
  }
}

/* Returns MSG_NOTFOUND if the open transaction ends the job, or the outbox acknowledges it. */
static int await_outbox(const msg_call *call, const edit *e, msg_err *err) {
  msg_channel *channel = call->channel;
  const msg_oid *id = e->id;
  const msg_operation op = {.kind = id ? MSG_OPERATION_JOB : MSG_OPERATION_UNLISTED,
                            .job = id,
                            .removes = e->kind != UPDATE && !call->buffered};
  if (!channel)
    return MSG_OK;
  const msg_write *own =
      id ? msg_buffer_find_id(&channel->txn->buffer, channel->store, id, true) : NULL;
  if (own && msg_record_ends_job(&own->record))
    return MSG_NOTFOUND;
  return msg_barrier_wait(channel, call, op, err);
}

static int store_in_order(msg_use *u, const msg_call *call, const edit *e, msg_err *err) {
  msg_policies *policies = NULL;
  int rc = await_outbox(call, e, err);
  if (rc == MSG_OK && e->records && !call->buffered)
    rc = msg_policies_require(u->node, call, &policies, err);
  u->actor.policies = policies;
  if (rc == MSG_OK)
    rc = call_store(u, call, e, err);
  u->actor.policies = NULL;
  msg_policies_release(policies);
  if (rc != MSG_OK || call->buffered)
    return rc;
  msg_deliver_doubt(u->node->store);
  if (e->kind == REMOVE || e->kind == CANCEL)
    msg_revision_note_removal(e->id);
  return MSG_OK;
}

/* A worker's commit checks its claim on the server and then writes the outbox, both under the write
 * lock. A cancellation that holds this lock cannot come between these two steps. A lone DELETE on a
 * table in temp does without the lock, because programs use those tables to avoid it. */
static int cancel(msg_use *u, const msg_call *call, edit e, msg_err *err) {
  int rc = msg_handoff_store(u->node, call, e.id, err);
  if (rc == MSG_OK && !call->buffered)
    rc = call->channel ? msg_channel_lock_main(call->channel, err)
                       : msg_session_lock(call->session, err);
  e.records = u->actor.settings->record_deletes;
  if (rc == MSG_OK)
    rc = store_in_order(u, call, &e, err);
  if (call->channel)
    msg_channel_unlock_main(call->channel);
  return rc;
}

static int run(msg_node *node, const msg_call *call, edit e, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = e.kind == CANCEL ? cancel(&u, call, e, err) : store_in_order(&u, call, &e, err);
  msg_use_end(&u);
  return rc;
}

/* The worker undoes the writes for a job that is gone, and with them the removal. */
static int check_not_running(const msg_call *call, const msg_oid *id, msg_err *err) {
  if (!call->running || !call->running->is_job || msg_oid_cmp(&call->running->id, id) != 0)
    return MSG_OK;
  return msg_err_set(err, MSG_MISUSE,
                     "a handler cannot delete its own job: leave out the DELETE or msg_cancel, "
                     "because the worker acknowledges the job");
}

static edit direct_edit(const msg_edit *one) {
  return (edit){one->removes ? REMOVE : UPDATE, &one->id, &one->update, one->update.expect,
                .records = one->records};
}

int msg_edit_write(msg_node *node, const msg_call *call, const msg_edit *one,
                   const msg_message *scanned, bool is_checked, msg_err *err) {
  int rc = one->removes ? check_not_running(call, &one->id, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  if (!call->channel)
    return run(node, call, direct_edit(one), err);
  msg_use u;
  if ((rc = msg_use_begin(&u, node, err)) != MSG_OK)
    return rc;
  rc = msg_channel_edit(call, &u.actor, one, scanned, is_checked, err);
  msg_use_end(&u);
  return rc;
}

int msg_edit_commit(msg_channel *channel, const msg_record *record, msg_err *err) {
  const msg_call call = {.session = channel->session, .channel = channel};
  msg_edit one = msg_record_edit(record);
  one.update.reports_conflict = record->is_checked && one.update.content_fields;
  edit e = direct_edit(&one);
  if (one.removes && record->is_checked)
    e.kind = CANCEL;
  const int rc = run(channel->node, &call, e, err);
  if (!record->is_checked)
    return rc == MSG_NOTFOUND || rc == MSG_MISUSE ? MSG_OK : rc;
  return rc == MSG_NOTFOUND ? msg_edit_refuse_late(&one, err) : rc;
}

int msg_edit_cancel(msg_node *node, const msg_call *call, const msg_oid *id, msg_err *err) {
  int rc = check_not_running(call, id, err);
  if (rc != MSG_OK || (rc = msg_call_unshare(call, node, (msg_job_scope){.id = id}, err)) != MSG_OK)
    return rc;
  return run(node, call, (edit){CANCEL, id, .expect = MSG_EXPECT_UNFINISHED_JOB}, err);
}

static int refuse_in_transaction(const char *function, const char *statement, msg_err *err) {
  return msg_err_set(err, MSG_MISUSE,
                     "%s: on MongoDB, ROLLBACK could not undo this: call it in a SELECT outside a "
                     "transaction, or use %s",
                     function, statement);
}

int msg_edit_purge(msg_node *node, const msg_call *call, const msg_pattern *pattern, int64_t *count,
                   msg_err *err) {
  if (call->buffered)
    return refuse_in_transaction(
        "msg_purge", "DELETE FROM msg_messages WHERE topic = ? AND state <> 'claimed'", err);
  const bool is_exact = pattern && msg_pattern_kind_of(pattern) == MSG_PATTERN_EXACT;
  const msg_job_scope scope = {.topic = is_exact ? msg_pattern_text(pattern) : NULL};
  const int rc = msg_call_unshare(call, node, scope, err);
  if (rc != MSG_OK)
    return rc;
  return run(node, call, (edit){PURGE, .pattern = pattern, .count = count, .records = true}, err);
}

int msg_edit_redrive(msg_node *node, const msg_call *call, const msg_pattern *pattern,
                     int64_t *count, msg_err *err) {
  if (call->buffered)
    return refuse_in_transaction(
        "msg_redrive", "UPDATE msg_jobs SET state = 'ready' WHERE topic = ? AND state = 'dead'",
        err);
  return run(node, call, (edit){REDRIVE, .pattern = pattern, .count = count}, err);
}
