/* flush.c - the functions that wait for the server without writing anything new. */
#include "base/platform/library.h"
#include "base/str.h"
#include "engine/dispatch/producer.h"
#include "engine/outbox/pending.h"
#include "engine/outbox/relays.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"

int msg_run_flush(msg_invocation *in, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int64_t timeout_ms = -1, buffered = 0, remaining = 0;
  int rc = msg_in_int(in, 0, "timeout_ms", 0, MSG_DURATION_MAX_MS, &timeout_ms, err);
  if (rc == MSG_OK)
    rc = msg_in_call(in, NULL, MSG_CALL_OUTBOX, &o, &call, err);
  int64_t began_ms = msg_clock_mono_ms();
  if (rc == MSG_OK)
    rc = msg_dispatch_flush(o->node, &call, timeout_ms, &buffered, err);
  int64_t spent_ms = msg_clock_mono_ms() - began_ms;
  if (timeout_ms > 0)
    timeout_ms = spent_ms < timeout_ms ? timeout_ms - spent_ms : 0;
  if (rc == MSG_OK && o->channel)
    rc = msg_channel_flush(o->channel, &call,
                           timeout_ms < 0 ? o->channel->settings.write_timeout_ms : timeout_ms,
                           &remaining, err);
  if (rc == MSG_OK)
    sqlite3_result_int64(in->ctx, buffered + remaining);
  return rc;
}

static void add_to_warning(void *arg, const char *path, size_t entries) {
  msg_str *warning = arg;
  msg_str_append(warning, warning->n ? ", " : "Outbox entries have not reached MongoDB: ");
  msg_str_appendf(warning, "%zu in %s", entries, path);
}

int msg_run_defer_commits(msg_invocation *in, msg_err *err) {
  if (!msg_in_has(in, 0))
    return msg_err_set(err, MSG_INVALID, "msg_defer_commits: on is NULL: give 1 or 0");
  bool is_on;
  const int rc = msg_arg_bool(in->argv[0], "msg_defer_commits: on", &is_on, err);
  if (rc != MSG_OK)
    return rc;
  msg_exit_doubt(!is_on);
  msg_str warning = MSG_STR_INIT;
  if (!is_on)
    msg_relays_drain(add_to_warning, &warning);
  if (warning.n)
    msg_str_append(&warning, ". They wait there for a process that opens the file and its queue.");
  const bool is_complete = !warning.nomem;
  msg_result_text(in->ctx, warning.s);
  msg_str_clear(&warning);
  return is_complete ? MSG_OK : msg_err_nomem(err);
}

int msg_run_ping(msg_invocation *in, msg_err *err) {
  msg_opened *o;
  int rc = msg_connection_find_node(in->c, NULL, &o, err);
  if (rc == MSG_OK && (rc = msg_health_ping(o->session, err)) == MSG_OK)
    sqlite3_result_int(in->ctx, 1);
  return rc;
}
