#include "store/mongo/format/change.h"

#include "base/hash.h"
#include "model/options.h"
#include "model/run.h"
#include "store/mongo/format/query.h"

/* What a claim, a delay and a death leave behind. */
#define UNSET_CLAIM                                                                                \
  BCON_UTF8("sq.token"), BCON_UTF8("sq.owner"), BCON_UTF8("sq.since"), BCON_UTF8("sq.life"),       \
      BCON_UTF8("sq.lease"), BCON_UTF8("sq.limit")

static bson_t *finish(bson_t *pipeline, bson_t *now) {
  bson_destroy(now);
  return pipeline;
}

/* delete_at is at least `at`, where there is one; sq.life keeps what it was. */
static void append_outlive(bson_t *set, const bson_t *at) {
  BCON_APPEND(set, "delete_at", "{", "$cond", "[", "{", "$gt", "[", BCON_UTF8("$delete_at"),
              BCON_NULL, "]", "}", "{", "$max", "[", BCON_UTF8("$delete_at"), BCON_DOCUMENT(at),
              "]", "}", BCON_UTF8("$delete_at"), "]", "}", "sq.life", "{", "$cond", "[", "{", "$gt",
              "[", BCON_UTF8("$delete_at"), BCON_NULL, "]", "}", "{", "$ifNull", "[",
              BCON_UTF8("$sq.life"), BCON_UTF8("$delete_at"), "]", "}", BCON_UTF8("$$REMOVE"), "]",
              "}");
}

bson_t *msg_mongo_change_claim(const char *node, const char *token, int64_t lease_ms,
                               int64_t max_attempts, bool mortal) {
  bson_t now, until, outlive, life = BSON_INITIALIZER;
  msg_mongo_now_expr(&now, 0);
  msg_mongo_now_expr(&until, lease_ms);
  msg_mongo_now_expr(&outlive, lease_ms + MSG_MONGO_DONE_MS);
  /* sq as a whole: field by field costs the server more */
  bson_t *p =
      BCON_NEW("0", "{", "$set", "{", "processed_by", "[", "{", "$literal", BCON_UTF8(node), "}",
               "]", "sq", "{", "$mergeObjects", "[", BCON_UTF8("$sq"), "{", "state",
               BCON_UTF8("claimed"), "token", BCON_UTF8(token), "owner", "{", "$literal",
               BCON_UTF8(node), "}", "limit", BCON_INT64(max_attempts), "since",
               BCON_DOCUMENT(&now), "until", BCON_DOCUMENT(&until), "lease", BCON_UTF8("$$REMOVE"),
               "attempts", "{", "$add", "[", "{", "$ifNull", "[", BCON_UTF8("$sq.attempts"),
               BCON_INT32(0), "]", "}", BCON_INT32(1), "]", "}", "}", "]", "}", "}", "}");
  if (mortal) {
    append_outlive(&life, &outlive);
    BCON_APPEND(p, "1", "{", "$set", BCON_DOCUMENT(&life), "}");
  }
  bson_destroy(&life);
  bson_destroy(&until);
  bson_destroy(&outlive);
  return finish(p, &now);
}

bson_t *msg_mongo_change_ack(const char *mark) {
  bson_t now, kept;
  msg_mongo_now_expr(&now, 0);
  msg_mongo_now_expr(&kept, MSG_MONGO_KEPT_MS);
  /* A head does not stay for the rest of its lease, because its group may still need another. */
  bson_t *removable =
      BCON_NEW("$max", "[", "{", "$cond", "[", BCON_UTF8("$sq.head"), BCON_DOCUMENT(&now),
               BCON_UTF8("$sq.until"), "]", "}", BCON_DOCUMENT(&kept), "]");
  bson_t *p =
      BCON_NEW("0", "{", "$set", "{", "sq.state", BCON_UTF8("done"), "sq.mark", BCON_UTF8(mark),
               "sq.at", BCON_DOCUMENT(&now), "sq.until", "{", "$add", "[", BCON_DOCUMENT(removable),
               BCON_INT64(MSG_MONGO_OWNER_FIRST_MS), "]", "}", "}", "}", "1", "{", "$unset", "[",
               BCON_UTF8("sq.head"), BCON_UTF8("sq.life"), "]", "}");
  bson_destroy(removable);
  bson_destroy(&kept);
  return finish(p, &now);
}

