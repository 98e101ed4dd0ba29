#include "engine/write/signals.h"

#include <float.h>
#include <string.h>

#include "engine/dispatch/handoff.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/duplicates.h"
#include "engine/outbox/pending.h"
#include "engine/outbox/steps.h"
#include "engine/write/route.h"
#include "store/in_transit.h"

/* --- what is refused ----------------------------------------------------------------------- */

int msg_signal_check(const msg_call *call, const char *name, msg_err *err) {
  if (!msg_store_has(call->session->store, MSG_CAP_WHOLE))
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "signals need a server with transactions: use a MongoDB replica set, which "
                       "may have a single member");
  return msg_step_check_name("signal", name, MSG_SIGNAL_NAME_MAX, err);
}

/* A job may act on a signal at once, so a failed commit could not take a direct write back. */
static int check_node(const msg_call *call, msg_err *err) {
  if (call->channel && call->channel->settings.offline)
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "an offline node cannot send signals, because only the server knows the "
                       "job: open a node without the setting offline");
  if (call->channel && call->buffered && !call->channel->settings.outbox)
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "a signal needs the outbox to commit with a transaction: turn the setting "
                       "outbox on, or send the signal outside of a transaction");
  return MSG_OK;
}

static int check_value(const char *name, const msg_value *value, msg_err *err) {
  if (value->type == MSG_NULL || (value->json && strcmp(value->p, "null") == 0))
    return msg_err_set(err, MSG_INVALID,
                       "the value of the signal '%s' is null, which the job would take for a "
                       "timeout: give another value, or leave it out to send true",
                       msg_show(name).s);
  if (value->n > MSG_SIGNAL_VALUE_MAX)
    return msg_err_set(err, MSG_TOOBIG,
                       "the value of the signal '%s' has %zu bytes, and the limit is %d: store it "
                       "in a table or file, and send its key",
                       msg_show(name).s, value->n, MSG_SIGNAL_VALUE_MAX);
  if (value->type == MSG_TEXT
          ? !msg_utf8_valid(value->p, value->n)
          : value->type == MSG_REAL && (value->r > DBL_MAX || value->r < -DBL_MAX))
    return msg_err_set(err, MSG_INVALID,
                       "a worker could not store the value of the signal '%s': give a finite "
                       "number, UTF-8 text without NUL, JSON or a blob",
                       msg_show(name).s);
  return MSG_OK;
}

/* --- the job's earlier signals ------------------------------------------------------------- */

typedef struct tally {
  const msg_step *signal;
  size_t others;
  bool has_name; /* The job has a signal of this name. */
  bool differs;  /* The one that counts has another value. */
  bool unstored; /* The signals that are listed now have not reached the store. */
} tally;

/* A signal that was sent together with its job gets its sent_ms only when it is stored. */
static bool is_for_job(const tally *t, const msg_step *other) {
  return other->sent_ms == t->signal->sent_ms || (t->unstored && other->sent_ms == 0);
}

static int count_signal(void *arg, const msg_step *other, msg_err *err) {
  tally *t = arg;
  (void)err;
  if (is_for_job(t, other) && strcmp(other->name, t->signal->name) == 0)
    t->has_name = true;
  else
    t->others += is_for_job(t, other);
  return MSG_OK;
}

/* A stored signal counts. Without one, the first that is on its way does. */
static int compare_signal(void *arg, const msg_step *other, msg_err *err) {
  tally *t = arg;
  const msg_value *value = &t->signal->result;
  (void)err;
  if (!is_for_job(t, other) || (t->unstored && t->has_name))
    return MSG_OK;
  t->has_name = true;
  t->differs = value->json != other->result.json || !msg_value_same(value, &other->result);
  return MSG_OK;
}

/* A signal moves from the outbox to the store. This looks in that order, so it misses none. Only a
 * listing by name reads values. */
static int list_signals(msg_use *u, const msg_call *call, const char *name, msg_step_fn fn,
                        tally *t, msg_err *err) {
  msg_step_filter filter = {&t->signal->id, name, MSG_NEVER, .omits_results = !name,
                            .signals = true};
  t->unstored = true;
  int rc = call->channel ? msg_channel_list_steps(call->channel, &filter, fn, t, err) : MSG_OK;
  t->unstored = false;
  filter.sent_ms = t->signal->sent_ms;
  return rc == MSG_OK ? MSG_STORE(u, call->session, steps.list, &filter, fn, t, err) : rc;
}

/* Errors: MSG_EXISTS, without a text, if the job has another value under the signal's name. */
static int check_same(msg_use *u, const msg_call *call, const msg_step *signal, msg_err *err) {
  tally t = {.signal = signal};
  int rc = list_signals(u, call, signal->name, compare_signal, &t, err);
  return rc == MSG_OK && t.differs ? MSG_EXISTS : rc;
}

static int check_earlier(msg_use *u, const msg_call *call, const msg_step *signal, msg_err *err) {
  tally t = {.signal = signal};
  int rc = list_signals(u, call, NULL, count_signal, &t, err);
  if (rc == MSG_OK && t.has_name)
    return check_same(u, call, signal, err);
  if (rc != MSG_OK || t.others < MSG_SIGNALS_PER_JOB)
    return rc;
  return msg_err_set(err, MSG_TOOBIG,
                     "the signal '%s' exceeds the limit of %d for one job: continue in a new job",
                     msg_show(signal->name).s, MSG_SIGNALS_PER_JOB);
}

