#include "engine/node/policies.h"

#include <string.h>

#include "engine/node/node_int.h"
#include "store/health.h"

static int refresh(msg_node *node, const msg_call *call, msg_err *err) {
  msg_session *session = msg_call_looks(call);
  /* A read inside BEGIN would fix a snapshot, from which the write could not wait for the lock. */
  int rc = call->blind ? MSG_OK : msg_session_lock(session, err);
  if (rc != MSG_OK)
    return rc;
  const int64_t began_ms = msg_clock_mono_ms();
  node->stats[MSG_STAT_POLICY_READS]++;
  if ((rc = msg_policy_cache_read(node->policies, node->store, session, err)) == MSG_OK)
    node->has_policies = true;
  if (rc != MSG_UNAVAILABLE)
    return rc;
  /* The call goes on with the last known policies if it can do without the server or still has
   * time to reach it. */
  msg_mutex_lock(node->mtx);
  const bool has_time =
      msg_clock_mono_ms() - began_ms < node->policy->settings.write_timeout_ms / 2;
  msg_mutex_unlock(node->mtx);
  return call->buffered || (has_time && node->has_policies) ? MSG_OK : rc;
}

static void refresh_in_background(msg_node *node) {
  msg_use u;
  if (msg_use_begin(&u, node, NULL) != MSG_OK)
    return;
  msg_registry_refresh_policies(node->store, &u.policy->settings);
  msg_use_end(&u);
}

bool msg_policies_offline(const msg_node *node, const msg_call *call) {
  return call->buffered && (call->offline || msg_health_get(node->store) != MSG_HEALTH_UP);
}

static bool is_stale(const msg_policy_cache *cache) {
  return cache->generation != msg_records_generation || msg_clock_mono_ms() >= cache->due_ms;
}

int msg_policies_acquire(msg_node *node, const msg_call *call, msg_policies **out, msg_err *err) {
  msg_policy_cache *cache = node->policies;
  const bool is_kept = call->is_server_optional && cache->is_refreshed && cache->due_ms &&
                       cache->generation == msg_records_generation;
  const bool stale = !is_kept && is_stale(cache);
  int rc = stale && !msg_policies_offline(node, call) ? refresh(node, call, err) : MSG_OK;
  if (call->is_server_optional && !cache->is_refreshed)
    refresh_in_background(node);
  if (!stale && !node->has_policies)
    node->has_policies = true;
  *out = NULL;
  if (rc != MSG_OK || !node->has_policies || !cache->set)
    return rc;
  msg_mutex_lock(cache->mtx);
  *out = cache->set;
  if (*out)
    (*out)->refs++;
  msg_mutex_unlock(cache->mtx);
  return MSG_OK;
}

int msg_policies_require(msg_node *node, const msg_call *call, msg_policies **out, msg_err *err) {
  const int rc = msg_policies_acquire(node, call, out, err);
  if (rc != MSG_OK || !call->channel || !is_stale(node->policies))
    return rc;
  msg_policies_release(*out);
  *out = NULL;
  const int loaded = msg_policies_load(call->session, out, err);
  return loaded == MSG_AUTH ? MSG_OK : loaded;
}

int msg_policies_for_claim(msg_node *node, const msg_call *call, msg_policies **out, msg_err *err) {
  int rc = msg_policies_acquire(node, call, out, err);
  if (rc != MSG_OK || !node->policies->is_forbidden)
    return rc;
  msg_policies_release(*out);
  *out = NULL;
  msg_err why = MSG_ERR_INIT;
  rc = msg_policies_load(msg_call_looks(call), out, &why);
  if (rc == MSG_AUTH)
    return msg_err_set(err, rc,
                       "claim: the policies' limits and pauses cannot be read: the user needs the "
                       "right find on the collection 'sq.records.%s' (%s)",
                       node->queue, why.text);
  if (rc != MSG_OK && err)
    *err = why;
  return rc;
}

int64_t msg_policies_current_keep_ms(msg_node *node, const char *topic) {
  if (is_stale(node->policies))
    return MSG_KEEP_UNKNOWN;
  msg_mutex_lock(node->policies->mtx);
  const int64_t keep_ms = msg_policies_keep_ms(node->policies->set, topic);
  msg_mutex_unlock(node->policies->mtx);
  return keep_ms;
}

bool msg_policies_known_to_keep(msg_node *node) {
  if (!node->policies->set)
    return false;
  msg_mutex_lock(node->policies->mtx);
  bool keeps = msg_policies_keep_history(node->policies->set);
  msg_mutex_unlock(node->policies->mtx);
  return keeps;
}

/* A local acknowledgement wakes the waiting claims only if it may free a place under a limit. */
static bool known_to_limit(msg_node *node) {
  if (!node->policies->set)
    return false;
  msg_mutex_lock(node->policies->mtx);
  const msg_policies *set = node->policies->set;
  bool limits = set && set->limits_claims;
  msg_mutex_unlock(node->policies->mtx);
  return limits;
}

/* Is the node's copy as new as the one that the claim used? A token begins with its time. */
static bool is_known_since_claim(const msg_node *node, const msg_settle *how, const char *token) {
  msg_oid id;
  if (!token)
    return node->automatic && how->verb != MSG_SETTLE_FREE;
  return msg_oid_parse(token, &id) &&
         msg_oid_seconds(&id) * 1000 <= node->policies->read_ms + MSG_POLICIES_REFRESH_MS;
}

int msg_policies_for_settling(msg_node *node, const msg_call *call, const msg_unit *unit,
                              msg_policies **out, msg_err *err) {
  const msg_policy_cache *cache = node->policies;
  *out = NULL;
  for (size_t i = 0; i < unit->settle_count; i++) {
    const struct msg_unit_settle *s = &unit->settles[i];
    if (s->how.verb == MSG_SETTLE_EXTEND)
      continue;
    bool is_unknown = !node->has_policies || cache->generation != msg_records_generation;
    bool needed = is_unknown || msg_policies_known_to_keep(node) ||
                  (msg_session_is_local(call->session) && known_to_limit(node));
    const char *checked = NULL;
    for (size_t k = 0; !needed && k < s->n; k++) {
      const char *token = s->items[k].token;
      if (!token || !checked || strcmp(token, checked) != 0)
        needed = !is_known_since_claim(node, &s->how, token);
      checked = token;
    }
    /* A settlement needs the server anyway. Without the policies, its run would not be recorded. */
    msg_call reading = *call;
    reading.buffered = call->buffered && !is_unknown;
    reading.offline = false;
    if (needed)
      return msg_policies_acquire(node, &reading, out, err);
  }
  return MSG_OK;
}
