#include "store/mongo/admin/removal.h"

#include <string.h>

#include "store/in_transit.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/java_claims.h"
#include "store/mongo/lifecycle/transaction.h"

enum { MAX_BYTES = 8 << 20 }; /* The runs of a transaction have to fit into the server's cache. */

int msg_mongo_removal_add(msg_mongo_removal *r, const msg_message *m, bool is_locked,
                          msg_err *err) {
  if (m->exclusive && m->state == MSG_STATE_PROCESSED && !is_locked)
    return MSG_OK;
  if (m->sender_deletes && m->state != MSG_STATE_DEAD) {
    if (msg_mongo_ids_add(&r->revoked, &m->id) != MSG_OK)
      return msg_err_nomem(err);
    r->leases_end_ms = BSON_MAX(r->leases_end_ms, m->until_ms);
  }
  if (m->wait_for && msg_mongo_ids_add(&r->burial.spared, &m->id) != MSG_OK)
    return msg_err_nomem(err);
  if (m->topic && m->key && !(m->reason && strcmp(m->reason, MSG_REASON_IN_TRANSIT) == 0)) {
    if (msg_mongo_ids_add(&r->keyed, &m->id) != MSG_OK)
      return msg_err_nomem(err);
    r->keys = r->keys ? r->keys : bson_new();
    MSG_BSON_APPEND(r->keys, [{"t": Text(m->topic), "k": Text(m->key)}]);
  }
  return msg_mongo_burial_add(&r->burial, m, err);
}

static int free_keys(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                     const msg_mongo_removal *r, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({
    "_id": {"$in": [...Doc(r->keys)]}, "msg": {"$in": ObjectIds(r->keyed.at, r->keyed.n)},
    "copied": null /* A copy in another layout still needs the key. */});
  return msg_mongo_update(u, s->names.keys, what, filter, NULL, NULL, err);
}

int msg_mongo_removal_write(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                            msg_mongo_removal *r, msg_err *err) {
  int rc = msg_mongo_java_claims_revoke(s, u, what, &r->revoked, r->leases_end_ms, err);
  if (rc == MSG_OK && r->keys)
    rc = free_keys(s, u, what, r, err);
  return rc == MSG_OK ? msg_mongo_burial_write(s, u, &r->burial, err) : rc;
}

void msg_mongo_removal_finish(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_removal *r,
                              bool has_committed) {
  bson_destroy(r->keys);
  r->keys = NULL;
  msg_mongo_ids_clear(&r->keyed);
  msg_mongo_ids_clear(&r->revoked);
  msg_mongo_burial_finish(s, u, &r->burial, has_committed);
}

/* --- removing by a filter -------------------------------------------------------------------- */

/* The jobs of one transaction. */
typedef struct batch {
  const msg_mongo_ending *ending;
  msg_mongo_removal removal;
  msg_mongo_ids ids;
  int64_t bytes, deleted;
} batch;

static int add_job(void *arg, const bson_t *doc, msg_err *err) {
  batch *b = arg;
  msg_message m;
  msg_oid id;
  if (b->bytes >= MAX_BYTES || !msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  b->bytes += msg_mongo_get_int(doc, "sq_bytes", 0);
  if (msg_mongo_ids_add(&b->ids, &id) != MSG_OK)
    return msg_err_nomem(err);
  int rc = msg_mongo_message(doc, 0, true, &m, err);
  if (rc != MSG_OK)
    return rc == MSG_CORRUPT ? MSG_OK : rc; /* A document that is no message is only deleted. */
  rc = msg_mongo_removal_add(&b->removal, &m, false, err);
  msg_message_clear(&m);
  return rc;
}

static int remove_batch(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  batch *b = arg;
  msg_mongo_ending ending = *b->ending;
  msg_mongo_removal_finish(s, u, &b->removal, false);
  b->ids.n = 0;
  b->bytes = b->deleted = 0;
  msg_auto_bson *opts = MSG_BSON({
    "batchSize": Int32(INT32_MAX),
    "hint": "_id_",
    "projection": {"topic": 1, "exclusive": 1, "processed_by": 1, "timestamp": 1, "sq": 1,
                   If(ending.policies || ending.keep_ms) "sq_bytes": {"$bsonSize": "$$ROOT"}}});
  int rc = msg_mongo_each(u, s->names.messages, ending.what, ending.filter, opts, add_job, b, err);
  if (rc != MSG_OK || b->ids.n == 0 ||
      (rc = msg_mongo_removal_write(s, u, ending.what, &b->removal, err)) != MSG_OK)
    return rc;
  msg_auto_bson *filter =
      MSG_BSON({"_id": {"$in": ObjectIds(b->ids.at, b->ids.n)}, "$and": [Doc(ending.filter)]});
  ending.filter = filter;
  return msg_mongo_end(s, u, &ending, 1, &b->deleted, err);
}

int msg_mongo_remove_all(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *ending,
                         int64_t *deleted, msg_err *err) {
  batch b = {.ending = ending};
  int rc;
  do {
    msg_mongo_runs_expect(s, u);
    rc = msg_mongo_write_atomically(s, u, ending->what, remove_batch, &b, err);
    msg_mongo_removal_finish(s, u, &b.removal, rc == MSG_OK);
    *deleted += rc == MSG_OK ? b.deleted : 0;
  } while (rc == MSG_OK && b.bytes >= MAX_BYTES);
  msg_mongo_ids_clear(&b.ids);
  return rc;
}
