#include <string.h>

#include "base/str.h"
#include "ext/connection/state.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "store/health.h"

/* --- msg_open, msg_close, msg_node_serial -------------------------------------------------- */

/* A node that was open already takes over what the options change; the journal mode is the file's,
 * and was switched by opening. Opening has also replaced the layout 'auto'. */
static int take_over(msg_opened *o, const msg_settings *before, const msg_settings *after,
                     bool runtime, msg_err *err) {
  for (size_t i = 0; i < msg_settings_count(); i++) {
    const char *name = msg_settings_info(i)->name;
    msg_value was, is;
    if (msg_settings_info(i)->runtime != runtime || strcmp(name, "journal_mode") == 0 ||
        (strcmp(name, "layout") == 0 && msg_settings_detects_layout(after)) ||
        !msg_settings_get(before, name, &was) || !msg_settings_get(after, name, &is))
      continue;
    if (was.type == is.type && was.i == is.i && (is.type != MSG_TEXT || strcmp(was.p, is.p) == 0))
      continue;
    int rc = msg_node_configure(o->node, name, &is, err);
    if (rc != MSG_OK)
      return rc;
  }
  return MSG_OK;
}

static int reconfigure(msg_invocation *in, msg_opened *o, msg_err *err) {
  msg_settings before, after;
  int rc = msg_node_settings(o->node, &before, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_settings_copy(&after, &before) == MSG_OK
           ? msg_settings_read(in->c, in->argv[1], &after, err)
           : msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = take_over(o, &before, &after, false, err); /* refused, while nothing has changed */
  if (rc == MSG_OK)
    rc = take_over(o, &before, &after, true, err);
  msg_settings_clear(&before);
  msg_settings_clear(&after);
  return rc;
}

/* A locked file does not keep the node from being open: the first write announces it. An unnamed
 * node does not even wait for the lock, because it may only want to read, and nobody is looking for
 * it yet. A node that may not write is not announced. A node with an outbox also opens in an outage
 * once its file or process knows the queue, because its rows and sends can still commit. */
static int announce(msg_invocation *in, msg_opened *o, bool has_outbox, msg_err *err) {
  msg_session *session = o->session;
  const struct msg_transaction_ops *ops = &session->ops->transaction;
  const bool tries =
      msg_node_automatic(o->node) && ops->try_lock_only && !ops->blocks_writers(session);
  const bool opens_in_outage = has_outbox && o->channel &&
                               (o->channel->knows_queue || msg_health_is_connected(session->store));
  msg_call call;
  if (opens_in_outage && msg_health_get(session->store) == MSG_HEALTH_DOWN)
    return MSG_OK;
  if (tries)
    ops->try_lock_only(session, true);
  int rc = msg_in_call(in, NULL, MSG_CALL_OPEN, &o, &call, err);
  if (tries)
    ops->try_lock_only(session, false);
  return rc == MSG_BUSY || rc == MSG_READONLY || (rc == MSG_UNAVAILABLE && opens_in_outage) ? MSG_OK
                                                                                            : rc;
}

/* A node that the queue refuses is not open, and can be opened otherwise. */
static int open_node(msg_invocation *in, const char *target, const msg_settings *settings,
                     msg_err *err) {
  msg_opening opening;
  bool announces = true;
  int rc = msg_in_has(in, 2) ? msg_arg_bool(in->argv[2], "announce", &announces, err) : MSG_OK;
  if (rc != MSG_OK || (rc = msg_connection_open(in->c, target, settings, &opening, err)) != MSG_OK)
    return rc;
  if (msg_in_has(in, 1))
    rc = reconfigure(in, opening.o, err);
  if (rc == MSG_OK && announces)
    rc = announce(in, opening.o, settings->outbox, err);
  if (rc == MSG_OK)
    msg_result_text(in->ctx, msg_node_id(opening.o->node));
  else
    msg_connection_refuse(in->c, &opening);
  return rc;
}

int msg_run_open(msg_invocation *in, msg_err *err) {
  msg_settings settings;
  msg_settings_init(&settings);
  const char *target = "";
  int rc = msg_in_has(in, 0) ? msg_in_text(in, 0, "target", &target, err) : MSG_OK;
  sqlite3_value *options = in->argc > 1 ? in->argv[1] : NULL;
  if (rc == MSG_OK)
    rc = msg_settings_read_with_environment(in->c, options, &settings, err);
  /* The process may have remembered an outdated layout, which the refusal has corrected. */
  if (rc == MSG_OK && (rc = open_node(in, target, &settings, err)) == MSG_MISUSE &&
      msg_settings_detects_layout(&settings))
    rc = open_node(in, target, &settings, err);
  if (rc != MSG_OK)
    msg_connection_open_failed(in->c,
                               in->argc ? (const char *)sqlite3_value_text(in->argv[0]) : NULL);
  msg_settings_clear(&settings);
  return rc;
}

int msg_run_close(msg_invocation *in, msg_err *err) {
  const char *name = NULL;
  bool closed;
  int rc = msg_in_has(in, 0) ? msg_in_text(in, 0, "node", &name, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = msg_connection_close_node(in->c, name, &closed, err);
  if (rc == MSG_OK)
    sqlite3_result_int(in->ctx, closed);
  return rc;
}

int msg_run_node_serial(msg_invocation *in, msg_err *err) {
  (void)err;
  if (in->c->current)
    sqlite3_result_int64(in->ctx, in->c->current->serial);
  return MSG_OK;
}

/* --- msg_config, msg_version --------------------------------------------------------------- */

static int configure(msg_invocation *in, msg_opened *o, const char *key, msg_err *err) {
  msg_value v;
  int rc = msg_in_value(in, 1, &v, err);
  return rc == MSG_OK ? msg_node_configure(o->node, key, &v, err) : rc;
}

static int show_setting(msg_invocation *in, msg_opened *o, const char *key, msg_err *err) {
  msg_settings settings;
  msg_value v;
  int rc = msg_node_settings(o->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  settings.takes_layout = false; /* Unlike msg_settings, this shows the layout in force. */
  if (msg_settings_get(&settings, key, &v)) {
    v.owned = false;
    msg_result_value(in->ctx, &v);
  } else {
    msg_value none = {0};
    rc = msg_settings_set(&settings, key, &none, false, false, err); /* names the nearest */
  }
  msg_settings_clear(&settings);
  return rc;
}

int msg_run_config(msg_invocation *in, msg_err *err) {
  const char *key;
  msg_opened *o;
  int rc = msg_in_text(in, 0, "key", &key, err);
  if (rc == MSG_OK)
    rc = msg_connection_node(in->c, NULL, &o, err);
  if (rc == MSG_OK && in->argc > 1)
    rc = configure(in, o, key, err);
  return rc == MSG_OK ? show_setting(in, o, key, err) : rc;
}

int msg_run_version(msg_invocation *in, msg_err *err) {
  (void)err;
  msg_result_text(in->ctx, MSG_VERSION);
  return MSG_OK;
}
