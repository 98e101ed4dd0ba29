#include "ext/transaction/calls.h"

#include <string.h>

#include "base/patience.h"
#include "base/str.h"
#include "base/wal_locks.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "ext/connection/files.h"
#include "ext/connection/intake.h"
#include "ext/connection/read_only.h"
#include "ext/connection/state.h"
#include "ext/transaction/aside.h"
#include "ext/transaction/beside.h"
#include "ext/transaction/dispatch.h"
#include "ext/transaction/unfinished.h"
#include "ext/transaction/unsharing.h"

/* ---- gathering the facts ---- */

int msg_connection_rights(msg_connection *c, msg_opened *o, msg_err *err) {
  o->used = true;
  int rc = o->adapter->rights ? o->adapter->rights(o, err) : MSG_OK;
  if (rc == MSG_AUTH) { /* SQLite would keep these statements after the authorizer is removed. */
    o->announced = false;
    msg_connection_drop_kept(c);
  }
  return rc == MSG_BUSY ? MSG_OK : rc; /* The call itself waits for a locked schema. */
}

/* While a statement of the host reads, SQLite keeps every read transaction that a nested statement
 * starts. We test for that in temp, where an open transaction does no harm. */
static int ask_activity(msg_connection *c, msg_call_facts *facts, msg_err *err) {
  if (sqlite3_txn_state(c->db, "temp") <= SQLITE_TXN_NONE) {
    sqlite3_stmt *stmt;
    int rc = msg_nested_take(c, MSG_NESTED_TEMP, &stmt, err);
    if (rc != MSG_OK)
      return rc;
    int step = sqlite3_step(stmt);
    msg_nested_give(c, stmt);
    if (step != SQLITE_ROW && step != SQLITE_DONE)
      return msg_sqlite_fail(c->db, step, "nested statement", err);
  }
  facts->activity = sqlite3_txn_state(c->db, "temp") <= SQLITE_TXN_NONE ? MSG_HOST_IDLE
                    : msg_statement_writes(c)                           ? MSG_HOST_WRITES
                                                                        : MSG_HOST_READS;
  return MSG_OK;
}

static int ask_journal_mode(msg_connection *c, msg_opened *o, msg_call_facts *facts, msg_err *err) {
  char mode[16] = "";
  int rc = msg_aside_pragma(c, o, "journal_mode", mode, sizeof mode, err);
  facts->journal_mode = strcmp(mode, "wal") == 0      ? MSG_MODE_WAL
                        : strcmp(mode, "memory") == 0 ? MSG_MODE_MEMORY
                                                      : MSG_MODE_ROLLBACK;
  return rc;
}

static int make_plan(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call_plan *plan,
                     msg_err *err) {
  int state = o->schema ? sqlite3_txn_state(c->db, o->schema) : SQLITE_TXN_NONE;
  msg_call_facts facts = {.remote = !o->schema,
                          .offline = o->channel && o->channel->settings.offline,
                          .begun = !sqlite3_get_autocommit(c->db),
                          .restricted = !o->all_rights,
                          .holds = state == SQLITE_TXN_WRITE  ? MSG_HOLDS_WRITE_LOCK
                                   : state == SQLITE_TXN_READ ? MSG_HOLDS_SNAPSHOT
                                                              : MSG_HOLDS_NOTHING};
  /* Only a writing statement matters to a remote call, and finding one takes no SQL. */
  if (facts.remote && !facts.begun && msg_statement_writes(c))
    facts.activity = MSG_HOST_WRITES;
  int rc = MSG_OK;
  while (rc == MSG_OK) {
    *plan = msg_call_decide(kind, &facts);
    switch (plan->place) {
    case MSG_PLACE_ASK_ACTIVITY: rc = ask_activity(c, &facts, err); break;
    case MSG_PLACE_ASK_JOURNAL_MODE: rc = ask_journal_mode(c, o, &facts, err); break;
    default: return MSG_OK;
    }
  }
  return rc;
}

/* ---- following the plan ---- */

