#include "store/mongo/format/change.h"

#include <string.h>

#include "base/hash.h"
#include "model/options.h"
#include "model/run.h"
#include "store/in_transit.h"
#include "store/mongo/format/query.h"

/* --- parts that several changes share -------------------------------------------------------- */

static bson_t *claim_fields(void) {
  return MSG_BSON(["sq.token", "sq.owner", "sq.since", "sq.life", "sq.limit"]);
}

/* This expression is msg_rpc_is_call for a job. */
static bson_t *is_call(void) {
  return MSG_BSON({"$and": [{"$eq": ["$sq.max_attempts", 1]}, "$timing_out",
                            "$delete_after_processing", {"$eq": ["$map_value._call", true]}]});
}

/* This expression is msg_message.sender_deletes. */
static bson_t *sender_deletes(void) {
  return MSG_BSON({"$and": ["$exclusive", "$timing_out", {"$gt": ["$ttl", 0]},
                            {"$not": ["$sq.own"]}]});
}

/* This stage follows a write that may have killed a job. See lifecycle/dead_letters.h. */
static bson_t *moving_stage(void) {
  msg_auto_bson *moves =
      MSG_BSON({"$and": [{"$eq": ["$sq.state", "dead"]}, Take(sender_deletes())]});
  return MSG_BSON({"$set": {"sq.moving": {"$cond": [Doc(moves), true, "$$REMOVE"]},
                            "sq.until": {"$cond": [Doc(moves), Now(0), "$sq.until"]}}});
}

/* These fields keep the TTL index from a claimed job, however late the sweep comes that finds its
 * lease ended. A call only outlives its lease. sq.life keeps the old time. */
static bson_t *outlive(int64_t lease_ms) {
  return MSG_BSON({
    "delete_at": {"$cond": [{"$gt": ["$delete_at", null]},
                            {"$cond": [Take(is_call()),
                                       {"$max": ["$delete_at", Now(lease_ms + MSG_MONGO_DONE_MS)]},
                                       Date(MSG_TIME_MAX_MS)]},
                            "$delete_at"]},
    "sq.life": {"$cond": [{"$gt": ["$delete_at", null]},
                          {"$ifNull": ["$sq.life", "$delete_at"]},
                          "$$REMOVE"]}});
}

/* These fields make a message a follower in its group if `when` is true. One that was the head is
 * due at once, so that any sweep gives the group another. */
static bson_t *block_if(const bson_t *when) {
  return MSG_BSON({
    "processed_by": {"$cond": [Doc(when), ["~fifo"], "$processed_by"]},
    "sq.state": {"$cond": [Doc(when), "blocked", "$sq.state"]},
    "sq.head": {"$cond": [Doc(when), "$$REMOVE", "$sq.head"]},
    "sq.until": {"$cond": [Doc(when), {"$cond": ["$sq.head", Now(0), "$$REMOVE"]}, "$sq.until"]}});
}

/* In this stage, a head that yields becomes a follower unless somebody has claimed it. */
static bson_t *yield_stage(void) {
  msg_auto_bson *yields =
      MSG_BSON({"$and": ["$sq.yields", {"$in": ["$processed_by", [[], ["~delayed"]]]}]});
  return MSG_BSON({"$set": Take(block_if(yields))});
}

/* An expression for a field of milliseconds. It is 0 if another client wrote something that date
 * arithmetic would fail on: every other BSON type sorts outside this range. */
static bson_t *milliseconds(const char *field) {
  return MSG_BSON({"$cond": [
    {"$and": [{"$gt": [Name(field), 0]}, {"$lte": [Name(field), Long(MSG_TIME_MAX_MS)]}]},
    Name(field), 0]});
}

/* These fields make a message ready, or delayed if its time has not come. A message without a delay
 * is ready even if the clock that dated it was ahead. */
