#include "store/mongo/producer/subscriptions.h"

#include <string.h>

#include "base/clock.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/producer/put_route.h"

static msg_subscriptions *retain(msg_subscriptions *set) {
  if (set)
    set->refs++;
  return set;
}

/* Replaces the set of the copy, unless the server's digest shows that it has not changed. */
static int read_if_changed(msg_session *s, struct msg_mongo_subscriptions *copy, msg_err *err) {
  if (copy->set && !copy->has_no_digest) {
    uint64_t digest = 0;
    const int rc = msg_subscriptions_digest(s, &digest, NULL, err);
    if (rc == MSG_OK ? digest == copy->digest : !msg_mongo_is_refusal(rc))
      return rc;
  }
  msg_subscriptions_release(copy->set);
  if (!copy->has_no_digest) {
    const int rc = msg_subscriptions_digest(s, &copy->digest, &copy->set, err);
    copy->has_no_digest = msg_mongo_is_refusal(rc);
    if (!copy->has_no_digest)
      return rc;
  }
  return msg_subscriptions_load(s, NULL, &copy->set, err);
}

int msg_mongo_subscriptions_acquire(msg_mongo_session *s, msg_subscriptions **out, msg_err *err) {
  const struct msg_mongo_subscriptions *known = &s->queue->subscriptions;
  msg_mutex_lock(s->store->mtx);
  const bool is_fresh =
      msg_clock_mono_ms() < known->due_ms && msg_records_generation == known->generation;
  *out = is_fresh ? retain(known->set) : NULL;
  msg_mutex_unlock(s->store->mtx);
  return is_fresh || !s->store->replicated ? MSG_OK : msg_mongo_subscriptions_refresh(s, out, err);
}

int msg_mongo_subscriptions_refresh(msg_mongo_session *s, msg_subscriptions **out, msg_err *err) {
  struct msg_mongo_subscriptions *known = &s->queue->subscriptions;
  const unsigned generation = msg_records_generation;
  msg_mutex_lock(s->store->mtx);
  struct msg_mongo_subscriptions copy = *known;
  retain(copy.set);
  msg_mutex_unlock(s->store->mtx);
  copy.due_ms = msg_clock_mono_ms() + MSG_MONGO_SUBSCRIPTIONS_MS;
  copy.generation = generation;
  const int rc = read_if_changed(&s->base, &copy, err);
  *out = rc == MSG_OK ? retain(copy.set) : NULL;
  if (rc != MSG_OK) {
    msg_subscriptions_release(copy.set);
    return rc;
  }
  msg_mutex_lock(s->store->mtx);
  const struct msg_mongo_subscriptions old = *known;
  *known = copy;
  msg_mutex_unlock(s->store->mtx);
  if (old.generation != generation)
    s->queue->copy_due_ms = 0;
  msg_subscriptions_release(old.set);
  return MSG_OK;
}

/* Another subscription owns its collection even while that has no job in it. */
static int check_other_names(msg_mongo_session *s, const char *name, msg_err *err) {
  msg_subscriptions *set = NULL;
  msg_mongo_at own, other;
  int rc = msg_mongo_topic_at(s, name, &own, err);
  if (rc == MSG_OK)
    rc = msg_subscriptions_load(&s->base, NULL, &set, err);
  for (size_t i = 0; rc == MSG_OK && set && i < set->names.n; i++) {
    const char *taken = set->names.at[i];
    if (strcmp(taken, name) != 0 && msg_mongo_topic_at(s, taken, &other, NULL) == MSG_OK &&
        strcmp(own.messages, other.messages) == 0)
      rc = msg_err_set(err, MSG_INVALID,
                       "it would share the collection '%s' of layout 'multi' with the subscription "
                       "'%s': choose another name",
                       msg_show(own.messages).s, msg_show(taken).s);
  }
  msg_subscriptions_release(set);
  return rc;
}

int msg_mongo_prepare_jobs(msg_mongo_session *s, msg_fanout *jobs, msg_err *err) {
  msg_mongo_routes routes = {.now_ms = msg_mongo_now_ms(s->store)};
  msg_mongo_use u = {0};
  int rc = msg_mongo_routes_add_jobs(s, jobs, &routes, err);
  if (rc == MSG_OK && (rc = msg_mongo_take_bounded(s, "commit", &u, err)) == MSG_OK)
    rc = msg_mongo_routes_ready(s, &u, &routes, err);
  msg_mongo_give(&u);
  msg_mongo_routes_clear(&routes);
  return rc;
}

int msg_mongo_check_subscription(msg_session *base, const char *name, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  if (!s->store->replicated)
    return msg_err_set(
        err, MSG_UNSUPPORTED,
        "it needs transactions, which are not used on the PoppyDB at %s: use a MongoDB "
        "replica set, which may have a single member",
        s->store->hosts);
  int rc = s->queue->layout->topics ? check_other_names(s, name, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  const msg_message job = {.topic = (char *)name, .exclusive = true};
  struct msg_fanout_job one = {.put.message = &job};
  return msg_mongo_prepare_jobs(s, &(msg_fanout){.jobs = &one, .n = 1}, err);
}
