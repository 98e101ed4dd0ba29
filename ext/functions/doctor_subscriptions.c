#include "ext/functions/doctor_subscriptions.h"

#include <stdio.h>
#include <string.h>

#include "engine/node/serving.h"
#include "store/subscriptions.h"

enum { ROWS_MAX = 10 };
static const char UNSERVED[] = "unserved subscription", WILDCARD[] = "unknown wildcard";

static int tell_rest(const char *item, size_t found, msg_doctor_fn fn, void *arg) {
  char text[32];
  if (found <= ROWS_MAX)
    return MSG_OK;
  snprintf(text, sizeof text, "and %zu more", found - ROWS_MAX);
  return fn(arg, item, text, "msg_subscriptions lists all subscriptions");
}

/* The wildcards of NATS, AMQP and MQTT fill a whole part of a topic. That of LIKE may also begin or
 * end a part, but "50%" and "%2F" are ordinary text. */
static bool is_foreign_wildcard(const char *pattern, const char *at) {
  bool begins = at == pattern || strchr("./:", at[-1]), ends = !at[1] || strchr("./:", at[1]);
  if (*at != '%')
    return begins && ends && strchr(">#+", *at);
  return begins ? strspn(at + 1, "0123456789ABCDEF") < 2 : ends && !strchr("0123456789", at[-1]);
}

/* Replaces those wildcards with ours, except between brackets. */
static void translate_wildcards(char *pattern) {
  for (char *at = pattern; at && *at; at = *at == '[' ? strchr(at, ']') : at + 1)
    if (is_foreign_wildcard(pattern, at))
      *at = '*';
}

static int tell_wildcards(const msg_subscriptions *set, msg_doctor_fn fn, void *arg) {
  char meant[MSG_PATTERN_MAX + 1], value[MSG_TOPIC_MAX + sizeof meant + 2],
      advice[sizeof meant + 200];
  size_t found = 0;
  for (const struct msg_subscription_row *r = set->rows; r < set->rows + set->n; r++) {
    const char *pattern = msg_pattern_text(r->pattern);
    snprintf(meant, sizeof meant, "%s", pattern);
    if (msg_pattern_kind_of(r->pattern) != MSG_PATTERN_REGEX)
      translate_wildcards(meant);
    if (strcmp(meant, pattern) == 0 || found++ >= ROWS_MAX)
      continue;
    snprintf(value, sizeof value, "%s: %s", r->name, pattern);
    snprintf(advice, sizeof advice,
             "you probably mean '%s': in a pattern, * matches any text, dots included, and ? one "
             "character, whereas >, #, + and %% match only themselves",
             meant);
    int rc = fn(arg, WILDCARD, value, advice);
    if (rc != MSG_OK)
      return rc;
  }
  return tell_rest(WILDCARD, found, fn, arg);
}

typedef struct workers {
  msg_texts records;  /* These say which node has asked for which pattern. */
  msg_texts patterns; /* Live workers serve these. */
} workers;

static int note_participant(void *arg, const msg_participant *node) {
  workers *w = arg;
  for (size_t i = 0; node->alive && i < w->records.n; i++) {
    const char *pattern = msg_serving_pattern(w->records.at[i], node);
    if (pattern && msg_texts_note(&w->patterns, pattern) != MSG_OK)
      return MSG_NOMEM;
  }
  return MSG_OK;
}

static bool is_served(const workers *w, const char *name) {
  for (size_t i = 0; i < w->patterns.n; i++)
    if (msg_pattern_match_text(w->patterns.at[i], name))
      return true;
  return false;
}

int msg_doctor_subscriptions(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err) {
  msg_subscriptions *set = NULL;
  workers w = {0};
  size_t found = 0;
  int rc = msg_subscriptions_load(session, NULL, &set, err);
  if (rc != MSG_OK || !set)
    return rc;
  rc = msg_serving_load(session, &w.records, err);
  if (rc == MSG_OK)
    rc = session->ops->membership.presence_list(session, note_participant, &w, err);
  for (size_t i = 0; rc == MSG_OK && i < set->names.n; i++) {
    const char *name = set->names.at[i];
    int64_t claimed = 0; /* A plain msg_claim does not record what it serves. */
    if (is_served(&w, name))
      continue;
    rc = session->ops->flow.claimed(session, &name, 1, &claimed, err);
    if (rc == MSG_OK && claimed == 0 && found++ < ROWS_MAX)
      rc = fn(arg, UNSERVED, name,
              "no live worker is known to serve it, so its jobs accumulate: start one, or delete "
              "it from msg_subscriptions and its jobs from msg_jobs");
  }
  if (rc == MSG_OK)
    rc = tell_rest(UNSERVED, found, fn, arg);
  if (rc == MSG_OK)
    rc = tell_wildcards(set, fn, arg);
  msg_texts_clear(&w.patterns);
  msg_texts_clear(&w.records);
  msg_subscriptions_release(set);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
