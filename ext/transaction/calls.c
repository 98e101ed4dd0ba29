#include "ext/transaction/calls.h"

#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "engine/write/extend.h"
#include "engine/write/keep.h"
#include "ext/connection/intake.h"
#include "ext/connection/read_only.h"
#include "ext/connection/state.h"
#include "ext/transaction/aside.h"
#include "ext/transaction/beside.h"
#include "ext/transaction/dispatch.h"
#include "ext/transaction/unfinished.h"

/* ---- undone by a ROLLBACK ---- */

static void claims_undone(const msg_undo_entry *b) {
  if (!(b->store->ops->caps(b->store) & MSG_CAP_HOST_TXN)) {
    if (b->opened)
      msg_node_give_back(b->opened->node, b->opened->session, b->ids, b->n);
  } else if (b->opened) {
    msg_node_undone(b->opened->node, b->ids, b->n);
  } else {
    b->store->ops->claims_undone(b->store, b->ids, b->n);
  }
}

static void extension_undone(const msg_undo_entry *b) {
  if (b->opened && b->data)
    msg_extend_undo(b->opened->node, b->opened->session, b->data);
}

static void announcement_undone(const msg_undo_entry *b) {
  if (b->opened)
    b->opened->announced = false;
}

/* What the engine remembers of the node may be wrong. */
static void change_undone(const msg_undo_entry *b) {
  if (b->opened)
    msg_node_forget(b->opened->node);
}

/* ---- sends that a claimed job has kept out ---- */

/* The rollback frees the send. This function only tells these batches from the others. */
static void kept_undone(const msg_undo_entry *b) {
  (void)b;
}

static int add_kept(void *arg, const msg_node *node, const msg_oid *job, msg_kept_send *send,
                    msg_err *err) {
  msg_connection *c = arg;
  msg_opened *o = c->nodes;
  while (o && o->node != node)
    o = o->next;
  int rc = MSG_OK;
  if (o && !sqlite3_get_autocommit(c->db) &&
      (rc = msg_undo_enter(c, o, kept_undone, job, 1, err)) == MSG_OK) {
    c->undo.at[c->undo.n - 1].data = send;
    c->undo.keeps = true;
    return MSG_OK;
  }
  msg_free(send);
  return rc;
}

static const msg_kept_send *find_kept(void *arg, const msg_store *store, const msg_oid *job) {
  const msg_undo_journal *box = &((msg_connection *)arg)->undo;
  for (size_t i = 0; box->keeps && i < box->n; i++) {
    const msg_undo_entry *b = &box->at[i];
    if (b->undone == kept_undone && b->store == store && msg_oid_cmp(b->ids, job) == 0)
      return b->data;
  }
  return NULL;
}

static const msg_keep_journal KEPT = {add_kept, find_kept};

/* ---- where a verb runs ---- */

bool msg_connection_in_transaction(msg_connection *c, const msg_opened *o) {
  if (o->schema)
    return sqlite3_txn_state(c->db, o->schema) == SQLITE_TXN_WRITE;
  return o->channel && (!sqlite3_get_autocommit(c->db) || msg_aside_host_writes(c, o));
}

/* Is a reading statement of the host active? While one is, SQLite keeps every read transaction open
 * that a nested statement starts, in whatever schema. Asked of temp, where that does no harm. */
