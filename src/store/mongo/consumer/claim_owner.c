/* claim_owner.c - steps 4 and 5 of a claim: whose a marked message is. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/java_claims.h"

#define LOCK_WAIT_MS 200
#define LOCK_STEP_MS 10
#define READ_BYTES   2000000 /* One command reads about this much, or a single job. */
#define SMALL_BYTES  2000    /* A job of this size is read at once, however many there are. */
#define AS_MARKED    0 /* a time when the lease had not ended: however late it is, it has a token */

/* Those that bear my token. */
static bson_t *mine(const msg_mongo_claiming *c, const msg_mongo_ids *ids) {
  return MSG_BSON({"_id": {"$in": ObjectIds(ids->at, ids->n)}, "sq.token": Text(c->token)});
}

/* Is my mark its only one? Another's tells of a Java node that had the lock before my mark. */
static bool is_alone(const msg_mongo_claiming *c, const bson_t *doc) {
  bson_iter_t it;
  return msg_mongo_get_array(doc, "processed_by", &it) && bson_iter_next(&it) &&
         BSON_ITER_HOLDS_UTF8(&it) && strcmp(bson_iter_utf8(&it, NULL), c->actor->node) == 0 &&
         !bson_iter_next(&it);
}

/* An UPDATE may have changed the job between its test and its mark. The test expects the attempts
 * from before the mark. If it fails with an error, the next round reports that. */
static bool still_passes(const msg_selector *selector, const msg_message *marked) {
  msg_message job = *marked;
  msg_err ignored = MSG_ERR_INIT;
  bool passes = true;
  job.attempts--;
  return !selector->test ||
         (selector->test(selector->arg, &job, &passes, &ignored) == MSG_OK && passes);
}

/* One that bears my token. */
static int note_mine(void *arg, const bson_t *doc, msg_err *err) {
  msg_mongo_claiming *c = arg;
  msg_message m, *to;
  if (!is_alone(c, doc) || (c->trusts_prediction && !msg_mongo_prediction_confirm(c, doc)))
    return msg_mongo_note_id(&c->shared, doc, err);
  int rc = msg_mongo_message(doc, AS_MARKED, true, &m, err);
  if (rc != MSG_OK)
    return rc;
  if (!still_passes(&c->claim->selector, &m)) {
    msg_message_clear(&m);
    return msg_mongo_note_id(&c->shared, doc, err);
  }
  if (!(to = msg_list_add(&c->got))) {
    msg_message_clear(&m);
    return msg_err_nomem(err);
  }
  *to = m;
  msg_mongo_met(c->s, &m.id);
  msg_mongo_java_claims_note(c->s, &m, doc);
  return MSG_OK;
}

static int read_mine(msg_mongo_claiming *c, const msg_mongo_ids *ids, msg_err *err) {
  msg_auto_bson *filter = mine(c, ids);
  return msg_mongo_each(c->u, c->s->names.messages, "claim", filter, NULL, note_mine, c, err);
}

/* Returns the stages that find the marked jobs. Of a large one they return only the size. */
static bson_t *new_job_stages(const msg_mongo_claiming *c) {
  const int64_t most = BSON_MAX(READ_BYTES / (int64_t)c->ids.n, SMALL_BYTES);
  return MSG_BSON([
    {"$match": Take(mine(c, &c->ids))},
    If(c->ids.n > 1)
      {"$replaceWith": {"$cond": [{"$gt": [{"$bsonSize": "$$ROOT"}, Long(most)]},
                                  {"_id": "$_id", "bytes": {"$bsonSize": "$$ROOT"}},
                                  "$$ROOT"]}}]);
}

