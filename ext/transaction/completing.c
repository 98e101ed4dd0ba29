#include "ext/transaction/completing.h"

#include <string.h>

#include "base/mem.h"
#include "engine/worker/completions.h"
#include "ext/connection/state.h"
#include "ext/transaction/renewing.h"

static void committed(const msg_undo_entry *entry) {
  msg_completion_end(entry->data, MSG_COMPLETION_COMMITTED);
}

static void undone(const msg_undo_entry *entry) {
  msg_completion_end(entry->data, MSG_COMPLETION_NONE);
}

static int check(const msg_connection *c, const msg_claim_key *key, msg_err *err) {
  if (sqlite3_get_autocommit(c->db))
    return msg_err_set(err, MSG_MISUSE,
                       "complete: the connection is in autocommit mode, so the job would not "
                       "commit with its rows: begin a transaction before the first write");
  if (msg_completion_state(key) != MSG_COMPLETION_NONE)
    return msg_err_set(err, MSG_MISUSE,
                       "complete: the job has been completed already: complete it once, in its "
                       "last transaction");
  return MSG_OK;
}

/* Two nodes may reach one queue by different URIs, so this only explains a missing claim. */
static int explain_missing(const msg_opened *o, const msg_claim_key *key, msg_err *err) {
  enum msg_claim_state state;
  if (!msg_renewal_state(key, &state) || msg_progress_belongs_to(key, o->node))
    return MSG_OK;
  return msg_err_set(err, MSG_MISUSE,
                     "complete: the job belongs to another file or queue than this connection "
                     "has open: give the connection the target and the queue of the worker");
}

/* A handler may open a connection for each job, and holds the write lock by now. The worker's node
 * is a participant already, so this does not announce another one. A named node has to be the
 * worker's own, which the last of its connections withdraws. */
int msg_completing_call(msg_connection *c, msg_opened *o, const msg_claim_key *key, msg_call *call,
                        msg_err *err) {
  const bool is_named = !msg_node_automatic(o->node);
  if (o->announced || !msg_progress_belongs_to(key, o->node) ||
      (is_named &&
       !msg_renewal_find(o->node, &(msg_settle_item){.id = key->id}, 1, &(msg_claim_key){0})))
    return msg_connection_call(c, o, MSG_CALL_WRITE, call, err);
  int rc = msg_connection_call(c, o, MSG_CALL_COMPLETE, call, err);
  if (rc == MSG_OK && o->channel)
    o->announced = is_named;
  return rc;
}

int msg_completing_settle(msg_connection *c, msg_opened *o, const msg_settle *how,
                          msg_settle_item *item, msg_err *err) {
  if (!item->token)
    return msg_err_set(err, MSG_INVALID, "complete: column token is NULL: give the claim's token");
  msg_claim_key *key = msg_zalloc(sizeof *key);
  if (!key)
    return msg_err_nomem(err);
  key->id = item->id;
  memcpy(key->token, item->token, sizeof key->token);
  msg_call call;
  int rc = msg_completing_call(c, o, key, &call, err);
  if (rc == MSG_OK)
    rc = check(c, key, err);
  /* A claim that is missing here may be in another queue, so its renewal must go on. */
  if (rc == MSG_OK && !msg_progress_belongs_to(key, o->node))
    rc = msg_node_settle(o->node, &call, how, item, 1, err);
  else if (rc == MSG_OK)
    rc = msg_renewing_settle(c, o, &call, how, item, 1, err);
  if (rc == MSG_OK)
    rc = item->done ? msg_undo_reserve(c, err) : explain_missing(o, key, err);
  if (rc != MSG_OK || !item->done) {
    msg_free(key);
    return rc;
  }
  msg_completion_begin(key);
  msg_undo_add(c, committed, undone, key, 1);
  return MSG_OK;
}