/* --- finding the job ----------------------------------------------------------------------- */

typedef struct search {
  const msg_oid *id;
  msg_err *err;
} search;

static int fail_if_refused(void *arg, const msg_pending *entry) {
  const search *s = arg;
  if (!entry->refused || !entry->record || entry->record->kind != MSG_RECORD_SEND ||
      msg_oid_cmp(&entry->record->message.id, s->id) != 0)
    return MSG_OK;
  return msg_err_set(s->err, MSG_UNAVAILABLE,
                     "the job cannot get a signal, because the server has refused it: see "
                     "msg_pending, call msg_flush() and send the signal again");
}

/* Reads an unfinished or dead job, after its committed send or settlement has reached the store. */
static int read_job(msg_use *u, const msg_call *call, const msg_oid *id, msg_message *job,
                    msg_err *err) {
  msg_channel *channel = call->channel;
  const msg_write *own =
      channel ? msg_buffer_find_id(&channel->txn->buffer, channel->store, id, true) : NULL;
  if (own ? own->record.how.verb == MSG_SETTLE_ACK
          : channel && msg_buffer_removes(&channel->txn->buffer, channel->store, id))
    return MSG_NOTFOUND;
  int rc = msg_handoff_store(u->node, call, id, err);
  if (rc == MSG_OK && !own)
    rc = channel ? msg_barrier_wait(channel, call,
                                    (msg_operation){.kind = MSG_OPERATION_JOB, .job = id}, err)
                 : msg_session_lock(call->session, err);
  if (rc == MSG_OK)
    rc = msg_use_get_header(u, call->session, id, job, err);
  if (rc == MSG_NOTFOUND && channel && channel->settings.outbox) {
    rc = msg_channel_pending(channel, fail_if_refused, &(search){id, err}, err);
    return rc == MSG_OK ? MSG_NOTFOUND : rc;
  }
  if (rc != MSG_OK)
    return rc;
  if (job->reason && strcmp(job->reason, MSG_REASON_IN_TRANSIT) == 0)
    return msg_err_set(err, MSG_UNAVAILABLE,
                       "the job is being moved to another queue: send the signal there");
  return job->state == MSG_STATE_PROCESSED || job->state == MSG_STATE_EXPIRED ? MSG_NOTFOUND
                                                                              : MSG_OK;
}

/* Sets signal->job if the open transaction sends the job to a server. If the server will drop that
 * send for its key, the signal gets the id of the earlier job, which a local send returns. */
static int find_own_send(const msg_call *call, msg_signal *signal, msg_err *err) {
  msg_channel *channel = call->channel;
  const msg_write *own =
      channel ? msg_buffer_find_id(&channel->txn->buffer, channel->store, &signal->step.id, false)
              : NULL;
  if (!own)
    return MSG_OK;
  const int rc = msg_channel_resolve_keys(channel, call, err);
  if (msg_oid_is_zero(&own->duplicate_of))
    signal->job = &own->record.message;
  else
    signal->step.id = own->duplicate_of;
  return rc;
}

/* --- sending ------------------------------------------------------------------------------- */

/* A repeated signal is written too, because the first may not have reached a majority yet. */
static int send_signal(msg_use *u, const msg_call *call, msg_signal signal, msg_err *err) {
  msg_message stored = MSG_MESSAGE_INIT;
  int rc = find_own_send(call, &signal, err);
  if (rc == MSG_OK && !signal.job) {
    rc = read_job(u, call, &signal.step.id, &stored, err);
    signal.job = &stored;
    signal.step.sent_ms = stored.timestamp_ms;
  }
  if (rc == MSG_OK)
    rc = signal.job->exclusive ? check_earlier(u, call, &signal.step, err) : MSG_NOTFOUND;
  signal.step.recorded_ms = call->session->ops->records.now_ms(call->session);
  if (rc == MSG_OK)
    rc = msg_route_write(u, call, call->session, &(msg_unit){.signals = &signal, .signal_count = 1},
                         err);
  /* Another sender may have come first since the check. The signal has committed, so a failure of
   * this second look is no failure of the call. */
  if (rc == MSG_OK && !call->buffered && check_same(u, call, &signal.step, NULL) == MSG_EXISTS)
    rc = MSG_EXISTS;
  msg_message_clear(&stored);
  return rc;
}

int msg_node_signal(msg_node *node, const msg_call *call, const msg_oid *id, const char *name,
                    const msg_value *value, msg_err *err) {
  const msg_signal signal = {
      .step = {.id = *id, .name = name, .is_signal = true, .result = *value}};
  msg_use u;
  int rc;
  if ((rc = check_node(call, err)) != MSG_OK ||
      (rc = msg_signal_check(call, name, err)) != MSG_OK ||
      (rc = check_value(name, value, err)) != MSG_OK ||
      (rc = msg_call_unshare(call, node, (msg_job_scope){.id = id}, err)) != MSG_OK ||
      (rc = msg_use_begin(&u, node, err)) != MSG_OK)
    return rc;
  rc = send_signal(&u, call, signal, err);
  msg_use_end(&u);
  return rc;
}
