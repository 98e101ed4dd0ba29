#include "engine/node/match.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "engine/node/node_int.h"

#define AUTOMATIC "automatic\n"
#define NAMED     "named\n"
enum { NAME_SIZE = MSG_NODE_MAX + MSG_PATTERN_MAX + 2 };

/* ---- reading ---- */

typedef struct loading {
  const char *node;
  msg_matches *set;
} loading;

static int add_listener(void *arg, const msg_listener *row) {
  loading *l = arg;
  if (strcmp(row->node, l->node) != 0)
    return MSG_OK;
  msg_match *known = msg_matches_find(l->set, row->node, row->pattern);
  if (known) {
    known->inactive = false;
    return MSG_OK;
  }
  int rc = msg_matches_add(&l->set, row->pattern, (msg_match){.node = msg_strdup(row->node)}, NULL);
  return rc == MSG_INVALID ? MSG_OK : rc;
}

/* A node with a match also needs its other subscriptions, because they may overlap. */
static int load(msg_session *session, const char *node, msg_matches **out, msg_err *err) {
  loading l = {.node = node};
  int rc = msg_matches_read(session, node, &l.set, err);
  if (rc == MSG_OK && l.set) {
    for (size_t i = 0; i < l.set->n; i++)
      l.set->at[i].inactive = true;
    rc = session->ops->membership.listeners(session, add_listener, &l, err);
  }
  if (rc == MSG_OK)
    *out = l.set;
  else
    msg_matches_unref(l.set);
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
  int rc = load(session, node->id, out, err);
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
  msg_record_range all = {.kind = MSG_MATCH_KIND};
  int rc = MSG_STORE(u, session, records.list, &all, collect_automatic, &names, err);
  spare_participant(&names, &(msg_participant){.node = u->node->id});
  if (rc == MSG_OK && names.n > 0)
    rc = MSG_STORE(u, session, membership.presence_list, spare_participant, &names, err);
  for (size_t i = 0; (rc == MSG_OK || rc == MSG_LOCKED) && i < names.n; i++)
    if (names.at[i][0])
      rc = MSG_STORE(u, session, records.remove, MSG_MATCH_KIND, names.at[i], MSG_RECORD_ANY, err);
  msg_texts_clear(&names);
  return rc == MSG_LOCKED ? MSG_OK : rc;
}

static int write_record(msg_use *u, msg_session *session, const char *pattern, const char *regex,
                        msg_err *err) {
  msg_node *node = u->node;
  char name[NAME_SIZE], body[sizeof AUTOMATIC + MSG_PATTERN_MAX];
  snprintf(name, sizeof name, "%s\n%s", node->id, pattern);
  snprintf(body, sizeof body, "%s%s", node->automatic ? AUTOMATIC : NAMED, regex ? regex : "");
  msg_named_record record = {MSG_MATCH_KIND, name, body, MSG_RECORD_ANY};
  int rc = regex ? MSG_STORE(u, session, records.put, &record, err)
                 : MSG_STORE(u, session, records.remove, MSG_MATCH_KIND, name, MSG_RECORD_ANY, err);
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
  const msg_match *s = msg_matches_find(matches, u->node->id, pattern);
  const char *old = s && s->regex ? msg_pattern_text(s->regex) : NULL;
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
  const msg_match *s = msg_matches_find(matches, u->node->id, pattern);
  if (rc == MSG_OK && matches && !(s && s->recorded))
    rc = write_record(u, session, pattern, "", err);
  msg_matches_unref(matches);
  return rc;
}
