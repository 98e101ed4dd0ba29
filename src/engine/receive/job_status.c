/* A job moves from a buffer or the outbox to the live messages, and from there to the runs. A look
 * goes the same way, so it cannot miss a job that moves meanwhile. */
#include "engine/receive/job_status.h"

#include "base/mem.h"
#include "engine/dispatch/handoff.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/overlay.h"
#include "engine/outbox/pending.h"
#include "model/unknown_task.h"

/* No watch reports the end of a job, so a wait polls after a tenth of the time that it has lasted.
 * The longest pause lets an interrupt end the wait within 100 ms. */
enum { PAUSE_SHARE = 10, PAUSE_MIN_MS = 2, PAUSE_MAX_MS = 90 };

#define PENDING "pending"

void msg_job_status_clear(msg_job_status *status) {
  msg_free(status->topic);
  msg_free(status->node);
  msg_free(status->error);
  msg_free(status->detail);
  msg_free(status->progress);
  msg_free(status->signal);
  msg_free(status->sleep);
  msg_value_clear(&status->result);
  *status = (msg_job_status){0};
}

const char *msg_job_status_after(const msg_job_status *status, int64_t attempt) {
  return status->attempts > attempt ? "superseded" : status->state;
}

/* Replaces the status by a copy of the run's fields. */
static int set_status(msg_job_status *out, const char *state, const msg_run *run, msg_err *err) {
  msg_job_status_clear(out);
  *out = (msg_job_status){.state = state,
                          .topic = msg_strdup(run->topic),
                          .node = msg_strdup(run->node),
                          .error = msg_strdup(run->error),
                          .detail = msg_strdup(run->detail),
                          .attempts = run->attempt,
                          .sent_ms = run->sent_ms,
                          .started_ms = run->started_ms,
                          .finished_ms = run->finished_ms};
  bool copied = (out->topic || !run->topic) && (out->node || !run->node) &&
                (out->error || !run->error) && (out->detail || !run->detail);
  return copied && msg_value_copy(&out->result, &run->result) == MSG_OK ? MSG_OK
                                                                        : msg_err_nomem(err);
}

static msg_run run_so_far(const msg_message *job) {
  return (msg_run){.topic = job->topic,
                   .node = job->owner,
                   .attempt = job->attempts,
                   .sent_ms = job->timestamp_ms,
                   .started_ms = job->since_ms,
                   .error = job->reason};
}

/* --- before the store ---------------------------------------------------------------------- */

typedef struct search {
  const msg_oid *id;
  msg_job_status *out;
  bool found;     /* This can be true without a state: the job is done, and keeps no history. */
  bool is_edited; /* The outbox has an edit of the job, whose result only the store can tell. */
  const msg_call *call;
  bool durable; /* The store is asked only for what a failover cannot undo. */
  msg_err *err;
} search;

static int note_unstored(void *arg, const msg_message *job) {
  search *s = arg;
  const msg_run run = run_so_far(job);
  s->found = true;
  const char *state = job->state == MSG_STATE_CLAIMED ? msg_state_name(job->state) : PENDING;
  return job->exclusive ? set_status(s->out, state, &run, s->err) : MSG_OK;
}

/* An acknowledgement in the outbox always takes effect. Any other settlement may come too late. */
static int note_record(search *s, const msg_record *record) {
  if (record->change.kind || record->step.name || msg_oid_cmp(&record->message.id, s->id) != 0)
    return MSG_OK;
  if (record->kind == MSG_RECORD_EDIT || record->kind == MSG_RECORD_CANCELLED) {
    s->is_edited = true;
    return MSG_OK;
  }
  if (!msg_record_kind_settles(record->kind))
    return note_unstored(s, &record->message);
  if (record->how.verb != MSG_SETTLE_ACK)
    return MSG_OK;
  s->found = true;
  msg_run run = run_so_far(&record->message);
  run.result = record->result;
  run.finished_ms = record->settled_ms;
  return record->keep_ms ? set_status(s->out, msg_outcome_name(MSG_OUTCOME_DONE), &run, s->err)
                         : MSG_OK;
}

static int note_entry(void *arg, const msg_pending *entry) {
  if (!entry->record || (entry->refused && msg_record_kind_settles(entry->record->kind)))
    return MSG_OK;
  return note_record(arg, entry->record);
}