/* Without a side connection, the call stays on the host. If the host may not write, it fails there.
 * If nobody else can open the file, it may still wait, because a delay or a lease can end. */
static int use_side_connection(msg_opened *o, msg_call_plan plan, msg_call *call, msg_err *err) {
  if (!msg_aside_allowed(o))
    return MSG_OK;
  int rc = msg_aside_open(o, err);
  if (!o->aside)
    call->blind = o->aside_refused || (plan.actions & MSG_DO_REQUIRE_SIDE);
  else if (plan.place == MSG_PLACE_SIDE)
    call->session = o->aside;
  else
    call->aside = o->aside;
  return rc;
}

static int fill_call(msg_connection *c, msg_opened *o, msg_call_plan plan, msg_call *call,
                     msg_err *err) {
  bool retries = plan.actions & MSG_DO_RETRY_ON_SIDE;
  *call = (msg_call){.session = retries ? msg_beside_session(c, o) : o->session,
                     .blind = plan.place == MSG_PLACE_SNAPSHOT,
                     .interrupted = msg_nested_interrupted,
                     .arg = c,
                     .waker = c->waker.is_reserved ? NULL : &c->waker,
                     .warn = msg_log_warning,
                     .running = o->running,
                     .kept = o->schema ? &msg_kept_sends : NULL,
                     .hold_marks = o->channel ? msg_connection_hold_marks : NULL,
                     .unshare = msg_connection_unshare,
                     .channel = o->channel};
  if (!call->session)
    return msg_err_nomem(err);
  if (plan.place == MSG_PLACE_FORBIDDEN)
    return msg_err_set(
        err, MSG_AUTH,
        "schema %s: the host's authorizer forbids something of the msg_store tables, "
        "so that no connection beside yours may look: wait outside BEGIN by the "
        "scalar form, or allow them",
        msg_show(o->schema).s);
  if (plan.place == MSG_PLACE_SIDE || plan.place == MSG_PLACE_LOOK_ON_SIDE)
    return use_side_connection(o, plan, call, err);
  return MSG_OK;
}

static bool uses_side_connection(const msg_opened *o, const msg_call *call) {
  return call->aside || call->session == o->aside;
}

/* When the tables are emptied, the node loses its participant row and its subscriptions. It then
 * continues like a new node. */
static void detect_reset(msg_opened *o, const msg_call *call) {
  msg_session *session = uses_side_connection(o, call) ? o->aside : o->session;
  if (!o->announced || !o->adapter->participant_missing ||
      !o->adapter->participant_missing(session, msg_node_id(o->node)))
    return;
  o->announced = false;
  msg_node_forget(o->node);
}

static void announcement_undone(const msg_undo_entry *entry) {
  if (entry->opened)
    entry->opened->announced = false;
}

/* A local call meets most errors again and reports them, but must not wait twice for a lock. */
static int announce(msg_connection *c, msg_opened *o, msg_call call, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  if (call.aside)
    call.session = call.aside;
  call.aside = NULL;
  int rc = msg_node_announce(o->node, &call, &own);
  if (rc == MSG_OK) {
    o->announced = true;
    o->sent_unannounced = false;
    if (o->schema && call.session != o->aside && msg_connection_in_transaction(c, o))
      rc = msg_undo_enter(c, o, announcement_undone, NULL, 0, &own);
  }
  if (rc != MSG_NOMEM && rc != MSG_INTERRUPTED && rc != MSG_BUSY && o->schema)
    return MSG_OK;
  return msg_err_copy(err, rc, &own);
}

