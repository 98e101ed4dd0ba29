/* The functions with which a worker times and follows a claim that it has made with `renew`. */
#include <string.h>

#include "ext/connection/state.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "ext/transaction/renewing.h"

static int read_key(const msg_invocation *in, msg_claim_key *key, msg_err *err) {
  int rc = msg_in_id(in, &key->id, err);
  return rc == MSG_OK ? msg_arg_token(in->argv[1], "token", key->token, err) : rc;
}

int msg_run_claim_timeout(msg_invocation *in, msg_err *err) {
  msg_claim_key key;
  int64_t timeout_ms = 0;
  int rc = read_key(in, &key, err);
  if (rc != MSG_OK ||
      (rc = msg_in_int(in, 2, "timeout_ms", 0, MSG_DURATION_MAX_MS, &timeout_ms, err)) != MSG_OK)
    return rc;
  sqlite3_result_int(in->ctx, msg_renewal_set_timeout(&key, timeout_ms));
  if (timeout_ms == 0 && msg_in_has(in, 2))
    msg_renewal_note(&key, 1, MSG_CLAIM_ABANDONED);
  return MSG_OK;
}

/* The store tells only whether a claim that this process does not renew still holds. */
static int read_state(const msg_invocation *in, const msg_claim_key *key, enum msg_claim_state *out,
                      msg_err *err) {
  msg_opened *o;
  msg_call call;
  msg_message job;
  int rc = msg_in_call(in, NULL, MSG_CALL_READ, &o, &call, err);
  *out = MSG_CLAIM_LOST;
  if (rc != MSG_OK || (rc = call.session->ops->get(call.session, &key->id, &job, err)) != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  if (job.state == MSG_STATE_CLAIMED && strcmp(job.token, key->token) == 0)
    *out = MSG_CLAIM_HELD;
  msg_message_clear(&job);
  return MSG_OK;
}

int msg_run_claim_state(msg_invocation *in, msg_err *err) {
  static const char *const NAMES[] = {"held", "timed_out", "cancelled", "lost"};
  msg_claim_key key;
  enum msg_claim_state state;
  int rc = read_key(in, &key, err);
  if (rc != MSG_OK)
    return rc;
  for (msg_opened *o = in->c->nodes; o && !msg_connection_forked(in->c); o = o->next)
    if ((rc = msg_renewing_catch_up(in->c, o, err)) != MSG_OK)
      return rc;
  if (!msg_renewal_state(&key, &state) && (rc = read_state(in, &key, &state, err)) != MSG_OK)
    return rc;
  sqlite3_result_text(in->ctx, NAMES[state], -1, SQLITE_STATIC);
  return MSG_OK;
}

int msg_run_duration_ms(msg_invocation *in, msg_err *err) {
  int64_t ms = 0;
  int rc = msg_in_int(in, 0, "duration_ms", 0, INT64_MAX, &ms, err);
  if (rc == MSG_OK && msg_in_has(in, 0))
    sqlite3_result_int64(in->ctx, ms);
  return rc;
}
