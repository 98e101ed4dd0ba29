/* pause_topic.c - msg_pause_topic and msg_resume_topic, which bind all workers. */
#include "engine/node/policies.h"
#include "engine/write/pause.h"
#include "ext/connection/undo.h"
#include "ext/functions/functions.h"
#include "ext/transaction/rollback.h"

/* Other connections see a local change only at the commit, and a rollback outdates our cache. */
static void reload_policies(const msg_undo_entry *entry) {
  (void)entry;
  msg_records_generation++;
}

int msg_in_changed_policies(const msg_invocation *in, const msg_opened *o, msg_err *err) {
  int rc = MSG_OK;
  if (!msg_connection_in_transaction(in->c, o))
    reload_policies(NULL);
  else if ((rc = msg_undo_reserve(in->c, err)) == MSG_OK)
    msg_undo_add(in->c, reload_policies, reload_policies, NULL, 0);
  return rc;
}

/* Returns a JSON array that holds the name, or is empty if the name is NULL. */
static int return_name(const msg_invocation *in, const char *name, msg_err *err) {
  msg_str json = MSG_STR_INIT;
  msg_str_append(&json, "[");
  if (name)
    msg_str_append_json(&json, name);
  msg_str_append(&json, "]");
  int rc = json.nomem ? msg_err_nomem(err) : MSG_OK;
  if (rc == MSG_OK) {
    sqlite3_result_text64(in->ctx, json.s, json.n, SQLITE_TRANSIENT, SQLITE_UTF8);
    sqlite3_result_subtype(in->ctx, 'J');
  }
  msg_str_clear(&json);
  return rc;
}

int msg_run_pause_topic(msg_invocation *in, msg_err *err) {
  const char *topic;
  msg_opened *o;
  msg_call call;
  bool changed;
  int rc;
  if ((rc = msg_in_text(in, 0, "topic", &topic, err)) != MSG_OK ||
      (rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err)) != MSG_OK ||
      (rc = msg_pause_set(o->node, &call, topic, in->verb, &changed, err)) != MSG_OK ||
      (rc = msg_in_changed_policies(in, o, err)) != MSG_OK)
    return rc;
  return return_name(in, changed ? topic : NULL, err);
}