/* Gives the job the status of its cancelled run, if its topic keeps history. */
static int note_cancelled(msg_session *session, const msg_message *job, const char *error,
                          int64_t finished_ms, search *s) {
  msg_policies *policies = NULL;
  int rc = msg_policies_load(session, &policies, s->err);
  bool keeps = msg_policies_keep_ms(policies, job->topic) > 0;
  msg_policies_release(policies);
  if (!keeps)
    return rc;
  msg_run run = run_so_far(job);
  run.error = error;
  run.finished_ms = finished_ms;
  return set_status(s->out, msg_outcome_name(MSG_OUTCOME_CANCELLED), &run, s->err);
}

static int look_at_own_removal(msg_channel *channel, search *s) {
  const msg_buffer *buffer = &channel->txn->buffer;
  const msg_write *w =
      msg_buffer_find_unapplied(buffer, channel->store, s->id, MSG_RECORD_CANCELLED);
  if ((!w || msg_record_only_fails_set(&w->record)) &&
      msg_buffer_removes(buffer, channel->store, s->id))
    w = msg_buffer_find_unapplied(buffer, channel->store, s->id, MSG_RECORD_EDIT);
  if (!w)
    return MSG_OK;
  const msg_message *job = w->scanned ? w->scanned : &w->record.message;
  const bool has_run =
      job->exclusive && (w->record.kind == MSG_RECORD_CANCELLED || w->record.edit.records);
  const char *error = w->record.edit.is_replaced ? MSG_RUN_REPLACED : w->record.message.reason;
  const int rc =
      has_run ? note_cancelled(channel->session, job, error, msg_clock_now_ms(), s) : MSG_OK;
  s->found = s->out->final = true;
  return rc;
}

