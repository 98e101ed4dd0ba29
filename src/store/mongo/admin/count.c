/* count.c - how much there is: topics, queues. */
#include <string.h>

#include "base/mem.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/count.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/queue.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/membership/membership.h"
#include "store/mongo/membership/presence_people.h"

/* ---- counting by the server ---- */

static bson_t *array_or_empty(const char *path) {
  return MSG_BSON({"$cond": [{"$isArray": Name(path)}, Name(path), []]});
}

/* A job or a copy in a lane is processed once it has any mark, unless that belongs to one of our
 * states. A direct message needs the mark of every recipient. */
static bson_t *is_processed(void) {
  msg_auto_bson *marks = array_or_empty("$processed_by");
  msg_auto_bson *to = array_or_empty("$$to");
  return MSG_BSON({"$cond": [
    {"$or": ["$exclusive", "$sq_lane"]},
    {"$and": [{"$gt": [{"$size": Doc(marks)}, 0]}, {"$lte": ["$sq.state", null]}]},
    {"$let": {"vars": {"to": Take(msg_mongo_real_recipients())},
              "in": {"$and": [{"$gt": [{"$size": Doc(to)}, 0]},
                              {"$setIsSubset": [Doc(to), Doc(marks)]}]}}}]});
}

bson_t *msg_mongo_state_expr(void) {
  return MSG_BSON({"$switch": {
    "branches": [
      {"case": {"$eq": ["$sq.state", "dead"]}, "then": "dead"},
      {"case": {"$and": [{"$eq": ["$sq.state", "claimed"]}, {"$gt": ["$sq.until", Now(0)]}]},
       "then": "claimed"},
      {"case": {"$and": [{"$gt": ["$delete_at", null]},
                         {"$lte": [{"$ifNull": ["$sq.life", "$delete_at"]}, Now(0)]}]},
       "then": "expired"},
      {"case": {"$and": [{"$eq": ["$sq.state", "delayed"]}, {"$gt": ["$sq.until", Now(0)]}]},
       "then": {"$cond": [{"$gt": ["$sq.deliver_at", null]}, "blocked", "delayed"]}},
      {"case": {"$eq": ["$sq.state", "blocked"]}, "then": "blocked"},
      {"case": Take(is_processed()), "then": "processed"},
      {"case": "$exclusive", "then": "ready"}],
    "default": "broadcast"}});
}

/* This stage replaces "st" for the jobs that msg_mongo_locks_apply shows as claimed. Such a job is
 * "marked" if it would otherwise count as finished, and else "locked". */
static bson_t *lock_stage(const msg_mongo_locks *locks) {
  msg_auto_bson *ids = msg_mongo_lock_ids(locks);
  /* MongoDB hashes the list for $indexOfArray, but would search it for $in. */
  return MSG_BSON({"$addFields": {"st": {"$cond": [
    {"$and": ["$exclusive",
              {"$gte": [{"$indexOfArray": [[...Doc(ids)], "$_id"]}, 0]},
              {"$ne": ["$st", "claimed"]},
              {"$ne": ["$st", "dead"]}]},
    {"$cond": [{"$in": ["$st", ["processed", "expired"]]}, "marked", "locked"]},
    "$st"]}}});
}

/* This stage groups by key and state. A message that may be in several lanes gets a group of its
 * own, so that it counts once. */
static bson_t *first_group_stage(const bson_t *key) {
  return MSG_BSON({"$group": {
    "_id": {
      "k": Doc(key),
      "st": "$st",
      "id": {"$cond": [
        {"$and": ["$sq_lane", {"$ne": [{"$size": Take(array_or_empty("$recipients"))}, 1]}]},
        "$_id", null]}},
    "n": {"$sum": 1},
    "oldest": {"$min": {"$cond": [{"$in": ["$st", ["dead", "expired", "processed"]]},
                                  null, Take(msg_mongo_waiting_since_expr())]}},
    "claimed_since": {"$min": {"$cond": [{"$eq": ["$st", "claimed"]}, "$sq.since", null]}}}});
}

