/* Java nodes and the server's TTL monitor remove messages unnoticed, so no counter could stay
 * correct here. Every measurement counts the topic's documents instead. */
#include "store/mongo/admin/flow.h"

#include <string.h>

#include "store/mongo/admin/count.h"
#include "store/mongo/admin/removal.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/mongo/lifecycle/seen_marks.h"

#define CLOCK_MARGIN_MS 60000

/* A borrowed client, the collections that can hold a topic's messages, and a filter for those. */
typedef struct scope {
  bson_t *filter;
  msg_mongo_session *s;
  msg_mongo_use u;
  msg_mongo_places places;
} scope;

/* A NULL topic means all. Close the scope also after a failure. */
static int scope_open(scope *c, msg_session *base, const char *topic, msg_err *err) {
  *c = (scope){.filter = bson_new(), .s = (msg_mongo_session *)base};
  msg_mongo_seen_flush(c->s);
  int rc = msg_mongo_take_for_call(c->s, "count", &c->u, err);
  if (rc == MSG_OK && (rc = msg_mongo_migrate_leases(c->s, &c->u, err)) == MSG_OK)
    rc = msg_mongo_places_all(c->s, &c->u, &c->places, err);
  if (rc != MSG_OK || !topic)
    return rc;
  BSON_APPEND_UTF8(c->filter, "topic", topic);
  size_t kept = 0;
  for (size_t i = 0; i < c->places.n; i++)
    if (c->places.at[i]->kind != MSG_MONGO_TOPIC || msg_mongo_place_is_of(c->places.at[i], topic))
      c->places.at[kept++] = c->places.at[i];
  c->places.n = kept;
  return MSG_OK;
}

static void scope_close(scope *c) {
  msg_mongo_places_clear(&c->places);
  msg_mongo_give(&c->u);
  bson_destroy(c->filter);
}

/* --- counting ------------------------------------------------------------------------------ */

typedef struct sender_listing {
  msg_sender_fn fn;
  void *arg;
} sender_listing;

static int list_sender(void *arg, const bson_t *doc, msg_err *err) {
  const sender_listing *l = arg;
  const char *topic = msg_mongo_get_text(doc, "_id.topic");
  const char *sender = msg_mongo_get_text(doc, "_id.sender");
  msg_count count;
  msg_mongo_count_read(doc, &count);
  return topic && count.depth ? l->fn(l->arg, topic, sender ? sender : "", count.depth, err)
                              : MSG_OK;
}

int msg_mongo_flow_senders(msg_session *base, const char *topic, msg_sender_fn fn, void *arg,
                           msg_err *err) {
  sender_listing l = {fn, arg};
  msg_auto_bson *key = MSG_BSON({"topic": "$topic", "sender": "$sender"});
  scope c;
  int rc = scope_open(&c, base, topic, err);
  if (rc == MSG_OK)
    rc = msg_mongo_count_by(c.s, &c.u, &c.places, c.filter, NULL, key, list_sender, &l, err);
  scope_close(&c);
  return rc;
}

typedef struct measurement {
  const char *sender;
  msg_usage usage;
} measurement;

static int add_sender(void *arg, const char *topic, const char *sender, int64_t depth,
                      msg_err *err) {
  measurement *m = arg;
  (void)topic, (void)err;
  m->usage.depth += depth;
  m->usage.senders++;
  if (strcmp(sender, m->sender) == 0)
    m->usage.own = depth;
  return MSG_OK;
}

int msg_mongo_flow_measure(msg_session *base, const char *topic, const char *sender, msg_usage *out,
                           msg_err *err) {
  measurement m = {.sender = sender};
  int rc = msg_mongo_flow_senders(base, topic, add_sender, &m, err);
  if (rc == MSG_OK)
    *out = m.usage;
  return rc;
}

typedef struct claim_count {
  const char *const *topics;
  size_t n;
  int64_t *counts;
} claim_count;

static int copy_count(void *arg, const bson_t *doc, msg_err *err) {
  const claim_count *c = arg;
  const char *topic = msg_mongo_get_text(doc, "_id");
  size_t i = topic ? msg_texts_search(c->topics, c->n, topic) : c->n;
  msg_count count;
  (void)err;
  msg_mongo_count_read(doc, &count);
  if (i < c->n)
    c->counts[i] = count.claimed;
  return MSG_OK;
}

int msg_mongo_flow_claimed(msg_session *base, const char *const *topics, size_t n, int64_t *counts,
                           msg_err *err) {
  claim_count count = {topics, n, counts};
  msg_auto_bson *key = MSG_BSON({"$ifNull": ["$topic", null]});
  scope c;
  memset(counts, 0, n * sizeof *counts);
  int rc = scope_open(&c, base, n == 1 ? topics[0] : NULL, err);
  /* The bound lets the index sq_due skip the backlog. The server's clock judges each lease. */
  const int64_t since_ms = msg_mongo_now_ms(c.s->store) - CLOCK_MARGIN_MS;
  MSG_BSON_APPEND(c.filter, {"sq.state": "claimed", "sq.until": {"$gt": Date(since_ms)}});
  if (rc == MSG_OK)
    rc = msg_mongo_count_by(c.s, &c.u, &c.places, c.filter, NULL, key, copy_count, &count, err);
  scope_close(&c);
  return rc;
}