/* A row is a job, the size of a large job, a lock, or a part of the check of a prediction. */
static int note_row(void *arg, const bson_t *doc, msg_err *err) {
  msg_mongo_claiming *c = arg;
  msg_oid id;
  if (bson_has_field(doc, "sq")) /* A foreign message may have its own field "lock". */
    return note_mine(c, doc, err);
  if (!msg_mongo_get_oid(doc, "_id", &id)) {
    msg_mongo_prediction_note_row(c, doc);
    return MSG_OK;
  }
  if (!bson_has_field(doc, "bytes"))
    return msg_mongo_ids_add(&c->locked, &id) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  for (size_t i = 0; i < c->ids.n; i++) {
    if (msg_oid_cmp(&c->ids.at[i], &id) == 0) {
      c->unread_bytes[i] = (size_t)msg_mongo_get_int(doc, "bytes", 0);
      break;
    }
  }
  return MSG_OK;
}

/* The locks, then the messages, in this order: by one call. */
static int read_both(msg_mongo_claiming *c, const bson_t *job_stages, msg_err *err) {
  msg_auto_bson *locks = MSG_BSON({"_id": {"$in": ObjectIds(c->ids.at, c->ids.n)}});
  msg_mongo_append_alive(locks, c->now_ms);
  msg_auto_bson *pipeline = MSG_BSON([
    {"$match": Doc(locks)},
    {"$project": {"lock": {"$literal": true}}},
    {"$unionWith": {"coll": Name(c->s->names.messages), "pipeline": [...Doc(job_stages)]}}]);
  if (!c->trusts_prediction)
    return msg_mongo_each(c->u, c->s->names.locks, "claim", pipeline, NULL, note_row, c, err);
  msg_auto_bson *checked = MSG_BSON([
    ...Take(msg_mongo_prediction_stages(c)),
    {"$unionWith": {"coll": Name(c->s->names.locks), "pipeline": [...Doc(pipeline)]}}]);
  msg_auto_bson *opts = MSG_BSON({"hint": "sq_claim", "batchSize": Int32(INT32_MAX)});
  return msg_mongo_each(c->u, c->s->names.messages, "claim", checked, opts, note_row, c, err);
}

/* A sharded collection takes two commands. So does PoppyDB, which uses no index in a $unionWith. */
static int read_one_by_one(msg_mongo_claiming *c, const bson_t *job_stages, msg_err *err) {
  int rc = msg_mongo_read_locks(c, &c->ids, &c->locked, err);
  if (rc != MSG_OK)
    return rc;
  return msg_mongo_each(c->u, c->s->names.messages, "claim", job_stages, NULL, note_row, c, err);
}

bool msg_mongo_claiming_is_late(const msg_mongo_claiming *c) {
  enum { LEASE_PARTS = 6 };
  return c->handed + c->got.n > 0 &&
         msg_clock_mono_ms() - c->marked_ms >=
             BSON_MAX(c->u->timeout.ms, c->claim->lease_ms / LEASE_PARTS);
}

/* Reads the large jobs a few at a time, in the order of their delivery. On a slow link all leases
 * could end meanwhile, so a claim that is late gives the remaining jobs back. */
static int read_large(msg_mongo_claiming *c, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < c->ids.n;) {
    msg_mongo_ids next = {0}, *to = msg_mongo_claiming_is_late(c) ? &c->shared : &next;
    for (size_t bytes = 0; rc == MSG_OK && i < c->ids.n; i++) {
      bytes += c->unread_bytes[i];
      if (bytes > READ_BYTES && next.n > 0)
        break;
      if (c->unread_bytes[i] > 0 && msg_mongo_ids_add(to, &c->ids.at[i]) != MSG_OK)
        rc = msg_err_nomem(err);
    }
    if (rc == MSG_OK && next.n > 0)
      rc = read_mine(c, &next, err);
    msg_mongo_ids_clear(&next);
  }
  return rc;
}

static int read_marked(msg_mongo_claiming *c, msg_err *err) {
  c->unread_bytes = msg_zalloc(c->ids.n * sizeof *c->unread_bytes);
  if (!c->unread_bytes)
    return msg_err_nomem(err);
  msg_auto_bson *stages = new_job_stages(c);
  int rc = c->s->store->sharded || c->s->store->poppydb ? read_one_by_one(c, stages, err)
                                                        : read_both(c, stages, err);
  if (rc == MSG_OK)
    rc = read_large(c, err);
  msg_free(c->unread_bytes);
  return rc;
}

