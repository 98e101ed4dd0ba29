#include "model/rpc.h"

#include <string.h>

#include "base/mem.h"
#include "base/str.h"

#define MARKER "\"_call\":"
/* A caller is waiting, so its call goes ahead of the ordinary jobs that the same worker has. */
#define CALL_PRIORITY 100

/* Returns the value of the map's own member _call, or NULL. A map is JSON without white space. */
static const char *find_marker(const char *map) {
  int depth = 0;
  bool in_string = false;
  for (const char *p = map; p && *p; p++) {
    if (!in_string && depth == 1 && strncmp(p, MARKER, strlen(MARKER)) == 0)
      return p + strlen(MARKER);
    if (*p == '"')
      in_string = !in_string;
    else if (in_string)
      p += *p == '\\' && p[1];
    else
      depth += (*p == '{') - (*p == '}');
  }
  return NULL;
}

static bool is_marked(const char *map) {
  const char *value = find_marker(map);
  return value && strncmp(value, "true", strlen("true")) == 0;
}

bool msg_rpc_is_call(const msg_message *m) {
  return m->exclusive && m->max_attempts == 1 && m->timing_out && m->delete_after_processing &&
         is_marked(m->map);
}

static bool says_rejected(const msg_message *m) {
  return m->msg && strcmp(m->msg, MSG_RPC_REJECTED) == 0;
}

const char *msg_rpc_error(const msg_message *answer) {
  if (!says_rejected(answer) || msg_oid_is_zero(&answer->in_answer_to))
    return NULL;
  bool has_text = answer->value.type == MSG_TEXT && answer->value.p[0];
  return has_text ? answer->value.p : MSG_RPC_REJECTED;
}

static int check_options(const msg_options *o, msg_err *err) {
  const msg_message *m = &o->m;
  const struct {
    bool contradicts;
    const char *option, *rule;
  } checks[] = {
      {o->has_exclusive && !m->exclusive, "exclusive", "goes to one responder"},
      {m->max_attempts > 1, "max_attempts", "has one attempt"},
      {o->has_ttl && m->ttl_ms != o->call_timeout_ms, "ttl_ms", "expires at its timeout"},
      {!m->timing_out, "timing_out", "expires at its timeout"},
      {o->has_delete_after && !m->delete_after_processing, "delete_after_processing",
       "is removed when it ends"},
      {m->delete_after_processing_ms > 0, "delete_after_processing_ms", "is removed when it ends"},
      {o->has_delay, "delay_ms", "is due at once"},
      {o->has_deliver_at, "deliver_at", "is due at once"},
      {m->wait_for != NULL, "wait_for", "is due at once"},
      {m->key != NULL, "key", "needs an answer of its own"},
      {says_rejected(m), "msg", "uses this text to report a failure"},
      {find_marker(m->map) && !is_marked(m->map), "map", "sets the member _call to true"},
  };
  for (size_t i = 0; i < sizeof checks / sizeof *checks; i++)
    if (checks[i].contradicts)
      return msg_err_set(err, MSG_INVALID, "option '%s' contradicts a call, which %s: leave it out",
                         checks[i].option, checks[i].rule);
  return MSG_OK;
}

int msg_rpc_make_call(msg_options *o, msg_err *err) {
  msg_message *m = &o->m;
  int rc = check_options(o, err);
  if (rc != MSG_OK)
    return rc;
  m->exclusive = m->delete_after_processing = o->has_ttl = true;
  m->max_attempts = 1;
  if (!o->has_priority)
    m->priority = CALL_PRIORITY;
  m->ttl_ms = o->call_timeout_ms;
  if (is_marked(m->map))
    return MSG_OK;
  const char *members = m->map ? strchr(m->map, '"') : NULL;
  msg_str map = MSG_STR_INIT;
  msg_str_appendf(&map, "{" MARKER "true%c%s", members ? ',' : '}', members ? members : "");
  msg_free(m->map);
  m->map = msg_str_take(&map);
  return m->map ? MSG_OK : msg_err_nomem(err);
}
