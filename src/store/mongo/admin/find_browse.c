#include "store/mongo/admin/find_browse.h"

#include <string.h>

#include "model/options.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/query.h"
#include "store/mongo/format/term_query.h"

#define LIST_MAX 10000 /* longer lists are compared by the caller */

static unsigned bit(enum msg_state s) {
  return 1u << s;
}

static bson_t *or_locked(bson_t *query, const msg_mongo_locks *locks) {
  if (!query || locks->n == 0)
    return query;
  return MSG_BSON({"$or": [Take(query), {"_id": {"$in": [...Take(msg_mongo_lock_ids(locks))]}}]});
}

static bson_t *may_have_state(enum msg_state state, const msg_mongo_locks *locks, int64_t now_ms) {
  msg_value now = msg_value_int(now_ms);
  switch (state) {
  case MSG_STATE_DEAD: return MSG_BSON({"sq.state": "dead"});
  case MSG_STATE_DELAYED: return MSG_BSON({"sq.state": "delayed", "sq.deliver_at": null});
  case MSG_STATE_CLAIMED: return or_locked(MSG_BSON({"sq.state": "claimed"}), locks);
  case MSG_STATE_BLOCKED:
    return MSG_BSON({"$nor": [{"sq.state": {"$ne": "blocked"}, "sq.deliver_at": null}]});
  case MSG_STATE_EXPIRED:
    return msg_mongo_term_query(
        &(msg_term){.field = MSG_FIELD_DELETE_AT, .op = MSG_TERM_LE, .values = &now, .n = 1},
        false);
  default: break;
  }
  return MSG_BSON({
    "$nor": [{"sq.state": {"$in": ["dead", "blocked"]}},
             {"sq.state": {"$in": ["claimed", "delayed"]}, "sq.until": {"$gt": Date(now_ms)}}],
    If(state == MSG_STATE_PROCESSED) "processed_by.0": {"$exists": true}});
}

/* The least and the greatest id of a second. */
static msg_oid edge(int64_t seq, int fill) {
  msg_oid id;
  int64_t seconds = seq >> 24;
  memset(&id, fill, sizeof id);
  for (int i = 0; i < 4; i++)
    id.b[i] = (uint8_t)(seconds >> 8 * (3 - i));
  return id;
}

#define SEQ_MAX ((INT64_C(1) << 56) - 1)

/* Returns an array with the filter's bounds on the id, its terms and its states. */
static bson_t *conditions(const msg_filter *f, const msg_mongo_locks *locks, int64_t now_ms,
                          bool may_wait) {
  const msg_oid first = edge(BSON_MIN(f->seq.lo, SEQ_MAX), 0);
  const msg_oid last = edge(BSON_MAX(f->seq.hi, 0), 0xFF);
  bson_t *all = MSG_BSON([If(f->has_id_lo) {"_id": {"$gte": ObjectId(&f->id_lo)}},
                          If(f->has_id_hi) {"_id": {"$lte": ObjectId(&f->id_hi)}},
                          If(f->seq.lo > 0) {"_id": {"$gte": ObjectId(&first)}},
                          If(f->seq.hi < SEQ_MAX) {"_id": {"$lte": ObjectId(&last)}}]);
  for (size_t i = 0; i < f->term_count; i++) {
    bson_t *term = msg_mongo_term_query(&f->terms[i], may_wait);
    if (MSG_TERM_OF_CLAIM >> f->terms[i].field & 1)
      term = or_locked(term, locks);
    MSG_BSON_APPEND(all, [If(term) Take(term)]);
  }
  bson_t *states = NULL;
  for (enum msg_state state = 0; state < MSG_STATE_COUNT; state++)
    if (f->states & bit(state))
      states = msg_mongo_join("$or", states, may_have_state(state, locks, now_ms));
  return MSG_BSON_APPEND(all, [If(states) Take(states)]);
}

static bool is_utf8(const char *text) {
  return text && msg_utf8_valid(text, strlen(text));
}

bson_t *msg_mongo_browse_query(const msg_filter *f, const msg_mongo_locks *locks, int64_t now_ms,
                               bool may_wait) {
  bson_t *filter = bson_new();
  msg_auto_bson *moved = f->follows_moves ? msg_mongo_ids_or_moved(f->ids, f->id_count) : NULL;
  if (f->topic_count && f->topic_count <= LIST_MAX)
    msg_mongo_append_topics(filter, f->topics, f->topic_count);
  MSG_BSON_APPEND(filter, {
    If(moved) "_id": Doc(moved),
    If(!moved && f->id_count && f->id_count <= LIST_MAX)
      "_id": {"$in": ObjectIds(f->ids, f->id_count)},
    If(is_utf8(f->part_of)) "sq.part_of": Text(f->part_of),
    If(is_utf8(f->wait_for)) "sq.wait_for": Text(f->wait_for),
    If(f->jobs) "exclusive": {"$ne": false}});
  msg_mongo_append_there(filter);
  msg_auto_bson *all = conditions(f, locks, now_ms, may_wait);
  return MSG_BSON_APPEND(filter, {If(!bson_empty(all)) "$and": [...Doc(all)]});
}

