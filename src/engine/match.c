#include "engine/match.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "engine/node_int.h"

/* docs/storage.md describes the records. Neither a node nor a pattern can contain a newline. */
#define KIND      "match"
#define AUTOMATIC "automatic\n"
#define NAMED     "named\n"
enum { NAME_SIZE = MSG_NODE_MAX + MSG_PATTERN_MAX + 2 };

typedef struct subscription {
  msg_pattern *topic;
  msg_pattern *regex;
  bool recorded; /* A record without a regex marks a subscription that an await made. */
  bool active;   /* A record can outlive its subscription, and then has no effect. */
} subscription;

struct msg_matches {
  atomic_int refs;
  const char *node; /* This is set only while loading. */
  subscription *at;
  size_t n, cap;
};

static subscription *find(const msg_matches *matches, const char *pattern) {
  for (size_t i = 0; matches && i < matches->n; i++)
    if (strcmp(msg_pattern_text(matches->at[i].topic), pattern) == 0)
      return &matches->at[i];
  return NULL;
}

const char *msg_matches_text(const msg_matches *matches, const char *pattern) {
  const subscription *s = find(matches, pattern);
  return s && s->regex ? msg_pattern_text(s->regex) : NULL;
}

bool msg_matches_accept(const msg_matches *matches, const msg_message *m) {
  bool refused = false;
  if (!matches || m->recipient_count > 0)
    return true;
  for (size_t i = 0; i < matches->n; i++) {
    const subscription *s = &matches->at[i];
    bool implicit = s->recorded && !s->regex;
    if (!s->active || implicit || !msg_pattern_match(s->topic, m->topic))
      continue;
    if (!s->regex ||
        (m->value.type == MSG_TEXT && msg_pattern_search(s->regex, m->value.p, m->value.n)))
      return true;
    refused = true;
  }
  return !refused;
}

void msg_matches_unref(msg_matches *matches) {
  if (!matches || atomic_fetch_sub(&matches->refs, 1) > 1)
    return;
  for (size_t i = 0; i < matches->n; i++) {
    msg_pattern_free(matches->at[i].topic);
    msg_pattern_free(matches->at[i].regex);
  }
  msg_free(matches->at);
  msg_free(matches);
}

/* ---- reading ---- */

static int append(msg_matches *matches, const char *pattern, subscription s, msg_err *err) {
  if (msg_grow(&matches->at, &matches->cap, matches->n + 1, sizeof s) != MSG_OK)
    return msg_err_nomem(err);
  int rc = msg_pattern_new(pattern, &s.topic, err);
  if (rc == MSG_OK)
    matches->at[matches->n++] = s;
  return rc;
}

/* A damaged record filters nothing, so that it neither hides messages nor blocks its repair. */
static int add_record(void *arg, const msg_named_record *record, msg_err *err) {
  msg_matches *matches = arg;
  const char *newline = strchr(record->body, '\n');
  const char *pattern = record->name + strlen(matches->node) + 1;
  int rc = append(matches, pattern, (subscription){.recorded = true}, err);
  if (rc == MSG_OK && newline && newline[1])
    rc = msg_pattern_new_regex(newline + 1, &matches->at[matches->n - 1].regex, err);
  return rc == MSG_INVALID ? MSG_OK : rc;
}

static int add_listener(void *arg, const msg_listener *row) {
  msg_matches *matches = arg;
  if (strcmp(row->node, matches->node) != 0)
    return MSG_OK;
  subscription *s = find(matches, row->pattern);
  if (s)
    s->active = true;
  int rc = s ? MSG_OK : append(matches, row->pattern, (subscription){.active = true}, NULL);
  return rc == MSG_INVALID ? MSG_OK : rc;
}

