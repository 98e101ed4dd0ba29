/* presence.c - a node says that it is there, and that it goes. */
#include "base/clock.h"
#include "base/process.h"
#include "engine/node/follow.h"
#include "engine/node/node_int.h"

msg_participant msg_node_participant(const msg_node *node) {
  static char implementation[] = "sqlite-msg";
  return (msg_participant){
      .node = node->id,
      .host = (char *)msg_process_host(), /* the row is borrowed and only read */
      .implementation = implementation,
      .process = (char *)msg_process_self(),
      .pid = msg_process_pid(),
      .automatic = node->automatic,
      .alive = true,
      .started_at_ms = node->opened_at_ms,
      .last_seen_ms = msg_clock_now_ms(),
  };
}

int msg_node_announce(msg_node *node, msg_call *call, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  msg_participant me = msg_node_participant(node);
  rc = MSG_STORE(&u, msg_call_looks(call), membership.presence_put, &me, err);
  if (rc != MSG_BUSY) /* After another failure, the row may have been written. */
    node->may_be_listed = true;
  msg_use_end(&u);
  if (rc == MSG_OK) {
    node->store->has_announced = true;
    msg_node_start_upkeep(node);
  }
  return rc;
}

void msg_node_start_upkeep(msg_node *node) {
  msg_use u;
  if (!msg_store_has(node->store, MSG_CAP_TEND) || msg_use_begin(&u, node, NULL) != MSG_OK)
    return;
  msg_cursor_rouse(node->cursor, &u.policy->settings, msg_follow);
  msg_use_end(&u);
}

int msg_node_withdraw(msg_node *node, msg_call *call, msg_err *err) {
  int rc = msg_node_check(node, err);
  if (rc != MSG_OK)
    return rc;
  msg_cursor_leaves(node->cursor);
  msg_node_count(node, MSG_STAT_STORE_CALLS, 1);
  msg_session *session = call->session;
  rc = session->ops->membership.presence_withdraw(session, node->id, false, err);
  if (rc != MSG_OK && rc != MSG_NOTFOUND)
    return rc;
  node->may_be_listed = /* The host can still roll the withdrawal back. */
      msg_session_is_local(session) && session->ops->transaction.blocks_writers(session);
  return MSG_OK;
}
