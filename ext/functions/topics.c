/* Verbs on topics: listen, unlisten, purge, redrive, policy. */
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "engine/node/policies.h"
#include "engine/write/edit.h"
#include "ext/connection/statement.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "model/coerce.h"

/* --- msg_listen, msg_unlisten -------------------------------------------------------------- */

/* The options of msg_listen. */
struct listen_options {
  bool catch_up, catch_up_given;
  char *node, *match;
};

msg_option_help msg_listen_option_help(size_t i) {
  static const msg_option_help HELP[] = {
      {"msg_listen", "catch_up", "true",
       "Also delivers the earlier broadcasts that have not expired."},
      {"msg_listen", "node", "\"ann\"", "Chooses which node of this connection listens."},
      {"msg_listen", "match", "\"^error\"",
       "Delivers only the broadcasts whose text matches this regular expression."},
  };
  return i < sizeof HELP / sizeof HELP[0] ? HELP[i] : (msg_option_help){0};
}

static int read_listen_option(void *arg, const char *key, const msg_value *v, bool is_bool,
                              msg_err *err) {
  static const char *const KNOWN[] = {"catch_up", "node", "match"};
  struct listen_options *o = arg;
  char **text = strcmp(key, "node") == 0 ? &o->node : strcmp(key, "match") == 0 ? &o->match : NULL;
  (void)is_bool;
  if (msg_coerce_is_unset(v) && (strcmp(key, "catch_up") == 0 || text))
    return MSG_OK;
  if (strcmp(key, "catch_up") == 0) {
    o->catch_up_given = true;
    return msg_coerce_flag(key, v, &o->catch_up, err);
  }
  if (text) {
    if (v->type != MSG_TEXT || v->json || *text)
      return msg_err_set(err, MSG_INVALID, "option '%s' takes one text", key);
    *text = msg_strdup(v->p);
    return *text ? MSG_OK : msg_err_nomem(err);
  }
  const char *nearest = msg_nearest(key, KNOWN, sizeof KNOWN / sizeof KNOWN[0]);
  if (nearest)
    return msg_err_set(err, MSG_INVALID, "unknown option '%s': did you mean '%s'?", msg_show(key).s,
                       nearest);
  return msg_err_set(err, MSG_INVALID, "unknown option '%s': known are catch_up, node, match",
                     msg_show(key).s);
}

static int read_listen_options(msg_invocation *in, struct listen_options *o, msg_err *err) {
  return in->argc > 1 ? msg_json_options(in->c, in->argv[1], read_listen_option, o, err) : MSG_OK;
}

static int listen(msg_invocation *in, const char *pattern, const struct listen_options *options,
                  msg_err *err) {
  msg_opened *o;
  msg_call call;
  int rc = msg_in_call(in, options->node, MSG_CALL_WRITE, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_node_listen(o->node, &call, pattern, options->match,
                       options->catch_up_given ? &options->catch_up : NULL, err);
  if (rc != MSG_OK && rc != MSG_EXISTS)
    return rc;
  sqlite3_result_int(in->ctx, rc == MSG_OK);
  return msg_connection_changed(in->c, o, err);
}

int msg_run_listen(msg_invocation *in, msg_err *err) {
  struct listen_options options = {0};
  const char *pattern;
  int rc = msg_in_text(in, 0, "topic", &pattern, err);
  if (rc == MSG_OK)
    rc = read_listen_options(in, &options, err);
  if (rc == MSG_OK)
    rc = listen(in, pattern, &options, err);
  msg_free(options.node);
  msg_free(options.match);
  return rc;
}

int msg_run_unlisten(msg_invocation *in, msg_err *err) {
  const char *pattern;
  msg_opened *o;
  msg_call call;
  int rc = msg_in_text(in, 0, "topic", &pattern, err);
  if (rc == MSG_OK)
    rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_node_unlisten(o->node, &call, pattern, err);
  if (rc != MSG_OK && rc != MSG_NOTFOUND)
    return rc;
  sqlite3_result_int(in->ctx, rc == MSG_OK);
  return rc == MSG_OK ? msg_connection_changed(in->c, o, err) : MSG_OK;
}

/* --- msg_purge, msg_redrive ---------------------------------------------------------------- */

static int sweep(msg_invocation *in, const msg_pattern *pattern, bool purge, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int64_t count;
  int rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc == MSG_OK)
    rc = (purge ? msg_edit_purge : msg_edit_redrive)(o->node, &call, pattern, &count, err);
  if (rc == MSG_OK)
    sqlite3_result_int64(in->ctx, count);
  return rc;
}

static int purge_or_redrive(msg_invocation *in, bool purge, msg_err *err) {
  const char *text;
  msg_pattern *pattern;
  int rc = msg_in_text(in, 0, "topic", &text, err);
  if (rc == MSG_OK)
    rc = msg_pattern_new(text, &pattern, err);
  if (rc != MSG_OK)
    return rc;
  rc = sweep(in, pattern, purge, err);
  msg_pattern_free(pattern);
  return rc;
}

int msg_run_purge(msg_invocation *in, msg_err *err) {
  return purge_or_redrive(in, true, err);
}

int msg_run_redrive(msg_invocation *in, msg_err *err) {
  return purge_or_redrive(in, false, err);
}

/* --- msg_policy ---------------------------------------------------------------------------- */

int msg_run_policy(msg_invocation *in, msg_err *err) {
  const char *topic, *name = NULL, *node = NULL;
  msg_opened *o;
  msg_call call;
  msg_policies *policies = NULL;
  int rc, column = 0;
  if (in->argc > 1 && ((rc = msg_in_text(in, 1, "column", &name, err)) != MSG_OK ||
                       (rc = msg_topic_policy_column_named(name, &column, err)) != MSG_OK))
    return rc;
  if ((rc = msg_in_text(in, 0, "topic", &topic, err)) != MSG_OK ||
      (msg_in_has(in, 2) && (rc = msg_in_text(in, 2, "node", &node, err)) != MSG_OK) ||
      (rc = msg_in_call(in, node, MSG_CALL_READ, &o, &call, err)) != MSG_OK ||
      (rc = msg_policies_acquire(o->node, &call, &policies, err)) != MSG_OK)
    return rc;
  const msg_topic_policy policy =
      msg_policies_merge(policies, topic, name ? MSG_POLICY_HIGH_WATER | 1U << column : 0);
  msg_value value = name ? msg_topic_policy_value(&policy, column)
                         : msg_value_text(msg_policies_source(policies, topic, MSG_POLICY_RULES));
  msg_result_value(in->ctx, &value);
  msg_policies_release(policies);
  return MSG_OK;
}

/* --- msg_topic_matches --------------------------------------------------------------------- */

static void free_pattern(void *pattern) {
  msg_pattern_free(pattern);
}

int msg_run_topic_matches(msg_invocation *in, msg_err *err) {
  const char *text, *topic;
  msg_pattern *kept = sqlite3_get_auxdata(in->ctx, 0), *pattern = kept;
  int rc;
  if ((rc = msg_in_text(in, 0, "pattern", &text, err)) != MSG_OK ||
      (rc = msg_in_text(in, 1, "topic", &topic, err)) != MSG_OK ||
      (!kept && (rc = msg_pattern_new(text, &pattern, err)) != MSG_OK))
    return rc;
  sqlite3_result_int(in->ctx, msg_pattern_match(pattern, topic));
  if (!kept) /* This comes last, because SQLite may free the pattern at once. */
    sqlite3_set_auxdata(in->ctx, 0, pattern, free_pattern);
  return MSG_OK;
}
