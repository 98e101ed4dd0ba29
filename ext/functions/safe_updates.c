/* msg_safe_updates reads or switches a mode of the connection, and so needs no node. */
#include "ext/connection/state.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"

int msg_run_safe_updates(msg_invocation *in, msg_err *err) {
  if (in->argc > 0 && !msg_in_has(in, 0))
    return msg_err_set(err, MSG_INVALID, "msg_safe_updates: on is NULL: give 1 or 0");
  bool is_on = in->c->has_safe_updates;
  const int rc =
      in->argc > 0 ? msg_arg_bool(in->argv[0], "msg_safe_updates: on", &is_on, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  in->c->has_safe_updates = is_on;
  sqlite3_result_int(in->ctx, is_on);
  return MSG_OK;
}
