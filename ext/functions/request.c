#include "ext/functions/request.h"

#include <string.h>

#include "ext/host/values.h"
#include "model/rpc.h"

/* The timeout counts from the call's timestamp, so the caller waits until the call expires. The
 * result is then MSG_TIMEOUT, and *stayed_locked tells whether the file's lock was the cause. */
static int await_call(msg_connection *c, msg_opened *o, msg_options *options, size_t wanted,
                      msg_list *answers, bool *stayed_locked, msg_err *err) {
  msg_message *m = &options->m;
  msg_call call;
  int rc = msg_node_fill(o->node, m, options, err);
  if (rc != MSG_OK)
    return rc;
  int64_t left_ms = m->ttl_ms;
  const int64_t deadline_ms = msg_clock_mono_ms() + left_ms;
  rc = msg_connection_waiting_call(c, o, MSG_CALL_REQUEST, &left_ms, &call, err);
  if (rc == MSG_OK) {
    /* Receiving the answer must not lock the host's transaction, which may make further calls. */
    if (call.aside)
      call.session = call.aside;
    call.aside = NULL;
    left_ms = deadline_ms - msg_clock_mono_ms();
    rc = left_ms > 0 ? msg_node_request(o->node, &call, m, left_ms, wanted, answers, err)
                     : MSG_TIMEOUT;
  }
  *stayed_locked = rc == MSG_BUSY && msg_clock_mono_ms() >= deadline_ms;
  return *stayed_locked ? MSG_TIMEOUT : rc;
}

static int make_call(msg_options *options, int64_t timeout_ms, msg_err *err) {
  options->call_timeout_ms = timeout_ms;
  int rc = timeout_ms > 0
               ? msg_rpc_make_call(options, err)
               : msg_err_set(err, MSG_INVALID, "timeout_ms is 0, so it could not run: raise it");
  if (rc != MSG_INVALID)
    return rc;
  return msg_err_set(err, rc,
                     "an exclusive msg_request is a call: %s, or use msg_enqueue and msg_answers",
                     err->text);
}

int msg_request_ask(msg_connection *c, msg_opened *o, msg_options *options, int64_t timeout_ms,
                    size_t wanted, msg_list *answers, msg_err *err) {
  msg_message *m = &options->m;
  msg_call call;
  bool stayed_locked;
  int rc;
  if (m->exclusive) {
    if ((rc = make_call(options, timeout_ms, err)) == MSG_OK)
      rc = await_call(c, o, options, wanted, answers, &stayed_locked, err);
  } else if ((rc = msg_connection_call(c, o, MSG_CALL_REQUEST, &call, err)) == MSG_OK &&
             (rc = msg_node_fill(o->node, m, options, err)) == MSG_OK) {
    rc = msg_node_request(o->node, &call, m, timeout_ms, wanted, answers, err);
  }
  return rc == MSG_TIMEOUT ? msg_node_why_unanswered(o->node, o->session, m, err) : rc;
}

int msg_request_call(msg_connection *c, msg_opened *o, msg_options *options, msg_list *answers,
                     msg_err *err) {
  const msg_message *m = &options->m;
  bool stayed_locked = false;
  int rc = await_call(c, o, options, 1, answers, &stayed_locked, err);
  if (rc != MSG_TIMEOUT)
    return rc;
  char warning[MSG_WARNING_MAX] = "";
  if (o->channel)
    o->session->ops->membership.layout_warning(o->session, warning, sizeof warning);
  if (warning[0])
    return msg_err_set(err, MSG_NO_ANSWER,
                       "the call to '%s' got no answer within %lld ms, but its handler may have "
                       "run. Warning: %s",
                       msg_show(m->topic).s, (long long)m->ttl_ms, warning);
  return msg_err_set(
      err, MSG_NO_ANSWER, "the call to '%s' got no answer within %lld ms, %s, or raise the timeout",
      msg_show(m->topic).s, (long long)m->ttl_ms,
      stayed_locked ? "because the file stayed locked: keep transactions and handlers short"
                    : "but its handler may have run: check the topic's responders");
}

int msg_result_answer(sqlite3_context *ctx, const msg_message *answer, msg_err *err) {
  static const char PREFIX[] = "msg: ";
  const char *error = msg_rpc_error(answer);
  if (!error) {
    msg_result_value(ctx, &answer->value);
    return MSG_OK;
  }
  /* Programs search an error for its code, so the handler's code must not look like the call's. */
  if (strncmp(error, PREFIX, strlen(PREFIX)) == 0)
    error += strlen(PREFIX);
  return msg_err_set(err, MSG_REMOTE, "the handler of '%s' failed: %s", msg_show(answer->topic).s,
                     error);
}