static bson_t *implied_by_ready(int64_t now_ms) {
  msg_auto_bson *any_topic = bson_new();
  msg_mongo_append_any_topic(any_topic);
  return MSG_BSON({"$or": [
    {"exclusive": true, "processed_by": {"$in": [null, []]}, ...Doc(any_topic)},
    {"exclusive": {"$ne": true}, ...Doc(any_topic)},
    {"sq.until": {"$lte": Date(now_ms)}}]});
}

/* Delayed jobs share sq_due with the claims, but the index of processed_by tells them apart. */
static bson_t *implied_by_claimed(const msg_mongo_locks *locks, int64_t now_ms) {
  bson_t *ours = MSG_BSON({
    "sq.until": {"$gt": Date(now_ms)},
    "processed_by": {"$elemMatch": {"$gt": "", "$nin": ["~delayed", "~fifo", "~dead"]}}});
  return or_locked(ours, locks);
}

bson_t *msg_mongo_browse_implied(unsigned states, const msg_mongo_locks *locks, int64_t now_ms) {
  if (states == bit(MSG_STATE_READY))
    return implied_by_ready(now_ms);
  if (states == bit(MSG_STATE_CLAIMED))
    return implied_by_claimed(locks, now_ms);
  if (states == bit(MSG_STATE_DELAYED))
    return MSG_BSON({"sq.until": {"$gt": Date(now_ms)}});
  if (states == bit(MSG_STATE_BLOCKED)) /* A job that waits for a set is delayed for ever. */
    return MSG_BSON({"$or": [{"processed_by": "~fifo"},
                             {"sq.until": {"$gte": Date(MSG_TIME_MAX_MS)}}]});
  return states == bit(MSG_STATE_DEAD) ? MSG_BSON({"processed_by": "~dead"}) : NULL;
}

bson_t *msg_mongo_browse_projection(const msg_filter *f) {
  /* These decide a message's state, or belong to no field. */
  static const char *const ALWAYS[] = {
      "exclusive", "processed_by", "recipients", "timestamp",   "ttl",           "timing_out",
      "delete_at", "sq.state",     "sq.until",   "sq.life",     "sq.to",         "sq.deliver_at",
      "sq.owner",  "sq.token",     "sq.part_of", "sq.wait_for", "sq.on_failure", "sq.max_attempts",
      "sq.wait",   "sq.turn",      "sq.ttl",     "sq.own",      "sq.origin"};
  static const char *const PATHS[MSG_FIELD_COUNT][2] = {
      [MSG_FIELD_TOPIC] = {"topic", "name"},
      [MSG_FIELD_VALUE] = {"value", "sq.type"},
      [MSG_FIELD_MSG] = {"msg"},
      [MSG_FIELD_MAP] = {"map_value"},
      [MSG_FIELD_ADDITIONAL] = {"additional"},
      [MSG_FIELD_SENDER] = {"sender"},
      [MSG_FIELD_SENDER_HOST] = {"sender_host"},
      [MSG_FIELD_IN_ANSWER_TO] = {"in_answer_to"},
      [MSG_FIELD_PRIORITY] = {"priority"},
      [MSG_FIELD_TIMESTAMP] = {"sq.sent"},
      [MSG_FIELD_DELETE_AFTER_PROCESSING] = {"delete_after_processing"},
      [MSG_FIELD_DELETE_AFTER_PROCESSING_TIME] = {"delete_after_processing_time"},
      [MSG_FIELD_KEY] = {"sq.key"},
      [MSG_FIELD_GROUP] = {"sq.group"},
      [MSG_FIELD_ATTEMPTS] = {"sq.attempts"},
      [MSG_FIELD_REASON] = {"sq.reason"},
      [MSG_FIELD_SINCE] = {"sq.since"},
  };
  if (f->unused == MSG_FIELDS_PAYLOAD && f->term_count == 0)
    return MSG_BSON({"value": 0, "msg": 0, "map_value": 0, "additional": 0});
  if (!f->unused || f->without_step)
    return NULL;
  unsigned needed = ~f->unused | (f->topics ? MSG_FIELD_BIT(TOPIC) : 0) |
                    (f->order == MSG_ORDER_DELIVERY ? MSG_FIELD_BIT(PRIORITY) : 0) |
                    1U << msg_order_field(f->order);
  for (size_t i = 0; i < f->term_count; i++)
    needed |= 1U << f->terms[i].field;
  bson_t *projection = bson_new();
  for (size_t i = 0; i < sizeof ALWAYS / sizeof *ALWAYS; i++)
    BSON_APPEND_INT32(projection, ALWAYS[i], 1);
  for (int field = 0; field < MSG_FIELD_COUNT; field++)
    for (int i = 0; i < 2 && needed >> field & 1 && PATHS[field][i]; i++)
      BSON_APPEND_INT32(projection, PATHS[field][i], 1);
  return projection;
}
