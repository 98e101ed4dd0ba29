#include "engine/write/route.h"

#include <string.h>

#include "engine/dispatch/handoff.h"
#include "engine/dispatch/producer.h"
#include "engine/flow/admission.h"
#include "engine/flow/level.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "engine/outbox/writes.h"
#include "engine/write/answer_batch.h"
#include "engine/write/take_back.h"

typedef struct writing {
  msg_use *use;
  msg_unit *unit;
  msg_admission admission;
} writing;

/* --- the host's transaction, and the server -------------------------------------------------- */

int msg_route_changed(msg_node *node, msg_session *session, const msg_change *change,
                      msg_err *err) {
  msg_records_generation++;
  return strcmp(change->kind, MSG_POLICY_KIND) == 0
             ? msg_level_policy_changed(node, session, change, err)
             : MSG_OK;
}

static int store_change(msg_use *u, msg_session *session, const msg_change *c, msg_err *err) {
  msg_named_record record = {c->kind, c->name, c->body, MSG_RECORD_ANY};
  int rc = c->body ? session->ops->records.put(session, &record, err)
                   : session->ops->records.remove(session, c->kind, c->name, MSG_RECORD_ANY, err);
  /* MSG_LOCKED means that the record to remove was gone already. */
  return rc == MSG_OK || rc == MSG_LOCKED ? msg_route_changed(u->node, session, c, err) : rc;
}

int msg_route_store(msg_use *u, msg_session *session, msg_unit *unit, msg_err *err) {
  if (unit->receipt)
    return MSG_STORE(u, session, transaction.apply, &u->actor, unit, err);
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->step_count; i++)
    rc = MSG_STORE(u, session, steps.put, &unit->steps[i], err);
  for (size_t i = 0; rc == MSG_OK && i < unit->settle_count; i++) {
    struct msg_unit_settle *s = &unit->settles[i];
    rc = MSG_STORE(u, session, settle, &u->actor, &s->how, s->items, s->n, err);
  }
  if (rc == MSG_OK)
    rc = msg_unit_check_settled(unit, err);
  for (size_t i = 0; rc == MSG_OK && i < unit->change_count; i++)
    rc = store_change(u, session, &unit->changes[i], err);
  for (size_t i = 0; rc == MSG_OK && i < unit->signal_count; i++) /* These come without sends. */
    rc = MSG_STORE(u, session, steps.signal, &unit->signals[i].step, err);
  if (rc != MSG_OK || unit->put_count == 0)
    return rc;
  rc = MSG_STORE(u, session, put, &u->actor, unit->puts, unit->put_count, err);
  if (rc == MSG_OK)
    msg_deliver_put(u->node->store, unit);
  if (rc != MSG_UNAVAILABLE || !session->ops->transaction.undo)
    return rc;
  msg_unit sends = {.puts = unit->puts, .put_count = unit->put_count, .reached = true};
  if (msg_take_back(u, session, &sends, true, NULL) != MSG_OK)
    return msg_err_set(err, MSG_NOMEM, "the send timed out, and may stay because memory ran out");
  return rc;
}

/* --- the outbox ------------------------------------------------------------------------------ */

/* The outbox goes into the file that the transaction wrote. If it wrote none, there is nothing to
 * be atomic with, and main is used only for what cannot be sent directly. */
int msg_route_outbox_file(const msg_channel *channel, bool needs_outbox, msg_outbox_file *file,
                          msg_err *err) {
  const msg_txn *txn = channel->txn;
  if (!channel->settings.outbox)
    return MSG_NOTFOUND;
  int rc = txn->ops->written_file(txn->host, channel->settings.outbox_file, file, err);
  if (rc == MSG_NOTFOUND && needs_outbox && txn->ops->file(txn->host, 0, file) && file->path[0])
    return MSG_OK;
  return rc;
}

/* --- the dispatch buffer --------------------------------------------------------------------- */

static int has_high_water(msg_use *u, const msg_call *call, const msg_message *m, bool *has,
                          msg_err *err) {
  msg_policies *policies = NULL;
  int rc = msg_policies_acquire(u->node, call, &policies, err);
  *has = msg_policies_merge(policies, m->topic, MSG_POLICY_FLOW).high_water != MSG_POLICY_UNSET;
  msg_policies_release(policies);
  return rc;
}

