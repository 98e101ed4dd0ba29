#include "store/mongo/lifecycle/outbox_receipt.h"

#include <stdio.h>
#include <string.h>

#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/sets.h"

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

static int insert(msg_mongo_session *s, msg_mongo_use *u, const char *id, int64_t batch,
                  const char *refusal, msg_err *err) {
  msg_auto_bson *doc = BCON_NEW("_id", BCON_UTF8(id), "batch", BCON_INT64(batch), "at",
                                BCON_DATE_TIME(msg_mongo_now_ms(s->store)));
  if (refusal)
    BSON_APPEND_UTF8(doc, "error",
                     bson_utf8_validate(refusal, strlen(refusal), false)
                         ? refusal
                         : "the server refused the batch");
  int rc = msg_mongo_insert(u, s->names.keys, "relay", &(const bson_t *){doc}, 1, NULL, err);
  return rc == MSG_EXISTS ? replayed(err) : rc;
}

static bson_t *filter_of(const msg_receipt *receipt) {
  receipt_id id = id_of(&receipt->writer, 0);
  return MSG_BSON({"_id": Text(id.s), "batch": {"$lt": Long(receipt->first)}});
}

static bson_t *change_of(const msg_mongo_session *s, const msg_receipt *receipt) {
  return MSG_BSON({"$set": {"batch": Long(receipt->last), "at": Date(msg_mongo_now_ms(s->store))}});
}

/* One command advances all receipts. The upsert of one that has advanced already is a duplicate. */
static int write_list(msg_mongo_session *s, msg_mongo_use *u, const msg_receipt *receipt,
                      msg_err *err) {
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.keys, "relay");
  for (; receipt; receipt = receipt->next) {
    msg_auto_bson *filter = filter_of(receipt), *change = change_of(s, receipt);
    msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
  }
  int rc = msg_mongo_bulk_finish(&bulk, err);
  return rc == MSG_EXISTS ? replayed(err) : rc;
}

int msg_mongo_outbox_receipt_write(msg_mongo_session *s, msg_mongo_use *u,
                                   const msg_receipt *receipt, msg_err *err) {
  if (receipt->next)
    return write_list(s, u, receipt, err);
  receipt_id id = id_of(&receipt->writer, 0), refusal = id_of(&receipt->writer, receipt->first);
  int64_t changed = 0;
  if (receipt->retry) {
    msg_auto_bson *filter = BCON_NEW("_id", BCON_UTF8(refusal.s));
    int rc = msg_mongo_update(u, s->names.keys, "relay", filter, NULL, &changed, err);
    return rc == MSG_OK && changed == 0 ? replayed(err) : rc;
  }
  /* Without a transaction, the refusal must exist before the receipt passes its batch. */
  int rc =
      receipt->refusal ? insert(s, u, refusal.s, receipt->first, receipt->refusal, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  msg_auto_bson *filter = filter_of(receipt), *change = change_of(s, receipt);
  rc = msg_mongo_update(u, s->names.keys, "relay", filter, change, &changed, err);
  return rc == MSG_OK && changed == 0 ? insert(s, u, id.s, receipt->last, NULL, err) : rc;
}

int msg_mongo_outbox_receipt_check(const msg_mongo_session *s, msg_mongo_use *u,
                                   const msg_receipt *receipt, msg_err *err) {
  if (!receipt)
    return MSG_OK;
  const receipt_id id = id_of(&receipt->writer, receipt->retry ? receipt->first : 0);
  msg_auto_bson *filter = MSG_BSON({"_id": Text(id.s), "batch": {"$gte": Long(receipt->first)}});
  bool found;
  const int rc = msg_mongo_any(u, s->names.keys, "relay", filter, NULL, &found, err);
  return rc == MSG_OK && found != receipt->retry ? replayed(err) : rc;
}

struct reading {
  const msg_receipt *asked;
  msg_receipt_state *states;
  bool advanced; /* One of the receipts has reached the batches in question. */
};

static int note(void *arg, const bson_t *doc, msg_err *) {
  struct reading *r = arg;
  const char *id = msg_mongo_get_text(doc, "_id"), *error = msg_mongo_get_text(doc, "error");
  int64_t batch = msg_mongo_get_int(doc, "batch", 0);
  msg_receipt_state *state = r->states;
  for (const msg_receipt *asked = r->asked; id && asked; asked = asked->next, state++) {
    if (strcmp(id, id_of(&asked->writer, error ? batch : 0).s) != 0)
      continue;
    r->advanced = r->advanced || batch >= asked->first;
    if (!error)
      state->delivered = batch < asked->last ? batch : asked->last;
    else if (batch <= state->delivered)
      state->delivered = batch - 1;
    if (error && batch == asked->first) {
      state->refused = true;
      msg_err_set(&state->error, MSG_BACKEND, "%s", error);
    }
  }
  return MSG_OK;
}

/* Reads the writers' receipts, or else their refusals, with one query. */
static int read_all(msg_mongo_session *s, msg_mongo_use *u, struct reading *r, bool refusals,
                    msg_err *err) {
  msg_auto_bson *terms = bson_new();
  for (const msg_receipt *asked = r->asked; asked; asked = asked->next) {
    const receipt_id from = id_of(&asked->writer, refusals ? asked->first : 0);
    const receipt_id to = id_of(&asked->writer, asked->last);
    MSG_BSON_APPEND(terms, [If(refusals) {"_id": {"$gte": Text(from.s), "$lte": Text(to.s)}},
                            If(!refusals) Text(from.s)]);
  }
  msg_auto_bson *filter = MSG_BSON({If(refusals) "$or": [...Doc(terms)],
                                    If(!refusals) "_id": {"$in": [...Doc(terms)]}});
  /* Only a writer's first refusal matters. */
  const bool is_alone = bson_count_keys(terms) == 1;
  msg_auto_bson *opts = MSG_BSON({If(is_alone) ...{"sort": {"_id": 1}, "limit": Long(1)}});
  /* Rows are deleted on the strength of this answer, so a failover must not be able to undo it. */
  msg_mongo_append_majority(s->store, opts);
  return msg_mongo_each(u, s->names.keys, "relay", filter, opts, note, r, err);
}

int msg_mongo_outbox_receipt_read(msg_session *base, const msg_receipt *asked,
                                  msg_receipt_state *out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  struct reading r = {.asked = asked, .states = out};
  for (; asked; asked = asked->next)
    *out++ = (msg_receipt_state){0};
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, "relay", &u, err);
  if (rc != MSG_OK)
    return rc;
  /* In this order, every refusal that a receipt has passed is visible. Only a server without
   * transactions can have a refusal that its receipt has not passed. */
  rc = read_all(s, &u, &r, false, err);
  if (rc == MSG_OK && (r.advanced || !s->store->replicated))
    rc = read_all(s, &u, &r, true, err);
  if (rc == MSG_OK && r.advanced && r.asked->awaited)
    msg_mongo_sets_decide(s, &u, r.asked->awaited);
  msg_mongo_give(&u);
  return rc;
}