/* --- dropping ------------------------------------------------------------------------------ */

static int exclude_spared(scope *c, msg_err *err) {
  msg_mongo_locks locks = {0};
  int rc =
      msg_mongo_locks_read(&c->u, &c->places, NULL, msg_mongo_now_ms(c->s->store), &locks, err);
  /* Dropping a member would fail its whole set. */
  MSG_BSON_APPEND(c->filter, {"sq.state": {"$nin": ["claimed", "done", "dead"]},
                              "sq.part_of": null});
  msg_mongo_append_unlocked(c->filter, &locks);
  msg_mongo_locks_clear(&locks);
  return rc;
}

typedef struct id_list {
  msg_oid *ids;
  size_t n, max;
} id_list;

/* A message in several lanes comes once for each of them, in adjacent rows. */
static int add_id(void *arg, const bson_t *doc, msg_err *err) {
  id_list *l = arg;
  msg_oid id;
  (void)err;
  if (l->n < l->max && msg_mongo_get_oid(doc, "_id", &id) &&
      (l->n == 0 || msg_oid_cmp(&l->ids[l->n - 1], &id) != 0))
    l->ids[l->n++] = id;
  return MSG_OK;
}

static int find_oldest(scope *c, id_list *out, msg_err *err) {
  msg_auto_bson *stages = MSG_BSON([
    {"$addFields": {"sent": {"$ifNull": ["$sq.sent", "$timestamp"]},
                    "st": Take(msg_mongo_state_expr())}},
    {"$match": {"st": {"$nin": ["expired", "processed"]}}},
    {"$project": {"sent": 1, "_id": 1}},
    {"$sort": {"sent": 1, "_id": 1}},
    {"$limit": Long((int64_t)out->max)}]);
  const msg_mongo_pipe pipe = {&c->places, .match = c->filter, .stages = stages};
  return msg_mongo_pipe_each(&pipe, &c->u, "drop", add_id, out, err);
}

int msg_mongo_flow_oldest(msg_session *base, const char *topic, const char *sender, msg_oid *ids,
                          size_t *n, msg_err *err) {
  id_list found = {.ids = ids, .max = *n};
  scope c;
  int rc = scope_open(&c, base, topic, err);
  if (sender)
    BSON_APPEND_UTF8(c.filter, "sender", sender);
  if (rc == MSG_OK && c.places.n > 0)
    rc = exclude_spared(&c, err);
  if (rc == MSG_OK && c.places.n > 0)
    rc = find_oldest(&c, &found, err);
  scope_close(&c);
  *n = found.n;
  return rc;
}

typedef struct removal {
  msg_mongo_ending ending;
  size_t n;
  bool has_keys;
  int64_t deleted;
  size_t lanes; /* So many lanes have lost a message. */
} removal;

static int drop_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  removal *r = arg;
  msg_mongo_affected dropped = {0};
  int64_t deleted = 0;
  int rc = msg_mongo_groups_find(at, u, r->ending.filter, &dropped.groups, err);
  if (rc == MSG_OK)
    rc = r->has_keys ? msg_mongo_remove_all(at, u, &r->ending, &deleted, err)
                     : msg_mongo_end_all(at, u, &r->ending, r->n, &deleted, err);
  r->deleted += deleted;
  r->lanes += deleted > 0 && at->place->kind == MSG_MONGO_LANES;
  if (rc == MSG_OK)
    return msg_mongo_follow_up(at, u, &dropped, err);
  msg_mongo_groups_clear(&dropped.groups);
  return rc;
}

static int drop_batch(msg_session *base, const char *topic, const msg_oid *ids, size_t n,
                      int64_t keep_ms, int64_t *dropped, msg_err *err) {
  scope c;
  int rc = scope_open(&c, base, topic, err);
  if (rc == MSG_OK && c.places.n > 0)
    rc = exclude_spared(&c, err);
  removal r = {.ending = {"drop", .error = MSG_RUN_DROPPED, .keep_ms = keep_ms}, .n = n};
  /* Jobs with keys cost more commands, so they are sought only if some ids may be left. */
  for (int pass = 0; rc == MSG_OK && pass < 2 && (r.deleted < (int64_t)n || r.lanes > 1); pass++) {
    r.has_keys = pass == 1;
    msg_auto_bson *filter =
        MSG_BSON({"$and": [Doc(c.filter)], "_id": {"$in": ObjectIds(ids, n)},
                                      "sq.key": {"$exists": Bool(r.has_keys)}});
    r.ending.filter = filter;
    rc = msg_mongo_places_each(c.s, &c.u, &c.places, drop_at, &r, err);
  }
  scope_close(&c);
  *dropped += r.deleted < (int64_t)n ? r.deleted : (int64_t)n; /* Lanes hold copies. */
  return rc;
}

int msg_mongo_flow_drop(msg_session *base, const char *topic, const msg_oid *ids, size_t n,
                        int64_t keep_ms, int64_t *dropped, msg_err *err) {
  enum { BATCH = 1000 };
  int rc = MSG_OK;
  *dropped = 0;
  for (size_t i = 0; rc == MSG_OK && i < n; i += BATCH)
    rc = drop_batch(base, topic, ids + i, n - i < BATCH ? n - i : BATCH, keep_ms, dropped, err);
  return *dropped > 0 ? MSG_OK : rc; /* The caller must count what is gone. */
}