static bson_t *ready_or_delayed(void) {
  msg_auto_bson *at = MSG_BSON({"$toDate": {"$toLong": Take(milliseconds("$timestamp"))}});
  msg_auto_bson *late = MSG_BSON({"$and": [
    {"$gt": [Doc(at), Now(0)]},
    {"$ne": ["$timestamp", {"$ifNull": ["$sq.clock", {"$ifNull": ["$sq.sent", "$timestamp"]}]}]}]});
  return MSG_BSON({"processed_by": {"$cond": [Doc(late), ["~delayed"], []]},
                   "sq.state": {"$cond": [Doc(late), "delayed", "$$REMOVE"]},
                   "sq.until": {"$cond": [Doc(late), Doc(at), "$$REMOVE"]}});
}

static bson_t *user_ttl(void) {
  return MSG_BSON({"$ifNull": ["$sq.ttl", "$ttl"]});
}

static bson_t *real_expiry(void) {
  return MSG_BSON({"$ifNull": ["$sq.life", "$delete_at"]});
}

bson_t *msg_mongo_ttl_stage(void) {
  msg_auto_bson *needed = MSG_BSON({"$cond": [
    {"$and": ["$timing_out", {"$eq": [{"$type": Take(real_expiry())}, "date"]},
              Take(milliseconds("$timestamp"))]},
    {"$subtract": [{"$toLong": Take(real_expiry())},
                   {"$toLong": Take(milliseconds("$timestamp"))}]},
    null]});
  msg_auto_bson *grows = MSG_BSON({"$gt": [Doc(needed), {"$ifNull": [Take(user_ttl()), null]}]});
  return MSG_BSON({"$set": {"ttl": {"$cond": [Doc(grows), Doc(needed), Take(user_ttl())]},
                            "sq.ttl": {"$cond": [Doc(grows), Take(user_ttl()), "$$REMOVE"]}}});
}

bson_t *msg_mongo_real_recipients(void) {
  return MSG_BSON({"$cond": [{"$eq": [{"$type": "$sq.to"}, "missing"]}, "$recipients", "$sq.to"]});
}

/* --- claims ---------------------------------------------------------------------------------- */

bson_t *msg_mongo_change_claim(const char *node, const char *token, int64_t lease_ms,
                               int64_t max_attempts, bool mortal) {
  return MSG_BSON([
    {"$set": {"processed_by": [Literal(node)],
              /* Setting these fields one by one would cost the server more. */
              "sq": {"$mergeObjects": ["$sq", {
                "state": "claimed", "token": Name(token), "owner": Literal(node),
                "limit": Long(max_attempts), "since": Now(0), "until": Now(lease_ms),
                "attempts": {"$add": [{"$ifNull": ["$sq.attempts", 0]}, 1]}}]}}},
    If(mortal) {"$set": Take(mortal ? outlive(lease_ms) : NULL)}]);
}

bson_t *msg_mongo_change_extend(const char *mark, const msg_settle *how) {
  return MSG_BSON([{"$set": {
    If(how->until_ms != 0) "sq.until": {"$literal": Date(how->until_ms)},
    If(how->until_ms == 0) "sq.until": Now(how->lease_ms),
    "sq.mark": Name(mark),
    If(how->progress) ...{"sq.progress": Literal(how->progress), "sq.progress_token": "$sq.token"},
    ...Take(outlive(how->lease_ms))}}]);
}

/* A head does not stay for the rest of its lease, because its group may still need another. */
bson_t *msg_mongo_change_ack(const char *mark) {
  return MSG_BSON([
    {"$set": {"sq.state": "done", "sq.mark": Name(mark), "sq.at": Now(0),
              "delete_at": {"$cond": [
                "$sq.life",
                {"$max": ["$sq.life", {"$add": ["$sq.until", Long(MSG_MONGO_DONE_MS)]}]},
                "$delete_at"]},
              "sq.until": {"$add": [
                {"$max": [{"$cond": ["$sq.head", Now(0), "$sq.until"]}, Now(MSG_MONGO_KEPT_MS)]},
                Long(MSG_MONGO_OWNER_FIRST_MS)]}}},
    {"$unset": ["sq.head", "sq.life"]}]);
}

