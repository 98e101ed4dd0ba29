#include "ext/transaction/renewing.h"

#include <string.h>

#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/transaction/aside.h"

static void claims_stand(const msg_undo_entry *b) {
  msg_renewal_note(b->data, b->n, MSG_CLAIM_COMMITTED);
}

static void settlements_undone(const msg_undo_entry *b) {
  msg_renewal_note(b->data, b->n, MSG_CLAIM_UNSETTLED);
}

static void claims_end(const msg_undo_entry *b) {
  msg_renewal_note(b->data, b->n, MSG_CLAIM_ENDED);
}

static void leave_host(void *db) {
  sqlite3_mutex_leave(sqlite3_db_mutex(db));
}

static bool enter_host(void *db, const char *schema) {
  if (sqlite3_mutex_try(sqlite3_db_mutex(db)) != SQLITE_OK)
    return false;
  bool is_free = sqlite3_txn_state(db, schema) <= SQLITE_TXN_NONE;
  if (!is_free)
    leave_host(db);
  return is_free;
}

static int start(msg_connection *c, msg_opened *o, msg_err *err) {
  if (o->renewal)
    return MSG_OK;
  msg_host_guard guard = {sqlite3_db_mutex(c->db) ? enter_host : NULL, leave_host, c->db,
                          o->schema};
  return msg_renewal_open(o->node, !msg_opened_refusal(o) && msg_aside_allowed(o), guard,
                          &o->renewal, err);
}

int msg_renewing_claimed(msg_connection *c, msg_opened *o, const msg_list *jobs,
                         const msg_claim_options *claim, bool release_on_hang, msg_err *err) {
  if (jobs->n == 0 || !jobs->at->token[0])
    return MSG_OK;
  bool follows = msg_connection_in_transaction(c, o);
  int rc = start(c, o, err);
  if (rc != MSG_OK || (follows && (rc = msg_undo_reserve(c, err)) != MSG_OK))
    return rc;
  msg_claim_key *keys = msg_zalloc(jobs->n * sizeof *keys);
  if (!keys)
    return msg_err_nomem(err);
  msg_renewal_options options = {.uncommitted = follows && o->schema,
                                 .release_on_hang = release_on_hang,
                                 .wait_ms = msg_claim_wait_ms(claim->history),
                                 .revision = claim->slots ? &claim->history->revision : NULL};
  for (size_t i = 0; rc == MSG_OK && i < jobs->n; i++) {
    const msg_message *job = &jobs->at[i];
    keys[i] = msg_claim_key_of(&job->id, job->token);
    options.start = i < claim->slots ? MSG_START_IN_SLOT : MSG_START_AHEAD;
    if (!claim->slots || job->runs_alone) /* Such a job has to wait for the running ones. */
      options.start = MSG_START_ANY_TIME;
    options.settles_alone = job->settles_alone;
    options.sender_deletes = job->sender_deletes;
    options.topic = job->topic;
    options.key = job->key;
    rc = msg_renewal_add(o->renewal, &keys[i], job->until_ms - job->since_ms, options, err);
  }
  if (rc != MSG_OK)
    msg_renewal_note(keys, jobs->n, MSG_CLAIM_ENDED);
  if (rc == MSG_OK && follows)
    msg_undo_add(c, claims_stand, claims_end, keys, jobs->n);
  else
    msg_free(keys);
  return rc;
}

int msg_renewing_extended(msg_connection *c, msg_opened *o, const msg_settle_item *items, size_t n,
                          int64_t lease_ms, msg_err *err) {
  int rc = start(c, o, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    const msg_claim_key key = msg_claim_key_of(&items[i].id, items[i].token);
    if (items[i].done)
      rc = msg_renewal_add(o->renewal, &key, lease_ms, (msg_renewal_options){0}, err);
  }
  return rc;
}

/* The jobs that the thread has acknowledged for their worker count as settled. */
static int settle_remaining(msg_opened *o, msg_call *call, const msg_settle *how,
                            msg_settle_item *items, size_t n, msg_err *err) {
  if (msg_renewal_take_over(o->node, items, n) == 0)
    return msg_node_settle(o->node, call, how, items, n, err);
  msg_settle_item *remaining = msg_alloc(n * sizeof *remaining);
  if (!remaining)
    return msg_err_nomem(err);
  size_t count = 0;
  for (size_t i = 0; i < n; i++)
    if (!items[i].done)
      remaining[count++] = items[i];
  int rc = msg_node_settle(o->node, call, how, remaining, count, err);
  for (size_t i = 0, k = 0; i < n; i++)
    if (!items[i].done)
      items[i].done = remaining[k++].done;
  msg_free(remaining);
  return rc;
}

