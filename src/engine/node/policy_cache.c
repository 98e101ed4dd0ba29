#include "engine/node/policy_cache.h"

#include "base/mem.h"
#include "store/health.h"

msg_policy_cache *msg_policy_cache_new(void) {
  msg_policy_cache *cache = msg_zalloc(sizeof *cache);
  if (!cache || !(cache->mtx = msg_mutex_new())) {
    msg_free(cache);
    return NULL;
  }
  cache->refs = 1;
  return cache;
}

void msg_policy_cache_release(msg_policy_cache *cache) {
  if (!cache || --cache->refs > 0)
    return;
  msg_policies_release(cache->set);
  msg_mutex_free(cache->mtx);
  msg_free(cache);
}

int msg_policy_cache_read(msg_policy_cache *cache, msg_store *store, msg_session *session,
                          msg_err *err) {
  const unsigned seen = msg_records_generation;
  msg_policies *set = NULL;
  const int rc = msg_policies_load(session, &set, err);
  if (rc != MSG_OK && rc != MSG_AUTH)
    return rc;
  if (set && set->has_fair_groups)
    store->has_seen_fair_groups = true;
  store->has_read_policies = true;

  msg_mutex_lock(cache->mtx);
  /* Another thread may have read the policies meanwhile, after a change that this read lacks. */
  const unsigned newer_by = cache->generation - seen;
  const bool is_overtaken = newer_by > 0 && newer_by <= msg_records_generation - seen;
  if (rc == MSG_OK && !is_overtaken)
    set = atomic_exchange(&cache->set, set);
  if (rc != MSG_OK || !is_overtaken) {
    cache->is_forbidden = rc == MSG_AUTH && !msg_session_is_local(session);
    cache->due_ms = msg_clock_mono_ms() + MSG_POLICIES_REFRESH_MS;
    cache->read_ms = msg_clock_now_ms();
    cache->generation = seen;
  }
  msg_mutex_unlock(cache->mtx);
  msg_policies_release(set);
  return MSG_OK;
}

/* A read-only session also reads the queue's layout again now and then, which a process whose nodes
 * are no participants would otherwise never do. */
int64_t msg_policy_cache_refresh(msg_policy_cache *cache, msg_store *store,
                                 const msg_settings *settings) {
  if (msg_clock_mono_ms() < cache->due_ms)
    return cache->due_ms;
  msg_settings reader = *settings;
  reader.read_only = true;
  msg_session *session;
  msg_err ignored = MSG_ERR_INIT;
  if (msg_health_get(store) == MSG_HEALTH_UP &&
      store->ops->session_open(store, NULL, msg_settings_queue(&reader), &reader, &session, NULL) ==
          MSG_OK) {
    if (msg_health_connect(store, session, &ignored) == MSG_OK)
      msg_policy_cache_read(cache, store, session, &ignored);
    session->ops->session_close(session);
  }
  return msg_clock_mono_ms() + MSG_POLICIES_REFRESH_MS;
}
