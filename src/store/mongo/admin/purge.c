/* purge.c - an operator's verbs on whole topics: purge, redrive. */
#include <string.h>

#include "base/mem.h"
#include "model/coerce.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/removal.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/dead_letters.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/moved_id.h"

typedef struct acting acting;
typedef int (*on_topics)(msg_mongo_session *s, msg_mongo_use *u, const acting *w,
                         const msg_texts *topics, int64_t *count, msg_err *err);

struct acting {
  const msg_actor *actor;
  const msg_pattern *pattern;
  on_topics act;
  /* A purge removes waiting jobs first, because they would start or die once members are gone. */
  enum { LAST_OF_CHAINS, WAITING, ALL } pass;
  int64_t n;
  msg_mongo_affected affected; /* Sets are decided at the end, when every topic has changed. */
};

/* ---- steps ---- */

/* One command for a whole topic would show no progress, and so run into the timeout. */
enum { STEP_MESSAGES = 1000, IDS_PER_REPLY = 20000 };

struct found {
  msg_mongo_ids ids;
  msg_mongo_ids linked; /* These have a key or are members, so more than a delete removes them. */
  msg_mongo_ids moving; /* These dead letters must move first, so `ids` has both of their ids. */
  bson_t *foreign;      /* This array has the ids that are no ObjectIds. */
};

static int note_found(void *arg, const bson_t *doc, msg_err *err) {
  struct found *found = arg;
  msg_oid id;
  bson_iter_t it;
  const bool is_linked = bson_has_field(doc, "sq.key") || bson_has_field(doc, "sq.part_of");
  if (bson_has_field(doc, "sq.moving") && msg_mongo_get_oid(doc, "_id", &id)) {
    const msg_oid moved = msg_moved_id(&id);
    if (msg_mongo_ids_add(&found->moving, &id) != MSG_OK ||
        msg_mongo_ids_add(&found->ids, &moved) != MSG_OK)
      return msg_err_nomem(err);
  }
  if (msg_mongo_get_oid(doc, "_id", &id))
    return msg_mongo_ids_add(is_linked ? &found->linked : &found->ids, &id) == MSG_OK
               ? MSG_OK
               : msg_err_nomem(err);
  if (!bson_iter_init_find(&it, doc, "_id"))
    return MSG_OK;
  char key[MSG_DIGITS_SIZE];
  bson_snprintf(key, sizeof key, "%u", bson_count_keys(found->foreign));
  bson_append_iter(found->foreign, key, -1, &it);
  return MSG_OK;
}

static int write_step(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_ending ending,
                      const bson_t *ids, bool is_linked, int64_t *count, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": [...Doc(ids)]}, "$and": [Doc(ending.filter)]});
  int64_t matched = 0;
  ending.filter = filter;
  const int rc = is_linked && !ending.change ? msg_mongo_remove_all(s, u, &ending, &matched, err)
                                             : msg_mongo_end_all(s, u, &ending, 0, &matched, err);
  *count += matched;
  return rc;
}

static int write_steps(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_ending ending,
                       const msg_mongo_ids *all, bool is_linked, int64_t *count, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < all->n; i += STEP_MESSAGES) {
    msg_auto_bson *ids = MSG_BSON([...ObjectIds(all->at + i, BSON_MIN(all->n - i, STEP_MESSAGES))]);
    rc = write_step(s, u, ending, ids, is_linked, count, err);
  }
  return rc;
}

/* Finds the matching messages first, so that those which arrive later cannot prolong the call. */
static int write_in_steps(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_ending ending,
                          int64_t *count, msg_err *err) {
  msg_auto_bson *opts = MSG_BSON({
    "projection": {"_id": 1, If(!ending.change) ...{"sq.key": 1, "sq.part_of": 1},
                   If(ending.change) "sq.moving": 1},
    "batchSize": Int32(IDS_PER_REPLY)});
  msg_auto_bson *foreign = bson_new();
  struct found found = {.foreign = foreign};
  int rc = msg_mongo_each(u, s->names.messages, ending.what, ending.filter, opts, note_found,
                          &found, err);
  if (rc == MSG_OK)
    rc = msg_mongo_dead_letters_move(s, u, found.moving.at, found.moving.n, err);
  if (rc == MSG_OK)
    rc = write_steps(s, u, ending, &found.ids, false, count, err);
  if (rc == MSG_OK)
    rc = write_steps(s, u, ending, &found.linked, true, count, err);
  msg_mongo_ids_clear(&found.ids);
  msg_mongo_ids_clear(&found.linked);
  msg_mongo_ids_clear(&found.moving);
  ending.policies = NULL; /* A foreign document can have no run. */
  return rc == MSG_OK && !bson_empty(foreign) ? write_step(s, u, ending, foreign, false, count, err)
                                              : rc;
}

/* ---- purge ---- */

