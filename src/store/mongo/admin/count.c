/* count.c - how much there is: topics, queues. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/count.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/queue.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/lease_acked.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/membership/membership.h"
#include "store/mongo/membership/presence_people.h"

/* ---- counting by the server ---- */

/* {$sum: {$cond: [{$eq: ["$_id.st", state]}, weight, 0]}}; one message in several lanes is one. */
static void append_sum(bson_t *group, const char *key, const char *state) {
  BCON_APPEND(group, key, "{", "$sum", "{", "$cond", "[", "{", "$eq", "[", BCON_UTF8("$_id.st"),
              BCON_UTF8(state), "]", "}", "{", "$cond", "[", "{", "$eq", "[", BCON_UTF8("$_id.id"),
              BCON_NULL, "]", "}", BCON_UTF8("$n"), BCON_INT32(1), "]", "}", BCON_INT32(0), "]",
              "}", "}");
}

/* {$and: [whom has somebody, every one of whom is marked]}; what is hidden until its time keeps
 * whom it is for in sq.to. */
static void append_all_took(bson_t *out, const bson_t *marked) {
  bson_t to = BSON_INITIALIZER;
  BCON_APPEND(&to, "$cond", "[", "{", "$isArray", BCON_UTF8("$$to"), "}", BCON_UTF8("$$to"), "[",
              "]", "]");
  BCON_APPEND(out, "$let", "{", "vars", "{", "to", "{", "$cond", "[", "{", "$eq", "[", "{", "$type",
              BCON_UTF8("$sq.to"), "}", BCON_UTF8("missing"), "]", "}", BCON_UTF8("$recipients"),
              BCON_UTF8("$sq.to"), "]", "}", "}", "in", "{", "$and", "[", "{", "$gt", "[", "{",
              "$size", BCON_DOCUMENT(&to), "}", BCON_INT32(0), "]", "}", "{", "$setIsSubset", "[",
              BCON_DOCUMENT(&to), BCON_DOCUMENT(marked), "]", "}", "]", "}", "}");
  bson_destroy(&to);
}

/* "st" of each document: as msg_mongo_message tells it, less what takes a look elsewhere. */
void msg_mongo_count_append_state(bson_t *set) {
  bson_t now, pending = BSON_INITIALIZER, marked = BSON_INITIALIZER, taken = BSON_INITIALIZER,
              all = BSON_INITIALIZER;
  msg_mongo_now_expr(&now, 0);
  BCON_APPEND(&pending, "$gt", "[", BCON_UTF8("$sq.until"), BCON_DOCUMENT(&now), "]");
  BCON_APPEND(&marked, "$cond", "[", "{", "$isArray", BCON_UTF8("$processed_by"), "}",
              BCON_UTF8("$processed_by"), "[", "]", "]");
  append_all_took(&all, &marked);
  bson_t *later = BCON_NEW("$cond", "[", "{", "$gt", "[", "$sq.deliver_at", BCON_NULL, "]", "}",
                           "blocked", "delayed", "]");
  /* exclusive: anybody's mark but of a claim that is over; direct: every recipient's */
  BCON_APPEND(&taken, "$cond", "[", "{", "$or", "[", BCON_UTF8("$exclusive"),
              BCON_UTF8(MSG_MONGO_PIPE_LANE), "]", "}", "{", "$and", "[", "{", "$gt", "[", "{",
              "$size", BCON_DOCUMENT(&marked), "}", BCON_INT32(0), "]", "}", "{", "$lte", "[",
              BCON_UTF8("$sq.state"), BCON_NULL, "]", "}", "]", "}", BCON_DOCUMENT(&all), "]");
  BCON_APPEND(set, "st", "{", "$switch", "{", "branches", "[", "{", "case", "{", "$eq", "[",
              BCON_UTF8("$sq.state"), BCON_UTF8("dead"), "]", "}", "then", BCON_UTF8("dead"), "}",
              "{", "case", "{", "$and", "[", "{", "$eq", "[", BCON_UTF8("$sq.state"),
              BCON_UTF8("claimed"), "]", "}", BCON_DOCUMENT(&pending), "]", "}", "then",
              BCON_UTF8("claimed"), "}", "{", "case", "{", "$and", "[", "{", "$gt", "[",
              BCON_UTF8("$delete_at"), BCON_NULL, "]", "}", "{", "$lte", "[", "{", "$ifNull", "[",
              BCON_UTF8("$sq.life"), BCON_UTF8("$delete_at"), "]", "}", BCON_DOCUMENT(&now), "]",
              "}", "]", "}", "then", BCON_UTF8("expired"), "}", "{", "case", "{", "$and", "[", "{",
              "$eq", "[", BCON_UTF8("$sq.state"), BCON_UTF8("delayed"), "]", "}",
              BCON_DOCUMENT(&pending), "]", "}", "then", BCON_DOCUMENT(later), "}", "{", "case",
              "{", "$eq", "[", BCON_UTF8("$sq.state"), BCON_UTF8("blocked"), "]", "}", "then",
              BCON_UTF8("blocked"), "}", "{", "case", BCON_DOCUMENT(&taken), "then",
              BCON_UTF8("processed"), "}", "{", "case", BCON_UTF8("$exclusive"), "then",
              BCON_UTF8("ready"), "}", "]", "default", BCON_UTF8("broadcast"), "}", "}");
  bson_destroy(later);
  bson_destroy(&all);
  bson_destroy(&taken);
  bson_destroy(&marked);
  bson_destroy(&pending);
  bson_destroy(&now);
}

