#include "store/mongo/admin/find_browse.h"

#include <string.h>

#include "model/options.h"
#include "store/mongo/catalog/place_topics.h"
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
  case MSG_STATE_DEAD: return BCON_NEW("sq.state", "dead");
  case MSG_STATE_DELAYED: return BCON_NEW("sq.state", "delayed", "sq.deliver_at", BCON_NULL);
  case MSG_STATE_CLAIMED: return or_locked(BCON_NEW("sq.state", "claimed"), locks);
  case MSG_STATE_BLOCKED:
    return BCON_NEW("$nor", "[", "{", "sq.state", "{", "$ne", "blocked", "}", "sq.deliver_at",
                    BCON_NULL, "}", "]");
  case MSG_STATE_EXPIRED:
    return msg_mongo_term_query(
        &(msg_term){.field = MSG_FIELD_DELETE_AT, .op = MSG_TERM_LE, .values = &now, .n = 1},
        false);
  default: break;
  }
  bson_t *unheld = BCON_NEW("$nor", "[", "{", "sq.state", "{", "$in", "[", "dead", "blocked", "]",
                            "}", "}", "{", "sq.state", "{", "$in", "[", "claimed", "delayed", "]",
                            "}", "sq.until", "{", "$gt", BCON_DATE_TIME(now_ms), "}", "}", "]");
  if (state == MSG_STATE_PROCESSED)
    BCON_APPEND(unheld, "processed_by.0", "{", "$exists", BCON_BOOL(true), "}");
  return unheld;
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

static void append_id_bound(bson_t *all, uint32_t *n, const char *op, msg_oid id) {
  bson_oid_t oid;
  msg_mongo_oid_to(&id, &oid);
  msg_mongo_append_item(all, n, BCON_NEW("_id", "{", op, BCON_OID(&oid), "}"));
}

#define SEQ_MAX ((INT64_C(1) << 56) - 1)

static void append_id_bounds(bson_t *all, uint32_t *n, const msg_filter *f) {
  if (f->has_id_lo)
    append_id_bound(all, n, "$gte", f->id_lo);
  if (f->has_id_hi)
    append_id_bound(all, n, "$lte", f->id_hi);
  if (f->seq.lo > 0)
    append_id_bound(all, n, "$gte", edge(f->seq.lo < SEQ_MAX ? f->seq.lo : SEQ_MAX, 0));
  if (f->seq.hi < SEQ_MAX)
    append_id_bound(all, n, "$lte", edge(f->seq.hi > 0 ? f->seq.hi : 0, 0xFF));
}

bson_t *msg_mongo_browse_query(const msg_filter *f, const msg_mongo_locks *locks, int64_t now_ms,
                               bool may_wait) {
  bson_t *filter = bson_new(), *states = NULL, all = BSON_INITIALIZER;
  uint32_t n = 0;
  if (f->topic_count && f->topic_count <= LIST_MAX)
    msg_mongo_append_topics(filter, f->topics, f->topic_count);
  if (f->id_count && f->id_count <= LIST_MAX)
    msg_mongo_append_ids(filter, "_id", "$in", f->ids, f->id_count);
  if (f->part_of && msg_utf8_valid(f->part_of, strlen(f->part_of)))
    BSON_APPEND_UTF8(filter, "sq.part_of", f->part_of);
  if (f->wait_for && msg_utf8_valid(f->wait_for, strlen(f->wait_for)))
    BSON_APPEND_UTF8(filter, "sq.wait_for", f->wait_for);
  if (f->jobs)
    BCON_APPEND(filter, "exclusive", "{", "$ne", BCON_BOOL(false), "}");
  msg_mongo_append_there(filter);
  append_id_bounds(&all, &n, f);
  for (size_t i = 0; i < f->term_count; i++) {
    bson_t *term = msg_mongo_term_query(&f->terms[i], may_wait);
    if (term)
      msg_mongo_append_item(
          &all, &n, MSG_TERM_OF_CLAIM >> f->terms[i].field & 1 ? or_locked(term, locks) : term);
  }
  for (enum msg_state state = 0; state < MSG_STATE_COUNT; state++)
    if (f->states & bit(state))
      states = msg_mongo_join("$or", states, may_have_state(state, locks, now_ms));
  if (states)
    msg_mongo_append_item(&all, &n, states);
  if (n)
    BSON_APPEND_ARRAY(filter, "$and", &all);
  bson_destroy(&all);
  return filter;
}

