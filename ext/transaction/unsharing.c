#include "ext/transaction/unsharing.h"

#include "base/mem.h"
#include "engine/worker/sharing.h"
#include "ext/connection/state.h"
#include "ext/transaction/rollback.h"
#include "store/health.h"

static void settlements_stand(const msg_undo_entry *entry) {
  msg_renewal_note(entry->data, entry->n, MSG_CLAIM_UNSHARED);
}

static void settlements_undone(const msg_undo_entry *entry) {
  msg_renewal_note(entry->data, entry->n, MSG_CLAIM_UNSETTLED);
}

static int settle_shared(msg_connection *c, msg_opened *o, msg_call call, msg_err *err) {
  msg_claim_key *keys;
  size_t n;
  call.buffered = false;
  int rc = msg_sharing_end(o->node, &call, &keys, &n, err);
  const bool follows = n > 0 && o->schema && msg_connection_in_transaction(c, o);
  if (follows && (rc = msg_undo_reserve(c, err)) == MSG_OK) {
    msg_renewal_note(keys, n, MSG_CLAIM_SETTLING);
    msg_undo_add(c, settlements_stand, settlements_undone, keys, n);
    return MSG_OK;
  }
  if (!follows)
    msg_renewal_note(keys, n, MSG_CLAIM_UNSHARED);
  msg_free(keys);
  /* The call itself may need fewer rights, or may commit in an outage. */
  return rc == MSG_AUTH || rc == MSG_UNAVAILABLE ? MSG_OK : rc;
}

int msg_connection_unshare(const msg_call *call, const msg_node *node, msg_job_scope scope,
                           msg_err *err) {
  msg_connection *c = call->arg;
  msg_opened *o = c->nodes;
  while (o && o->node != node)
    o = o->next;
  int rc = MSG_OK;
  if (o && msg_sharing_affects(node, call, scope) &&
      msg_health_get(msg_node_store(node)) == MSG_HEALTH_UP)
    rc = settle_shared(c, o, *call, err);
  const msg_running_job *running = call->running;
  return rc == MSG_OK && running && running->unshare
             ? running->unshare(running->unshare_arg, scope, err)
             : rc;
}
