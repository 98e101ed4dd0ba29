#include "engine/write/failed_calls.h"

#include "base/mem.h"
#include "base/str.h"
#include "engine/dispatch/handoff.h"
#include "engine/write/route.h"
#include "model/rpc.h"

static int read_calls(msg_use *u, msg_session *session, const msg_filter *filter, msg_list *out,
                      msg_err *err) {
  msg_find *find;
  int rc = msg_session_lock(session, err);
  if (rc != MSG_OK || (rc = MSG_STORE(u, session, admin.find, filter, &find, err)) != MSG_OK)
    return rc;
  msg_message m;
  while (rc == MSG_OK && (rc = find->ops->find_next(find, &m, err)) == MSG_OK) {
    if (msg_rpc_is_call(&m) && (rc = msg_list_reserve(out, 1)) == MSG_OK)
      out->at[out->n++] = m;
    else
      msg_message_clear(&m);
  }
  find->ops->find_close(find);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* An item with a claim costs no read, nor does an ordinary job that the node has claimed lately. */
int msg_failed_calls_find(msg_use *u, msg_call *call, msg_settle_item *items, size_t n,
                          msg_list *out, msg_err *err) {
  msg_filter filter;
  msg_filter_init(&filter);
  filter.bare = filter.ignores_locks = true;
  filter.unused = MSG_FIELD_BIT(VALUE) | MSG_FIELD_BIT(ADDITIONAL);
  /* Buffered jobs are stored first, because the read takes the lock that their writer needs. */
  int rc = msg_handoff_settle(u, call, items, n, NULL, err);
  msg_mutex_lock(u->node->mtx);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (!items[i].claim &&
        (n > MSG_RECENT_MAX || msg_recent_may_be_call(&u->node->recent, &items[i].id)))
      rc = msg_filter_add_id(&filter, &items[i].id);
  msg_mutex_unlock(u->node->mtx);
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    if (!items[i].claim || !msg_rpc_is_call(items[i].claim))
      continue;
    msg_message *copy = msg_list_add(out);
    rc = copy ? msg_message_copy(copy, items[i].claim) : MSG_NOMEM;
  }
  if (rc == MSG_OK && filter.id_count > 0)
    rc = read_calls(u, call->session, &filter, out, err);
  msg_filter_clear(&filter);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

/* An error promises the caller that the handler's writes were undone. The handler therefore fails
 * here, and its worker ends the call after the rollback. */
static int fail_handler(msg_running_job *running, const char *reason, msg_err *err) {
  msg_free(running->rejection);
  running->rejection = msg_strdup(reason ? reason : MSG_RPC_REJECTED);
  return running->rejection ? msg_err_set(err, MSG_REMOTE, "the handler has rejected its call")
                            : msg_err_nomem(err);
}

int msg_failed_call_end(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *item,
                        msg_message *request, msg_err *err) {
  if (call->running && msg_oid_cmp(&call->running->id, &item->id) == 0)
    return fail_handler(call->running, how->reason, err);
  const msg_value error = msg_value_text(how->reason);
  const msg_settle ack = {.verb = MSG_SETTLE_ACK, .is_worker = how->is_worker};
  msg_settle_item claim = {
      .id = item->id, .token = item->token, .result = &error, .claim = item->claim};
  int rc = msg_route_settle(u, call, &ack, &claim, 1, err);
  item->done = claim.done;
  if (rc != MSG_OK || !item->done)
    return rc;

  msg_options answer = {.m = MSG_MESSAGE_INIT};
  char rejected[] = MSG_RPC_REJECTED;
  answer.m.msg = rejected;
  msg_oid id;
  msg_err refusal = MSG_ERR_INIT;
  rc = msg_send_answer(u, call, request, &error, &answer, &id, &refusal);
  /* A refusal of this one answer, for example because its caller has ended, stops no worker. */
  if (rc == MSG_MISUSE || rc == MSG_INVALID || rc == MSG_TOOBIG || rc == MSG_BACKEND) {
    if (call->warn)
      call->warn(refusal.text);
    return MSG_OK;
  }
  if (rc != MSG_OK && err)
    *err = refusal;
  return rc;
}