/* Replaces "st" for the jobs that msg_mongo_locks_apply shows as claimed. Such a job is "marked" if
 * it would otherwise count as finished, and else "locked". */
static void add_lock_stage(const msg_mongo_session *s, msg_mongo_pipe *pipe,
                           const msg_mongo_locks *locks) {
  bson_t ids = BSON_INITIALIZER;
  char key[24];
  for (size_t i = 0; i < locks->n; i++) {
    snprintf(key, sizeof key, "%zu", i);
    msg_mongo_append_oid(&ids, key, &locks->at[i].id);
  }
  /* MongoDB hashes the list for $indexOfArray, but would search it for $in. */
  bson_t *has_lock = s->store->plain
                         ? BCON_NEW("$in", "[", "$_id", BCON_ARRAY(&ids), "]")
                         : BCON_NEW("$gte", "[", "{", "$indexOfArray", "[", BCON_ARRAY(&ids),
                                    "$_id", "]", "}", BCON_INT32(0), "]");
  bson_t *applies =
      BCON_NEW("$and", "[", "$exclusive", BCON_DOCUMENT(has_lock), "{", "$ne", "[", "$st",
               "claimed", "]", "}", "{", "$ne", "[", "$st", "dead", "]", "}", "]");
  bson_t *set = BCON_NEW("st", "{", "$cond", "[", BCON_DOCUMENT(applies), "{", "$cond", "[", "{",
                         "$in", "[", "$st", "[", "processed", "expired", "]", "]", "}", "marked",
                         "locked", "]", "}", "$st", "]", "}");
  msg_mongo_pipe_add(pipe, "$addFields", set);
  bson_destroy(set);
  bson_destroy(applies);
  bson_destroy(has_lock);
  bson_destroy(&ids);
}

/* The token of the lease that it is claimed by, or null. */
static void append_lease(bson_t *out) {
  BCON_APPEND(out, "$cond", "[", "{", "$and", "[", "{", "$eq", "[", BCON_UTF8("$sq.state"),
              BCON_UTF8("claimed"), "]", "}", BCON_UTF8("$sq.lease"), "{", "$ne", "[",
              BCON_UTF8("$processed_by"), "[", "]", "]", "}", "]", "}", BCON_UTF8("$sq.token"),
              BCON_NULL, "]");
}

/* By name, state and lease, and one by one those that may be in several lanes. */
static void append_rough(bson_t *group, const bson_t *key) {
  bson_t lease = BSON_INITIALIZER, *since = msg_mongo_waiting_since_expr();
  append_lease(&lease);
  BCON_APPEND(group, "_id", "{", "k", BCON_DOCUMENT(key), "st", BCON_UTF8("$st"), "lease",
              BCON_DOCUMENT(&lease), "id", "{", "$cond", "[", "{", "$and", "[",
              BCON_UTF8(MSG_MONGO_PIPE_LANE), "{", "$ne", "[", "{", "$size", "{", "$cond", "[", "{",
              "$isArray", BCON_UTF8("$recipients"), "}", BCON_UTF8("$recipients"), "[", "]", "]",
              "}", "}", BCON_INT32(1), "]", "}", "]", "}", BCON_UTF8("$_id"), BCON_NULL, "]", "}",
              "}", "n", "{", "$sum", BCON_INT32(1), "}", "oldest", "{", "$min", "{", "$cond", "[",
              "{", "$in", "[", BCON_UTF8("$st"), "[", BCON_UTF8("dead"), BCON_UTF8("expired"),
              BCON_UTF8("processed"), "]", "]", "}", BCON_NULL, BCON_DOCUMENT(since), "]", "}",
              "}");
  BCON_APPEND(group, "claimed_since", "{", "$min", "{", "$cond", "[", "{", "$eq", "[",
              BCON_UTF8("$st"), BCON_UTF8("claimed"), "]", "}", BCON_UTF8("$sq.since"), BCON_NULL,
              "]", "}", "}");
  bson_destroy(since);
  bson_destroy(&lease);
}

static void append_group(bson_t *group) {
  static const char *const states[] = {"ready",   "broadcast", "delayed", "claimed",
                                       "blocked", "dead",      "locked",  "marked"};
  BCON_APPEND(group, "_id", BCON_UTF8("$_id.k"), "oldest", "{", "$min", BCON_UTF8("$oldest"), "}",
              "claimed_since", "{", "$min", BCON_UTF8("$claimed_since"), "}");
  for (size_t i = 0; i < sizeof states / sizeof states[0]; i++)
    append_sum(group, states[i], states[i]);
}