/* {$eq: ["$sq.to", missing]} */
static void append_recipients(bson_t *set) {
  BCON_APPEND(set, "recipients", "{", "$cond", "[", "{", "$eq", "[", "{", "$type",
              BCON_UTF8("$sq.to"), "}", BCON_UTF8("missing"), "]", "}", BCON_UTF8("$recipients"),
              BCON_UTF8("$sq.to"), "]", "}");
}

/* Who beside its owner has marked what was claimed: a Java node that had its lock before the claim,
 * and has done it. */
static void append_others(bson_t *set) {
  BCON_APPEND(set, "sq.by", "{", "$cond", "[", "{", "$and", "[", "{", "$eq", "[",
              BCON_UTF8("$sq.state"), BCON_UTF8("claimed"), "]", "}", "{", "$isArray",
              BCON_UTF8("$processed_by"), "}", "]", "}", "{", "$filter", "{", "input",
              BCON_UTF8("$processed_by"), "cond", "{", "$ne", "[", BCON_UTF8("$$this"),
              BCON_UTF8("$sq.owner"), "]", "}", "}", "}", "[", "]", "]", "}");
}

/* Where `when` is true, it waits in its group. One that was the head is due at once, so that any
 * sweep gives the group another. */
static void append_blocked(bson_t *set, const bson_t *when) {
  bson_t now;
  msg_mongo_now_expr(&now, 0);
  BCON_APPEND(set, "processed_by", "{", "$cond", "[", BCON_DOCUMENT(when), "[",
              BCON_UTF8(MSG_MONGO_BLOCKED), "]", BCON_UTF8("$processed_by"), "]", "}", "sq.state",
              "{", "$cond", "[", BCON_DOCUMENT(when), BCON_UTF8("blocked"), BCON_UTF8("$sq.state"),
              "]", "}", "sq.head", "{", "$cond", "[", BCON_DOCUMENT(when), BCON_UTF8("$$REMOVE"),
              BCON_UTF8("$sq.head"), "]", "}", "sq.until", "{", "$cond", "[", BCON_DOCUMENT(when),
              "{", "$cond", "[", BCON_UTF8("$sq.head"), BCON_DOCUMENT(&now), BCON_UTF8("$$REMOVE"),
              "]", "}", BCON_UTF8("$sq.until"), "]", "}");
  bson_destroy(&now);
}

/* A stage: a head that yields, and is nobody's now, becomes a follower. */
static void append_yielding(bson_t *pipeline, const char *key) {
  bson_t set = BSON_INITIALIZER;
  bson_t *when =
      BCON_NEW("$and", "[", BCON_UTF8("$sq.yields"), "{", "$in", "[", BCON_UTF8("$processed_by"),
               "[", "[", "]", "[", BCON_UTF8(MSG_MONGO_DELAYED), "]", "]", "]", "}", "]");
  append_blocked(&set, when);
  BCON_APPEND(pipeline, key, "{", "$set", BCON_DOCUMENT(&set), "}");
  bson_destroy(when);
  bson_destroy(&set);
}

bson_t *msg_mongo_change_yield(void) {
  bson_t *p = BCON_NEW("0", "{", "$set", "{", "sq.yields", BCON_BOOL(true), "}", "}");
  append_yielding(p, "1");
  return p;
}

bson_t *msg_mongo_change_demote(void) {
  return BCON_NEW("0", "{", "$set", "{", "processed_by", "[", BCON_UTF8(MSG_MONGO_BLOCKED), "]",
                  "sq.state", BCON_UTF8("blocked"), "}", "}", "1", "{", "$unset", "[", UNSET_CLAIM,
                  BCON_UTF8("sq.head"), "]", "}");
}