static int host_reads(msg_connection *c, bool *out, msg_err *err) {
  sqlite3_stmt *stmt;
  int rc = MSG_OK;
  *out = sqlite3_txn_state(c->db, "temp") > SQLITE_TXN_NONE;
  if (*out)
    return MSG_OK;
  rc = msg_nested_take(c, MSG_NESTED_TEMP, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  int step = sqlite3_step(stmt);
  msg_nested_give(c, stmt);
  if (step != SQLITE_ROW && step != SQLITE_DONE)
    return msg_sqlite_fail(c->db, step, "nested statement", err);
  *out = sqlite3_txn_state(c->db, "temp") > SQLITE_TXN_NONE;
  return MSG_OK;
}

static bool waits(enum msg_call_kind kind) {
  return kind == MSG_CALL_WAIT || kind == MSG_CALL_REQUEST;
}

/* On the host it would wait in vain, in a snapshot; a connection of our own has no authorizer. */
static int may_not_wait(const msg_opened *o, msg_err *err) {
  return msg_err_set(err, MSG_AUTH,
                     "schema %s: the host's authorizer forbids something of the msg_store tables, "
                     "so that no connection beside yours may look: wait outside BEGIN by the "
                     "scalar form, or allow them",
                     msg_show(o->schema).s);
}

/* Look by a connection of our own, take on the host. Without one: a host that may not write is told
 * so by its own session; in a database without a file, or locked for good, only deadlines change
 * anything, and the session sees those; but a request inside BEGIN needs somebody else's commit. */
static int look_aside(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *call,
                      msg_err *err) {
  if (!o->all_rights && waits(kind))
    return may_not_wait(o, err);
  if (!msg_aside_allowed(o))
    return MSG_OK;
  int rc = msg_aside_open(o, err);
  if (rc != MSG_OK)
    return rc;
  call->aside = o->aside;
  bool begun = !sqlite3_get_autocommit(c->db);
  call->blind = !o->aside && (o->aside_refused || (begun && kind == MSG_CALL_REQUEST));
  return MSG_OK;
}

/* A SELECT of the host reads the messages' own schema. With WAL its snapshot grows old, but others
 * commit; with a rollback journal nobody can while it reads. */
static int wait_while_reading(msg_connection *c, msg_opened *o, enum msg_call_kind kind,
                              msg_call *call, msg_err *err) {
  char mode[16];
  int rc = msg_aside_pragma(c, o, "journal_mode", mode, sizeof mode, err);
  if (rc != MSG_OK)
    return rc;
  if (strcmp(mode, "wal") == 0)
    rc = look_aside(c, o, kind, call, err);
  else
    call->blind = strcmp(mode, "memory") != 0;
  return rc;
}

/* Inside BEGIN. One that looks once does so beside it too: a look that finds nothing shall not take
 * the write lock, or fix a snapshot in which the next finds nothing either. */
static int call_begun(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *call,
                      msg_err *err) {
  if (kind == MSG_CALL_WRITE)
    return MSG_OK;
  if (sqlite3_txn_state(c->db, o->schema) == SQLITE_TXN_NONE)
    return look_aside(c, o, kind, call, err);
  call->blind = true;
  return MSG_OK;
}

/* A statement of the host reads something else meanwhile, so that whatever is read of the messages
 * would stay as it is until that statement ends. All of the verb is done beside it, and commits at
 * once as it would here. Not if the host's statement writes: then the verb is part of it. */
static int call_while_reading_elsewhere(msg_connection *c, msg_opened *o, enum msg_call_kind kind,
                                        msg_call *call, msg_err *err) {
  if (msg_aside_host_writes(c, o))
    return waits(kind) ? look_aside(c, o, kind, call, err) : MSG_OK;
  int rc = look_aside(c, o, kind, call, err);
  if (rc != MSG_OK || !call->aside)
    return rc;
  call->session = call->aside;
  call->aside = NULL;
  return MSG_OK;
}

/* In autocommit. */
static int call_in_autocommit(msg_connection *c, msg_opened *o, enum msg_call_kind kind,
                              msg_call *call, msg_err *err) {
  bool reads;
  int state = sqlite3_txn_state(c->db, o->schema);
  call->session = msg_beside_session(c, o);
  if (!call->session)
    return msg_err_nomem(err);
  if (kind == MSG_CALL_WRITE)
    return MSG_OK;
  if (state == SQLITE_TXN_WRITE) {
    call->blind = waits(kind);
    return MSG_OK;
  }
  if (state == SQLITE_TXN_READ)
    return waits(kind) ? wait_while_reading(c, o, kind, call, err) : MSG_OK;
  int rc = host_reads(c, &reads, err);
  return rc == MSG_OK && reads ? call_while_reading_elsewhere(c, o, kind, call, err) : rc;
}

/* What the verb will meet too is its own to report; but it shall not wait for a lock twice. */
static int announce(msg_connection *c, msg_opened *o, const msg_call *call, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  msg_call quiet = *call;
  if (quiet.aside)
    quiet.session = quiet.aside;
  quiet.aside = NULL;
  int rc = msg_node_announce(o->node, &quiet, &own);
  if (rc == MSG_OK) {
    o->announced = true;
    o->sent_unannounced = false;
    if (o->schema && quiet.session != o->aside && msg_connection_in_transaction(c, o))
      rc = msg_undo_enter(c, o, announcement_undone, NULL, 0, &own);
  }
  if (rc != MSG_NOMEM && rc != MSG_INTERRUPTED && rc != MSG_BUSY && o->schema)
    return MSG_OK;
  if (err)
    *err = own;
  return rc;
}

/* When the tables are emptied, the node loses its participant row and its subscriptions. It then
 * continues like a new node. */
static void notice_reset(msg_opened *o, const msg_call *call) {
  bool beside = call->aside || call->session == o->aside;
  if (!o->announced || !o->adapter->participant_missing ||
      !o->adapter->participant_missing(beside ? o->aside : o->session, msg_node_id(o->node)))
    return;
  o->announced = false;
  msg_node_forget(o->node);
}

/* Does the authorizer let us do what we say we do? What was kept under one that does not goes with
 * it: SQLite keeps it even when the authorizer is taken away. */
int msg_connection_rights(msg_connection *c, msg_opened *o, msg_err *err) {
  o->used = true;
  if (!o->adapter->rights)
    return MSG_OK;
  int rc = o->adapter->rights(o, err);
  if (rc == MSG_AUTH) {
    o->announced = false;
    msg_connection_drop_kept(c);
  }
  return rc == MSG_BUSY ? MSG_OK : rc; /* a locked schema is the verb's own to wait for */
}

static void pass_warnings(msg_opened *o) {
  char text[256];
  while (msg_store_has(o->session->store, MSG_CAP_SERVER) &&
         o->session->ops->admin.warning(o->session, text, sizeof text))
    msg_log_warning(text);
}

/* Where the verb runs. */
static int place(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *call,
                 msg_err *err) {
  *call = (msg_call){.session = o->session,
                     .interrupted = msg_nested_interrupted,
                     .arg = c,
                     .warn = msg_log_warning,
                     .running = o->running,
                     .kept = o->schema ? &KEPT : NULL,
                     .channel = o->channel};
  if (!o->schema || kind == MSG_CALL_READ)
    return MSG_OK;
  return sqlite3_get_autocommit(c->db) ? call_in_autocommit(c, o, kind, call, err)
                                       : call_begun(c, o, kind, call, err);
}

/* Inside BEGIN, a status is read on the side connection, so that it neither takes a snapshot nor
 * waits in an old one. A transaction that has written, or that only looks once, keeps its view. */
static int place_status(msg_connection *c, msg_opened *o, bool polls, msg_call *call,
                        msg_err *err) {
  const bool begun = o->schema && !sqlite3_get_autocommit(c->db);
  if (!polls)
    return place(c, o, begun ? MSG_CALL_LOOK : MSG_CALL_READ, call, err);
  if (!begun || sqlite3_txn_state(c->db, o->schema) != SQLITE_TXN_READ)
    return place(c, o, MSG_CALL_WAIT, call, err);
  int rc = place(c, o, MSG_CALL_READ, call, err);
  return rc == MSG_OK ? wait_while_reading(c, o, MSG_CALL_WAIT, call, err) : rc;
}

/* The tables have been made meanwhile: now the authorizer can be asked about them. */
static int place_again(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *call,
                       msg_err *err) {
  int rc = msg_connection_rights(c, o, err);
  bool beside = call->aside || (o->aside && call->session == o->aside);
  return rc == MSG_OK && beside && !o->all_rights ? place(c, o, kind, call, err) : rc;
}

static int make_call(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *out,
                     msg_err *err) {
  msg_call call;
  msg_aside_yield(c);
  int rc = msg_connection_rights(c, o, err);
  if (rc == MSG_OK && (kind == MSG_CALL_PEEK || kind == MSG_CALL_POLL))
    return place_status(c, o, kind == MSG_CALL_POLL, out, err);
  if (rc == MSG_OK && kind != MSG_CALL_READ)
    rc = msg_read_only_check(c, o, err);
  if (rc != MSG_OK)
    return rc;
  msg_unfinished_resume(c, o);
  if (kind == MSG_CALL_OUTBOX ||
      (kind == MSG_CALL_SEND && o->channel && o->channel->settings.offline)) {
    rc = place(c, o, MSG_CALL_READ, out, err);
    out->buffered = o->channel != NULL;
    return rc;
  }
  kind = kind == MSG_CALL_SEND || kind == MSG_CALL_SETTLE ? MSG_CALL_WRITE : kind;
  msg_store *store = msg_node_store(o->node);
  if (msg_store_has(store, MSG_CAP_SERVER) && (rc = store->ops->connect(store, err)) != MSG_OK)
    return rc;
  if ((waits(kind) || (kind != MSG_CALL_READ && !o->schema)) && !o->attached &&
      !msg_opened_refusal(o)) {
    msg_node_attach(o->node);
    o->attached = true;
  }
  rc = place(c, o, kind, &call, err);
  if (rc == MSG_OK && (kind == MSG_CALL_LOOK || waits(kind)))
    notice_reset(o, &call);
  if (rc == MSG_OK && kind != MSG_CALL_READ && !call.blind && !o->announced)
    rc = announce(c, o, &call, err);
  pass_warnings(o);
  call.buffered = kind == MSG_CALL_WRITE && o->channel && msg_connection_in_transaction(c, o);
  if (rc == MSG_OK && o->adapter->rights && !o->rights_known)
    rc = place_again(c, o, kind, &call, err);
  if (rc == MSG_OK)
    *out = call;
  return rc;
}

int msg_connection_call(msg_connection *c, msg_opened *o, enum msg_call_kind kind, msg_call *out,
                        msg_err *err) {
  int rc = make_call(c, o, kind, out, err);
  if (rc != MSG_OK)
    return rc;
  out->offline = out->buffered && msg_channel_offline(o->channel);
  if (o->intake && (kind == MSG_CALL_LOOK || kind == MSG_CALL_WAIT)) {
    out->move_intake = o->intake->move;
    out->intake = o->intake;
  }
  bool reads = kind == MSG_CALL_PEEK || kind == MSG_CALL_POLL;
  return msg_dispatch_prepare(c, o, reads ? MSG_CALL_READ : kind, out, err);
}

/* With the registry on, a released version may refuse to answer a node that is no participant. */
bool msg_connection_is_new_sender(const msg_connection *c, const msg_opened *o) {
  msg_settings settings;
  if (o->used || !o->adapter->defer_rights || !c->preloaded || strcmp(o->schema, "main") != 0 ||
      !msg_node_automatic(o->node) || o->read_only || o->concurrent ||
      msg_node_settings(o->node, &settings, NULL) != MSG_OK)
    return false;
  bool registry = settings.registry_enabled;
  msg_settings_clear(&settings);
  return !registry;
}

int msg_connection_send_call(msg_connection *c, msg_opened *o, msg_call *out, msg_err *err) {
  if (!msg_connection_is_new_sender(c, o))
    return msg_connection_call(c, o, MSG_CALL_SEND, out, err);
  o->used = true;
  int rc = o->adapter->defer_rights(o->session, err);
  if (rc == MSG_BUSY) /* The schema is locked, and a full call knows how to wait for it. */
    return msg_connection_call(c, o, MSG_CALL_SEND, out, err);
  if (rc != MSG_OK)
    return rc;
  o->sent_unannounced = true;
  return place(c, o, MSG_CALL_WRITE, out, err);
}

static int enter_claims(msg_connection *c, msg_opened *o, const msg_list *list, msg_err *err) {
  msg_oid *ids = msg_alloc(list->n * sizeof *ids);
  if (!ids)
    return msg_err_nomem(err);
  for (size_t i = 0; i < list->n; i++)
    ids[i] = list->at[i].id;
  int rc = msg_undo_enter(c, o, claims_undone, ids, list->n, err);
  msg_free(ids);
  return rc;
}

int msg_connection_claimed(msg_connection *c, msg_opened *o, const msg_list *list, msg_err *err) {
  int rc =
      list->n > 0 && msg_connection_in_transaction(c, o) ? enter_claims(c, o, list, err) : MSG_OK;
  if (rc != MSG_OK && o->channel)
    msg_channel_undo_claims(o->channel, list);
  return rc;
}

int msg_connection_extend(msg_connection *c, msg_opened *o, msg_call *call, const msg_settle *how,
                          msg_settle_item *items, size_t n, msg_err *err) {
  size_t position = c->undo.n;
  int rc = call->buffered ? msg_undo_enter(c, o, extension_undone, NULL, 0, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  if (c->undo.n == position) /* No rollback can follow, or the authorizer ignored the marker. */
    return msg_node_settle(o->node, call, how, items, n, err);
  msg_leases *before = NULL;
  rc = msg_extend_undoably(o->node, call, how, items, n, &before, err);
  c->undo.at[position].data = before;
  return rc;
}

int msg_connection_changed(msg_connection *c, msg_opened *o, msg_err *err) {
  if (!o->schema || !msg_connection_in_transaction(c, o))
    return MSG_OK;
  return msg_undo_enter(c, o, change_undone, NULL, 0, err);
}

int msg_connection_await(msg_connection *c, msg_opened *o, msg_call *call, const char *pattern,
                         int64_t timeout_ms, size_t max, const msg_await_options *options,
                         msg_list *out, msg_err *err) {
  int rc = msg_node_await(o->node, call, pattern, timeout_ms, max, options, out, err);
  if (rc != MSG_OK && rc != MSG_TIMEOUT)
    return rc;
  int noted = msg_connection_changed(c, o, err);
  return noted == MSG_OK ? rc : noted;
}