/* Everything but what is claimed, by us or by a Java node's lock; or was acked. */
static void append_purged(bson_t *filter, const msg_texts *topics, size_t from, size_t n,
                          const msg_mongo_locks *locks, int64_t now_ms) {
  msg_auto_bson *done = bson_new();
  msg_mongo_append_done(done);
  msg_mongo_append_topics(filter, topics->at + from, n);
  MSG_BSON_APPEND(filter, {"$nor": [
    Doc(done),
    {"sq.state": "claimed", "sq.until": {"$gt": Date(now_ms)}}]});
  msg_mongo_append_unlocked(filter, locks);
}

static int purge(msg_mongo_session *s, msg_mongo_use *u, const acting *w, const msg_texts *topics,
                 int64_t *count, msg_err *err) {
  const msg_actor *actor = w->actor;
  int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_mongo_locks locks = {0};
  msg_mongo_places place = {&s->place, 1, 1};
  int rc = msg_mongo_locks_read(u, &place, NULL, now_ms, &locks, err);
  for (size_t i = 0; rc == MSG_OK && i < topics->n; i += MSG_MONGO_TOPICS_MAX) {
    size_t n = topics->n - i < MSG_MONGO_TOPICS_MAX ? topics->n - i : MSG_MONGO_TOPICS_MAX;
    bson_t filter = BSON_INITIALIZER;
    append_purged(&filter, topics, i, n, &locks, now_ms);
    msg_mongo_ending ending = {"purge", &filter, .error = MSG_RUN_PURGED};
    for (size_t k = i; k < i + n; k++) /* Without history, a step is a single command. */
      if (msg_policies_keep_ms(actor->policies, topics->at[k]) > 0)
        ending.policies = actor->policies;
    MSG_BSON_APPEND(&filter, {If(w->pass != ALL) "sq.wait_for": {"$exists": true},
                              If(w->pass == LAST_OF_CHAINS) "sq.part_of": null});
    rc = write_in_steps(s, u, ending, count, err);
    bson_destroy(&filter);
  }
  msg_mongo_locks_clear(&locks);
  return rc;
}

/* ---- redrive ---- */

static int redrive_matching(msg_mongo_session *s, msg_mongo_use *u, const bson_t *filter,
                            int64_t *count, msg_err *err) {
  msg_mongo_affected revived = {.revives = true};
  msg_auto_bson *dead = MSG_BSON({...Doc(filter), "sq.state": "dead"});
  msg_auto_bson *change = msg_mongo_change_redrive(s->place->kind == MSG_MONGO_APART);
  const msg_mongo_ending revival = {"redrive", dead, .change = change};
  int64_t matched = 0;
  int rc = msg_mongo_groups_find(s, u, dead, &revived.groups, err);
  if (rc != MSG_OK) {
    msg_mongo_groups_clear(&revived.groups);
    return rc;
  }
  rc = write_in_steps(s, u, revival, &matched, err);
  *count += matched;
  const int followed = msg_mongo_follow_up(s, u, &revived, rc == MSG_OK ? err : NULL);
  return rc == MSG_OK ? followed : rc;
}

static int redrive(msg_mongo_session *s, msg_mongo_use *u, const acting *w, const msg_texts *topics,
                   int64_t *count, msg_err *err) {
  (void)w;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < topics->n; i += MSG_MONGO_TOPICS_MAX) {
    size_t n = topics->n - i < MSG_MONGO_TOPICS_MAX ? topics->n - i : MSG_MONGO_TOPICS_MAX;
    msg_auto_bson *filter = MSG_BSON({"topic": {"$in": Texts(topics->at + i, n)}});
    rc = redrive_matching(s, u, filter, count, err);
  }
  return rc;
}

/* ---- the verbs ---- */

static int act_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  acting *w = arg;
  msg_texts topics = {0};
  int rc = msg_mongo_topics_of(at, u, w->pattern, NULL, &topics, err);
  if (rc == MSG_OK && topics.n) {
    msg_auto_bson *filter = MSG_BSON({"topic": {"$in": Texts(topics.at, topics.n)}});
    msg_mongo_sets_find(at, u, filter, &w->affected.sets);
    rc = w->act(at, u, w, &topics, &w->n, err);
  }
  msg_texts_clear(&topics);
  return rc;
}

static int run(msg_session *base, const msg_actor *actor, const char *what,
               const msg_pattern *pattern, on_topics act, int64_t *count, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  acting w = {.actor = actor, .pattern = pattern, .act = act};
  msg_mongo_use u;
  int rc = msg_mongo_take_for_call(s, what, &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_migrate_leases(s, &u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_sets_detect(s, &u, err);
  w.pass = act == purge && s->queue->uses_sets ? LAST_OF_CHAINS : ALL;
  for (; rc == MSG_OK && w.pass <= ALL; w.pass++)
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