static bson_t *implied_by_ready(int64_t now_ms) {
  bson_t *job = BCON_NEW("exclusive", BCON_BOOL(true));
  bson_t *other = BCON_NEW("exclusive", "{", "$ne", BCON_BOOL(true), "}");
  msg_mongo_append_untaken(job);
  msg_mongo_append_any_topic(job);
  msg_mongo_append_any_topic(other);
  bson_t *any = BCON_NEW("$or", "[", BCON_DOCUMENT(job), BCON_DOCUMENT(other), "{", "sq.until", "{",
                         "$lte", BCON_DATE_TIME(now_ms), "}", "}", "]");
  bson_destroy(other);
  bson_destroy(job);
  return any;
}

/* Delayed jobs share sq_due with the claims, but the index of processed_by tells them apart. */
static bson_t *implied_by_claimed(const msg_mongo_locks *locks, int64_t now_ms) {
  bson_t *ours = BCON_NEW("sq.until", "{", "$gt", BCON_DATE_TIME(now_ms), "}", "processed_by", "{",
                          "$elemMatch", "{", "$gt", "", "$nin", "[", MSG_MONGO_DELAYED,
                          MSG_MONGO_BLOCKED, MSG_MONGO_DEAD, "]", "}", "}");
  return or_locked(ours, locks);
}

bson_t *msg_mongo_browse_implied(unsigned states, const msg_mongo_locks *locks, int64_t now_ms) {
  if (states == bit(MSG_STATE_READY))
    return implied_by_ready(now_ms);
  if (states == bit(MSG_STATE_CLAIMED))
    return implied_by_claimed(locks, now_ms);
  if (states == bit(MSG_STATE_DELAYED))
    return BCON_NEW("sq.until", "{", "$gt", BCON_DATE_TIME(now_ms), "}");
  if (states == bit(MSG_STATE_BLOCKED)) /* A job that waits for a set is delayed for ever. */
    return BCON_NEW("$or", "[", "{", "processed_by", MSG_MONGO_BLOCKED, "}", "{", "sq.until", "{",
                    "$gte", BCON_DATE_TIME(MSG_TIME_MAX_MS), "}", "}", "]");
  return states == bit(MSG_STATE_DEAD) ? BCON_NEW("processed_by", MSG_MONGO_DEAD) : NULL;
}

bson_t *msg_mongo_browse_projection(const msg_filter *f) {
  /* These decide a message's state and whether it was acknowledged, or belong to no field. */
  static const char *const ALWAYS[] = {
      "exclusive",  "processed_by",  "recipients",    "timestamp",       "ttl",
      "timing_out", "delete_at",     "sq.state",      "sq.until",        "sq.life",
      "sq.to",      "sq.deliver_at", "sq.owner",      "sq.token",        "sq.lease",
      "sq.part_of", "sq.wait_for",   "sq.on_failure", "sq.max_attempts", "sq.wait"};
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
    return BCON_NEW("value", BCON_INT32(0), "msg", BCON_INT32(0), "map_value", BCON_INT32(0),
                    "additional", BCON_INT32(0));
  if (!f->unused || f->without_step)
    return NULL;
  unsigned needed = ~f->unused | (f->topics ? MSG_FIELD_BIT(TOPIC) : 0) |
                    (f->order == MSG_ORDER_DELIVERY ? MSG_FIELD_BIT(PRIORITY) : 0) |
                    (f->order == MSG_ORDER_TIMESTAMP ? MSG_FIELD_BIT(TIMESTAMP) : 0);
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
