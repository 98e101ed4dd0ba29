/* msg_lock, msg_unlock and msg_schedule_next. */
#include "base/mem.h"
#include "engine/coordination/zone_file.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "ext/transaction/locking.h"
#include "model/cron.h"

static int read_name(const msg_invocation *in, const char **name, msg_err *err) {
  int rc = msg_in_text(in, 0, "name", name, err);
  return rc == MSG_OK ? msg_key_check("lock name", *name, err) : rc;
}

int msg_run_lock(msg_invocation *in, msg_err *err) {
  const char *name = NULL;
  int64_t lease_ms = 0, wait_ms = 0, fence = 0;
  msg_opened *o;
  msg_call call;
  int rc = read_name(in, &name, err);
  if (rc == MSG_OK)
    rc = msg_arg_int(in->argv[1], "msg_lock: lease_ms", 1, MSG_DURATION_MAX_MS, &lease_ms, err);
  if (rc == MSG_OK)
    rc = msg_in_int(in, 2, "wait_ms", 0, MSG_DURATION_MAX_MS, &wait_ms, err);
  if (rc == MSG_OK)
    rc = msg_in_call(in, NULL, wait_ms ? MSG_CALL_WAIT : MSG_CALL_LOOK, &o, &call, err);
  if (rc == MSG_OK)
    rc = msg_locking_acquire(in->c, o, &call, name, lease_ms, wait_ms, &fence, err);
  if (rc == MSG_OK)
    sqlite3_result_int64(in->ctx, fence);
  return rc == MSG_TIMEOUT ? MSG_OK : rc;
}

int msg_run_unlock(msg_invocation *in, msg_err *err) {
  const char *name = NULL;
  bool released = false;
  msg_opened *o;
  msg_call call;
  int rc = read_name(in, &name, err);
  if (rc == MSG_OK)
    rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc == MSG_OK)
    rc = msg_locking_release(in->c, o, &call, name, 0, &released, err);
  if (rc == MSG_OK)
    sqlite3_result_int(in->ctx, released);
  return rc;
}

int msg_run_schedule_next(msg_invocation *in, msg_err *err) {
  const char *expression = NULL;
  int64_t after_ms = msg_clock_now_ms();
  msg_cron cron;
  msg_zone *zone = NULL;
  int rc = msg_in_text(in, 0, "schedule", &expression, err);
  if (rc == MSG_OK)
    rc = msg_in_int(in, 1, "start_at", 0, MSG_TIME_MAX_MS, &after_ms, err);
  if (rc == MSG_OK)
    rc = msg_cron_parse(expression, &cron, err);
  if (rc != MSG_OK || (rc = msg_zone_file_load(&cron, &zone, err)) != MSG_OK)
    return rc;
  int64_t next_ms = msg_cron_next(&cron, zone, after_ms, after_ms);
  msg_free(zone);
  if (next_ms != MSG_NEVER)
    sqlite3_result_int64(in->ctx, next_ms);
  return MSG_OK;
}