/* Remembers a claim that ends without its worker, for consumer/lapsed.c. The end of a delay
 * keeps the record of the latest attempt, so that a snoozed job is still known as lost. */
static void append_lapsed(bson_t *set, const char *mark) {
  BCON_APPEND(set, "sq.lapsed", "{", "$cond", "[", "{", "$eq", "[", "$sq.state", "claimed", "]",
              "}", "{", "token", "$sq.token", "owner", "$sq.owner", "since", "$sq.since", "until",
              "$sq.until", "limit", "$sq.limit", "attempts", "$sq.attempts", "mark",
              BCON_UTF8(mark), "}", "{", "$cond", "[", "{", "$eq", "[", "$sq.lapsed.attempts",
              "$sq.attempts", "]", "}", "$sq.lapsed", "$$REMOVE", "]", "}", "]", "}");
}

static void append_stage(bson_t *pipeline, const bson_t *set) {
  char buffer[16];
  const char *key;
  bson_uint32_to_string(bson_count_keys(pipeline), &key, buffer, sizeof buffer);
  BCON_APPEND(pipeline, key, "{", "$set", BCON_DOCUMENT(set), "}");
}

/* Hashes keep a job's list of signals within the room that MSG_MONGO_DOCUMENT_MAX leaves. */
static int64_t signal_hash(const char *name) {
  return (int64_t)(msg_hash_text(MSG_HASH_INIT, name) >> 1);
}

/* Adds a stage that ends the delay of a job which both has this signal and waits for it. The snooze
 * and the signal each end with this stage, so whichever is written second wakes the job. */
static void append_wake(bson_t *pipeline, const char *signal) {
  bson_t now;
  msg_mongo_now_expr(&now, 0);
  bson_t *wakes = BCON_NEW("$and", "[", "{", "$in", "[", BCON_INT64(signal_hash(signal)), "{",
                           "$ifNull", "[", "$sq.signals", "[", "]", "]", "}", "]", "}", "{", "$eq",
                           "[", "$sq.wait.signal", "{", "$literal", BCON_UTF8(signal), "}", "]",
                           "}", "{", "$eq", "[", "$sq.wait.until", "$timestamp", "]", "}", "{",
                           "$in", "[", "$sq.state", "[", "delayed", "blocked", "]", "]", "}", "]");
  bson_t *ready = BCON_NEW("$and", "[", BCON_DOCUMENT(wakes), "{", "$eq", "[", "$sq.state",
                           "delayed", "]", "}", "]");
  bson_t *set =
      BCON_NEW("timestamp", "{", "$cond", "[", BCON_DOCUMENT(wakes), "{", "$toLong",
               BCON_DOCUMENT(&now), "}", "$timestamp", "]", "}", "processed_by", "{", "$cond", "[",
               BCON_DOCUMENT(ready), "[", "]", "$processed_by", "]", "}", "sq.state", "{", "$cond",
               "[", BCON_DOCUMENT(ready), "$$REMOVE", "$sq.state", "]", "}", "sq.until", "{",
               "$cond", "[", BCON_DOCUMENT(ready), "$$REMOVE", "$sq.until", "]", "}");
  append_stage(pipeline, set);
  bson_destroy(set);
  bson_destroy(ready);
  bson_destroy(wakes);
  bson_destroy(&now);
}

/* Records what a snoozed job waits for. $mergeObjects makes this replace the earlier wait. */
static void append_wait(bson_t *pipeline, const msg_settle *how) {
  bson_t *set = BCON_NEW(
      "sq.wait", "{", "$mergeObjects", "[", "{", how->signal ? "signal" : "sleep", "{", "$literal",
      BCON_UTF8(how->signal ? how->signal : how->sleep), "}", "until", "$timestamp", "}", "]", "}");
  append_stage(pipeline, set);
  bson_destroy(set);
  if (how->signal)
    append_wake(pipeline, how->signal);
}

