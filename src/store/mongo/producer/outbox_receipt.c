#include "store/mongo/producer/outbox_receipt.h"

#include <stdio.h>
#include <string.h>

#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/run.h"
#include "store/mongo/format/document.h"

#define ID_MAX 64

typedef struct receipt_id {
  char s[ID_MAX];
} receipt_id;

/* With batch 0 this is the id of the writer's receipt. Ids of refusals sort by their batch. */
static receipt_id id_of(const msg_oid *writer, int64_t batch) {
  receipt_id id;
  char hex[MSG_OID_HEX + 1];
  msg_oid_hex(writer, hex);
  if (batch)
    snprintf(id.s, sizeof id.s, "outbox:%s:%019lld", hex, (long long)batch);
  else
    snprintf(id.s, sizeof id.s, "outbox:%s", hex);
  return id;
}

static int replayed(msg_err *err) {
  return msg_err_set(err, MSG_LOCKED, "relay: the batch has been delivered already");
}

static int insert(msg_mongo_txn *t, const char *id, int64_t batch, const char *refusal,
                  msg_err *err) {
  bson_t *doc = BCON_NEW("_id", BCON_UTF8(id), "batch", BCON_INT64(batch), "at",
                         BCON_DATE_TIME(msg_mongo_now_ms(t->s->store)));
  if (refusal)
    BSON_APPEND_UTF8(doc, "error",
                     bson_utf8_validate(refusal, strlen(refusal), false)
                         ? refusal
                         : "the server refused the batch");
  mongoc_collection_t *collection = msg_mongo_collection(t->u, t->s->names.keys);
  bson_error_t error;
  bson_t reply;
  int rc = MSG_OK;
  if (!mongoc_collection_insert_one(collection, doc, msg_mongo_write_opts(t->u, &t->opts), &reply,
                                    &error))
    rc = msg_mongo_txn_fail(t, "relay", &error, &reply, err);
  bson_destroy(&reply);
  mongoc_collection_destroy(collection);
  bson_destroy(doc);
  return rc == MSG_EXISTS ? replayed(err) : rc;
}

int msg_mongo_outbox_receipt_write(msg_mongo_txn *t, const msg_receipt *receipt, msg_err *err) {
  receipt_id id = id_of(&receipt->writer, 0), refusal = id_of(&receipt->writer, receipt->first);
  int64_t changed = 0;
  if (receipt->retry) {
    bson_t *filter = BCON_NEW("_id", BCON_UTF8(refusal.s));
    int rc = msg_mongo_txn_delete(t, t->s->names.keys, "relay", filter, &changed, err);
    bson_destroy(filter);
    return rc == MSG_OK && changed == 0 ? replayed(err) : rc;
  }
  /* Without a transaction, the refusal must exist before the receipt passes its batch. */
  int rc = receipt->refusal ? insert(t, refusal.s, receipt->first, receipt->refusal, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  bson_t *filter =
      BCON_NEW("_id", BCON_UTF8(id.s), "batch", "{", "$lt", BCON_INT64(receipt->first), "}");
  bson_t *change = BCON_NEW("$set", "{", "batch", BCON_INT64(receipt->last), "at",
                            BCON_DATE_TIME(msg_mongo_now_ms(t->s->store)), "}");
  rc = msg_mongo_txn_update(t, t->s->names.keys, "relay", filter, change, &changed, err);
  bson_destroy(change);
  bson_destroy(filter);
  return rc == MSG_OK && changed == 0 ? insert(t, id.s, receipt->last, NULL, err) : rc;
}

struct reading {
  int64_t batch;
  msg_receipt_state state;
};

static int note(void *arg, const bson_t *doc, msg_err *err) {
  struct reading *r = arg;
  const char *error = msg_mongo_get_text(doc, "error");
  int64_t batch = msg_mongo_get_int(doc, "batch", 0);
  (void)err;
  if (!error)
    r->state.delivered = batch;
  else if (batch <= r->state.delivered)
    r->state.delivered = batch - 1;
  if (error && batch == r->batch) {
    r->state.refused = true;
    msg_err_set(&r->state.error, MSG_BACKEND, "%s", error);
  }
  return MSG_OK;
}

int msg_mongo_outbox_receipt_read(msg_session *base, const msg_oid *writer, int64_t batch,
                                  msg_receipt_state *out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  struct reading r = {.batch = batch};
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, "relay", &u, err);
  if (rc != MSG_OK)
    return rc;
  receipt_id id = id_of(writer, 0), from = id_of(writer, batch), to = id_of(writer, INT64_MAX);
  bson_t *receipt = BCON_NEW("_id", BCON_UTF8(id.s));
  bson_t *refusals = BCON_NEW("_id", "{", "$gte", BCON_UTF8(from.s), "$lte", BCON_UTF8(to.s), "}");
  bson_t *opts = BCON_NEW("sort", "{", "_id", BCON_INT32(1), "}", "limit", BCON_INT64(1));
  /* Rows are deleted on the strength of this answer, so a failover must not be able to undo it. */
  if (s->store->replicated)
    BCON_APPEND(opts, "readConcern", "{", "level", "majority", "}");
  /* In this order, every refusal that the receipt has passed is visible. */
  rc = msg_mongo_each(&u, s->names.keys, "relay", receipt, opts, note, &r, err);
  if (rc == MSG_OK)
    rc = msg_mongo_each(&u, s->names.keys, "relay", refusals, opts, note, &r, err);
  if (rc == MSG_OK)
    *out = r.state;
  bson_destroy(opts);
  bson_destroy(refusals);
  bson_destroy(receipt);
  msg_mongo_give(&u);
  return rc;
}