static int follow_plan(msg_connection *c, msg_opened *o, msg_call_plan plan, msg_call *call,
                       msg_err *err) {
  msg_store *store = msg_node_store(o->node);
  bool connects = (plan.actions & MSG_DO_CONNECT) && msg_store_has(store, MSG_CAP_SERVER);
  int rc = connects ? msg_health_connect(store, o->session, err) : MSG_OK;
  const bool is_optional = o->session->is_optional;
  if (rc != MSG_OK && !(rc == MSG_UNAVAILABLE && is_optional))
    return rc;
  if ((plan.actions & MSG_DO_WATCH) && !o->attached && !msg_opened_refusal(o)) {
    msg_node_attach(o->node);
    o->attached = true;
  }
  if ((rc = fill_call(c, o, plan, call, err)) != MSG_OK)
    return rc;
  if (plan.actions & MSG_DO_DETECT_RESET)
    detect_reset(o, call);
  /* A buffered write may commit in an outage. A later call then announces the node. It does so too
   * for an unnamed sender under the write lock, once the server has accepted another node. */
  const bool buffers = plan.actions & MSG_DO_BUFFER;
  const bool announces = (plan.actions & MSG_DO_ANNOUNCE) && !call->blind && !o->announced &&
                         (!buffers || msg_health_get(store) == MSG_HEALTH_UP);
  if (announces && buffers && is_optional && store->has_announced && msg_node_automatic(o->node) &&
      msg_channel_holds_write_lock(o->channel))
    msg_node_start_upkeep(o->node);
  else if (announces)
    rc = announce(c, o, *call, err);
  if (rc == MSG_UNAVAILABLE && buffers)
    rc = MSG_OK;
  call->is_server_optional = is_optional;
  char warning[MSG_WARNING_MAX];
  while (connects && o->session->ops->admin.warning(o->session, warning, sizeof warning))
    msg_log_warning(warning);
  return rc;
}

/* ---- preparing a call ---- */

/* This precedes the plan, because it can change the facts. */
static int admit(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_err *err) {
  msg_aside_yield(c);
  int rc = msg_connection_rights(c, o, err);
  if (rc != MSG_OK || kind == MSG_CALL_PEEK || kind == MSG_CALL_POLL)
    return rc;
  if (!msg_call_kind_queries(kind) && (rc = msg_read_only_check(c, o, err)) != MSG_OK)
    return rc;
  msg_unfinished_resume(c, o);
  /* A claim on a server writes no file. A worker whose commits are refused would therefore go on
   * until all jobs have used up their attempts. */
  if (o->channel && (kind == MSG_CALL_LOOK || kind == MSG_CALL_WAIT) && msg_wal_locks_have_failed())
    return msg_files_check_locks(c, SQLITE_TXN_NONE, err);
  return MSG_OK;
}

static int choose_sessions(msg_connection *c, msg_opened *o, enum msg_call_kind kind,
                           msg_call *call, msg_err *err) {
  msg_call_plan plan;
  int rc = make_plan(c, o, kind, &plan, err);
  return rc == MSG_OK ? fill_call(c, o, plan, call, err) : rc;
}

static bool is_server_optional(const msg_opened *o, enum msg_call_kind kind, msg_call_plan plan) {
  if (!o->channel || !(plan.actions & MSG_DO_CONNECT) ||
      (kind != MSG_CALL_OPEN && kind != MSG_CALL_SEND))
    return false;
  return (kind == MSG_CALL_OPEN && o->channel->knows_queue) ||
         ((plan.actions & MSG_DO_BUFFER) && msg_channel_can_spare_server(o->channel));
}

/* A send waits here before it gets its time. What a call writes passes the barrier again. */
static int follow_outbox(msg_connection *c, msg_opened *o, enum msg_call_kind kind,
                         const msg_call *call, msg_err *err) {
  msg_operation operation = {};
  switch (kind) {
  case MSG_CALL_OPEN:
  case MSG_CALL_SETTLE: return MSG_OK; /* The call may be a renewal. */
  case MSG_CALL_READ:
  case MSG_CALL_PEEK:
    operation = (msg_operation){MSG_OPERATION_QUERY, .is_repeated = msg_statement_continues(c, o)};
    break;
  case MSG_CALL_SCAN:
  case MSG_CALL_POLL:
  case MSG_CALL_WRITE:
  case MSG_CALL_SEND:
  case MSG_CALL_COMPLETE:
  case MSG_CALL_LOOK:
  case MSG_CALL_WAIT:
  case MSG_CALL_REQUEST: operation.kind = MSG_OPERATION_CALL; break;
  default: break;
  }
  return msg_barrier_wait(o->channel, call, operation, err);
}

