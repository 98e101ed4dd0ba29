#include <stdatomic.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "model/topic.h"

struct msg_pattern {
  enum msg_pattern_kind kind;
  msg_regex *regex; /* MSG_PATTERN_REGEX */
  bool matches_undecided;
  atomic_int extra_refs;
  atomic_bool warned; /* An undecided topic has been reported. */
  bool (*test)(void *arg, const char *topic);
  void *arg;
  char text[];
};

typedef int glob_fn(const char *pattern, const char *text);

static _Atomic(glob_fn *) glob_in_use;

void msg_pattern_set_glob(int (*glob)(const char *pattern, const char *text)) {
  atomic_store_explicit(&glob_in_use, glob, memory_order_release);
}

static void (*warn_in_use)(const char *text);

void msg_pattern_set_warn(void (*warn)(const char *text)) {
  warn_in_use = warn;
}

/* --- compiling ----------------------------------------------------------------------------- */

static enum msg_pattern_kind kind_of(const char *text) {
  size_t n = strlen(text);
  if (n > 1 && text[0] == '/' && text[n - 1] == '/')
    return MSG_PATTERN_REGEX;
  return strpbrk(text, "*?[") ? MSG_PATTERN_GLOB : MSG_PATTERN_EXACT;
}

/* A '[' that is never closed matches nothing in SQLite: better said than waited for. */
static int check_glob(const char *text, msg_err *err) {
  for (const char *p = text; (p = strchr(p, '[')) != NULL; p++) {
    p++;
    p += *p == '^';
    p = *p ? strchr(p + 1, ']') : NULL; /* a ']' that comes first is a member */
    if (!p)
      return msg_err_set(err, MSG_INVALID,
                         "pattern '%s' has '[' without ']': close it, or write '[[]' for a "
                         "bracket itself",
                         msg_show(text).s);
  }
  return MSG_OK;
}

static int compile_regex(msg_pattern *p, bool slashes, msg_err *err) {
  size_t n = strlen(p->text) - (slashes ? 2 : 0);
  if (n == 0)
    return msg_err_set(err, MSG_INVALID, "pattern '//' is empty: use '*' for every topic");
  char *body = msg_strndup(p->text + (slashes ? 1 : 0), n);
  if (!body)
    return msg_err_nomem(err);
  msg_err why;
  int rc = msg_regex_new(body, !slashes, &p->regex, &why);
  msg_free(body);
  if (rc == MSG_INVALID)
    return msg_err_set(err, rc, "pattern '%s' is no extended regular expression (%s): correct it%s",
                       msg_show(p->text).s, why.text, slashes ? ", or drop the slashes" : "");
  return rc == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

static int compile(const char *text, bool bare_regex, msg_pattern **out, msg_err *err) {
  int rc = msg_name_check(bare_regex ? "match" : "pattern", text, MSG_PATTERN_MAX, err);
  if (rc != MSG_OK)
    return rc;
  size_t n = strlen(text);
  msg_pattern *p = msg_zalloc(sizeof *p + n + 1);
  if (!p)
    return msg_err_nomem(err);
  memcpy(p->text, text, n + 1);
  p->kind = bare_regex ? MSG_PATTERN_REGEX : kind_of(text);
  switch (p->kind) {
  case MSG_PATTERN_EXACT: rc = msg_topic_check(text, err); break;
  case MSG_PATTERN_GLOB: rc = check_glob(text, err); break;
  case MSG_PATTERN_REGEX: rc = compile_regex(p, !bare_regex, err); break;
  }
  if (rc != MSG_OK) {
    msg_free(p);
    return rc;
  }
  *out = p;
  return MSG_OK;
}

int msg_pattern_new(const char *text, msg_pattern **out, msg_err *err) {
  return compile(text, false, out, err);
}

int msg_pattern_new_regex(const char *regex, msg_pattern **out, msg_err *err) {
  return compile(regex, true, out, err);
}

enum msg_regex_result msg_pattern_search(const msg_pattern *p, const char *text, size_t n) {
  return msg_regex_search_value(p->regex, text, n);
}

void msg_pattern_include_undecided(msg_pattern *p) {
  p->matches_undecided = true;
}

int msg_pattern_new_exact(const char *topic, msg_pattern **out) {
  size_t size = strlen(topic) + 1;
  msg_pattern *p = msg_zalloc(sizeof *p + size);
  if (!p)
    return MSG_NOMEM;
  p->kind = MSG_PATTERN_EXACT;
  memcpy(p->text, topic, size);
  *out = p;
  return MSG_OK;
}

msg_pattern *msg_pattern_new_predicate(bool (*test)(void *arg, const char *topic), void *arg) {
  msg_pattern *p = NULL;
  if (msg_pattern_new_exact("", &p) == MSG_OK) {
    p->test = test;
    p->arg = arg;
  }
  return p;
}

msg_pattern *msg_pattern_ref(const msg_pattern *p) {
  msg_pattern *shared = (msg_pattern *)p;
  atomic_fetch_add(&shared->extra_refs, 1);
  return shared;
}

void msg_pattern_free(msg_pattern *p) {
  if (!p || atomic_fetch_sub(&p->extra_refs, 1) > 0)
    return;
  msg_regex_free(p->regex);
  msg_free(p);
}

const char *msg_pattern_text(const msg_pattern *p) {
  return p->text;
}

enum msg_pattern_kind msg_pattern_kind_of(const msg_pattern *p) {
  return p->kind;
}

size_t msg_pattern_prefix(const msg_pattern *p) {
  switch (p->kind) {
  case MSG_PATTERN_EXACT: return strlen(p->text);
  case MSG_PATTERN_GLOB: return strcspn(p->text, "*?[");
  default: return 0;
  }
}

static bool regex_matches(const msg_pattern *p, const char *topic) {
  enum msg_regex_result result = msg_regex_search_topic(p->regex, topic);
  if (result != MSG_REGEX_UNDECIDED)
    return result == MSG_REGEX_MATCH;
  if (warn_in_use && !atomic_exchange(&((msg_pattern *)p)->warned, true)) {
    msg_err warning;
    msg_err_set(&warning, MSG_TOOBIG,
                "simplify pattern '%s': it exceeds the match limit, so topic '%s' counts as %s",
                msg_show(p->text).s, msg_show(topic).s,
                p->matches_undecided ? "paused" : "not matching");
    warn_in_use(warning.text);
  }
  return p->matches_undecided;
}

bool msg_pattern_match(const msg_pattern *p, const char *topic) {
  glob_fn *glob;
  if (p->test)
    return p->test(p->arg, topic);
  switch (p->kind) {
  case MSG_PATTERN_EXACT: return strcmp(p->text, topic) == 0;
  case MSG_PATTERN_REGEX: return regex_matches(p, topic);
  case MSG_PATTERN_GLOB: break;
  }
  glob = atomic_load_explicit(&glob_in_use, memory_order_acquire);
  return glob && glob(p->text, topic) == 0;
}

bool msg_pattern_match_text(const char *pattern, const char *topic) {
  msg_pattern *p = NULL;
  if (strcmp(pattern, topic) == 0)
    return true;
  if (msg_pattern_new(pattern, &p, NULL) != MSG_OK)
    return false;
  bool matches = msg_pattern_match(p, topic);
  msg_pattern_free(p);
  return matches;
}