bson_t *msg_mongo_change_signal(const char *name) {
  bson_t *p = BCON_NEW("0", "{", "$set", "{", "sq.signals", "{", "$setUnion", "[", "{", "$ifNull",
                       "[", "$sq.signals", "[", "]", "]", "}", "[", BCON_INT64(signal_hash(name)),
                       "]", "]", "}", "}", "}");
  append_wake(p, name);
  return p;
}

/* `limit` is an expression for the attempts at which the message dies. It is destroyed here. */
static bson_t *end_claim(const char *mark, const msg_settle *how, bool lapses, bson_t *limit) {
  bson_t now, until, others = BSON_INITIALIZER, dead = BSON_INITIALIZER, set = BSON_INITIALIZER;
  bool delayed = how->delay_ms > 0, moves = delayed || how->delay_ms == MSG_DELAY_REQUEUE;
  const char *spent = lapses ? MSG_RUN_LAST_LOST MSG_RUN_LEASE_ENDED : "max_attempts";
  msg_mongo_now_expr(&now, 0);
  msg_mongo_now_expr(&until, delayed ? how->delay_ms : 0);
  append_others(&others);
  if (lapses)
    append_lapsed(&others, mark);
  if (how->refund)
    BCON_APPEND(&others, "sq.attempts", "{", "$add", "[", BCON_UTF8("$sq.attempts"), BCON_INT32(-1),
                "]", "}");
  if (how->reason)
    BCON_APPEND(&others, "sq.reason", "{", "$literal", BCON_UTF8(how->reason), "}", "sq.retry",
                BCON_UTF8(mark));
  /* only a claim makes an attempt: what was delayed before its first is never dead */
  BCON_APPEND(&dead, "$and", "[", "{", "$eq", "[", BCON_UTF8("$sq.state"), BCON_UTF8("claimed"),
              "]", "}", "{", "$gte", "[", BCON_UTF8("$sq.attempts"), BCON_DOCUMENT(limit), "]", "}",
              "{", "$eq", "[", BCON_UTF8("$sq.by"), "[", "]", "]", "}", "]");
  append_recipients(&set);
  BCON_APPEND(&set, "processed_by", "{", "$cond", "[", BCON_UTF8("$sq.dies"), "[",
              BCON_UTF8(MSG_MONGO_DEAD), "]", BCON_UTF8("$sq.by"), "]", "}");
  BCON_APPEND(&set, "delete_at", "{", "$cond", "[", BCON_UTF8("$sq.dies"), BCON_NULL, "{",
              "$ifNull", "[", BCON_UTF8("$sq.life"), BCON_UTF8("$delete_at"), "]", "}", "]", "}",
              "sq.mark", BCON_UTF8(mark), "sq.reason", "{", "$cond", "[", BCON_UTF8("$sq.dies"),
              BCON_UTF8(how->reason ? "$sq.reason" : spent), BCON_UTF8("$sq.reason"), "]", "}",
              "sq.until", "{", "$cond", "[", "{", "$and", "[", BCON_UTF8("$sq.dies"),
              BCON_UTF8("$sq.head"), "]", "}", BCON_DOCUMENT(&now), BCON_UTF8("$$REMOVE"), "]", "}",
              "sq.head", "{", "$cond", "[", BCON_UTF8("$sq.dies"), BCON_UTF8("$$REMOVE"),
              BCON_UTF8("$sq.head"), "]", "}", "sq.state", "{", "$cond", "[", BCON_UTF8("$sq.dies"),
              BCON_UTF8("dead"), BCON_UTF8("$$REMOVE"), "]", "}");
  bson_t late = BSON_INITIALIZER, back = BSON_INITIALIZER;
  BCON_APPEND(&back, "$eq", "[", BCON_UTF8("$processed_by"), "[", "]", "]");
  if (moves)
    BCON_APPEND(&late, "timestamp", "{", "$cond", "[", BCON_DOCUMENT(&back), "{", "$toLong",
                BCON_DOCUMENT(&until), "}", BCON_UTF8("$timestamp"), "]", "}", "sq.sent", "{",
                "$ifNull", "[", BCON_UTF8("$sq.sent"), BCON_UTF8("$timestamp"), "]", "}");
  if (delayed)
    BCON_APPEND(&late, "processed_by", "{", "$cond", "[", BCON_DOCUMENT(&back), "[",
                BCON_UTF8(MSG_MONGO_DELAYED), "]", BCON_UTF8("$processed_by"), "]", "}", "sq.until",
                "{", "$cond", "[", BCON_DOCUMENT(&back), BCON_DOCUMENT(&until),
                BCON_UTF8("$sq.until"), "]", "}", "sq.state", "{", "$cond", "[",
                BCON_DOCUMENT(&back), BCON_UTF8("delayed"), BCON_UTF8("$sq.state"), "]", "}");
  bson_t *p =
      BCON_NEW("0", "{", "$set", BCON_DOCUMENT(&others), "}", "1", "{", "$set", "{", "sq.dies",
               BCON_DOCUMENT(&dead), "}", "}", "2", "{", "$set", BCON_DOCUMENT(&set), "}");
  if (moves)
    BCON_APPEND(p, "3", "{", "$set", BCON_DOCUMENT(&late), "}");
  BCON_APPEND(p, moves ? "4" : "3", "{", "$unset", "[", UNSET_CLAIM, BCON_UTF8("sq.dies"),
              BCON_UTF8("sq.by"), BCON_UTF8("sq.to"), "]", "}");
  append_yielding(p, moves ? "5" : "4");
  if (delayed && (how->signal || how->sleep))
    append_wait(p, how);
  bson_destroy(&back);
  bson_destroy(&others);
  bson_destroy(&late);
  bson_destroy(&set);
  bson_destroy(&dead);
  bson_destroy(limit);
  bson_destroy(&until);
  return finish(p, &now);
}

