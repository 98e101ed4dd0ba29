#include "ext/transaction/dispatch.h"

#include <stdio.h>

#include "base/platform/library.h"
#include "engine/dispatch/producer.h"
#include "ext/connection/state.h"
#include "ext/transaction/aside.h"

/* The writer tries again after this time, so it only bounds how long stopping it takes. */
#define WRITER_BUSY_MS 1000

/* Can no transaction undo the call? A running SELECT may still hold the file. */
static bool commits_at_once(msg_connection *c, msg_opened *o, const msg_call *call) {
  return !call->buffered && sqlite3_get_autocommit(c->db) && !msg_statement_writes(c) &&
         msg_aside_allowed(o);
}

static void note_state(msg_connection *c, msg_opened *o, msg_call *call) {
  call->producer = o->producer;
  call->holds_file = o->schema && sqlite3_txn_state(c->db, o->schema) > SQLITE_TXN_NONE;
  call->autocommit = !call->holds_file && commits_at_once(c, o, call);
}

int msg_dispatch_close(msg_connection *c, msg_opened *o, msg_err *err) {
  if (!o->producer)
    return MSG_OK;
  msg_call call = {.session = o->session, .interrupted = msg_nested_interrupted, .arg = c};
  note_state(c, o, &call);
  int rc = msg_producer_drain(o->producer, &call, err);
  if (rc == MSG_OK) {
    msg_producer_close(o->producer);
    o->producer = NULL;
  }
  return rc;
}

/* A read never takes the write lock, and goes on while writes fail, to help explain them. */
static int sync_for_read(msg_connection *c, msg_opened *o, const msg_call *call, msg_err *err) {
  if (o->schema && sqlite3_txn_state(c->db, o->schema) == SQLITE_TXN_READ)
    return MSG_OK;
  if (call->holds_file)
    return msg_producer_sync(call, err);
  if (msg_dispatch_status_of(o->node).failure.rc != MSG_OK)
    return MSG_OK;
  return msg_producer_sync(call, err) == MSG_INTERRUPTED ? MSG_INTERRUPTED : MSG_OK;
}

/* A worker may send as one node and acknowledge as another, for example on another queue. */
static int sync_other_nodes(msg_connection *c, const msg_opened *acting, msg_err *err) {
  int rc = MSG_OK;
  for (msg_opened *o = c->nodes; o && rc == MSG_OK; o = o->next) {
    if (o == acting || !o->producer || (o->adapter->check && o->adapter->check(o, NULL) != MSG_OK))
      continue;
    msg_call call = {.session = o->session, .interrupted = msg_nested_interrupted, .arg = c};
    note_state(c, o, &call);
    rc = msg_producer_sync(&call, err);
  }
  return rc;
}

int msg_dispatch_prepare(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *call,
                         msg_err *err) {
  /* The first buffer of the process may appear during a wait. */
  if (kind != MSG_CALL_WAIT && !msg_dispatch_active())
    return MSG_OK;
  /* The writer's connection would keep the host from locking the file for good. In that case
   * msg_aside_yield has just closed the side connection, which is cheaper to test. */
  int rc =
      o->producer && !o->aside && msg_opened_refusal(o) ? msg_dispatch_close(c, o, err) : MSG_OK;
  if (rc == MSG_OK &&
      (kind == MSG_CALL_SETTLE || kind == MSG_CALL_WRITE || kind == MSG_CALL_COMPLETE))
    rc = sync_other_nodes(c, o, err);
  note_state(c, o, call);
  if (rc != MSG_OK || !o->producer)
    return rc;
  switch (kind) {
  case MSG_CALL_OPEN:
  case MSG_CALL_SEND: /* Inside BEGIN, its checks may take the lock that the writer needs. */
    return sqlite3_get_autocommit(c->db) ? MSG_OK : msg_producer_sync(call, err);
  case MSG_CALL_SETTLE:
  case MSG_CALL_OUTBOX: return MSG_OK; /* The engine decides. */
  case MSG_CALL_WAIT: return call->autocommit ? MSG_OK : msg_producer_sync(call, err);
  case MSG_CALL_PEEK:
  case MSG_CALL_POLL:
  case MSG_CALL_SCAN:
  case MSG_CALL_READ: return sync_for_read(c, o, call, err);
  default: return msg_producer_sync(call, err);
  }
}