/* A send whose result depends on the contents of the store must go there at once. */
static int defer_send(msg_use *u, const msg_call *call, const msg_unit *unit, bool *deferred,
                      msg_err *err) {
  if (!call->may_defer || unit->put_count != 1 || msg_unit_is_compound(unit))
    return MSG_OK;
  const msg_message *m = unit->puts[0].message;
  if (!msg_settings_concurrent(&u->policy->settings, m->exclusive) || m->key ||
      msg_send_is_ordered(m) || m->id_given || !msg_oid_is_zero(&m->in_answer_to))
    return MSG_OK;
  bool limited;
  int rc = has_high_water(u, call, m, &limited, err);
  if (rc != MSG_OK || limited)
    return rc;
  return msg_producer_defer(u, call, m, deferred, err);
}

static bool awaits_own_rows(const msg_call *call, const msg_unit *unit) {
  return call->channel && !call->buffered && unit->put_count == 1 &&
         msg_send_follows_own_rows(unit->puts->message);
}

/* Sets *taken if the dispatch buffer has taken the unit. Otherwise this stores what waits there or
 * in the outbox and must not be overtaken. */
static int dispatch_or_drain(msg_use *u, const msg_call *call, const msg_unit *unit, bool *taken,
                             msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->settle_count; i++) {
    const struct msg_unit_settle *s = &unit->settles[i];
    bool may_elide = s->how.verb == MSG_SETTLE_ACK && call->autocommit && unit->settle_count == 1 &&
                     !msg_unit_is_compound(unit);
    rc = msg_handoff_settle(u, call, s->items, s->n, may_elide ? taken : NULL, err);
  }
  if (rc == MSG_OK && !*taken && !call->buffered)
    rc = msg_barrier_wait(call->channel, call,
                          (msg_operation){.kind = MSG_OPERATION_WRITE, .unit = unit}, err);
  if (rc == MSG_OK && !call->holds_file)
    rc = defer_send(u, call, unit, taken, err);
  return rc != MSG_OK || *taken || unit->put_count == 0 ? rc : msg_producer_bypass(call, err);
}

/* --- choosing -------------------------------------------------------------------------------- */

/* A refusal is not an error here, so that what the measurement has recorded is committed. */
static int admit_and_write(msg_session *session, void *arg, msg_err *err) {
  writing *w = arg;
  msg_admission *a = &w->admission;
  int rc = msg_admission_decide(a, session, err);
  if (rc != MSG_OK || a->full_topic)
    return rc;
  if (a->call->buffered)
    return msg_channel_write(a->call->channel, &w->use->actor, w->unit, err);
  rc = msg_route_store(w->use, session, w->unit, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_admission_enforce(w->use->node, session, &a->filled, err);
  return msg_session_is_local(session) ? rc : MSG_OK; /* A server has the unit in any case. */
}

static int write_when_admitted(msg_use *u, const msg_call *call, msg_session *session,
                               msg_unit *unit, msg_err *err) {
  for (int64_t refused_ms = 0;;) {
    writing w = {
        u, unit, {.node = u->node, .call = call, .puts = unit->puts, .n = unit->put_count}};
    int rc = msg_admission_begin(&w.admission, err);
    for (msg_put *put = unit->puts; put && put < unit->puts + unit->put_count; put++)
      if (put->message->replaces)
        put->keep_ms = call->channel
                           ? msg_policies_current_keep_ms(u->node, put->message->topic)
                           : msg_policies_keep_ms(w.admission.policies, put->message->topic);
    if (rc == MSG_OK)
      rc = w.admission.limited || msg_unit_is_compound(unit)
               ? msg_session_run(session, admit_and_write, &w, err)
               : admit_and_write(session, &w, err);
    if (rc == MSG_OK && w.admission.full_topic) {
      refused_ms = refused_ms ? refused_ms : msg_clock_mono_ms();
      rc = msg_admission_wait(&w.admission, session, msg_clock_mono_ms() - refused_ms, err);
    }
    msg_admission_end(&w.admission);
    if (rc != MSG_OK || !w.admission.full_topic)
      return rc;
  }
}

/* Deferred sends and outbox rows get their time when they are stored. This one sorts after them. */
static int write_restamped(msg_use *u, const msg_call *call, msg_session *session, msg_unit *unit,
                           msg_err *err) {
  const msg_message *given = unit->puts[0].message;
  msg_message restamped = msg_dispatch_restamped(given);
  const int64_t waited_ms = restamped.timestamp_ms - given->timestamp_ms;
  /* The wait does not use up its lifetime. */
  if (awaits_own_rows(call, unit) && waited_ms > 0 && !given->delete_at_given)
    restamped.delete_at_ms = msg_clock_add(given->delete_at_ms, waited_ms);
  unit->puts[0].message = &restamped;
  int rc = write_when_admitted(u, call, session, unit, err);
  unit->puts[0].message = given;
  return rc;
}

/* The batch bypasses flow control and the outbox, so it refuses an answer that needs either. */
static bool batch_answer(msg_use *u, const msg_call *call, const msg_message *answer) {
  msg_err ignored = MSG_ERR_INIT;
  bool limited;
  return has_high_water(u, call, answer, &limited, &ignored) == MSG_OK && !limited &&
         msg_barrier_wait(call->channel, call, (msg_operation){.kind = MSG_OPERATION_ANSWER},
                          &ignored) == MSG_OK &&
         msg_answer_batch_add(call->answer_batch, answer);
}

int msg_route_unshare(const msg_use *u, const msg_call *call, const msg_unit *unit, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->put_count; i++) {
    const msg_message *m = unit->puts[i].message;
    if (m->keeps || m->replaces)
      rc = msg_call_unshare(call, u->node, (msg_job_scope){.topic = m->topic, .key = m->key}, err);
  }
  for (size_t i = 0; rc == MSG_OK && i < unit->change_count; i++)
    if (strcmp(unit->changes[i].kind, MSG_POLICY_KIND) == 0)
      rc = msg_call_unshare(call, u->node, (msg_job_scope){}, err);
  return rc;
}

