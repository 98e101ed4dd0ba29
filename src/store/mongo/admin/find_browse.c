#include "store/mongo/admin/find_browse.h"

#include <stdio.h>
#include <string.h>

#include "model/options.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/format/query.h"

#define LIST_MAX 10000 /* longer lists are compared by the caller */

static bool has_only(unsigned states, unsigned those) {
  return states != 0 && (states & ~those) == 0;
}

static unsigned bit(enum msg_state s) {
  return 1u << s;
}

/* States that only documents of ours can have. */
static void append_states(bson_t *filter, unsigned states, bool locked) {
  if (has_only(states, bit(MSG_STATE_DEAD)))
    BSON_APPEND_UTF8(filter, "sq.state", "dead");
  else if (has_only(states, bit(MSG_STATE_DELAYED)))
    BSON_APPEND_UTF8(filter, "sq.state", "delayed");
  else if (has_only(states, bit(MSG_STATE_BLOCKED)))
    BCON_APPEND(filter, "$nor", "[", "{", "sq.state", "{", "$ne", "blocked", "}", "sq.deliver_at",
                BCON_NULL, "}", "]");
  else if (has_only(states, bit(MSG_STATE_CLAIMED)) && !locked)
    BSON_APPEND_UTF8(filter, "sq.state", "claimed");
  else
    msg_mongo_append_there(filter);
}

static void append_range(bson_t *filter, const char *key, const msg_range *r) {
  bson_t in;
  if (r->lo == INT64_MIN && r->hi == INT64_MAX)
    return;
  BSON_APPEND_DOCUMENT_BEGIN(filter, key, &in);
  if (r->lo != INT64_MIN)
    BSON_APPEND_INT64(&in, "$gte", r->lo);
  if (r->hi != INT64_MAX)
    BSON_APPEND_INT64(&in, "$lte", r->hi);
  bson_append_document_end(filter, &in);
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

static void append_id_bound(bson_t *and_, int *n, const char *op, const msg_oid *id) {
  bson_t one, in;
  char key[16];
  snprintf(key, sizeof key, "%d", (*n)++);
  BSON_APPEND_DOCUMENT_BEGIN(and_, key, &one);
  BSON_APPEND_DOCUMENT_BEGIN(&one, "_id", &in);
  msg_mongo_append_oid(&in, op, id);
  bson_append_document_end(&one, &in);
  bson_append_document_end(and_, &one);
}

#define SEQ_MAX ((INT64_C(1) << 56) - 1)

static void append_id_bounds(bson_t *filter, const msg_filter *f) {
  bson_t and_;
  int n = 0;
  bool lo = f->seq.lo > 0, hi = f->seq.hi < SEQ_MAX;
  if (!f->has_id_lo && !f->has_id_hi && !lo && !hi)
    return;
  BSON_APPEND_ARRAY_BEGIN(filter, "$and", &and_);
  if (f->has_id_lo)
    append_id_bound(&and_, &n, "$gte", &f->id_lo);
  if (f->has_id_hi)
    append_id_bound(&and_, &n, "$lte", &f->id_hi);
  if (lo) {
    msg_oid id = edge(f->seq.lo < SEQ_MAX ? f->seq.lo : SEQ_MAX, 0);
    append_id_bound(&and_, &n, "$gte", &id);
  }
  if (hi) {
    msg_oid id = edge(f->seq.hi > 0 ? f->seq.hi : 0, 0xFF);
    append_id_bound(&and_, &n, "$lte", &id);
  }
  bson_append_array_end(filter, &and_);
}

void msg_mongo_browse_append(bson_t *filter, const msg_filter *f, bool locked, bool uses_sets) {
  if (f->topic_count && f->topic_count <= LIST_MAX)
    msg_mongo_append_topics(filter, f->topics, f->topic_count);
  if (f->sender_count && f->sender_count <= LIST_MAX)
    msg_mongo_append_texts(filter, "sender", "$in", f->senders, f->sender_count, false);
  if (f->id_count && f->id_count <= LIST_MAX)
    msg_mongo_append_ids(filter, "_id", "$in", f->ids, f->id_count);
  append_id_bounds(filter, f);
  append_range(filter, "priority", &f->priority);
  if (!uses_sets) /* The timestamp of a waiting job is not its deliver_at. */
    append_range(filter, "timestamp", &f->deliver_at_ms);
  if (f->part_of && msg_utf8_valid(f->part_of, strlen(f->part_of)))
    BSON_APPEND_UTF8(filter, "sq.part_of", f->part_of);
  if (f->wait_for && msg_utf8_valid(f->wait_for, strlen(f->wait_for)))
    BSON_APPEND_UTF8(filter, "sq.wait_for", f->wait_for);
  append_states(filter, f->states, locked);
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
  if (locks->n == 0)
    return ours;
  bson_t locked = BSON_INITIALIZER;
  msg_mongo_append_locked(&locked, locks);
  bson_t *any = BCON_NEW("$or", "[", BCON_DOCUMENT(ours), BCON_DOCUMENT(&locked), "]");
  bson_destroy(&locked);
  bson_destroy(ours);
  return any;
}

static bson_t *implied_by(unsigned states, const msg_mongo_locks *locks, int64_t now_ms) {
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

void msg_mongo_browse_narrow(bson_t *filter, const msg_filter *f, const msg_mongo_locks *locks,
                             int64_t now_ms) {
  bson_t *implied = implied_by(f->states, locks, now_ms);
  if (!implied)
    return;
  bson_t *rest = bson_copy(filter);
  bson_reinit(filter);
  BCON_APPEND(filter, "$and", "[", BCON_DOCUMENT(rest), BCON_DOCUMENT(implied), "]");
  bson_destroy(rest);
  bson_destroy(implied);
}

bson_t *msg_mongo_browse_sort(const msg_filter *f) {
  if (f->ordered)
    return BCON_NEW("priority", BCON_INT32(1), "timestamp", BCON_INT32(1), "_id", BCON_INT32(1));
  return BCON_NEW("_id", BCON_INT32(f->descending_seq ? -1 : 1));
}