/* These fields add up the groups of that stage for each state. */
static bson_t *sums_by_state(void) {
  static const char *const STATES[] = {"ready",   "broadcast", "delayed", "claimed",
                                       "blocked", "dead",      "locked",  "marked"};
  bson_t *sums = bson_new();
  for (size_t i = 0; i < sizeof STATES / sizeof *STATES; i++)
    MSG_BSON_APPEND(sums, {Name(STATES[i]): {"$sum": {"$cond": [
      {"$eq": ["$_id.st", Name(STATES[i])]},
      {"$cond": [{"$eq": ["$_id.id", null]}, "$n", 1]},
      0]}}});
  return sums;
}

int msg_mongo_count_by(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *places,
                       const bson_t *filter, const msg_mongo_locks *locks, const bson_t *key,
                       msg_mongo_row_fn row, void *arg, msg_err *err) {
  if (places->n == 0)
    return MSG_OK;
  const int rc = msg_mongo_migrate_leases(s, u, err);
  if (rc != MSG_OK)
    return rc;
  msg_auto_bson *match = MSG_BSON({...Doc(filter)});
  msg_mongo_append_there(match);
  msg_auto_bson *apply_locks = locks && locks->n > 0 ? lock_stage(locks) : NULL;
  msg_auto_bson *stages = MSG_BSON([
    {"$addFields": {"st": Take(msg_mongo_state_expr())}},
    If(apply_locks) Doc(apply_locks),
    Take(first_group_stage(key)),
    {"$group": {"_id": "$_id.k", "oldest": {"$min": "$oldest"},
                "claimed_since": {"$min": "$claimed_since"}, ...Take(sums_by_state())}},
    {"$sort": {"_id": 1}}]);
  const msg_mongo_pipe pipe = {places, .match = match, .stages = stages};
  return msg_mongo_pipe_each(&pipe, u, "count", row, arg, err);
}

static int run_count(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *places,
                     bool by_topic, const char *topic, msg_mongo_row_fn row, void *arg,
                     msg_err *err) {
  msg_auto_bson *key =
      MSG_BSON({If(by_topic) "$ifNull": ["$topic", "$name"], If(!by_topic) "$literal": null});
  msg_auto_bson *filter = bson_new();
  if (topic)
    msg_mongo_append_topics(filter, (char *const *)&topic, 1);
  msg_mongo_locks locks = {0};
  int rc = places->n
               ? msg_mongo_locks_read(u, places, NULL, msg_mongo_now_ms(s->store), &locks, err)
               : MSG_OK;
  if (rc == MSG_OK || rc == MSG_AUTH) /* A user who may not read the locks still gets the counts. */
    rc = msg_mongo_count_by(s, u, places, filter, &locks, key, row, arg, err);
  msg_mongo_locks_clear(&locks);
  return rc;
}

void msg_mongo_count_read(const bson_t *doc, msg_count *out) {
  *out = (msg_count){.ready = msg_mongo_get_int(doc, "ready", 0),
                     .delayed = msg_mongo_get_int(doc, "delayed", 0),
                     .claimed = msg_mongo_get_int(doc, "claimed", 0),
                     .blocked = msg_mongo_get_int(doc, "blocked", 0),
                     .dead = msg_mongo_get_int(doc, "dead", 0),
                     .broadcasts = msg_mongo_get_int(doc, "broadcast", 0),
                     .oldest_ms = msg_mongo_get_int(doc, "oldest", 0),
                     .claimed_since_ms = msg_mongo_get_int(doc, "claimed_since", 0)};
  out->marked = msg_mongo_get_int(doc, "marked", 0);
  out->locked = msg_mongo_get_int(doc, "locked", 0) + out->marked;
  out->claimed += out->locked;
  out->ready += out->broadcasts;
  out->depth = out->ready + out->delayed + out->claimed + out->blocked;
}

/* ---- who listens ---- */

struct audience {
  msg_texts alive; /* nodes */
  msg_texts nodes; /* who listens, and to what */
  msg_texts patterns;
  msg_texts people; /* all participants */
  bool has_unknown; /* The topics of a live Java node are not known. */
};

static void audience_clear(struct audience *a) {
  msg_texts_clear(&a->people);
  msg_texts_clear(&a->alive);
  msg_texts_clear(&a->nodes);
  msg_texts_clear(&a->patterns);
}

static int note_person(void *arg, const msg_participant *p) {
  struct audience *a = arg;
  int rc = msg_texts_add(&a->people, p->node);
  return rc == MSG_OK && p->alive ? msg_texts_add(&a->alive, p->node) : rc;
}