bson_t *msg_mongo_change_free(const char *mark) {
  return end_claim(mark, &(msg_settle){0}, true, BCON_NEW("$literal", BCON_INT64(INT64_MAX)));
}

bson_t *msg_mongo_change_unclaim(const char *mark) {
  const msg_settle refund = {.refund = true};
  return end_claim(mark, &refund, false, BCON_NEW("$literal", BCON_INT64(INT64_MAX)));
}

bson_t *msg_mongo_change_release(const char *mark, const msg_settle *how, const char *node,
                                 int64_t max_attempts) {
  bson_t *recorded = BCON_NEW("$ifNull", "[", BCON_UTF8("$sq.limit"), BCON_INT64(INT64_MAX), "]");
  bson_t of_claim = BSON_INITIALIZER;
  if (how->max_attempts)
    BSON_APPEND_INT64(&of_claim, "$literal", how->max_attempts);
  else if (node)
    BCON_APPEND(&of_claim, "$cond", "[", "{", "$eq", "[", BCON_UTF8("$sq.owner"), "{", "$literal",
                BCON_UTF8(node), "}", "]", "}", BCON_INT64(max_attempts), BCON_DOCUMENT(recorded),
                "]");
  else
    bson_concat(&of_claim, recorded);
  bson_t *limit =
      BCON_NEW("$ifNull", "[", BCON_UTF8("$sq.max_attempts"), BCON_DOCUMENT(&of_claim), "]");
  bson_destroy(&of_claim);
  bson_destroy(recorded);
  return end_claim(mark, how, !node, limit);
}

bson_t *msg_mongo_change_extend(const char *mark, const msg_settle *how) {
  int64_t lease_ms = how->lease_ms, until_ms = how->until_ms;
  bson_t until, outlive, set = BSON_INITIALIZER;
  if (until_ms) {
    bson_init(&until);
    BSON_APPEND_DATE_TIME(&until, "$literal", until_ms);
  } else {
    msg_mongo_now_expr(&until, lease_ms);
  }
  msg_mongo_now_expr(&outlive, lease_ms + MSG_MONGO_DONE_MS);
  BCON_APPEND(&set, "sq.until", BCON_DOCUMENT(&until), "sq.mark", BCON_UTF8(mark));
  if (how->progress)
    BCON_APPEND(&set, "sq.progress", "{", "$literal", BCON_UTF8(how->progress), "}",
                "sq.progress_token", "$sq.token");
  append_outlive(&set, &outlive);
  bson_t *p = BCON_NEW("0", "{", "$set", BCON_DOCUMENT(&set), "}");
  bson_destroy(&set);
  bson_destroy(&outlive);
  return finish(p, &until);
}

