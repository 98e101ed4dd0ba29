#include "engine/receive/seen.h"

#include "engine/node/node_int.h"

int msg_seen_mark(msg_use *u, const msg_call *call, msg_session *session, const msg_list *list,
                  bool soon, bool *won, msg_err *err) {
  msg_oid hold = {0};
  int rc = call && call->hold_marks ? call->hold_marks(call, &hold, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  session->hold = msg_oid_is_zero(&hold) ? NULL : &hold;
  rc = soon && msg_store_has(session->store, MSG_CAP_SEEN_SOON)
           ? session->ops->seen_soon(session, &u->actor, list, won, err)
           : MSG_UNSUPPORTED;
  if (rc == MSG_UNSUPPORTED)
    rc = MSG_STORE(u, session, seen, &u->actor, list, won, err);
  session->hold = NULL;
  return rc;
}

int msg_seen_add_reader(msg_node *node, const msg_call *call, const msg_message *m,
                        const char *reader, msg_err *err) {
  msg_use u;
  msg_message borrowed = *m;
  bool won;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  u.actor.node = reader;
  rc = msg_seen_mark(&u, call, call->session, &(msg_list){.at = &borrowed, .n = 1}, false, &won,
                     err);
  if (rc == MSG_OK)
    msg_deliver_doubt(node->store);
  msg_use_end(&u);
  return rc;
}

static void lose_inbox(msg_node *node, void *arg) {
  (void)arg;
  msg_mutex_lock(node->mtx);
  msg_inbox_lose(&node->inbox);
  msg_mutex_unlock(node->mtx);
}

/* The watch does not report the messages again, so their readers must query the store. A hold may
 * have the marks of any node. */
void msg_seen_end_hold(msg_store *store, const msg_oid *hold, bool committed) {
  store->ops->end_hold(store, hold, committed);
  if (committed)
    return;
  msg_nodes_each(store, lose_inbox, NULL);
  msg_deliver_ring(store);
}