static int note_listener(void *arg, const msg_listener *row) {
  struct audience *a = arg;
  int rc = msg_texts_add(&a->nodes, row->node);
  return rc == MSG_OK ? msg_texts_add(&a->patterns, row->pattern) : rc;
}

/* Without `needs_people`, the participants are read only to tell which listeners are alive. */
static int audience_load(msg_mongo_session *s, bool needs_people, struct audience *a,
                         msg_err *err) {
  int rc = msg_mongo_known_listeners(s, note_listener, a, &a->has_unknown, err);
  if (rc == MSG_OK && (needs_people || a->nodes.n > 0))
    rc = msg_mongo_presence_list(&s->base, note_person, a, err);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

/* Nodes that listen to the topic; NULL: to anything. Each counts once. */
static int64_t audience_of(const struct audience *a, const char *topic, const msg_count *count) {
  int64_t n = 0;
  for (size_t i = 0; i < a->nodes.n; i++) {
    bool counted = false, listens = !topic || msg_pattern_match_text(a->patterns.at[i], topic);
    for (size_t j = 0; j < i && listens && !counted; j++)
      counted = strcmp(a->nodes.at[j], a->nodes.at[i]) == 0 &&
                (!topic || msg_pattern_match_text(a->patterns.at[j], topic));
    n += listens && !counted && msg_texts_have(&a->alive, a->nodes.at[i]);
  }
  return n == 0 && (a->has_unknown || count->locked > 0) ? -1 : n;
}

/* ---- topics ---- */

struct listing {
  const struct audience *audience;
  msg_count_fn fn;
  void *arg;
};

static int give_topic(void *arg, const bson_t *doc, msg_err *err) {
  struct listing *l = arg;
  const char *topic = msg_mongo_get_text(doc, "_id");
  msg_count c;
  (void)err;
  msg_mongo_count_read(doc, &c);
  if (!topic || (c.depth == 0 && c.dead == 0))
    return MSG_OK;
  c.name = (char *)topic;
  c.listeners = audience_of(l->audience, topic, &c);
  return l->fn(l->arg, &c);
}

int msg_mongo_topics(msg_session *base, const char *topic, msg_count_fn fn, void *arg,
                     msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  struct audience audience = {0};
  msg_mongo_places places = {0};
  struct listing l = {&audience, fn, arg};
  if (topic && !msg_utf8_valid(topic, strlen(topic)))
    return MSG_OK;
  msg_mongo_seen_flush(s);
  int rc = audience_load(s, false, &audience, err);
  if (rc == MSG_OK)
    rc = msg_mongo_take_for_call(s, "count", &u, err);
  if (rc == MSG_OK) {
    rc = msg_mongo_places_all(s, &u, &places, err);
    if (rc == MSG_OK)
      rc = run_count(s, &u, &places, true, topic, give_topic, &l, err);
    msg_mongo_give(&u);
  }
  msg_mongo_places_clear(&places);
  audience_clear(&audience);
  return rc;
}

/* ---- queues ---- */

static int queue_names(msg_mongo_use *u, msg_texts *out, msg_err *err) {
  char queue[MSG_MONGO_NAME_MAX];
  msg_texts names = {0};
  int rc = msg_mongo_collection_names(u, "count", &names, err);
  for (size_t i = 0; rc == MSG_OK && i < names.n; i++)
    if (msg_mongo_queue_of_collection(names.at[i], queue) && msg_texts_note(out, queue) != MSG_OK)
      rc = msg_err_nomem(err);
  msg_texts_sort_unique(out);
  msg_texts_clear(&names);
  return rc;
}

static int note_queue(void *arg, const bson_t *doc, msg_err *err) {
  (void)err;
  msg_mongo_count_read(doc, arg);
  return MSG_OK;
}

/* The queues of the database, and who is on each. */
struct census {
  msg_mongo_session *s; /* of the caller */
  msg_texts names;
  struct audience *audiences; /* one for each name */
};

static int census_load(struct census *all, msg_err *err) {
  msg_mongo_use u;
  int rc = msg_mongo_take_for_call(all->s, "count", &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = queue_names(&u, &all->names, err);
  msg_mongo_give(&u);
  if (rc == MSG_OK && !(all->audiences = msg_zalloc((all->names.n + 1) * sizeof *all->audiences)))
    rc = msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && i < all->names.n; i++) {
    msg_mongo_session on;
    rc = msg_mongo_session_on(all->s, all->names.at[i], &on, err);
    if (rc == MSG_OK)
      rc = audience_load(&on, true, &all->audiences[i], err);
  }
  return rc;
}

static void census_clear(struct census *all) {
  for (size_t i = 0; all->audiences && i < all->names.n; i++)
    audience_clear(&all->audiences[i]);
  msg_free(all->audiences);
  msg_texts_clear(&all->names);
}

static bool owns_lane(const struct audience *a, const msg_mongo_place *lane) {
  for (size_t i = 0; i < a->people.n; i++)
    if (msg_mongo_queue_is_lane_of(lane->queue, a->people.at[i], lane->at.messages))
      return true;
  return false;
}

/* On layout multi neither a lane nor its messages name a queue. It counts for the queues that its
 * owner is on; if there is none, for the caller's, whose other tables show it too. */
static bool counts_for(const struct census *all, size_t queue, const msg_mongo_place *p) {
  if (p->kind != MSG_MONGO_LANES || !p->queue->layout->topics ||
      owns_lane(&all->audiences[queue], p))
    return true;
  bool counts = p->queue == all->s->queue;
  for (size_t i = 0; counts && i < all->names.n; i++)
    counts = !owns_lane(&all->audiences[i], p);
  return counts;
}

static int count_queue(const struct census *all, size_t queue, msg_count *out, msg_err *err) {
  msg_mongo_session on;
  msg_mongo_use u;
  msg_mongo_places places = {0};
  size_t n = 0;
  int rc = msg_mongo_session_on(all->s, all->names.at[queue], &on, err);
  if (rc == MSG_OK)
    rc = msg_mongo_take_for_call(&on, "count", &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_places_all(&on, &u, &places, err);
  for (size_t i = 0; i < places.n; i++)
    if (counts_for(all, queue, places.at[i]))
      places.at[n++] = places.at[i];
  places.n = n;
  if (rc == MSG_OK)
    rc = run_count(&on, &u, &places, false, NULL, note_queue, out, err);
  msg_mongo_places_clear(&places);
  msg_mongo_give(&u);
  return rc;
}

/* With nothing in it and nobody there a queue is none. */
int msg_mongo_queues(msg_session *base, msg_count_fn fn, void *arg, msg_err *err) {
  struct census all = {.s = (msg_mongo_session *)base};
  msg_mongo_seen_flush(all.s);
  int rc = census_load(&all, err);
  for (size_t i = 0; rc == MSG_OK && i < all.names.n; i++) {
    msg_count c = {0};
    rc = count_queue(&all, i, &c, err);
    c.name = all.names.at[i];
    c.listeners = audience_of(&all.audiences[i], NULL, &c);
    if (rc == MSG_OK && (c.depth || c.dead || all.audiences[i].people.n))
      rc = fn(arg, &c);
  }
  census_clear(&all);
  return rc;
}

/* ---- orphaned lanes ---- */

/* Removes the lanes of a queue's live nodes from the list, and everything that is not a lane. */
static int keep_orphans(msg_mongo_session *s, msg_mongo_use *u, const char *queue,
                        msg_mongo_places *places) {
  msg_mongo_session on;
  msg_mongo_people people;
  size_t n = 0;
  if (msg_mongo_session_on(s, queue, &on, NULL) != MSG_OK)
    return MSG_OK;
  int rc = msg_mongo_people_load(&on, u, &people, NULL);
  for (size_t i = 0; i < places->n; i++)
    if (places->at[i]->kind == MSG_MONGO_LANES &&
        !msg_mongo_people_own_lane(&on, &people, places->at[i]->at.messages))
      places->at[n++] = places->at[i];
  places->n = n;
  msg_mongo_people_clear(&people);
  return rc;
}

int msg_mongo_orphaned_lanes(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_places *out) {
  msg_texts queues = {0};
  int rc = msg_mongo_places_all(s, u, out, NULL);
  if (rc != MSG_OK)
    return rc;
  rc = msg_texts_add(&queues, s->queue->name);
  if (rc == MSG_OK && s->queue->layout->topics) /* On multi, all queues share the lanes. */
    rc = queue_names(u, &queues, NULL);
  for (size_t i = 0; rc == MSG_OK && i < queues.n; i++)
    rc = keep_orphans(s, u, queues.at[i], out);
  msg_texts_clear(&queues);
  return rc;
}
