/* msg_skip_reason tells a subscriber which jobs it has only because of its former patterns. */
#include "base/texts.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"
#include "model/topic.h"

static int add_pattern(void *list, const char *key, const msg_value *v, bool is_bool,
                       msg_err *err) {
  (void)key, (void)is_bool;
  if (v->type != MSG_TEXT || v->json)
    return msg_err_set(err, MSG_INVALID, "msg_skip_reason: give each pattern as a JSON string");
  return msg_texts_add(list, v->p) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

static int read_patterns(const msg_invocation *in, int i, const char *what, msg_texts *out,
                         msg_err *err) {
  const char *json;
  int rc = msg_in_text(in, i, what, &json, err);
  if (rc != MSG_OK)
    return rc;
  const msg_value array = msg_value_text(json);
  return msg_json_array(in->c, &array, what, add_pattern, out, err);
}

/* Checks all the patterns, and sets *matches if one matches the topic, which may be NULL. */
static int match_any(const msg_texts *patterns, const char *topic, bool *matches, msg_err *err) {
  for (size_t i = 0; i < patterns->n; i++) {
    msg_pattern *pattern = NULL;
    int rc = msg_pattern_new(patterns->at[i], &pattern, err);
    if (rc != MSG_OK)
      return rc;
    *matches = *matches || (topic && msg_pattern_match(pattern, topic));
    msg_pattern_free(pattern);
  }
  return MSG_OK;
}

int msg_run_skip_reason(msg_invocation *in, msg_err *err) {
  const char *topic = NULL;
  msg_texts current = {0}, former = {0};
  bool is_current = false, is_former = false;
  int rc;
  if ((msg_in_has(in, 0) && (rc = msg_in_text(in, 0, "event_topic", &topic, err)) != MSG_OK) ||
      (rc = read_patterns(in, 1, "patterns", &current, err)) != MSG_OK ||
      (rc = read_patterns(in, 2, "former_patterns", &former, err)) != MSG_OK ||
      (rc = match_any(&former, topic, &is_former, err)) != MSG_OK ||
      (is_former && (rc = match_any(&current, topic, &is_current, err)) != MSG_OK))
    goto done;
  for (size_t i = 0; rc == MSG_OK && i < former.n; i++)
    if (msg_texts_have(&current, former.at[i]))
      rc = msg_err_set(err, MSG_INVALID,
                       "the former pattern '%s' is also a current one: remove it from one list",
                       msg_show(former.at[i]).s);
  if (rc != MSG_OK || !is_former || is_current)
    goto done;
  char *reason = sqlite3_mprintf("Skipped, because only a former pattern matches '%s'.", topic);
  if (reason)
    sqlite3_result_text(in->ctx, reason, -1, sqlite3_free);
  else
    rc = msg_err_nomem(err);
done:
  msg_texts_clear(&former);
  msg_texts_clear(&current);
  return rc;
}