bson_t *msg_mongo_change_bury(const char *mark, const char *reason) {
  const bool is_in_transit = reason && strcmp(reason, MSG_REASON_IN_TRANSIT) == 0;
  return MSG_BSON([
    {"$set": {"processed_by": ["~dead"], "delete_at": null, "sq.state": "dead",
              "sq.mark": Name(mark), "sq.reason": Literal(reason ? reason : ""),
              "sq.until": {"$cond": ["$sq.head", Now(0), "$$REMOVE"]}}},
    {"$unset": [...Take(claim_fields()), "sq.head"]},
    If(!is_in_transit) Take(moving_stage())]);
}

/* --- signals --------------------------------------------------------------------------------- */

/* Hashes keep a job's list of signals within the room that MSG_MONGO_DOCUMENT_MAX leaves. */
static int64_t signal_hash(const char *name) {
  return (int64_t)(msg_hash_text(MSG_HASH_INIT, name) >> 1);
}

static bson_t *has_signal(const char *name) {
  return MSG_BSON({"$in": [Long(signal_hash(name)), {"$ifNull": ["$sq.signals", []]}]});
}

bson_t *msg_mongo_expiry_stage(void) {
  msg_auto_bson *life = real_expiry();
  msg_auto_bson *timeout = MSG_BSON({"$toDate": "$sq.wait.until"});
  msg_auto_bson *waits =
      MSG_BSON({"$and": [
    "$sq.wait.signal", {"$eq": ["$sq.wait.until", "$timestamp"]},
    {"$in": ["$sq.state", ["delayed", "blocked"]]}]});
  msg_auto_bson *defers = MSG_BSON({"$and": [
    {"$gt": [Doc(life), null]},
    {"$or": [{"$eq": ["$sq.state", "claimed"]},
             {"$and": [Doc(waits), {"$gte": [Doc(timeout), Doc(life)]},
                       {"$not": [Take(is_call())]}]}]}]});
  return MSG_BSON({"$set": {
    "delete_at": {"$cond": [Doc(defers),
                            {"$cond": [Take(is_call()), "$delete_at", Date(MSG_TIME_MAX_MS)]},
                            Doc(life)]},
    "sq.life": {"$cond": [Doc(defers), Doc(life), "$$REMOVE"]},
    "sq.until": {"$cond": [{"$and": [Doc(waits), {"$eq": ["$sq.state", "delayed"]}]},
                           {"$cond": [Doc(defers), Doc(life), Doc(timeout)]},
                           "$sq.until"]}}});
}

/* This stage ends the delay of a job which both has the signal and waits for it. The snooze and the
 * signal each have this stage, so whichever is written second wakes the job. */
static bson_t *wake_stage(const char *signal) {
  msg_auto_bson *wakes = MSG_BSON({"$and": [
    Take(has_signal(signal)),
    {"$eq": ["$sq.wait.signal", Literal(signal)]},
    {"$eq": ["$sq.wait.until", "$timestamp"]},
    {"$gt": [{"$ifNull": ["$sq.life", Date(MSG_TIME_MAX_MS)]}, Now(0)]},
    {"$in": ["$sq.state", ["delayed", "blocked"]]}]});
  msg_auto_bson *ready = MSG_BSON({"$and": [Doc(wakes), {"$eq": ["$sq.state", "delayed"]}]});
  return MSG_BSON({"$set": {
    "timestamp": {"$cond": [Doc(wakes), {"$toLong": Now(0)}, "$timestamp"]},
    "processed_by": {"$cond": [Doc(ready), [], "$processed_by"]},
    "sq.state": {"$cond": [Doc(ready), "$$REMOVE", "$sq.state"]},
    "sq.until": {"$cond": [Doc(ready), "$$REMOVE", "$sq.until"]}}});
}

/* These stages record what a snoozed job waits for. $mergeObjects replaces the earlier wait. */
static bson_t *wait_stages(const msg_settle *how) {
  return MSG_BSON([
    {"$set": {"sq.wait": {"$mergeObjects": [{If(how->signal) "signal": Literal(how->signal),
                                             If(!how->signal) "sleep": Literal(how->sleep),
                                             "until": "$timestamp"}]}}},
    If(how->signal) Take(how->signal ? wake_stage(how->signal) : NULL),
    If(how->signal) Take(how->signal ? msg_mongo_expiry_stage() : NULL)]);
}