int msg_matches_load(msg_session *session, const char *node, msg_matches **out, msg_err *err) {
  char from[NAME_SIZE], to[NAME_SIZE];
  snprintf(from, sizeof from, "%s\n", node);
  snprintf(to, sizeof to, "%s%c", node, '\n' + 1);
  msg_record_range range = {.kind = KIND, .from = from, .to = to};
  msg_matches *matches = msg_zalloc(sizeof *matches);
  if (!matches)
    return msg_err_nomem(err);
  atomic_init(&matches->refs, 1);
  matches->node = node;
  int rc = session->ops->records.list(session, &range, add_record, matches, err);
  if (rc == MSG_AUTH) /* A user without access to records can still subscribe by topic. */
    rc = MSG_OK;
  if (rc == MSG_OK && matches->n > 0)
    rc = session->ops->membership.listeners(session, add_listener, matches, err);
  matches->node = NULL;
  *out = rc == MSG_OK && matches->n > 0 ? matches : NULL;
  if (!*out)
    msg_matches_unref(matches);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

static msg_matches *ref(msg_matches *matches) {
  if (matches)
    atomic_fetch_add(&matches->refs, 1);
  return matches;
}

int msg_matches_acquire(msg_use *u, msg_session *session, msg_matches **out, msg_err *err) {
  msg_node *node = u->node;
  msg_match_cache *cache = &node->matches;
  msg_mutex_lock(node->mtx);
  uint64_t wanted = cache->changes + 1;
  /* A node that never wrote a record cannot have one unless an earlier process had its name. */
  bool none = !cache->written && !cache->current && (node->automatic || cache->loaded);
  bool valid = none || cache->loaded == wanted;
  *out = valid ? ref(cache->current) : NULL;
  msg_mutex_unlock(node->mtx);
  if (valid)
    return MSG_OK;

  msg_node_count(node, MSG_STAT_STORE_CALLS, 1);
  int rc = msg_matches_load(session, node->id, out, err);
  msg_matches *old = NULL;
  msg_mutex_lock(node->mtx);
  if (rc == MSG_OK && cache->loaded < wanted) {
    old = cache->current;
    cache->current = ref(*out);
    cache->loaded = wanted;
  }
  msg_mutex_unlock(node->mtx);
  msg_matches_unref(old);
  return rc;
}

/* ---- writing ---- */

static int collect_automatic(void *names, const msg_named_record *record, msg_err *err) {
  if (strncmp(record->body, AUTOMATIC, strlen(AUTOMATIC)) != 0)
    return MSG_OK;
  return msg_texts_add(names, record->name) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

static int spare_participant(void *arg, const msg_participant *row) {
  msg_texts *names = arg;
  size_t length = strlen(row->node);
  for (size_t i = 0; i < names->n; i++)
    if (strncmp(names->at[i], row->node, length) == 0 && names->at[i][length] == '\n')
      names->at[i][0] = '\0';
  return MSG_OK;
}

/* Remove the records of automatic nodes that have left. The records are read first, because a node
 * becomes a participant before it writes one. */
static int remove_orphans(msg_use *u, msg_session *session, msg_err *err) {
  msg_texts names = {0};
  msg_record_range all = {.kind = KIND};
  int rc = MSG_STORE(u, session, records.list, &all, collect_automatic, &names, err);
  spare_participant(&names, &(msg_participant){.node = u->node->id});
  if (rc == MSG_OK && names.n > 0)
    rc = MSG_STORE(u, session, membership.presence_list, spare_participant, &names, err);
  for (size_t i = 0; (rc == MSG_OK || rc == MSG_LOCKED) && i < names.n; i++)
    if (names.at[i][0])
      rc = MSG_STORE(u, session, records.remove, KIND, names.at[i], MSG_RECORD_ANY, err);
  msg_texts_clear(&names);
  return rc == MSG_LOCKED ? MSG_OK : rc;
}

static int write_record(msg_use *u, msg_session *session, const char *pattern, const char *regex,
                        msg_err *err) {
  msg_node *node = u->node;
  char name[NAME_SIZE], body[sizeof AUTOMATIC + MSG_PATTERN_MAX];
  snprintf(name, sizeof name, "%s\n%s", node->id, pattern);
  snprintf(body, sizeof body, "%s%s", node->automatic ? AUTOMATIC : NAMED, regex ? regex : "");
  msg_named_record record = {KIND, name, body, MSG_RECORD_ANY};
  int rc = regex ? MSG_STORE(u, session, records.put, &record, err)
                 : MSG_STORE(u, session, records.remove, KIND, name, MSG_RECORD_ANY, err);
  msg_mutex_lock(node->mtx);
  node->matches.written = true;
  node->matches.changes++;
  msg_mutex_unlock(node->mtx);
  /* Reload now: another connection of the node would not see a record that is not committed. */
  msg_matches *matches = NULL;
  if (rc == MSG_OK || (rc == MSG_LOCKED && !regex))
    rc = msg_matches_acquire(u, session, &matches, err);
  msg_matches_unref(matches);
  return rc;
}

int msg_matches_set(msg_use *u, msg_session *session, const char *pattern, const char *regex,
                    bool *changed, msg_err *err) {
  msg_matches *matches = NULL;
  int rc = msg_matches_acquire(u, session, &matches, err);
  const subscription *s = find(matches, pattern);
  const char *old = msg_matches_text(matches, pattern);
  *changed = regex ? !old || strcmp(old, regex) != 0 : s && s->recorded;
  if (rc == MSG_OK && regex && !matches)
    rc = remove_orphans(u, session, err);
  if (rc == MSG_OK && *changed)
    rc = write_record(u, session, pattern, regex, err);
  msg_matches_unref(matches);
  return rc;
}

int msg_matches_add_implicit(msg_use *u, msg_session *session, const char *pattern, msg_err *err) {
  msg_matches *matches = NULL;
  int rc = msg_matches_acquire(u, session, &matches, err);
  const subscription *s = find(matches, pattern);
  if (rc == MSG_OK && matches && !(s && s->recorded))
    rc = write_record(u, session, pattern, "", err);
  msg_matches_unref(matches);
  return rc;
}