int msg_connection_call(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *out,
                        msg_err *err) {
  msg_call_plan plan;
  int rc;
  c->changes += !msg_call_kind_queries(kind) && kind != MSG_CALL_PEEK && kind != MSG_CALL_POLL;
  if ((rc = admit(c, o, kind, err)) != MSG_OK || (rc = make_plan(c, o, kind, &plan, err)) != MSG_OK)
    return rc;
  const bool was_optional = o->session->is_optional; /* A send can settle jobs by other calls. */
  o->session->is_optional = is_server_optional(o, kind, plan);
  rc = follow_plan(c, o, plan, out, err);
  o->session->is_optional = was_optional;
  if (rc != MSG_OK)
    return rc;
  /* The authorizer can only be asked about tables that exist, and ours may be new. */
  if ((plan.actions & MSG_DO_CONNECT) && !o->rights_known) {
    if ((rc = msg_connection_rights(c, o, err)) != MSG_OK)
      return rc;
    if (!o->all_rights && uses_side_connection(o, out) &&
        (rc = choose_sessions(c, o, kind, out, err)) != MSG_OK)
      return rc;
  }
  out->buffered = o->channel && (plan.actions & MSG_DO_BUFFER);
  out->offline = out->buffered && msg_channel_offline(o->channel);
  if (o->channel && !out->buffered && (rc = follow_outbox(c, o, kind, out, err)) != MSG_OK)
    return rc;
  if (o->intake && (plan.actions & MSG_DO_MOVE_INTAKE)) {
    out->move_intake = o->intake->move;
    out->intake = o->intake;
  }
  return msg_dispatch_prepare(c, o, kind, out, err);
}

int msg_connection_waiting_call(msg_connection *c, msg_opened *o, enum msg_call_kind kind,
                                int64_t *timeout_ms, msg_call *out, msg_err *err) {
  const struct msg_transaction_ops *ops = &o->session->ops->transaction;
  if (o->announced || !o->schema || ops->blocks_writers(o->session))
    return msg_connection_call(c, o, kind, out, err);
  msg_patience backoff = msg_patience_of(*timeout_ms);
  for (;;) {
    ops->try_lock_only(o->session, kind == MSG_CALL_REQUEST); /* A call has to end on time. */
    int rc = msg_connection_call(c, o, kind, out, err);
    ops->try_lock_only(o->session, false);
    if (rc != MSG_BUSY ||
        (rc = msg_patience_wait(&backoff, msg_nested_interrupted(c), "announce", err)) != MSG_OK)
      return rc;
    if (!c->waker.is_reserved && msg_waker_take(&c->waker))
      return MSG_TIMEOUT;
    int64_t left_ms = backoff.until_ms - msg_clock_mono_ms();
    *timeout_ms = left_ms > 0 ? left_ms : 1;
  }
}

bool msg_connection_is_new_sender(const msg_connection *c, const msg_opened *o) {
  return !o->used && o->adapter->defer_rights && c->preloaded && strcmp(o->schema, "main") == 0 &&
         msg_node_automatic(o->node) && !o->read_only && !o->concurrent;
}

int msg_connection_send_call(msg_connection *c, msg_opened *o, msg_call *out, msg_err *err) {
  if (!msg_connection_is_new_sender(c, o))
    return msg_connection_call(c, o, MSG_CALL_SEND, out, err);
  o->used = true;
  c->changes++;
  int rc = o->adapter->defer_rights(o->session, err);
  if (rc == MSG_BUSY) /* The schema is locked, and a full call knows how to wait for it. */
    return msg_connection_call(c, o, MSG_CALL_SEND, out, err);
  if (rc != MSG_OK)
    return rc;
  o->sent_unannounced = true;
  return choose_sessions(c, o, MSG_CALL_SEND, out, err);
}