bson_t *msg_mongo_change_signal(const char *name) {
  return MSG_BSON([
    {"$set": {"sq.signals": {"$setUnion": [{"$ifNull": ["$sq.signals", []]},
                                           [Long(signal_hash(name))]]}}},
    Take(wake_stage(name)), Take(msg_mongo_expiry_stage()), Take(msg_mongo_ttl_stage())]);
}

bson_t *msg_mongo_change_remove_step(const char *signal) {
  return MSG_BSON({"$inc": {"sq.removed_steps": 1},
                   If(signal) "$pull": {"sq.signals": Long(signal ? signal_hash(signal) : 0)}});
}

/* --- giving a job back ----------------------------------------------------------------------- */

/* This field remembers a claim that ends without its worker, for consumer/lapsed.c. The end of a
 * delay keeps the record of the latest attempt, so that a snoozed job is still known as lost. */
static bson_t *lapsed_claim(const char *mark) {
  return MSG_BSON({"sq.lapsed": {"$cond": [
    {"$eq": ["$sq.state", "claimed"]},
    {"token": "$sq.token", "owner": "$sq.owner", "since": "$sq.since", "until": "$sq.until",
     "limit": "$sq.limit", "attempts": "$sq.attempts", "mark": Name(mark)},
    {"$cond": [{"$eq": ["$sq.lapsed.attempts", "$sq.attempts"]}, "$sq.lapsed", "$$REMOVE"]}]}});
}

/* This stage makes a job that is ready again due after the delay, or moves it to the back. */
static bson_t *reschedule_stage(int64_t delay_ms) {
  msg_auto_bson *back = MSG_BSON({"$eq": ["$processed_by", []]});
  return MSG_BSON({"$set": {
    "timestamp": {"$cond": [Doc(back), {"$toLong": Now(BSON_MAX(delay_ms, 0))}, "$timestamp"]},
    "sq.sent": {"$ifNull": ["$sq.sent", "$timestamp"]},
    If(delay_ms > 0) ...{
      "processed_by": {"$cond": [Doc(back), ["~delayed"], "$processed_by"]},
      "sq.until": {"$cond": [Doc(back), Now(delay_ms), "$sq.until"]},
      "sq.state": {"$cond": [Doc(back), "delayed", "$sq.state"]}}}});
}

/* This expression tells whether a job would return too late. Only a claimed job and one that waits
 * for a signal have sq.life. A job that its sender deletes cannot wait until its expiry. */
static bson_t *is_too_late(const msg_settle *how) {
  const int64_t delay_ms = BSON_MAX(how->delay_ms, 0);
  msg_auto_bson *due =
      how->signal                        ? MSG_BSON({"$cond": [
    {"$and": [Take(sender_deletes()), {"$not": [Take(has_signal(how->signal))]}]},
    Now(delay_ms), Now(0)]})
                                         : NULL;
  return MSG_BSON({"$and": [
    "$sq.life", {"$lte": ["$sq.life", If(due) Doc(due), If(!due) Now(delay_ms)]},
    {"$not": [Take(is_call())]}]});
}

/* This expression is msg_run_expiry_reason. */
static bson_t *expiry_reason(const char *cause) {
  return MSG_BSON({"$concat": [Name(MSG_RUN_EXPIRED_WITH), {"$cond": [
    {"$eq": [{"$type": "$sq.reason"}, "string"]},
    "$sq.reason",
    {"$cond": [{"$eq": ["$sq.state", "claimed"]}, Name(cause), Name(MSG_RUN_NO_SIGNAL)]}]}]});
}

/* `limit` is an expression for the attempts at which the message dies. `lost` says why the claim
 * ends without its worker, and is NULL if the worker ends it. */