int msg_renewing_settle(msg_connection *c, msg_opened *o, msg_call *call, const msg_settle *how,
                        msg_settle_item *items, size_t n, msg_err *err) {
  msg_claim_key *keys = msg_alloc(n * sizeof *keys);
  if (!keys)
    return msg_err_nomem(err);
  size_t renewed = msg_renewal_find(o->node, items, n, keys), done = 0;
  msg_settle marked = *how;
  marked.is_worker |= renewed > 0;
  int rc = renewed > 0 ? settle_remaining(o, call, &marked, items, n, err)
                       : msg_node_settle(o->node, call, &marked, items, n, err);
  bool follows = rc == MSG_OK && renewed > 0 && msg_connection_in_transaction(c, o);
  for (size_t i = 0; rc == MSG_OK && renewed > 0 && i < n; i++) {
    if (!items[i].done && how->verb == MSG_SETTLE_ACK)
      items[i].done = msg_renewal_may_have_acked(&keys[i]);
    if (items[i].done)
      keys[done++] = keys[i];
    else
      msg_renewal_note(&keys[i], 1, MSG_CLAIM_ABANDONED);
  }
  /* If the commit cannot be followed, the next renewal finds out whether the claim has ended. */
  msg_err own = MSG_ERR_INIT;
  int reserved = follows ? msg_undo_reserve(c, &own) : MSG_OK;
  if (reserved == MSG_OK)
    msg_renewal_note(keys, done, follows ? MSG_CLAIM_SETTLING : MSG_CLAIM_ENDED);
  if (follows && reserved == MSG_OK)
    msg_undo_add(c, claims_end, settlements_undone, keys, done);
  else
    msg_free(keys);
  if (reserved == MSG_NOMEM || reserved == MSG_INTERRUPTED) /* SQLite may have rolled back. */
    return msg_err_set(err, reserved, "%s", own.text);
  return rc == MSG_OK && renewed > 0 ? msg_renewing_catch_up(c, o, err) : rc;
}

int msg_renewing_catch_up(msg_connection *c, msg_opened *o, msg_err *err) {
  bool alone = o->renewal && !msg_renewal_is_threaded(o->renewal) && sqlite3_get_autocommit(c->db);
  bool holds_lock = o->schema && msg_connection_in_transaction(c, o);
  if (!holds_lock && !(o->schema && alone))
    return MSG_OK;
  msg_err own = MSG_ERR_INIT;
  msg_renewal_run(o->node, o->session, &own);
  if (own.rc == MSG_OK || !holds_lock || msg_connection_in_transaction(c, o))
    return MSG_OK;
  return msg_err_copy(err, own.rc, &own);
}

/* Returns the connection's local node on the claim's queue, or NULL. */
static msg_opened *local_node_of(msg_connection *c, const msg_claim_key *key) {
  msg_opened *o = msg_connection_forked(c) ? NULL : c->nodes;
  while (o && !(o->schema && msg_progress_belongs_to(key, o->node)))
    o = o->next;
  return o;
}

int msg_renewing_report(msg_connection *c, const msg_claim_key *key, char *json, bool *held,
                        msg_err *err) {
  msg_opened *o = local_node_of(c, key);
  int rc = o ? start(c, o, err) : MSG_OK;
  if (rc != MSG_OK) {
    msg_free(json);
    return rc;
  }
  *held = msg_progress_set(key, json, o ? o->renewal : NULL);
  msg_renewing_write_progress(c, key);
  return MSG_OK;
}

void msg_renewing_write_progress(msg_connection *c, const msg_claim_key *key) {
  msg_opened *o = msg_progress_is_blocked(key) ? local_node_of(c, key) : NULL;
  if (!o || !o->renewal || o->read_only || sqlite3_txn_state(c->db, o->schema) != SQLITE_TXN_NONE)
    return;
  msg_session *session = o->session;
  /* A write on the host would join its transaction, or leave its running statement a snapshot. */
  if (!sqlite3_get_autocommit(c->db) || sqlite3_txn_state(c->db, NULL) != SQLITE_TXN_NONE)
    session = msg_aside_allowed(o) && msg_aside_open(o, NULL) == MSG_OK ? o->aside : NULL;
  if (!session)
    return;
  session->ops->transaction.try_lock_only(session, true);
  msg_progress_write(o->node, session, key, o->renewal);
  session->ops->transaction.try_lock_only(session, false);
}
