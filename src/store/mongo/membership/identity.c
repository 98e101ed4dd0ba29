#include "store/mongo/membership/identity.h"

#include "base/clock.h"
#include "base/hash.h"
#include "store/health.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/server.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"
#include "store/mongo/membership/layout_detect.h"

#define DOCUMENT_ID "queue"

/* ---- the document ---- */

struct reading {
  const msg_mongo_session *s;
  msg_mongo_row_fn row;
  void *arg;
  msg_mongo_identity *out;
};

/* Only the queue's document has a field `layout` at its top level. */
static int note_row(void *arg, const bson_t *doc, msg_err *err) {
  const struct reading *r = arg;
  const char *layout = msg_mongo_get_text(doc, "layout");
  if (!layout)
    return r->row ? r->row(r->arg, doc, err) : MSG_OK;
  r->out->id = msg_mongo_get_int(doc, "id", 0);
  r->out->layout = msg_mongo_layout_of(layout);
  const char *next = msg_mongo_get_text(doc, "next");
  r->out->next = next ? msg_mongo_layout_of(next) : NULL;
  if (r->out->id > 0 && r->out->layout && (!next || r->out->next))
    return MSG_OK;
  return msg_err_set(err, MSG_UNSUPPORTED,
                     "the document '" DOCUMENT_ID "' in the collection '%s' has an unknown layout "
                     "or no id: upgrade sqlite-msg, or delete the document if it is damaged",
                     r->s->names.keys);
}

/* A missing stage has the code 40324 on MongoDB, 304 or 40324 on Amazon DocumentDB, 115 on the
 * open-source DocumentDB, and 238 on FerretDB 1. */
static bool lacks_stage(int rc, const msg_err *err) {
  return rc != MSG_OK && err && err->domain == MSG_DOMAIN_SERVER &&
         (err->native == 40324 || err->native == 304 || err->native == 115 || err->native == 238);
}

int msg_mongo_identity_read(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                            const bson_t *participants, msg_mongo_row_fn row, void *arg,
                            msg_mongo_identity *out, msg_err *err) {
  msg_auto_bson *pipeline =
      MSG_BSON([
    {"$match": {"_id": Name(DOCUMENT_ID)}},
    {"$unionWith": {"coll": Name(s->names.participants),
                    "pipeline": [{"$match": Doc(participants)}]}}]);
  *out = (msg_mongo_identity){.id = MSG_NO_QUEUE_ID};
  int rc = msg_mongo_each_with_lease_check(s, u, s->names.keys, what, pipeline, note_row,
                                           &(struct reading){s, row, arg, out}, err);
  out->read_ms = out->next ? 0 : msg_clock_now_ms(); /* The move may have ended. */
  if (lacks_stage(rc, err))
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "the server has refused the stage $unionWith, without which no job can be "
                       "claimed: use MongoDB 5.0 or newer, or a service that has this stage (%s)",
                       err->text);
  return rc == MSG_OK ? msg_mongo_cluster_remember(s->store, s->queue->name, out, err) : rc;
}

/* Returns MSG_EXISTS if another node was faster. The index comes first, because building one on a
 * collection with a document waits for every member of the replica set. */