int msg_route_write(msg_use *u, const msg_call *call, msg_session *session, msg_unit *unit,
                    msg_err *err) {
  if (call->answer_batch && unit->put_count == 1 && batch_answer(u, call, unit->puts->message))
    return MSG_OK;
  /* On a server only a commit makes the parts of a unit atomic, so it gets one of its own. */
  msg_call routed = *call;
  routed.buffered = call->buffered || (call->channel && msg_unit_is_compound(unit));
  bool taken = false;
  int rc = msg_route_unshare(u, call, unit, err);
  if (rc == MSG_OK)
    rc = dispatch_or_drain(u, &routed, unit, &taken, err);
  msg_policies *policies = NULL;
  if (rc == MSG_OK && !taken)
    rc = msg_policies_for_settling(u->node, &routed, unit, &policies, err);
  u->actor.policies = policies;
  if (rc == MSG_OK && !taken)
    rc = (call->producer && unit->put_count == 1) || awaits_own_rows(&routed, unit)
             ? write_restamped(u, &routed, session, unit, err)
             : write_when_admitted(u, &routed, session, unit, err);
  u->actor.policies = NULL;
  msg_policies_release(policies);
  if (rc != MSG_BUSY || !call->holds_file)
    return rc;

  /* A send during the host's SELECT is stored, so that the writer does not outdate that snapshot.
   * If a writer has done so anyway, the host cannot write, and the send is deferred after all. */
  routed.holds_file = false;
  msg_err own = MSG_ERR_INIT;
  own.rc = defer_send(u, &routed, unit, &taken, &own);
  if (own.rc != MSG_OK && err)
    *err = own;
  return own.rc != MSG_OK || taken ? own.rc : MSG_BUSY;
}

int msg_route_settle(msg_use *u, const msg_call *call, const msg_settle *how,
                     msg_settle_item *items, size_t n, msg_err *err) {
  struct msg_unit_settle settle = {.how = *how, .items = items, .n = n};
  return msg_route_write(u, call, call->session, &(msg_unit){.settles = &settle, .settle_count = 1},
                         err);
}

int msg_route_renew_lapsed(msg_use *u, const msg_call *call, msg_settle_item *items, size_t n,
                           msg_err *err) {
  enum { LAPSED_LEASE_MS = 10000 };
  const msg_settle extend = {.verb = MSG_SETTLE_EXTEND, .lease_ms = LAPSED_LEASE_MS};
  return msg_route_settle(u, call, &extend, items, n, err);
}

int msg_node_write(msg_node *node, const msg_call *call, msg_unit *unit, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_route_write(&u, call, call->session, unit, err);
  msg_use_end(&u);
  return rc;
}
