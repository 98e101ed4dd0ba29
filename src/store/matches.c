#include "store/matches.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"

int msg_matches_add(msg_matches **set, const char *pattern, msg_match one, msg_err *err) {
  if (!*set && (*set = msg_zalloc(sizeof **set)))
    atomic_init(&(*set)->refs, 1);
  msg_matches *s = *set;
  if (!s || !one.node || msg_grow(&s->at, &s->cap, s->n + 1, sizeof one) != MSG_OK) {
    msg_free(one.node);
    msg_err_nomem(err);
    return MSG_NOMEM;
  }
  int rc = msg_pattern_new(pattern, &one.topic, err);
  if (rc == MSG_OK)
    s->at[s->n++] = one;
  else
    msg_free(one.node);
  return rc;
}

/* A damaged record filters nothing, so that it neither hides messages nor blocks its repair. */
int msg_matches_add_record(void *set, const msg_named_record *record, msg_err *err) {
  msg_matches **s = set;
  const char *pattern = strchr(record->name, '\n'), *regex = strchr(record->body, '\n');
  if (!pattern)
    return MSG_OK;
  msg_match one = {.node = msg_strndup(record->name, (size_t)(pattern - record->name)),
                   .recorded = true};
  int rc = msg_matches_add(s, pattern + 1, one, err);
  if (rc == MSG_OK && regex && regex[1])
    rc = msg_pattern_new_regex(regex + 1, &(*s)->at[(*s)->n - 1].regex, err);
  return rc == MSG_INVALID ? MSG_OK : rc;
}

int msg_matches_read(msg_session *session, const char *node, msg_matches **set, msg_err *err) {
  char from[MSG_NODE_MAX + 2], to[MSG_NODE_MAX + 2];
  msg_record_range range = {.kind = MSG_MATCH_KIND};
  if (node) {
    snprintf(from, sizeof from, "%s\n", node);
    snprintf(to, sizeof to, "%s%c", node, '\n' + 1);
    range.from = from;
    range.to = to;
  }
  int rc = session->ops->records.list(session, &range, msg_matches_add_record, set, err);
  return rc == MSG_AUTH ? MSG_OK : rc; /* Subscribing by topic needs no access to records. */
}

void msg_matches_unref(msg_matches *set) {
  if (!set || atomic_fetch_sub(&set->refs, 1) > 1)
    return;
  for (size_t i = 0; i < set->n; i++) {
    msg_free(set->at[i].node);
    msg_pattern_free(set->at[i].topic);
    msg_pattern_free(set->at[i].regex);
  }
  msg_free(set->at);
  msg_free(set);
}

msg_match *msg_matches_find(const msg_matches *set, const char *node, const char *pattern) {
  for (size_t i = 0; set && i < set->n; i++)
    if (strcmp(set->at[i].node, node) == 0 &&
        strcmp(msg_pattern_text(set->at[i].topic), pattern) == 0)
      return &set->at[i];
  return NULL;
}

static enum msg_regex_result search_value(const msg_pattern *regex, const msg_value *value) {
  return value->type == MSG_TEXT ? msg_pattern_search(regex, value->p, value->n)
                                 : MSG_REGEX_NO_MATCH;
}

static enum msg_regex_result search_for_node(const msg_matches *set, const char *node,
                                             const msg_message *m) {
  bool refused = false, undecided = false;
  for (size_t i = 0; i < set->n; i++) {
    const msg_match *one = &set->at[i];
    bool implicit = one->recorded && !one->regex;
    if (one->inactive || implicit || (node && strcmp(one->node, node) != 0) ||
        !msg_pattern_match(one->topic, m->topic))
      continue;
    enum msg_regex_result result =
        one->regex ? search_value(one->regex, &m->value) : MSG_REGEX_MATCH;
    if (result == MSG_REGEX_MATCH)
      return result;
    refused = true;
    undecided |= result == MSG_REGEX_UNDECIDED;
  }
  if (undecided)
    return MSG_REGEX_UNDECIDED;
  return refused ? MSG_REGEX_NO_MATCH : MSG_REGEX_MATCH;
}

enum msg_regex_result msg_matches_search(const msg_matches *set, const msg_message *m) {
  return !set || m->recipient_count > 0 ? MSG_REGEX_MATCH : search_for_node(set, NULL, m);
}

void msg_matches_warn_undecided(const msg_message *m, void (*warn)(const char *text)) {
  if (!warn)
    return;
  char text[256];
  snprintf(text, sizeof text,
           "message %s exceeds the match limit and is delivered: simplify the match for topic '%s'",
           msg_oid_text(&m->id).s, msg_show(m->topic).s);
  warn(text);
}

bool msg_match_accepts(const msg_matches *set, const msg_match *one, const msg_message *m) {
  return (one->regex ? search_value(one->regex, &m->value) : search_for_node(set, one->node, m)) !=
         MSG_REGEX_NO_MATCH;
}
