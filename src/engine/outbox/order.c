#include "engine/outbox/order.h"

enum {
  SENDS = 1U << MSG_RECORD_SEND | 1U << MSG_RECORD_CANCELLED,
  SETTLEMENTS = 1U << MSG_RECORD_SETTLE | 1U << MSG_RECORD_WAIT,
  EDITS = 1U << MSG_RECORD_EDIT,
  /* The server still shows a claim that has such a row. The job could be settled twice or after its
   * cancellation, or be resumed on another machine without its steps. */
  CLAIMS = SETTLEMENTS | EDITS | 1U << MSG_RECORD_STEP | 1U << MSG_RECORD_SIGNAL
};

static const msg_outbox_order EVERYTHING = {MSG_LOAD_REQUIRED, MSG_AWAITS_OTHER_FILES,
                                            MSG_ALL_RECORDS, .own_rows = true};

static void load_at_least(msg_outbox_order *order, enum msg_load load) {
  order->load = load > order->load ? load : order->load;
}

/* A renewal follows nothing, because a backlog must never end a lease. */
static bool only_renews(const msg_unit *unit) {
  return unit->settle_count == 1 && unit->settles->how.verb == MSG_SETTLE_EXTEND;
}

static msg_outbox_order order_of_write(const msg_operation *op) {
  const msg_unit *unit = op->unit;
  if (only_renews(unit))
    return (msg_outbox_order){};
  /* A member's handler may have added to the set, which must not finish without those jobs. */
  if (op->settles_member || unit->signal_count > 0)
    return EVERYTHING;
  msg_outbox_order order = {.awaits = MSG_AWAITS_PROCESS};
  for (size_t i = 0; i < unit->settle_count; i++) {
    const enum msg_settle_verb verb = unit->settles[i].how.verb;
    /* A release or a rejection could kill a job that another process has acknowledged. */
    const bool needs_newest =
        verb == MSG_SETTLE_RELEASE || verb == MSG_SETTLE_REJECT || op->has_claimed_members;
    load_at_least(&order, needs_newest ? MSG_LOAD_NOW : MSG_LOAD_RECENT);
    order.job_kinds = CLAIMS;
    order.asks_for_members = true;
  }
  for (size_t i = 0; i < unit->put_count; i++) {
    const msg_message *m = unit->puts[i].message;
    if (msg_send_is_ordered(m) || op->is_offline || (m->key && order.key))
      return EVERYTHING;
    order.own_rows |= msg_send_follows_own_rows(m);
    order.key = m->key ? m->key : order.key;
    if (m->key || m->id_given) { /* A removal may free either. */
      load_at_least(&order, m->key ? MSG_LOAD_NOW : MSG_LOAD_RECENT);
      order.kinds = EDITS;
    }
  }
  return order;
}

/* The relays of different files keep no common order. The commit has just loaded its own file. */
static msg_outbox_order order_of_commit(const msg_unit *unit) {
  msg_outbox_order order = {.awaits = MSG_AWAITS_OTHER_FILES, .job_kinds = CLAIMS};
  /* The server can only tell that an id is taken once the earlier commits have reached it. */
  for (size_t i = 0; i < unit->put_count; i++)
    if (unit->puts[i].message->id_given)
      return EVERYTHING;
  return order;
}

msg_outbox_order msg_outbox_order_of(const msg_operation *op) {
  switch (op->kind) {
  case MSG_OPERATION_OPEN: return (msg_outbox_order){.load = MSG_LOAD_NOW};
  /* A worker would otherwise wait at each claim for the deliveries of every sender on its file. */
  case MSG_OPERATION_CALL: return (msg_outbox_order){.awaits = MSG_AWAITS_PROCESS};
  case MSG_OPERATION_QUERY:
  case MSG_OPERATION_SCAN:
    return (msg_outbox_order){op->is_repeated ? MSG_LOAD_NOTHING : MSG_LOAD_NOW, MSG_AWAITS_FILE,
                              .own_rows = op->kind == MSG_OPERATION_SCAN};
  case MSG_OPERATION_WRITE: return order_of_write(op);
  case MSG_OPERATION_ANSWER:
    return (msg_outbox_order){.awaits = MSG_AWAITS_PROCESS, .own_rows = true};
  case MSG_OPERATION_COMMIT: return order_of_commit(op->unit);
  /* The COMMIT of an offline node checks nothing, so the other processes' rows are loaded now. */
  case MSG_OPERATION_CLAIM:
    return (msg_outbox_order){op->is_offline ? MSG_LOAD_NOW : MSG_LOAD_NOTHING,
                              .job_kinds = CLAIMS};
  /* The removal of a member fails the jobs that wait for its set. */
  case MSG_OPERATION_JOB:
    return (msg_outbox_order){MSG_LOAD_REQUIRED, MSG_AWAITS_OTHER_FILES,
                              .job_kinds = SENDS | SETTLEMENTS | EDITS,
                              .waiting_jobs = op->removes};
  /* A settlement does not name the key of the job that it finishes. */
  case MSG_OPERATION_KEY:
    return (msg_outbox_order){MSG_LOAD_NOW, MSG_AWAITS_OTHER_FILES,
                              op->keyed->keeps ? SETTLEMENTS : 0, .key = op->keyed->key};
  default: return EVERYTHING;
  }
}