static int create(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_identity *identity,
                  msg_err *err) {
  const msg_oid unique = msg_oid_new();
  const int64_t id = (int64_t)(msg_hash_bytes(MSG_HASH_INIT, &unique, sizeof unique) >> 1 | 1);
  msg_auto_bson *doc =
      MSG_BSON({"_id": Name(DOCUMENT_ID), "id": Long(id), "layout": Name(identity->layout->name)});
  int rc = msg_mongo_key_indexes(s, u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_insert(u, s->names.keys, "open", &(const bson_t *){doc}, 1, NULL, err);
  if (rc == MSG_OK)
    identity->id = id;
  return rc;
}

static const char *name_of(const msg_mongo_layout *layout) {
  return layout ? layout->name : NULL;
}

/* Returns MSG_EXISTS if the document has to be read again, because another node was faster or the
 * layout is new. A sender of the old layout may have come since the check, and only this write
 * keeps further ones out. So the change is stored as a move back, for follow_move to decide. */
static int replace(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_identity *old,
                   const msg_mongo_identity *identity, msg_err *err) {
  const bool is_new = identity->layout != old->layout;
  msg_auto_bson *filter = MSG_BSON({
    "_id": Name(DOCUMENT_ID), "layout": Name(old->layout->name), "next": Text(name_of(old->next))});
  msg_auto_bson *change = MSG_BSON({"$set": {
    "layout": Name(identity->layout->name),
    "next": Text(name_of(is_new ? old->layout : identity->next))}});
  int64_t matched;
  int rc = msg_mongo_update(u, s->names.keys, "open", filter, change, &matched, err);
  if (rc != MSG_OK || (matched > 0 && !is_new))
    return rc;
  return msg_err_set(err, MSG_EXISTS,
                     "the layout of queue '%s' keeps changing: give all its nodes the same one",
                     s->queue->name);
}

/* ---- agreeing on the layout ---- */

static bool is_strict(const msg_mongo_session *s) {
  return s->check == 't' || s->takes_layout;
}

/* A queue whose document is missing or unreadable has the layout that is in use. */
static int detect_layout(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_identity *identity,
                         msg_err *err) {
  identity->layout = s->queue->layout;
  int rc = msg_mongo_layout_in_use(s, u, &identity->layout, err);
  return rc == MSG_MISUSE && !is_strict(s) ? MSG_OK : rc;
}

/* A move ends when only one of its two layouts is still in use. */
static int follow_move(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_identity *identity,
                       msg_err *err) {
  int rc = msg_mongo_check_other_layouts(s, u, &identity->layout, identity->next, err);
  if (rc == MSG_OK)
    identity->next = NULL;
  return rc == MSG_MISUSE ? MSG_OK : rc;
}

/* A node that names another layout gives it to the queue unless something would be lost by that.
 * If it opens all the same, it may be moving the queue. */
static int propose_layout(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_identity *identity,
                          msg_err *err) {
  const msg_mongo_layout *own = s->queue->layout;
  int rc = msg_mongo_check_other_layouts(s, u, &own, NULL, err);
  const bool mixes = rc == MSG_MISUSE && !is_strict(s);
  if (!s->read_only && rc == MSG_OK)
    identity->layout = own;
  else if (!s->read_only && mixes)
    identity->next = own;
  return mixes ? MSG_OK : rc;
}

/* Reads the document, and creates or changes it as necessary. */
static int try_to_agree(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_identity *identity,
                        msg_err *err) {
  msg_auto_bson *nobody = MSG_BSON({"_id": ""});
  int rc = msg_mongo_identity_read(s, u, "open", nobody, NULL, NULL, identity, err);
  if (rc == MSG_OK && !identity->layout && (rc = detect_layout(s, u, identity, err)) == MSG_OK &&
      !s->read_only)
    rc = create(s, u, identity, err);
  const msg_mongo_identity stored = *identity;
  if (rc == MSG_OK && identity->next)
    rc = follow_move(s, u, identity, err);
  if (rc == MSG_OK && identity->layout != stored.layout && !s->read_only)
    return replace(s, u, &stored, identity, err);
  if (rc == MSG_OK && !s->takes_layout && identity->layout != s->queue->layout)
    rc = propose_layout(s, u, identity, err);
  const bool has_changed = identity->layout != stored.layout || identity->next != stored.next;
  return rc == MSG_OK && has_changed && !s->read_only ? replace(s, u, &stored, identity, err) : rc;
}

static int agree(msg_mongo_session *s, msg_mongo_identity *identity, msg_err *err) {
  enum { ATTEMPTS = 6 };
  msg_mongo_use u;
  int rc = msg_mongo_server_check(s, err);
  if (rc != MSG_OK || (rc = msg_mongo_take_bounded(s, "open", &u, err)) != MSG_OK)
    return rc;
  rc = MSG_EXISTS;
  for (int i = 0; rc == MSG_EXISTS && i < ATTEMPTS; i++)
    rc = try_to_agree(s, &u, identity, err);
  /* A reader may have rights for single collections. A writer is refused when it announces itself,
   * with better advice. */
  if (msg_mongo_lacks_right(rc, err))
    rc = identity->layout ? MSG_OK : detect_layout(s, &u, identity, err);
  msg_mongo_give(&u);
  identity->read_ms = msg_clock_now_ms();
  return rc == MSG_OK ? msg_mongo_cluster_remember(s->store, s->queue->name, identity, err) : rc;
}

/* A participant reads the document with each announcement, and keeps others from changing the
 * layout. Other nodes, and all during a move, read it again now and then unless the server is
 * away. */
static bool is_current(const msg_mongo_session *s, const msg_mongo_identity *known) {
  if (!known->layout || (known->id == MSG_NO_QUEUE_ID && !s->read_only))
    return false;
  if (known->layout != s->queue->layout && (is_strict(s) || !s->queue->has_other_layout))
    return false;
  return msg_mongo_identity_holds(known, s->read_only || s->offline) ||
         msg_health_get(s->base.store) != MSG_HEALTH_UP;
}

int msg_mongo_refuse_layout(const msg_mongo_session *s, const msg_mongo_layout *stored,
                            msg_err *err) {
  return msg_err_set(
      err, MSG_MISUSE,
      "queue '%s' has the layout '%s', but this node has started with '%s', and "
      "messages get lost between layouts: open it again with the setting layout '%s'%s",
      s->queue->name, stored->name, s->queue->layout->name, stored->name,
      s->offline ? ", and redirect any outbox entries that msg_doctor then reports" : "");
}

int msg_mongo_join_queue(msg_session *base, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  if (s->has_joined || !s->store->cluster)
    return MSG_OK;
  msg_mongo_identity identity = msg_mongo_cluster_recall(s->store, s->queue->name);
  int rc = is_current(s, &identity) ? msg_mongo_server_check(s, err) : agree(s, &identity, err);
  if (rc == MSG_OK && s->takes_layout && identity.layout != s->queue->layout)
    rc = msg_mongo_refuse_layout(s, identity.layout, err);
  if (rc != MSG_OK)
    return rc;
  s->store->base.queue_id = identity.id;
  s->queue->has_other_layout = identity.layout != s->queue->layout;
  s->has_joined = true;
  return MSG_OK;
}
