#include "store/mongo/consumer/lapsed.h"

#include <string.h>

#include "base/mem.h"
#include "model/options.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/transaction.h"

/* The claims are extended together. One by one, the first leases of a large claim could end again
 * before the last is extended, and its renewal would never catch up. */
typedef struct batch {
  msg_mongo_session *s;
  msg_mongo_use *u;
  const char *node, *mark;
  int64_t lease_ms;
  msg_settle_item **items; /* These `n` items are still to be extended. */
  msg_oid *ids;            /* These are their ids. */
  size_t n;
} batch;

typedef struct update {
  const batch *batch;
  const char *token_field, *owner_field;
  const bson_t *condition, *change;
  int64_t matched;
} update;

/* Leaves the items in the batch that are neither done nor locked. */
static void narrow(batch *b, const msg_mongo_ids *locked) {
  size_t kept = 0;
  for (size_t i = 0; i < b->n; i++) {
    if (!b->items[i]->done && !(locked && msg_mongo_ids_have(locked, &b->items[i]->id))) {
      b->ids[kept] = b->items[i]->id;
      b->items[kept++] = b->items[i];
    }
  }
  b->n = kept;
}

static bool same_token(const char *a, const char *b) {
  return a && b ? strcmp(a, b) == 0 : a == b;
}

/* Consecutive items with the same token share a statement. */
static int write_update(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  update *x = arg;
  const batch *b = x->batch;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, "extend");
  for (size_t start = 0, end = 0; start < b->n; start = end) {
    const char *token = b->items[start]->token;
    while (end < b->n && same_token(b->items[end]->token, token))
      end++;
    msg_auto_bson *filter = MSG_BSON({
      ...Doc(x->condition), "_id": {"$in": ObjectIds(b->ids + start, end - start)},
      Name(token ? x->token_field : x->owner_field): Text(token ? token : b->node)});
    msg_mongo_bulk_add(&bulk, filter, x->change, MSG_MONGO_WRITE_MANY);
  }
  int rc = msg_mongo_bulk_finish(&bulk, err);
  x->matched = bulk.matched;
  return rc;
}

static int note_extended(void *arg, const bson_t *doc, msg_err *err) {
  const batch *b = arg;
  const char *token = msg_mongo_get_text(doc, "sq.token");
  msg_oid id;
  (void)err;
  if (!msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  for (size_t i = 0; i < b->n; i++) {
    msg_settle_item *item = b->items[i];
    if (msg_oid_cmp(&item->id, &id) == 0 && (!item->token || same_token(item->token, token)))
      item->done = true;
  }
  return MSG_OK;
}

/* Runs an update, and takes its items out of the batch. */
static int run_update(batch *b, update x, msg_err *err) {
  int rc = msg_mongo_write_batch(b->s, b->u, "extend", b->n, write_update, &x, err);
  if (rc != MSG_OK)
    return rc;
  if (x.matched == (int64_t)b->n) {
    for (size_t i = 0; i < b->n; i++)
      b->items[i]->done = true;
  } else {
    msg_auto_bson *filter =
        MSG_BSON({"sq.mark": Text(b->mark), "_id": {"$in": ObjectIds(b->ids, b->n)}});
    msg_auto_bson *opts = MSG_BSON({"projection": {"sq": 1}});
    rc = msg_mongo_each(b->u, b->s->names.messages, "extend", filter, opts, note_extended, b, err);
  }
  narrow(b, NULL);
  return rc;
}

static int extend_unswept(batch *b, msg_err *err) {
  msg_auto_bson *condition = MSG_BSON({
    "sq.state": "claimed",
    /* A job whose lifetime has ended during its claim counts as dead from the lease's end. */
    "$expr": {"$gt": [{"$ifNull": ["$sq.life", Date(MSG_TIME_MAX_MS)]}, Now(0)]}});
  msg_auto_bson *change = msg_mongo_change_extend(b->mark, &(msg_settle){.lease_ms = b->lease_ms});
  return run_update(b, (update){b, "sq.token", "sq.owner", condition, change, 0}, err);
}

/* A Java node locks a job before it marks it. */
static int skip_java_locks(batch *b, msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  msg_mongo_ids locked = {0};
  msg_mongo_append_ids(&filter, "_id", "$in", b->ids, b->n);
  msg_mongo_append_alive(&filter, msg_mongo_now_ms(b->s->store));
  int rc = msg_mongo_each(b->u, b->s->names.locks, "extend", &filter, NULL, msg_mongo_note_id,
                          &locked, err);
  narrow(b, &locked);
  msg_mongo_ids_clear(&locked);
  bson_destroy(&filter);
  return rc;
}

/* The end of a later claim changes sq.mark, and a redrive removes sq.attempts. */
static int take_back(batch *b, msg_err *err) {
  msg_auto_bson *condition = MSG_BSON({
    "sq.attempts": {"$gt": 0}, "sq.state": null, "processed_by": [],
    "$expr": {"$and": [{"$eq": ["$sq.mark", "$sq.lapsed.mark"]},
                       {"$lte": ["$sq.lapsed.until", Now(0)]},
                       {"$gt": [{"$ifNull": ["$delete_at", Date(MSG_TIME_MAX_MS)]}, Now(0)]}]}});
  msg_auto_bson *change = MSG_BSON([
    ...Take(msg_mongo_change_claim(b->node, "", b->lease_ms, 0, true)),
    {"$set": {"processed_by": ["$sq.lapsed.owner"], "sq.owner": "$sq.lapsed.owner",
              "sq.token": "$sq.lapsed.token", "sq.since": "$sq.lapsed.since",
              "sq.limit": "$sq.lapsed.limit", "sq.attempts": {"$add": ["$sq.attempts", -1]},
              "sq.mark": Name(b->mark)}}]);
  return run_update(b, (update){b, "sq.lapsed.token", "sq.lapsed.owner", condition, change, 0},
                    err);
}

/* Between two updates, a sweep can return a job, and another thread of its worker can take it back.
 * The updates follow the job through these states in that order, so that one of them finds it. */
static int extend(batch *b, msg_err *err) {
  int (*const steps[])(batch *, msg_err *) = {extend_unswept, skip_java_locks, take_back,
                                              extend_unswept};
  int rc = MSG_OK;
  narrow(b, NULL);
  for (size_t i = 0; rc == MSG_OK && b->n > 0 && i < sizeof steps / sizeof *steps; i++)
    rc = steps[i](b, err);
  return rc;
}

int msg_mongo_lapsed_extend(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                            const msg_settle *how, const char *mark, msg_settle_item *const *items,
                            size_t n, msg_err *err) {
  batch b = {.s = s, .u = u, .node = actor->node, .mark = mark, .lease_ms = how->lease_ms, .n = n};
  b.items = msg_alloc(n * sizeof(msg_settle_item *));
  b.ids = msg_alloc(n * sizeof *b.ids);
  for (size_t i = 0; b.items && i < n; i++)
    b.items[i] = items[i];
  int rc = b.items && b.ids ? extend(&b, err) : msg_err_nomem(err);
  msg_free(b.ids);
  msg_free(b.items);
  return rc;
}