static int look_at_replacement(msg_channel *channel, search *s) {
  const msg_buffer *buffer = &channel->txn->buffer;
  const msg_write *send = msg_buffer_find_unapplied(buffer, channel->store, s->id, MSG_RECORD_SEND);
  const msg_write *own =
      send ? send : msg_buffer_find_unapplied(buffer, channel->store, s->id, MSG_RECORD_EDIT);
  msg_message stored = MSG_MESSAGE_INIT;
  int rc = own ? MSG_OK
               : msg_overlay_get(&channel->own_call, msg_overlay_state_filter(false), s->id,
                                 &stored, s->err);
  const msg_message job = own ? msg_overlay_view(own, msg_clock_now_ms()) : stored;
  if (rc == MSG_OK && !(own && own->record.edit.removes) && job.exclusive &&
      msg_overlay_is_replaced(channel, &job, send)) {
    rc = note_cancelled(channel->session, &job, MSG_RUN_REPLACED, msg_clock_now_ms(), s);
    s->found = s->out->final = true;
  }
  msg_message_clear(&stored);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int look_at_channel(msg_channel *channel, search *s) {
  const msg_buffer *buffer = &channel->txn->buffer;
  const msg_write *own = msg_buffer_find_id(buffer, channel->store, s->id, false);
  if (!own)
    own = msg_buffer_find_id(buffer, channel->store, s->id, true);
  int rc = buffer->replacing > 0 ? look_at_replacement(channel, s) : MSG_OK;
  if (rc == MSG_OK && own && !s->found) {
    rc = note_record(s, &own->record);
    s->out->final = s->found && msg_record_kind_settles(own->record.kind);
  }
  if (rc == MSG_OK && !s->found)
    rc = look_at_own_removal(channel, s);
  if (rc != MSG_OK || s->found || !channel->settings.outbox)
    return rc;
  rc = msg_channel_pending(channel, note_entry, s, s->err);
  if (rc != MSG_OK || s->found || !s->is_edited)
    return rc;
  return msg_barrier_wait(channel, s->call, (msg_operation){}, s->err);
}

/* --- in the store -------------------------------------------------------------------------- */

static bool removes_job(enum msg_outcome outcome) {
  return outcome == MSG_OUTCOME_DONE || outcome == MSG_OUTCOME_CANCELLED;
}

/* The live job says most. Its latest failure adds the detail, and a dead letter's last attempt. */
static int note_run(const msg_message *job, const msg_run *run, msg_job_status *out, msg_err *err) {
  if (!job && removes_job(run->outcome))
    return set_status(out, msg_outcome_name(run->outcome), run, err);
  if (!job || !job->reason || removes_job(run->outcome) || run->outcome == MSG_OUTCOME_LOST)
    return MSG_OK;
  msg_run merged = run_so_far(job);
  merged.detail = run->detail;
  if (job->state == MSG_STATE_DEAD && run->outcome == MSG_OUTCOME_DEAD) {
    merged.node = run->node;
    merged.started_ms = run->started_ms;
    merged.finished_ms = run->finished_ms;
  }
  return set_status(out, out->state, &merged, err);
}

static int look_at_runs(msg_use *u, msg_session *session, const msg_message *job, search *s) {
  msg_run_filter filter = MSG_RUN_FILTER_INIT;
  msg_runs *runs = NULL;
  msg_run run;
  filter.id = job ? &job->id : s->id;
  filter.durable = s->durable;
  filter.unused = MSG_RUN_BIT(VALUE);
  int rc = MSG_STORE(u, session, history.find, &filter, &runs, s->err);
  if (rc != MSG_OK)
    return rc;
  while (rc == MSG_OK && (rc = runs->ops->next(runs, &run, s->err)) == MSG_OK)
    rc = note_run(job, &run, s->out, s->err);
  runs->ops->close(runs);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int read_job(msg_use *u, msg_session *session, const search *s, msg_message *job) {
  if (!s->call->channel)
    return MSG_STORE(u, session, get, s->id, job, s->err);
  msg_node_count(u->node, MSG_STAT_STORE_CALLS, 1);
  msg_filter filter = msg_overlay_state_filter(s->durable);
  filter.follows_moves = true;
  return msg_overlay_get(s->call, filter, s->id, job, s->err);
}

/* A job whose lifetime has ended looks as it will after the sweep. */
static int note_expired(msg_session *session, const msg_message *job, search *s) {
  if (!job->expiry_cause)
    return note_cancelled(session, job, MSG_RUN_EXPIRED, job->delete_at_ms, s);
  msg_run run = run_so_far(job);
  char *reason = msg_run_expiry_reason(job->reason, job->expiry_cause);
  run.error = reason;
  const int rc = reason ? set_status(s->out, msg_state_name(MSG_STATE_DEAD), &run, s->err)
                        : msg_err_nomem(s->err);
  msg_free(reason);
  return rc;
}

static int look_at_store(msg_use *u, msg_session *session, bool durable, search *s) {
  msg_message job = MSG_MESSAGE_INIT;
  msg_job_status_clear(s->out);
  s->durable = durable;
  int rc = read_job(u, session, s, &job);
  if (rc != MSG_OK && rc != MSG_NOTFOUND)
    return rc;
  bool live = false;
  if (job.java_worker && job.state == MSG_STATE_PROCESSED) { /* A Java node leaves no run. */
    const msg_run run = {.topic = job.topic,
                         .node = job.java_worker,
                         .attempt = job.attempts + 1,
                         .sent_ms = job.timestamp_ms};
    rc = set_status(s->out, msg_outcome_name(MSG_OUTCOME_DONE), &run, s->err);
  } else if (rc == MSG_NOTFOUND || !job.exclusive || job.state == MSG_STATE_PROCESSED) {
    rc = look_at_runs(u, session, NULL, s);
  } else if (job.state == MSG_STATE_EXPIRED) {
    rc = note_expired(session, &job, s);
  } else {
    const msg_run run = run_so_far(&job);
    live = true;
    rc = set_status(s->out, msg_state_name(job.state), &run, s->err);
    if (rc == MSG_OK && job.reason && !msg_reason_is_unknown_task(job.reason))
      rc = look_at_runs(u, session, &job, s);
    if (rc == MSG_AUTH) /* The runs only add details to the state of a job that still exists. */
      rc = MSG_OK;
    s->out->progress = job.progress;
    job.progress = NULL;
    if (job.state == MSG_STATE_DELAYED || job.state == MSG_STATE_BLOCKED) {
      s->out->signal = job.signal;
      s->out->sleep = job.sleep;
      s->out->until_ms = job.deliver_at_ms;
      job.signal = job.sleep = NULL;
    }
  }
  s->out->final = live ? job.state == MSG_STATE_DEAD : s->out->state != NULL;
  msg_message_clear(&job);
  return rc;
}

/* Turns an ending into the state that most likely came before it. */
static void hide_ending(msg_job_status *status) {
  status->state = msg_state_name(status->started_ms ? MSG_STATE_CLAIMED : MSG_STATE_READY);
  status->final = false;
  status->finished_ms = 0;
  msg_free(status->error);
  msg_free(status->detail);
  status->error = status->detail = NULL;
  msg_value_clear(&status->result);
}

/* A failover can undo what only the primary has. If the job has ended there, or is gone, the
 * status is therefore what a majority has: the ending, or the state before it. The primary is read
 * first, because an unfinished job needs no confirmation. */
static int look_at_replica_set(msg_use *u, msg_session *session, search *s) {
  int rc = look_at_store(u, session, false, s);
  const bool ended = s->out->final;
  if (rc != MSG_OK || (s->out->state && !ended))
    return rc;
  rc = look_at_store(u, session, true, s);
  if (rc != MSG_OK || s->out->state || !ended)
    return rc;
  /* The majority does not have the job yet, or the job's last trace has just been removed. */
  rc = look_at_store(u, session, false, s);
  if (rc == MSG_OK && s->out->final)
    hide_ending(s->out);
  return rc;
}

static int look(msg_use *u, const msg_call *call, search *s) {
  msg_store *store = u->node->store;
  msg_job_status_clear(s->out);
  s->found = s->is_edited = false;
  int rc = msg_handoff_find(u->node, s->id, note_unstored, s);
  if (rc == MSG_OK && !s->found && call->channel)
    rc = look_at_channel(call->channel, s);
  if (rc != MSG_OK || s->found)
    return rc;
  if ((rc = msg_health_connect(store, call->session, s->err)) != MSG_OK)
    return rc;
  return msg_store_has(store, MSG_CAP_FAILOVER) ? look_at_replica_set(u, msg_call_looks(call), s)
                                                : look_at_store(u, msg_call_looks(call), false, s);
}

/* --- waiting ------------------------------------------------------------------------------- */

/* A wait outlasts a locked file and an unreachable server, unless it holds a write lock. */
static int look_until_final(const msg_wait *w, search *s) {
  const msg_channel *channel = w->call->channel;
  for (;;) {
    int rc = look(w->use, w->call, s);
    int64_t now_ms = msg_clock_mono_ms(), left_ms = w->deadline_ms - now_ms;
    bool may_change = rc == MSG_OK ? !s->out->final : rc == MSG_BUSY || rc == MSG_UNAVAILABLE;
    if (!may_change || left_ms <= 0 || msg_health_forbids_wait(w->call->session))
      return rc;
    if (w->call->blind ||
        (channel && (msg_buffer_find_id(&channel->txn->buffer, channel->store, s->id, false) ||
                     msg_buffer_find_unapplied(&channel->txn->buffer, channel->store, s->id,
                                               MSG_RECORD_EDIT))))
      return msg_wait_blind(w->verb, w->topic, s->err);
    int64_t pause_ms = PAUSE_MIN_MS + (now_ms - w->begin_ms) / PAUSE_SHARE;
    pause_ms = pause_ms < PAUSE_MAX_MS ? pause_ms : PAUSE_MAX_MS;
    msg_clock_sleep_ms(pause_ms < left_ms ? pause_ms : left_ms);
    rc = msg_wait_probe(w, s->err);
    if (rc != MSG_OK)
      return rc;
  }
}

int msg_node_job_status(msg_node *node, msg_call *call, const msg_oid *id, int64_t timeout_ms,
                        msg_job_status *out, msg_err *err) {
  char hex[MSG_OID_HEX + 1];
  msg_use u;
  msg_wait wait;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  msg_oid_hex(id, hex);
  rc = msg_wait_begin(&wait, &u, call, "msg_status", hex, timeout_ms, err);
  if (rc == MSG_OK)
    rc = look_until_final(&wait, &(search){.id = id, .call = call, .out = out, .err = err});
  msg_use_end(&u);
  return rc;
}