static int open_producer(msg_opened *o, msg_err *err) {
  msg_session *session = NULL;
  /* The side connection shows whether a second connection can use the file at all. */
  int rc = o->schema ? msg_aside_open(o, err) : MSG_OK;
  if (rc != MSG_OK || (o->schema && !o->aside))
    return rc;
  rc = msg_node_open_session(o->node, WRITER_BUSY_MS, &session, err);
  if (rc == MSG_OK && o->adapter->bind_writer)
    rc = o->adapter->bind_writer(session, o->host, err);
  if (rc == MSG_OK)
    return msg_producer_open(o->node, session, &o->producer, err);
  if (session)
    session->ops->session_close(session);
  return rc;
}

int msg_dispatch_allow(msg_connection *c, msg_opened *o, msg_call *call, msg_err *err) {
  int rc = MSG_OK;
  /* Without an exit handler, a program that does not close its connection would lose the buffer. */
  if (MSG_AT_EXIT_IS_RELIABLE && o->concurrent && !o->producer) {
    note_state(c, o, call);
    if (call->autocommit)
      rc = open_producer(o, err);
    call->producer = o->producer;
  }
  call->may_defer = call->producer && (call->autocommit || commits_at_once(c, o, call));
  return rc;
}

/* --- the doctor ---------------------------------------------------------------------------- */

static int describe_buffer(msg_opened *o, const msg_settings *settings, msg_describe_fn fn,
                           void *arg) {
  if (!MSG_AT_EXIT_IS_RELIABLE)
    return fn(arg, "dispatch", "stored",
              "concurrent dispatch has no effect on Windows, where an exit could lose the buffer: "
              "to send faster, put many sends into one transaction");
  if (o->channel ? settings->offline : o->aside_refused || msg_opened_refusal(o))
    return fn(arg, "dispatch", "stored",
              "concurrent dispatch has no effect on an offline node, or on a database that a "
              "second connection cannot open");
  char text[128];
  msg_dispatch_status status = msg_dispatch_status_of(o->node);
  (void)snprintf(text, sizeof text, "jobs %s, broadcasts %s; %zu messages (%zu bytes) buffered",
                 msg_settings_concurrent(settings, true) ? "concurrent" : "stored",
                 msg_settings_concurrent(settings, false) ? "concurrent" : "stored",
                 status.messages, status.bytes);
  int rc = fn(arg, "dispatch", text,
              "a crash loses the buffered messages, although their sends have returned: call "
              "msg_flush() after those that must survive");
  if (rc == MSG_OK && status.failure.rc != MSG_OK)
    rc = fn(arg, "dispatch writer", "failing", status.failure.text);
  return rc;
}

int msg_dispatch_describe(msg_opened *o, msg_describe_fn fn, void *arg, msg_err *err) {
  msg_settings settings;
  int rc = msg_node_settings(o->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  if (o->concurrent)
    rc = describe_buffer(o, &settings, fn, arg);
  if (rc == MSG_OK && o->channel && settings.write_concern != MSG_WRITE_MAJORITY) {
    char members[24];
    (void)snprintf(members, sizeof members, "%lld", (long long)settings.write_concern);
    rc = fn(arg, "write_concern", members,
            "unless that is a majority of the members, a failover can lose sends that have "
            "returned: use 'majority' for those that must survive");
  }
  if (rc == MSG_OK && o->channel && !settings.journal)
    rc = fn(arg, "journal", "false",
            "a crash of the servers can lose sends that have returned: use true for those that "
            "must survive");
  msg_settings_clear(&settings);
  return rc;
}