static bson_t *end_claim(const char *mark, const msg_settle *how, const char *lost,
                         const bson_t *limit) {
  const bool lapses = lost != NULL, may_expire = !msg_settle_undoes_claim(how);
  const bool moves = how->delay_ms > 0 || how->delay_ms == MSG_DELAY_REQUEUE;
  const bool waits = how->delay_ms > 0 && (how->signal || how->sleep);
  const char *spent = lapses ? MSG_RUN_LAST_LOST MSG_RUN_LEASE_ENDED : "max_attempts";
  return MSG_BSON([
    /* sq.by lists the Java nodes that had a lock before the claim, and have done the job. */
    {"$set": {
      "sq.by": {"$cond": [
        {"$and": [{"$eq": ["$sq.state", "claimed"]}, {"$isArray": "$processed_by"}]},
        {"$filter": {"input": "$processed_by", "cond": {"$ne": ["$$this", "$sq.owner"]}}},
        []]},
      ...Take(lapses ? lapsed_claim(mark) : NULL),
      If(how->refund) "sq.attempts": {"$add": ["$sq.attempts", -1]},
      If(how->reason) "sq.reason": Literal(how->reason)}},
    /* sq.dies is the dead letter's reason. Only a claim makes an attempt, so the end of a delay
     * exceeds no limit. */
    {"$set": {"sq.dies": {"$switch": {
      "branches": [
        {"case": {"$ne": ["$sq.by", []]}, "then": false},
        {"case": {"$and": [{"$eq": ["$sq.state", "claimed"]},
                           {"$gte": ["$sq.attempts", Doc(limit)]}]},
         "then": Name(how->reason ? "$sq.reason" : spent)},
        If(may_expire) {"case": Take(is_too_late(how)),
                        "then": Take(expiry_reason(lost ? lost : MSG_RUN_POSTPONED))}],
      "default": false}}}},
    {"$set": {
      /* A wait ends with the death, so that a revival does not delay the job until its timeout. */
      If(lapses) "timestamp": {"$cond": [{"$and": ["$sq.dies", {"$eq": ["$sq.state", "delayed"]}]},
                                         {"$toLong": Now(0)}, "$timestamp"]},
      "sq.retry": {"$cond": ["$sq.dies", Name(mark), "$sq.retry"]},
      "recipients": Take(msg_mongo_real_recipients()),
      "processed_by": {"$cond": ["$sq.dies", ["~dead"], "$sq.by"]},
      "delete_at": {"$cond": ["$sq.dies", null, {"$ifNull": ["$sq.life", "$delete_at"]}]},
      "sq.mark": Name(mark),
      "sq.reason": {"$cond": ["$sq.dies", "$sq.dies", "$sq.reason"]},
      "sq.until": {"$cond": [{"$and": ["$sq.dies", "$sq.head"]}, Now(0), "$$REMOVE"]},
      "sq.head": {"$cond": ["$sq.dies", "$$REMOVE", "$sq.head"]},
      "sq.state": {"$cond": ["$sq.dies", "dead", "$$REMOVE"]}}},
    If(moves) Take(reschedule_stage(how->delay_ms)),
    {"$unset": [...Take(claim_fields()), "sq.dies", "sq.by", "sq.to"]},
    Take(yield_stage()),
    ...Take(waits ? wait_stages(how) : NULL),
    If(moves) Take(msg_mongo_ttl_stage()),
    Take(moving_stage())]);
}

bson_t *msg_mongo_change_free(const char *mark) {
  msg_auto_bson *never = MSG_BSON({"$literal": Long(INT64_MAX)});
  return end_claim(mark, &(msg_settle){0}, MSG_RUN_FREED, never);
}

bson_t *msg_mongo_change_unclaim(const char *mark) {
  msg_auto_bson *never = MSG_BSON({"$literal": Long(INT64_MAX)});
  return end_claim(mark, &(msg_settle){.refund = true}, NULL, never);
}

bson_t *msg_mongo_change_release(const char *mark, const msg_settle *how, const char *node,
                                 int64_t max_attempts) {
  msg_auto_bson *recorded = MSG_BSON({"$ifNull": ["$sq.limit", Long(INT64_MAX)]});
  msg_auto_bson *limit =
      MSG_BSON({"$ifNull": [
    "$sq.max_attempts",
    If(how->max_attempts) {"$literal": Long(how->max_attempts)},
    If(!how->max_attempts && node)
      {"$cond": [{"$eq": ["$sq.owner", Literal(node)]}, Long(max_attempts), Doc(recorded)]},
    If(!how->max_attempts && !node) Doc(recorded)]});
  return end_claim(mark, how, node ? NULL : MSG_RUN_LEASE_ENDED, limit);
}