bson_t *msg_mongo_change_bury(const char *mark, const char *reason) {
  bson_t now;
  msg_mongo_now_expr(&now, 0);
  bson_t *p =
      BCON_NEW("0", "{", "$set", "{", "processed_by", "[", BCON_UTF8(MSG_MONGO_DEAD), "]",
               "delete_at", BCON_NULL, "sq.state", BCON_UTF8("dead"), "sq.mark", BCON_UTF8(mark),
               "sq.reason", "{", "$literal", BCON_UTF8(reason ? reason : ""), "}", "sq.until", "{",
               "$cond", "[", BCON_UTF8("$sq.head"), BCON_DOCUMENT(&now), BCON_UTF8("$$REMOVE"), "]",
               "}", "}", "}", "1", "{", "$unset", "[", UNSET_CLAIM, BCON_UTF8("sq.head"), "]", "}");
  return finish(p, &now);
}

/* An expression for a field of milliseconds. It is 0 if another client wrote something that date
 * arithmetic would fail on: every other BSON type sorts outside this range. */
static bson_t *milliseconds(const char *field) {
  return BCON_NEW("$cond", "[", "{", "$and", "[", "{", "$gt", "[", BCON_UTF8(field), BCON_INT32(0),
                  "]", "}", "{", "$lte", "[", BCON_UTF8(field), BCON_INT64(MSG_TIME_MAX_MS), "]",
                  "}", "]", "}", BCON_UTF8(field), BCON_INT32(0), "]");
}

/* Ready; or delayed, if its time has not come. A message without a delay is ready even if the clock
 * that dated it was ahead. */
static void append_placed(bson_t *set, const bson_t *now) {
  bson_t *timestamp = milliseconds("$timestamp");
  bson_t *at = BCON_NEW("$toDate", "{", "$toLong", BCON_DOCUMENT(timestamp), "}");
  bson_t *sent = BCON_NEW("$ifNull", "[", BCON_UTF8("$sq.clock"), "{", "$ifNull", "[",
                          BCON_UTF8("$sq.sent"), BCON_UTF8("$timestamp"), "]", "}", "]");
  bson_t *late =
      BCON_NEW("$and", "[", "{", "$gt", "[", BCON_DOCUMENT(at), BCON_DOCUMENT(now), "]", "}", "{",
               "$ne", "[", BCON_UTF8("$timestamp"), BCON_DOCUMENT(sent), "]", "}", "]");
  BCON_APPEND(set, "processed_by", "{", "$cond", "[", BCON_DOCUMENT(late), "[",
              BCON_UTF8(MSG_MONGO_DELAYED), "]", "[", "]", "]", "}", "sq.state", "{", "$cond", "[",
              BCON_DOCUMENT(late), BCON_UTF8("delayed"), BCON_UTF8("$$REMOVE"), "]", "}",
              "sq.until", "{", "$cond", "[", BCON_DOCUMENT(late), BCON_DOCUMENT(at),
              BCON_UTF8("$$REMOVE"), "]", "}");
  bson_destroy(late);
  bson_destroy(sent);
  bson_destroy(at);
  bson_destroy(timestamp);
}

bson_t *msg_mongo_change_promote(bool fair) {
  bson_t now, *set = BCON_NEW("sq.head", BCON_BOOL(true), "sq.yields", BCON_UTF8("$$REMOVE"));
  msg_mongo_now_expr(&now, 0);
  append_placed(set, &now);
  if (fair)
    BCON_APPEND(set, "timestamp", "{", "$max", "[", "$timestamp", "{", "$toLong",
                BCON_DOCUMENT(&now), "}", "]", "}");
  bson_t *p = BCON_NEW("0", "{", "$set", BCON_DOCUMENT(set), "}");
  bson_destroy(set);
  return finish(p, &now);
}