int msg_mongo_count_by(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *places,
                       const bson_t *filter, const msg_mongo_locks *locks, const bson_t *key,
                       msg_mongo_row_fn row, void *arg, msg_err *err) {
  if (places->n == 0)
    return MSG_OK;
  bson_t there = BSON_INITIALIZER;
  bson_t *sort = BCON_NEW("_id", BCON_INT32(1));
  bson_t set = BSON_INITIALIZER, rough = BSON_INITIALIZER, group = BSON_INITIALIZER;
  bson_t lookup = BSON_INITIALIZER, unacked = BSON_INITIALIZER;
  msg_mongo_pipe pipe;
  if (filter)
    bson_concat(&there, filter);
  msg_mongo_append_there(&there);
  msg_mongo_count_append_state(&set);
  append_rough(&rough, key);
  append_group(&group);
  msg_mongo_append_unacked(&lookup, &unacked, s, "_id.lease");
  msg_mongo_pipe_begin(&pipe, places, &there, NULL);
  msg_mongo_pipe_add(&pipe, "$addFields", &set);
  if (locks && locks->n > 0)
    add_lock_stage(s, &pipe, locks);
  msg_mongo_pipe_add(&pipe, "$group", &rough);
  msg_mongo_pipe_add(&pipe, "$lookup", &lookup);
  msg_mongo_pipe_add(&pipe, "$match", &unacked);
  msg_mongo_pipe_add(&pipe, "$group", &group);
  msg_mongo_pipe_add(&pipe, "$sort", sort);
  int rc = msg_mongo_pipe_each(&pipe, u, "count", row, arg, err);
  bson_destroy(&unacked);
  bson_destroy(&lookup);
  bson_destroy(&group);
  bson_destroy(&rough);
  bson_destroy(&set);
  bson_destroy(sort);
  bson_destroy(&there);
  return rc;
}

static int run_count(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *places,
                     bool by_topic, const char *topic, msg_mongo_row_fn row, void *arg,
                     msg_err *err) {
  bson_t name = BSON_INITIALIZER, filter = BSON_INITIALIZER;
  if (topic)
    msg_mongo_append_topics(&filter, (char *const *)&topic, 1);
  if (by_topic)
    BCON_APPEND(&name, "$ifNull", "[", BCON_UTF8("$topic"), BCON_UTF8("$name"), "]");
  else
    BCON_APPEND(&name, "$literal", BCON_NULL);
  msg_mongo_locks locks = {0};
  int rc = places->n
               ? msg_mongo_locks_read(u, places, NULL, msg_mongo_now_ms(s->store), &locks, err)
               : MSG_OK;
  if (rc == MSG_OK || rc == MSG_AUTH) /* A user who may not read the locks still gets the counts. */
    rc = msg_mongo_count_by(s, u, places, &filter, &locks, &name, row, arg, err);
  msg_mongo_locks_clear(&locks);
  bson_destroy(&filter);
  bson_destroy(&name);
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
  int rc = msg_mongo_listeners(&s->base, note_listener, a, err);
  if (rc == MSG_OK && (needs_people || a->nodes.n > 0))
    rc = msg_mongo_presence_list(&s->base, note_person, a, err);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

/* Nodes that listen to the topic; NULL: to anything. Each counts once. */
static int64_t audience_of(const struct audience *a, const char *topic) {
  int64_t n = 0;
  for (size_t i = 0; i < a->nodes.n; i++) {
    bool counted = false, listens = !topic || msg_pattern_match_text(a->patterns.at[i], topic);
    for (size_t j = 0; j < i && listens && !counted; j++)
      counted = strcmp(a->nodes.at[j], a->nodes.at[i]) == 0 &&
                (!topic || msg_pattern_match_text(a->patterns.at[j], topic));
    n += listens && !counted && msg_texts_have(&a->alive, a->nodes.at[i]);
  }
  return n;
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
  c.listeners = audience_of(l->audience, topic);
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

static int by_text(const void *a, const void *b) {
  return strcmp(*(char *const *)a, *(char *const *)b);
}

static int queue_names(msg_mongo_use *u, msg_texts *out, msg_err *err) {
  char queue[MSG_MONGO_NAME_MAX];
  msg_texts names = {0};
  int rc = msg_mongo_collection_names(u, "count", &names, err);
  for (size_t i = 0; rc == MSG_OK && i < names.n; i++)
    if (msg_mongo_queue_of_collection(names.at[i], queue) && !msg_texts_have(out, queue) &&
        msg_texts_add(out, queue) != MSG_OK)
      rc = msg_err_nomem(err);
  if (out->n > 1)
    qsort(out->at, out->n, sizeof *out->at, by_text);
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
    c.listeners = audience_of(&all.audiences[i], NULL);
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
