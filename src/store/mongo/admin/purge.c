/* purge.c - an operator's verbs on whole topics: purge, redrive. */
#include <string.h>

#include "base/mem.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/lease.h"
#include "store/mongo/lifecycle/locks.h"

/* ---- purge ---- */

struct over {
  const msg_texts *topics;
  size_t from, n;
  int64_t now_ms;
};

/* Leases that are over: what bears one afterwards was acked by it, and is only still to be
 * removed. */
static int break_over(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct over *w = arg;
  msg_auto_bson *filter = bson_new();
  bool plain;
  msg_mongo_append_topics(filter, w->topics->at + w->from, w->n);
  MSG_BSON_APPEND(filter, {"sq.until": {"$lte": Date(w->now_ms)}, "sq.state": "claimed",
                           "sq.lease": true});
  return msg_mongo_leases_break(s, u, "purge", filter, &plain, NULL, NULL, err);
}

/* Everything but what is claimed, by us or by a Java node's lock; or was acked. */
static void append_purged(bson_t *filter, const msg_texts *topics, size_t from, size_t n,
                          const msg_mongo_locks *locks, int64_t now_ms) {
  msg_auto_bson *done = bson_new();
  msg_mongo_append_done(done);
  msg_mongo_append_topics(filter, topics->at + from, n);
  MSG_BSON_APPEND(filter, {"$nor": [
    Doc(done),
    {"sq.state": "claimed", "sq.until": {"$gt": Date(now_ms)}},
    {"sq.state": "claimed", "sq.lease": true, "processed_by.0": {"$exists": true}}]});
  msg_mongo_append_unlocked(filter, locks);
}

static int purge(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                 const msg_texts *topics, int64_t *count, msg_err *err) {
  int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_mongo_locks locks = {0};
  msg_mongo_places place = {&s->place, 1, 1};
  int rc = msg_mongo_locks_read(u, &place, NULL, now_ms, &locks, err);
  for (size_t i = 0; rc == MSG_OK && i < topics->n; i += MSG_MONGO_TOPICS_MAX) {
    size_t n = topics->n - i < MSG_MONGO_TOPICS_MAX ? topics->n - i : MSG_MONGO_TOPICS_MAX;
    int64_t deleted = 0;
    struct over over = {topics, i, n, now_ms};
    rc = msg_mongo_alone(s, u, break_over, &over, err);
    if (rc != MSG_OK)
      break;
    bson_t filter = BSON_INITIALIZER;
    append_purged(&filter, topics, i, n, &locks, now_ms);
    msg_mongo_ending ending = {"purge", &filter, .error = MSG_RUN_PURGED};
    for (size_t k = i; k < i + n; k++) /* Without history, a single command deletes them all. */
      if (msg_policies_keep_ms(actor->policies, topics->at[k]) > 0)
        ending.policies = actor->policies;
    rc = msg_mongo_end_all(s, u, &ending, 0, &deleted, err);
    *count += deleted;
    bson_destroy(&filter);
  }
  msg_mongo_locks_clear(&locks);
  return rc;
}

/* ---- redrive ---- */

int msg_mongo_redrive_matching(msg_mongo_session *s, msg_mongo_use *u, const bson_t *filter,
                               int64_t *count, msg_err *err) {
  msg_mongo_affected revived = {.revives = true};
  msg_auto_bson *dead = MSG_BSON({...Doc(filter), "sq.state": "dead"});
  msg_auto_bson *change = msg_mongo_change_redrive(s->place->kind == MSG_MONGO_APART);
  int64_t matched = 0;
  int rc = msg_mongo_groups_find(s, u, dead, &revived.groups, err);
  if (rc == MSG_OK)
    rc = msg_mongo_update(u, s->names.messages, "redrive", dead, change, &matched, err);
  *count += matched;
  if (rc == MSG_OK)
    return msg_mongo_follow_up(s, u, &revived, err);
  msg_mongo_groups_clear(&revived.groups);
  return rc;
}

static int redrive(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                   const msg_texts *topics, int64_t *count, msg_err *err) {
  (void)actor;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < topics->n; i += MSG_MONGO_TOPICS_MAX) {
    size_t n = topics->n - i < MSG_MONGO_TOPICS_MAX ? topics->n - i : MSG_MONGO_TOPICS_MAX;
    msg_auto_bson *filter = MSG_BSON({"topic": {"$in": Texts(topics->at + i, n)}});
    rc = msg_mongo_redrive_matching(s, u, filter, count, err);
  }
  return rc;
}

/* ---- the verbs ---- */

typedef int (*on_topics)(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                         const msg_texts *topics, int64_t *count, msg_err *err);

struct acting {
  const msg_actor *actor;
  const msg_pattern *pattern;
  on_topics act;
  int64_t n;
  msg_mongo_affected affected; /* Sets are decided at the end, when every topic has changed. */
};

static int act_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  struct acting *w = arg;
  msg_texts topics = {0};
  int rc = msg_mongo_topics_of(at, u, w->pattern, NULL, 0, &topics, err);
  if (rc == MSG_OK && topics.n) {
    msg_auto_bson *filter = MSG_BSON({"topic": {"$in": Texts(topics.at, topics.n)}});
    msg_mongo_sets_find(at, u, filter, &w->affected.sets);
    rc = w->act(at, u, w->actor, &topics, &w->n, err);
  }
  msg_texts_clear(&topics);
  return rc;
}

static int run(msg_session *base, const msg_actor *actor, const char *what,
               const msg_pattern *pattern, on_topics act, int64_t *count, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  struct acting w = {.actor = actor, .pattern = pattern, .act = act};
  msg_mongo_use u;
  int rc = msg_mongo_take_for_call(s, what, &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_sets_detect(s, &u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_everywhere(s, &u, act_at, &w, err);
  (void)msg_mongo_follow_up(s, &u, &w.affected, NULL);
  msg_mongo_give(&u);
  if (rc == MSG_OK)
    *count = w.n;
  return rc;
}

int msg_mongo_purge(msg_session *base, const msg_actor *actor, const msg_pattern *pattern,
                    int64_t *count, msg_err *err) {
  return run(base, actor, "purge", pattern, purge, count, err);
}

int msg_mongo_redrive(msg_session *base, const msg_actor *actor, const msg_pattern *pattern,
                      int64_t *count, msg_err *err) {
  return run(base, actor, "redrive", pattern, redrive, count, err);
}
