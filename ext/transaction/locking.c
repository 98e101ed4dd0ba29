#include "ext/transaction/locking.h"

#include <string.h>

#include "base/mem.h"
#include "engine/coordination/named_lock.h"
#include "engine/outbox/barrier.h"
#include "ext/connection/state.h"
#include "ext/transaction/nodes.h"
#include "ext/transaction/rollback.h"

/* The transaction has ended, so a failure cannot be returned. The lease then frees the lock. */
static void end_tenure(const msg_opened *o, const msg_lock_tenure *tenure) {
  msg_err err = MSG_ERR_INIT;
  if (o) /* The lock's next holder must find what this one has sent. */
    msg_barrier_wait(o->channel, NULL, (msg_operation){.kind = MSG_OPERATION_CALL}, NULL);
  if (o && msg_named_lock_end(o->node, o->session, tenure, &err) != MSG_OK)
    sqlite3_log(SQLITE_WARNING, "msg: lock '%s' may stay taken until its lease ends: %s",
                msg_show(tenure->name).s, err.text);
}

static void end_entry(const msg_undo_entry *entry) {
  end_tenure(entry->opened, entry->data);
}

/* Makes the transaction end the tenure at its commit, or else at its rollback. */
static int end_later(msg_connection *c, msg_opened *o, const msg_lock_tenure *tenure,
                     bool at_commit, msg_err *err) {
  int rc = msg_undo_reserve(c, err);
  if (rc != MSG_OK)
    return rc;
  msg_lock_tenure *copy = msg_alloc(sizeof *copy);
  if (!copy)
    return msg_err_nomem(err);
  *copy = *tenure;
  msg_undo_add(c, at_commit ? end_entry : NULL, at_commit ? NULL : end_entry, copy, 1);
  msg_undo_entry *entry = &c->undo.at[c->undo.n - 1];
  entry->opened = o;
  entry->needs_node = true;
  return MSG_OK;
}

int64_t msg_locking_unlocked_fence(const msg_connection *c, const msg_opened *o, const char *name) {
  for (size_t i = c->undo.n; i > 0; i--) {
    const msg_undo_entry *entry = &c->undo.at[i - 1];
    const msg_lock_tenure *tenure = entry->data;
    if (entry->committed == end_entry && entry->opened && strcmp(tenure->name, name) == 0 &&
        msg_opened_same_queue(entry->opened, o))
      return tenure->fence;
  }
  return 0;
}

static msg_lock_request request_of(const msg_connection *c, const msg_opened *o, const char *name) {
  return (msg_lock_request){name, c->serial, msg_locking_unlocked_fence(c, o, name)};
}

static bool needs_journal(msg_connection *c, const msg_opened *o) {
  return o->channel && msg_connection_in_transaction(c, o);
}

int msg_locking_acquire(msg_connection *c, msg_opened *o, msg_call *call, const char *name,
                        int64_t lease_ms, int64_t wait_ms, int64_t *fence, msg_err *err) {
  const msg_lock_request request = request_of(c, o, name);
  msg_lock_tenure tenure;
  int rc = msg_named_lock_acquire(o->node, call, &request, lease_ms, wait_ms, &tenure, err);
  if (rc != MSG_OK)
    return rc;
  *fence = tenure.fence;
  if (!tenure.is_new || !needs_journal(c, o))
    return MSG_OK;
  rc = end_later(c, o, &tenure, false, err);
  if (rc != MSG_OK)
    end_tenure(o, &tenure);
  return rc;
}

int msg_locking_release(msg_connection *c, msg_opened *o, const msg_call *call, const char *name,
                        int64_t fence, bool *released, msg_err *err) {
  const msg_lock_request request = request_of(c, o, name);
  if (!needs_journal(c, o))
    return msg_named_lock_release(o->node, call, &request, fence, released, err);
  msg_lock_tenure tenure;
  int rc = msg_named_lock_find(o->node, call, &request, fence, &tenure, err);
  *released = rc == MSG_OK;
  if (rc != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  return end_later(c, o, &tenure, true, err);
}
