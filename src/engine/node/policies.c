#include "engine/node/policies.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "engine/node/node_int.h"

/* After a failed read, buffered sends leave the server alone for this long. */
#define OUTAGE_PAUSE_MS 10000

atomic_uint msg_records_generation;

void msg_policies_release(msg_policies *set) {
  if (!set || --set->refs > 0)
    return;
  for (size_t i = 0; i < set->n; i++)
    msg_pattern_free(set->rows[i].pattern);
  msg_free(set->rows);
  msg_free(set);
}

/* --- the stored set ------------------------------------------------------------------------ */

static int add_row(void *arg, const msg_named_record *record, msg_err *err) {
  msg_policies **out = arg;
  if (!*out)
    *out = msg_zalloc(sizeof **out);
  msg_policies *set = *out;
  if (!set)
    return msg_err_nomem(err);
  set->refs = 1;
  if (msg_grow(&set->rows, &set->cap, set->n + 1, sizeof *set->rows) != MSG_OK)
    return msg_err_nomem(err);
  struct msg_policy_row row = {.policy = msg_topic_policy_decode(record->body)};
  int rc = msg_pattern_new(record->name, &row.pattern, NULL);
  if (rc != MSG_OK) /* A pattern that only another version accepts matches nothing. */
    return rc == MSG_NOMEM ? msg_err_nomem(err) : MSG_OK;
  if (row.policy.paused)
    msg_pattern_include_undecided(row.pattern);
  set->rows[set->n++] = row;
  set->names += msg_pattern_kind_of(row.pattern) == MSG_PATTERN_EXACT;
  set->pauses |= row.policy.paused != 0;
  set->limits_claims |= row.policy.max_claimed > 0 || row.policy.rate_per_s > 0;
  return MSG_OK;
}

static int compare_name(const void *topic, const void *row) {
  return strcmp(topic, msg_pattern_text(((const struct msg_policy_row *)row)->pattern));
}

static int compare_precedence(const void *a, const void *b) {
  const struct msg_policy_row *x = a, *y = b;
  size_t rank_x = msg_topic_policy_specificity(x->pattern);
  size_t rank_y = msg_topic_policy_specificity(y->pattern);
  if (rank_x != rank_y)
    return rank_x > rank_y ? -1 : 1;
  return compare_name(msg_pattern_text(x->pattern), y);
}

int msg_policies_load(msg_session *session, msg_policies **out, msg_err *err) {
  const msg_record_range all = {.kind = MSG_POLICY_KIND};
  msg_policies *set = NULL;
  int rc = session->ops->records.list(session, &all, add_row, &set, err);
  if (rc != MSG_OK) {
    msg_policies_release(set);
    return rc;
  }
  if (set)
    qsort(set->rows, set->n, sizeof *set->rows, compare_precedence);
  *out = set;
  return MSG_OK;
}

const struct msg_policy_row *msg_policies_match(const msg_policies *set, const char *topic) {
  if (!set || !topic)
    return NULL;
  const struct msg_policy_row *row =
      bsearch(topic, set->rows, set->names, sizeof *set->rows, compare_name);
  for (size_t i = set->names; !row && i < set->n; i++)
    if (msg_pattern_match(set->rows[i].pattern, topic))
      row = &set->rows[i];
  return row;
}

const msg_topic_policy *msg_policies_find(const msg_policies *set, const char *topic) {
  const struct msg_policy_row *row = msg_policies_match(set, topic);
  return row ? &row->policy : &msg_topic_policy_none;
}

/* --- a node's copy ------------------------------------------------------------------------- */

static int refresh(msg_node *node, const msg_call *call, msg_err *err) {
  msg_policy_cache *cache = &node->policies;
  msg_session *session = msg_call_looks(call);
  /* A read inside BEGIN would fix a snapshot, from which the write could not wait for the lock. */
  int rc = call->blind ? MSG_OK : msg_session_lock(session, err);
  if (rc != MSG_OK)
    return rc;
  unsigned seen = msg_records_generation;
  int64_t began_ms = msg_clock_mono_ms();
  msg_policies *set = NULL;
  node->stats[MSG_STAT_POLICY_READS]++;
  rc = msg_policies_load(session, &set, err);
  int64_t now_ms = msg_clock_mono_ms();

  msg_mutex_lock(node->mtx);
  if (rc == MSG_OK)
    set = atomic_exchange(&cache->set, set);
  /* The call goes on with the last known policies if it can do without the server or still has
   * time to reach it, and if its user is only allowed to read the messages. */
  bool has_time = now_ms - began_ms < node->policy->settings.write_timeout_ms / 2;
  if (rc == MSG_UNAVAILABLE && call->buffered)
    msg_policies_note_outage(node);
  if (rc == MSG_UNAVAILABLE && (call->buffered || (has_time && cache->due_ms))) {
    rc = MSG_OK;
  } else if (rc == MSG_OK || rc == MSG_AUTH) {
    rc = MSG_OK;
    cache->due_ms = now_ms + MSG_POLICIES_REFRESH_MS;
    cache->generation = seen;
    cache->unreachable_until_ms = 0;
  }
  msg_mutex_unlock(node->mtx);
  msg_policies_release(set);
  return rc;
}

void msg_policies_note_outage(msg_node *node) {
  node->policies.unreachable_until_ms = msg_clock_mono_ms() + OUTAGE_PAUSE_MS;
}

bool msg_policies_offline(const msg_node *node, const msg_call *call) {
  return call->buffered &&
         (call->offline || msg_clock_mono_ms() < node->policies.unreachable_until_ms);
}

int msg_policies_acquire(msg_node *node, const msg_call *call, msg_policies **out, msg_err *err) {
  msg_policy_cache *cache = &node->policies;
  bool stale = cache->generation != msg_records_generation || msg_clock_mono_ms() >= cache->due_ms;
  int rc = stale && !msg_policies_offline(node, call) ? refresh(node, call, err) : MSG_OK;
  *out = NULL;
  if (rc != MSG_OK || !cache->set)
    return rc;
  msg_mutex_lock(node->mtx);
  *out = cache->set;
  if (*out)
    (*out)->refs++;
  msg_mutex_unlock(node->mtx);
  return MSG_OK;
}
