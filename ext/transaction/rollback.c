#include "ext/transaction/rollback.h"

#include <stdlib.h>

#include "base/mem.h"
#include "base/sort.h"
#include "engine/outbox/writes.h"
#include "engine/receive/seen.h"
#include "engine/write/extend.h"
#include "ext/connection/state.h"

bool msg_connection_in_transaction(msg_connection *c, const msg_opened *o) {
  if (o->schema)
    return sqlite3_txn_state(c->db, o->schema) == SQLITE_TXN_WRITE;
  return o->channel && (!sqlite3_get_autocommit(c->db) || msg_statement_writes(c));
}

static void claims_undone(const msg_undo_entry *entry) {
  if (!(entry->store->ops->caps(entry->store) & MSG_CAP_HOST_TXN)) {
    if (entry->opened)
      msg_node_give_back(entry->opened->node, entry->opened->session, entry->ids, entry->n);
  } else if (entry->opened) {
    msg_node_undone(entry->opened->node, entry->ids, entry->n);
  } else {
    entry->store->ops->claims_undone(entry->store, entry->ids, entry->n);
  }
}

static void extension_undone(const msg_undo_entry *entry) {
  if (entry->opened && entry->data)
    msg_extend_undo(entry->opened->node, entry->opened->session, entry->data);
}

/* What the engine remembers of the node may be wrong. */
static void change_undone(const msg_undo_entry *entry) {
  if (entry->opened)
    msg_node_forget(entry->opened->node);
}

/* The rollback frees the send. This function only tells these entries from the others. */
static void kept_undone(const msg_undo_entry *entry) {
  (void)entry;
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
  const msg_undo_journal *journal = &((msg_connection *)arg)->undo;
  for (size_t i = 0; journal->keeps && i < journal->n; i++) {
    const msg_undo_entry *entry = &journal->at[i];
    if (entry->undone == kept_undone && entry->store == store && msg_oid_cmp(entry->ids, job) == 0)
      return entry->data;
  }
  return NULL;
}

const msg_keep_journal msg_kept_sends = {add_kept, find_kept};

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

/* An older entry can have the same job, from an attempt that still counts. `done` marks the items
 * that have been found. */
void msg_connection_unclaimed(msg_connection *c, const msg_opened *o, msg_settle_item *items,
                              size_t n) {
  msg_sort(items, n, sizeof *items, msg_oid_order);
  for (size_t e = c->undo.n, missing = n; missing > 0 && e-- > 0;) {
    msg_undo_entry *entry = &c->undo.at[e];
    if (entry->undone != claims_undone || entry->opened != o)
      continue;
    size_t kept = 0;
    for (size_t i = 0; i < entry->n; i++) {
      msg_settle_item *item = bsearch(&entry->ids[i], items, n, sizeof *items, msg_oid_order);
      if (item && !item->done)
        item->done = true;
      else
        entry->ids[kept++] = entry->ids[i];
    }
    missing -= entry->n - kept;
    entry->n = kept;
    if (kept == 0)
      entry->undone = NULL;
  }
  for (size_t i = 0; i < n; i++)
    items[i].done = false;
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

static void marks_committed(const msg_undo_entry *entry) {
  msg_seen_end_hold(entry->store, entry->ids, true);
}

static void marks_undone(const msg_undo_entry *entry) {
  msg_seen_end_hold(entry->store, entry->ids, false);
}

/* Ending a hold passes over all marks, so the calls between two savepoints share one. */
int msg_connection_hold_marks(const msg_call *call, msg_oid *hold, msg_err *err) {
  msg_connection *c = call->arg;
  msg_opened *o = c->nodes;
  while (o && o->channel != call->channel)
    o = o->next;
  if (!o || !msg_connection_in_transaction(c, o))
    return MSG_OK;
  const msg_undo_entry *newest = msg_undo_newest(&c->undo);
  if (newest && newest->undone == marks_undone && newest->opened == o) {
    *hold = *newest->ids;
    return MSG_OK;
  }
  const msg_oid id = msg_oid_new();
  const size_t position = c->undo.n;
  int rc = msg_undo_enter(c, o, marks_undone, &id, 1, err);
  if (rc != MSG_OK || c->undo.n == position) /* The authorizer may ignore the marker. */
    return rc;
  c->undo.at[position].committed = marks_committed;
  *hold = id;
  return MSG_OK;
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
