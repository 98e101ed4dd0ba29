#include "ext/functions/doctor_subscriptions.h"

#include <stdio.h>

#include "engine/node/serving.h"
#include "store/subscriptions.h"

enum { ROWS_MAX = 10 };
static const char ITEM[] = "unserved subscription";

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
      rc = fn(arg, ITEM, name,
              "no live worker is known to serve it, so its jobs accumulate: start one, or delete "
              "it from msg_subscriptions and its jobs from msg_jobs");
  }
  if (rc == MSG_OK && found > ROWS_MAX) {
    char text[32];
    snprintf(text, sizeof text, "and %zu more", found - ROWS_MAX);
    rc = fn(arg, ITEM, text, "msg_subscriptions lists all subscriptions");
  }
  msg_texts_clear(&w.patterns);
  msg_texts_clear(&w.records);
  msg_subscriptions_release(set);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
