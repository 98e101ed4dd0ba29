#include "store/mongo/lifecycle/sweep_apart.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/quarantine.h"
#include "store/mongo/lifecycle/transaction.h"

/* One that goes out. */
struct leaving {
  msg_oid id;
  bson_t *doc; /* NULL: gone */
  msg_message m;
  msg_mongo_places to;
};

static void leaving_drop(struct leaving *l) {
  if (l->doc)
    bson_destroy(l->doc);
  l->doc = NULL;
  msg_message_clear(&l->m);
}

static int read_row(void *arg, const bson_t *doc, msg_err *err) {
  struct leaving *l = arg;
  leaving_drop(l);
  int rc = msg_mongo_message(doc, INT64_MAX, true, &l->m, err);
  if (rc == MSG_OK)
    l->doc = bson_copy(doc);
  return rc == MSG_CORRUPT ? MSG_OK : rc;
}

/* If its time has come. */
static bson_t *if_due(const msg_oid *id) {
  return MSG_BSON({"_id": ObjectId(id), "sq.state": "delayed",
                   "$expr": {"$lte": ["$sq.until", Now(0)]}});
}

/* The same document without its hiding: recipients from sq.to, no state, nobody's mark. */
static void append_sq(bson_t *out, bson_iter_t *sq) {
  static const char *const GONE[] = {"state", "until", "to"};
  bson_t kept;
  BSON_APPEND_DOCUMENT_BEGIN(out, "sq", &kept);
  while (bson_iter_next(sq)) {
    bool gone = false;
    for (size_t i = 0; i < sizeof GONE / sizeof GONE[0]; i++)
      gone = gone || strcmp(bson_iter_key(sq), GONE[i]) == 0;
    if (!gone)
      bson_append_iter(&kept, NULL, -1, sq);
  }
  bson_append_document_end(out, &kept);
}

static bson_t *shown(const bson_t *doc) {
  bson_t *out = bson_new();
  bson_iter_t it, sq, to;
  bool hidden = bson_iter_init(&it, doc) && bson_iter_find_descendant(&it, "sq.to", &to);
  if (!bson_iter_init(&it, doc))
    return out;
  while (bson_iter_next(&it)) {
    const char *key = bson_iter_key(&it);
    if (strcmp(key, "recipients") == 0 && hidden)
      bson_append_iter(out, "recipients", -1, &to);
    else if (strcmp(key, "processed_by") == 0)
      MSG_BSON_APPEND(out, {"processed_by": []});
    else if (strcmp(key, "sq") == 0 && BSON_ITER_HOLDS_DOCUMENT(&it) && bson_iter_recurse(&it, &sq))
      append_sq(out, &sq);
    else
      bson_append_iter(out, key, -1, &it);
  }
  return out;
}

static int delete_it(msg_mongo_session *s, msg_mongo_use *u, const bson_t *filter, msg_err *err) {
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, "sweep");
  msg_mongo_bulk_add(&bulk, filter, NULL, MSG_MONGO_WRITE_ONE);
  return msg_mongo_bulk_finish(&bulk, err);
}

/* Without a transaction, an interrupted or concurrent move may have inserted the message already.
 * Returns MSG_EXISTS, and leaves *err as it is, if the id belongs to a different message. */
static int accept_earlier_copy(msg_mongo_use *u, const msg_mongo_place *p, const struct leaving *l,
                               msg_err *err) {
  bool differs = false;
  msg_auto_bson *filter =
      MSG_BSON({
    "$or": [{"sender": {"$ne": Text(l->m.sender)}},
            {"timestamp": {"$ne": Long(msg_mongo_get_int(l->doc, "timestamp", 0))}}],
    "_id": ObjectId(&l->id)});
  int rc = msg_mongo_any(u, p->at.messages, "sweep", filter, NULL, &differs, err);
  return rc == MSG_OK && differs ? MSG_EXISTS : rc;
}

/* As it is now: who was faster has moved it, or put it off. */
static int move(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct leaving *l = arg;
  msg_auto_bson *filter = if_due(&l->id);
  leaving_drop(l);
  int rc = msg_mongo_each(u, s->names.messages, "sweep", filter, NULL, read_row, l, err);
  if (rc != MSG_OK || !l->doc)
    return rc;
  msg_auto_bson *doc = shown(l->doc);
  for (size_t i = 0; rc == MSG_OK && i < l->to.n; i++) {
    rc = msg_mongo_insert(u, l->to.at[i]->at.messages, "sweep", &(const bson_t *){doc}, 1, NULL,
                          err);
    if (rc == MSG_EXISTS && !u->attempt.session)
      rc = accept_earlier_copy(u, l->to.at[i], l, err);
  }
  /* Deleting last loses nothing on a server without transactions. */
  return rc == MSG_OK ? delete_it(s, u, filter, err) : rc;
}

static int ready(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  (void)arg;
  return msg_mongo_indexes(at, u, err);
}

/* Its topic and its recipients never change: where it goes is known before. */
static int out(msg_mongo_session *at, msg_mongo_use *u, struct leaving *l, msg_err *err) {
  int rc = msg_mongo_places_put(at, &l->m, false, &l->to, err);
  if (rc == MSG_OK)
    rc = msg_mongo_places_each(at, u, &l->to, ready, NULL, err);
  for (size_t i = 0; rc == MSG_OK && i < l->to.n; i++)
    if (l->to.at[i]->kind == MSG_MONGO_TOPIC)
      msg_mongo_place_note(at->store, l->to.at[i], l->m.topic);
  return rc == MSG_OK ? msg_mongo_transact(at, u, "sweep", move, l, err) : rc;
}

/* Every claim sweeps first, so a message that can never be moved must not fail the sweep. */
static int move_or_quarantine(msg_mongo_session *at, msg_mongo_use *u, struct leaving *l,
                              msg_err *err) {
  msg_err failure = MSG_ERR_INIT;
  int rc = out(at, u, l, &failure);
  if (rc == MSG_OK)
    return rc;
  if (rc == MSG_INVALID || rc == MSG_EXISTS || msg_mongo_is_document_error(&failure))
    return msg_mongo_quarantine(at, u, &l->id, failure.text, err);
  return msg_err_copy(err, rc, &failure);
}

int msg_mongo_apart_out(msg_mongo_session *at, msg_mongo_use *u, const msg_mongo_ids *ids,
                        msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < ids->n; i++) {
    struct leaving l = {.id = ids->at[i]};
    msg_auto_bson *filter = if_due(&l.id);
    msg_message_init(&l.m);
    rc = msg_mongo_each(u, at->names.messages, "sweep", filter, NULL, read_row, &l, err);
    if (rc == MSG_OK && l.doc)
      rc = move_or_quarantine(at, u, &l, err);
    msg_mongo_places_clear(&l.to);
    leaving_drop(&l);
  }
  return rc;
}