bson_t *msg_mongo_change_end_wait(bool apart) {
  bson_t now, placed = BSON_INITIALIZER, blocked = BSON_INITIALIZER;
  bson_t *follows = BCON_NEW("$and", "[", "$sq.group", "{", "$not", "[", "$sq.head", "]", "}", "]");
  msg_mongo_now_expr(&now, 0);
  if (apart)
    BCON_APPEND(&placed, "sq.until", "{", "$toDate", "$timestamp", "}");
  else
    append_placed(&placed, &now);
  append_blocked(&blocked, follows);
  bson_t *p = BCON_NEW("0", "{", "$set", "{", "timestamp", "$sq.deliver_at", "sq.deliver_at",
                       "$$REMOVE", "}", "}", "1", "{", "$set", BCON_DOCUMENT(&placed), "}", "2",
                       "{", "$set", BCON_DOCUMENT(&blocked), "}");
  bson_destroy(follows);
  bson_destroy(&blocked);
  bson_destroy(&placed);
  return finish(p, &now);
}

/* A job with wait_for gets the timestamp of a waiting job, and keeps its own in sq.deliver_at. */
static void append_waiting(bson_t *set, const bson_t *now) {
  BCON_APPEND(set, "timestamp", "{", "$cond", "[", "$sq.wait_for", BCON_INT64(MSG_TIME_MAX_MS),
              "$timestamp", "]", "}", "sq.deliver_at", "{", "$cond", "[", "$sq.wait_for", "{",
              "$ifNull", "[", "$sq.deliver_at", "$timestamp", "]", "}", "$$REMOVE", "]", "}",
              "sq.revived", "{", "$cond", "[", "$sq.wait_for", BCON_DOCUMENT(now), "$$REMOVE", "]",
              "}");
}

bson_t *msg_mongo_change_revive(void) {
  bson_t now, waiting = BSON_INITIALIZER, placed = BSON_INITIALIZER, set = BSON_INITIALIZER;
  bson_t *ttl = milliseconds("$ttl");
  bson_t *grouped = BCON_NEW("$gt", "[", BCON_UTF8("$sq.group"), BCON_NULL, "]");
  msg_mongo_now_expr(&now, 0);
  bson_t *due = BCON_NEW("$cond", "[", "$sq.wait_for", "{", "$max", "[", "{", "$toDate",
                         "$sq.deliver_at", "}", BCON_DOCUMENT(&now), "]", "}", "{", "$ifNull", "[",
                         "$sq.until", BCON_DOCUMENT(&now), "]", "}", "]");
  append_waiting(&waiting, &now);
  append_placed(&placed, &now);
  append_blocked(&set, grouped);
  BCON_APPEND(&set, "delete_at", "{", "$cond", "[", "{", "$and", "[", BCON_UTF8("$timing_out"), "{",
              "$gt", "[", BCON_DOCUMENT(ttl), BCON_INT32(0), "]", "}", "]", "}", "{", "$add", "[",
              BCON_DOCUMENT(due), BCON_UTF8("$ttl"), "]", "}", BCON_NULL, "]", "}");
  bson_t *p = BCON_NEW("0", "{", "$set", BCON_DOCUMENT(&waiting), "}", "1", "{", "$set",
                       BCON_DOCUMENT(&placed), "}", "2", "{", "$set", BCON_DOCUMENT(&set), "}", "3",
                       "{", "$unset", "[", UNSET_CLAIM, BCON_UTF8("sq.reason"), "]", "}");
  bson_destroy(due);
  bson_destroy(&waiting);
  bson_destroy(grouped);
  bson_destroy(ttl);
  bson_destroy(&set);
  bson_destroy(&placed);
  return finish(p, &now);
}

bson_t *msg_mongo_change_redrive(void) {
  bson_t *p = msg_mongo_change_revive();
  BCON_APPEND(p, "4", "{", "$unset", "[", BCON_UTF8("sq.attempts"), "]", "}");
  return p;
}
