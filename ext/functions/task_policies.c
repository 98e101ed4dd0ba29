/* task_policies.c - msg_task_retries and msg_task_history, which a starting worker calls. */
#include "engine/write/task_policies.h"

#include <string.h>

#include "base/mem.h"
#include "engine/node/policies.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"
#include "model/coerce.h"

typedef struct tasks {
  const msg_invocation *in;
  msg_texts topics;
  msg_topic_policy *retries; /* Each has the index of its topic. */
  size_t cap;
  msg_value row[MSG_POLICY_COLUMNS]; /* These are the options of the task that is being read. */
} tasks;

static int add_topic(tasks *t, const char *topic, msg_err *err) {
  msg_pattern *pattern = NULL;
  int rc = msg_pattern_new(topic, &pattern, err);
  if (rc == MSG_OK && msg_pattern_kind_of(pattern) != MSG_PATTERN_EXACT)
    rc = msg_err_set(err, MSG_INVALID, "%s: '%s' is a pattern: give the topic of a task",
                     t->in->name, msg_show(topic).s);
  msg_pattern_free(pattern);
  return rc != MSG_OK || msg_texts_add(&t->topics, topic) == MSG_OK ? rc : msg_err_nomem(err);
}

static int read_json(const msg_invocation *in, msg_value *json, msg_err *err) {
  const char *text;
  const int rc = msg_in_text(in, 0, "tasks", &text, err);
  if (rc == MSG_OK)
    *json = msg_value_text(text);
  return rc;
}

static int return_changed(const msg_invocation *in, const msg_opened *o, size_t changed,
                          msg_err *err) {
  sqlite3_result_int64(in->ctx, (sqlite3_int64)changed);
  return changed > 0 ? msg_in_changed_policies(in, o, err) : MSG_OK;
}

/* --- msg_task_retries ------------------------------------------------------------------------ */

static int read_option(void *arg, const char *key, const msg_value *v, bool is_bool, msg_err *err) {
  tasks *t = arg;
  const char *topic = t->topics.at[t->topics.n - 1];
  int column;
  if (msg_topic_policy_column_named(key, &column, NULL) != MSG_OK ||
      !(MSG_TASK_RETRIES >> column & 1))
    return msg_err_set(err, MSG_INVALID,
                       "task '%s': unknown option '%s': give max_attempts, backoff_ms or "
                       "backoff_max_ms",
                       msg_show(topic).s, msg_show(key).s);
  msg_value *value = &t->row[column];
  *value = *v;
  msg_coerce_int(key, value);
  if (value->type == MSG_NULL || (value->type == MSG_INT && !is_bool))
    return MSG_OK;
  return msg_err_set(err, MSG_INVALID, "task '%s': %s is no whole number or duration: correct it",
                     msg_show(topic).s, key);
}

static int read_task(void *arg, const char *topic, const msg_value *v, bool is_bool, msg_err *err) {
  tasks *t = arg;
  (void)is_bool;
  if (v->type != MSG_TEXT || !v->json)
    return msg_err_set(err, MSG_INVALID, "task '%s': give its options as a JSON object",
                       msg_show(topic).s);
  if (msg_grow(&t->retries, &t->cap, t->topics.n + 1, sizeof *t->retries) != MSG_OK)
    return msg_err_nomem(err);
  memset(t->row, 0, sizeof t->row);
  int rc;
  if ((rc = add_topic(t, topic, err)) != MSG_OK ||
      (rc = msg_json_object(t->in->c, v, "options of a task", read_option, t, err)) != MSG_OK)
    return rc;
  return msg_topic_policy_from_row(topic, t->row, &t->retries[t->topics.n - 1], err);
}

int msg_run_task_retries(msg_invocation *in, msg_err *err) {
  tasks t = {.in = in};
  msg_value json;
  msg_opened *o = NULL;
  msg_call call;
  size_t changed = 0;
  int rc = read_json(in, &json, err);
  if (rc == MSG_OK)
    rc = msg_json_object(in->c, &json, "tasks", read_task, &t, err);
  if (rc == MSG_OK && t.topics.n > 0 &&
      (rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err)) == MSG_OK)
    rc = msg_tasks_set_retries(o->node, &call, &t.topics, t.retries, &changed, err);
  msg_texts_clear(&t.topics);
  msg_free(t.retries);
  return rc == MSG_OK ? return_changed(in, o, changed, err) : rc;
}

/* --- msg_task_history ------------------------------------------------------------------------ */

static int read_topic(void *arg, const char *key, const msg_value *v, bool is_bool, msg_err *err) {
  tasks *t = arg;
  (void)key, (void)is_bool;
  if (v->type != MSG_TEXT || v->json)
    return msg_err_set(err, MSG_INVALID, "%s: give each topic as a JSON string", t->in->name);
  return add_topic(t, v->p, err);
}

/* A worker may ask before each job, so this uses the cached policies and takes no lock. */
static int find_missing(const tasks *t, bool *is_missing, msg_err *err) {
  msg_opened *o;
  msg_call call;
  msg_policies *policies = NULL;
  int rc = msg_in_call(t->in, NULL, MSG_CALL_READ, &o, &call, err);
  if (rc == MSG_OK)
    rc = msg_policies_acquire(o->node, &call, &policies, err);
  for (size_t i = 0; rc == MSG_OK && !*is_missing && i < t->topics.n; i++)
    *is_missing = !msg_policies_decide_keep(policies, t->topics.at[i]);
  msg_policies_release(policies);
  return rc;
}

int msg_run_task_history(msg_invocation *in, msg_err *err) {
  tasks t = {.in = in};
  msg_value json;
  msg_opened *o = NULL;
  msg_call call;
  size_t changed = 0;
  bool is_missing = false;
  int rc = read_json(in, &json, err);
  if (rc == MSG_OK && (rc = msg_json_array(in->c, &json, "topics", read_topic, &t, err)) == MSG_OK)
    rc = find_missing(&t, &is_missing, err);
  if (is_missing && (rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err)) == MSG_OK)
    rc = msg_tasks_keep_history(o->node, &call, &t.topics, &changed, err);
  msg_texts_clear(&t.topics);
  return rc == MSG_OK ? return_changed(in, o, changed, err) : rc;
}