/* Those with a lock are in doubt: they go from what was read to *doubt. */
static int take_doubtful(msg_mongo_claiming *c, msg_mongo_ids *doubt, msg_err *err) {
  size_t n = 0;
  int rc = MSG_OK;
  for (size_t i = 0; i < c->got.n; i++) {
    if (!msg_mongo_ids_have(&c->locked, &c->got.at[i].id)) {
      c->got.at[n++] = c->got.at[i];
      continue;
    }
    if (msg_mongo_ids_add(doubt, &c->got.at[i].id) != MSG_OK)
      rc = msg_err_nomem(err);
    msg_message_clear(&c->got.at[i]);
  }
  c->got.n = n;
  return rc;
}

/* Another's mark stands beside mine, or its lock will not go: mine goes. */
static int step_back(msg_mongo_claiming *c, const msg_mongo_ids *ids, msg_err *err) {
  msg_auto_bson *filter = mine(c, ids);
  msg_auto_bson *change = MSG_BSON([
    {"$set": {"processed_by": {"$filter": {"input": "$processed_by",
                                           "cond": {"$ne": ["$$this", Literal(c->actor->node)]}}},
              "delete_at": {"$ifNull": ["$sq.life", "$delete_at"]},
              "sq.attempts": {"$subtract": ["$sq.attempts", 1]}}},
    {"$unset": ["sq.state", "sq.token", "sq.owner", "sq.since", "sq.until", "sq.life"]}]);
  return msg_mongo_update(c->u, c->s->names.messages, "claim", filter, change, NULL, err);
}

/* Of those in doubt, the ones whose lock went; the others stay in doubt. */
static int take_freed(msg_mongo_claiming *c, msg_mongo_ids *doubt, msg_mongo_ids *freed,
                      msg_err *err) {
  size_t n = 0;
  int rc = msg_mongo_read_locks(c, doubt, &c->locked, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; i < doubt->n; i++) {
    if (msg_mongo_ids_have(&c->locked, &doubt->at[i]))
      doubt->at[n++] = doubt->at[i];
    else if (msg_mongo_ids_add(freed, &doubt->at[i]) != MSG_OK)
      rc = msg_err_nomem(err);
  }
  doubt->n = n;
  return rc;
}

/* Waits for the lock to go, or for its owner's mark. */
static int settle_doubtful(msg_mongo_claiming *c, msg_mongo_ids *doubt, msg_err *err) {
  int64_t deadline_ms = msg_clock_mono_ms() + LOCK_WAIT_MS;
  int rc = MSG_OK;
  while (rc == MSG_OK && doubt->n && msg_clock_mono_ms() < deadline_ms) {
    msg_mongo_ids freed = {0};
    msg_clock_sleep_ms(LOCK_STEP_MS);
    rc = take_freed(c, doubt, &freed, err);
    if (rc == MSG_OK && freed.n)
      rc = read_mine(c, &freed, err);
    msg_mongo_ids_clear(&freed);
  }
  return rc;
}

int msg_mongo_read_back(msg_mongo_claiming *c, msg_err *err) {
  msg_mongo_ids doubt = {0};
  msg_mongo_ids_clear(&c->locked);
  msg_mongo_ids_clear(&c->shared);
  int rc = read_marked(c, err);
  if (rc == MSG_OK && c->locked.n) {
    msg_mongo_note_locked(c->s);
    rc = take_doubtful(c, &doubt, err);
  }
  if (rc == MSG_OK)
    rc = settle_doubtful(c, &doubt, err);
  if (rc == MSG_OK && doubt.n)
    rc = step_back(c, &doubt, err);
  if (rc == MSG_OK && c->shared.n)
    rc = step_back(c, &c->shared, err);
  msg_mongo_ids_clear(&doubt);
  return rc;
}