/* --- groups and sets ------------------------------------------------------------------------- */

bson_t *msg_mongo_change_promote(bool fair) {
  return MSG_BSON([
    {"$set": {"sq.head": true, "sq.yields": "$$REMOVE",
              ...Take(ready_or_delayed()),
              If(fair) "timestamp": {"$max": ["$timestamp", {"$toLong": Now(0)}]}}},
    Take(msg_mongo_expiry_stage())]);
}

bson_t *msg_mongo_change_yield(void) {
  return MSG_BSON([{"$set": {"sq.yields": true}}, Take(yield_stage())]);
}

bson_t *msg_mongo_change_demote(void) {
  return MSG_BSON([{"$set": {"processed_by": ["~fifo"], "sq.state": "blocked"}},
                   {"$unset": [...Take(claim_fields()), "sq.head"]}]);
}

bson_t *msg_mongo_change_end_wait(bool apart) {
  msg_auto_bson *follows = MSG_BSON({"$and": ["$sq.group", {"$not": ["$sq.head"]}]});
  return MSG_BSON([{"$set": {"timestamp": "$sq.deliver_at", "sq.deliver_at": "$$REMOVE"}},
                   If(apart) {"$set": {"sq.until": {"$toDate": "$timestamp"}}},
                   If(!apart) {"$set": Take(ready_or_delayed())},
                   {"$set": Take(block_if(follows))},
                   Take(msg_mongo_ttl_stage())]);
}

/* --- reviving -------------------------------------------------------------------------------- */

bson_t *msg_mongo_change_revive(void) {
  msg_auto_bson *grouped = MSG_BSON({"$gt": ["$sq.group", null]});
  msg_auto_bson *due =
      MSG_BSON({"$cond": ["$sq.wait_for",
                                           {"$max": [{"$toDate": "$sq.deliver_at"}, Now(0)]},
                                           {"$ifNull": ["$sq.until", Now(0)]}]});
  return MSG_BSON([
    /* A job with wait_for gets the timestamp of a waiting job, and keeps its own beside it. */
    {"$set": {
      "ttl": Take(user_ttl()),
      "timestamp": {"$cond": ["$sq.wait_for", Long(MSG_TIME_MAX_MS), "$timestamp"]},
      "sq.deliver_at": {"$cond": ["$sq.wait_for", {"$ifNull": ["$sq.deliver_at", "$timestamp"]},
                                  "$$REMOVE"]},
      "sq.revived": {"$cond": ["$sq.wait_for", Now(0), "$$REMOVE"]}}},
    {"$set": Take(ready_or_delayed())},
    {"$set": {
      ...Take(block_if(grouped)),
      "delete_at": {"$cond": [{"$and": ["$timing_out", {"$gt": [Take(milliseconds("$ttl")), 0]}]},
                              {"$add": [Doc(due), "$ttl"]},
                              null]}}},
    {"$unset": [...Take(claim_fields()), "sq.reason", "sq.moving"]},
    Take(msg_mongo_ttl_stage())]);
}

bson_t *msg_mongo_leave_apart_stage(void) {
  return MSG_BSON({"$set": {"sq.state": "delayed",
                            "sq.until": {"$cond": ["$sq.wait_for", "$sq.until", "$$NOW"]}}});
}

/* A job that has not moved, or is in transit, still has the id that its sender deletes. */
bson_t *msg_mongo_change_redrive(bool apart) {
  msg_auto_bson *is_own = MSG_BSON({"$and": [
    Take(sender_deletes()), {"$not": ["$sq.moving"]},
    {"$ne": ["$sq.reason", Name(MSG_REASON_IN_TRANSIT)]}]});
  return MSG_BSON([
    {"$set": {"sq.attempts": "$$REMOVE", "sq.own": {"$cond": [Doc(is_own), true, "$sq.own"]}}},
    ...Take(msg_mongo_change_revive()),
    If(apart) Take(msg_mongo_leave_apart_stage())]);
}
