/* edit_batch.c - changes and removes many messages with few commands.
 *
 * One transaction reads the messages of a collection, tests each expectation, and writes those that
 * meet it. The server aborts it if somebody else changes one of them in between. Busy workers would
 * do that to every attempt, so the batch is then divided, and its last edits are made singly. */
#include <string.h>

#include "base/clock.h"
#include "store/in_transit.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/update.h"
#include "store/mongo/admin/update_content.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/format/change.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/mongo/lifecycle/sweep.h"
#include "store/mongo/lifecycle/timers.h"

enum {
  MIN_MESSAGES = 4,   /* Fewer messages take no more commands if they are edited singly. */
  MAX_BYTES = 4 << 20 /* A transaction has to fit into the server's cache. */
};

enum outcome { NOT_FOUND, DONE, SINGLE };

typedef struct item {
  const msg_edit *edit;
  enum outcome outcome; /* This is the result of the last attempt, in the current collection. */
  bool was_found;
} item;

/* The edits of one collection. */
typedef struct part {
  msg_mongo_session at;
  const msg_actor *actor;
  const char *what;
  item **items; /* These are in the order of `ids`. */
  const msg_oid *ids;
  size_t n;
  bool needs_payload; /* An edit compares or checks a value or a map. */
  msg_oid edit;       /* This marks the new content. */
  msg_mongo_affected *affected;
  msg_mongo_locks locks;
  /* Each attempt of a transaction collects its writes here. */
  msg_mongo_bulk updates;
  msg_mongo_ids removed, revived;
  bson_t *keys;
  int64_t bytes;
} part;

/* --- one transaction ------------------------------------------------------------------------- */

static int add_removal(part *p, const msg_message *m) {
  if (m->key && !(m->reason && strcmp(m->reason, MSG_REASON_IN_TRANSIT) == 0))
    MSG_BSON_APPEND(p->keys, [{"t": Text(m->topic), "k": Text(m->key)}]);
  return msg_mongo_ids_add(&p->removed, &m->id);
}

/* Returns MSG_MISUSE for an update that has to be made singly, either to report its error, or
 * because the job would come back delayed and need a second change. */
static int add_update(part *p, msg_mongo_target *t, bool revives) {
  if (msg_mongo_target_prepare(t, NULL) != MSG_OK ||
      (revives && !t->update.has_deliver_at && t->m.deliver_at_ms > msg_clock_now_ms()))
    return MSG_MISUSE;
  msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&t->m.id)}),
                                   *change = msg_mongo_target_change(t);
  if (change)
    msg_mongo_bulk_add(&p->updates, filter, change, MSG_MONGO_WRITE_MANY);
  msg_mongo_note_update_due(&p->at, &t->update);
  return revives ? msg_mongo_ids_add(&p->revived, &t->m.id) : MSG_OK;
}

static int add_write(part *p, item *one, msg_mongo_target *t) {
  const msg_message *m = &t->m;
  const bool is_locked = msg_mongo_locks_find(&p->locks, m);
  if (!msg_mongo_target_meets(t, is_locked ? MSG_STATE_CLAIMED : m->state, t->given->expect))
    return MSG_OK;
  if (msg_message_uses_sets(m) || (is_locked && t->given->content_fields))
    return MSG_MISUSE;
  const bool revives = t->given->makes_ready && m->state == MSG_STATE_DEAD;
  p->affected->revives |= revives;
  if (m->group && (revives || one->edit->removes) &&
      !msg_mongo_groups_add(&p->affected->groups, m->topic, m->group))
    return MSG_NOMEM;
  return one->edit->removes ? add_removal(p, m) : add_update(p, t, revives);
}

static int read_message(void *arg, const bson_t *doc, msg_err *err) {
  part *p = arg;
  msg_oid id;
  const size_t i = msg_mongo_get_oid(doc, "_id", &id) ? msg_oid_index(p->ids, p->n, &id) : p->n;
  if (i == p->n)
    return MSG_OK;
  if ((p->bytes += msg_mongo_get_int(doc, "sq_bytes", 0)) > MAX_BYTES)
    return msg_err_set(err, MSG_TOOBIG, "%s: the batch is too large", p->what);
  item *one = p->items[i];
  msg_mongo_target t = {
      .s = &p->at, .u = p->updates.u, .id = &id, .given = &one->edit->update, .edit = p->edit};
  int rc = msg_mongo_target_read(&t, doc, err);
  if (!t.there)
    return rc;
  rc = add_write(p, one, &t);
  one->outcome = rc == MSG_MISUSE ? SINGLE : DONE;
  msg_mongo_target_clear(&t);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : MSG_OK;
}

static int read_messages(part *p, msg_mongo_use *u, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(p->ids, p->n)}});
  msg_mongo_append_there(filter);
  msg_auto_bson *opts = MSG_BSON({
    "hint": "_id_", "batchSize": Int32(INT32_MAX),
    "projection": {"topic": 1, "name": 1, "exclusive": 1, "recipients": 1, "processed_by": 1,
                   "timestamp": 1, "ttl": 1, "timing_out": 1, "delete_at": 1, "sq": 1,
                   If(p->needs_payload) ...{"value": 1, "msg": 1, "map_value": 1, "additional": 1},
                   "sq_bytes": {"$bsonSize": "$$ROOT"}}});
  return msg_mongo_each(u, p->at.names.messages, p->what, filter, opts, read_message, p, err);
}

static int write_removals(part *p, msg_mongo_use *u, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(p->removed.at, p->removed.n)}});
  const msg_mongo_ending ending = {p->what, filter, .policies = p->actor->policies};
  const int rc = msg_mongo_end(&p->at, u, &ending, 1, NULL, err);
  if (rc != MSG_OK || bson_empty(p->keys))
    return rc;
  msg_auto_bson *keys = MSG_BSON({
    "_id": {"$in": [...Doc(p->keys)]}, "msg": {"$in": ObjectIds(p->removed.at, p->removed.n)},
    "copied": null /* A copy in another layout still needs the key. */});
  return msg_mongo_update(u, p->at.names.keys, p->what, keys, NULL, NULL, err);
}

static int write_revivals(const part *p, msg_mongo_use *u, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(p->revived.at, p->revived.n)}});
  msg_auto_bson *change = msg_mongo_change_redrive(p->at.place->kind == MSG_MONGO_APART);
  return msg_mongo_update(u, p->at.names.messages, p->what, filter, change, NULL, err);
}

static int edit_work(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  part *p = arg;
  p->updates = msg_mongo_bulk_begin(u, at->names.messages, p->what);
  p->keys = bson_new();
  p->bytes = 0;
  for (size_t i = 0; i < p->n; i++)
    p->items[i]->outcome = NOT_FOUND;
  int rc = read_messages(p, u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_bulk_finish(&p->updates, err);
  else
    msg_mongo_bulk_discard(&p->updates);
  if (rc == MSG_OK && p->revived.n > 0)
    rc = write_revivals(p, u, err);
  if (rc == MSG_OK && p->removed.n > 0)
    rc = write_removals(p, u, err);
  msg_mongo_ids_clear(&p->revived);
  msg_mongo_ids_clear(&p->removed);
  bson_destroy(p->keys);
  return rc;
}

/* Keys, runs and groups must follow only the jobs that were written. A bulk write does not say
 * which those are, so the transaction reads and tests the jobs first.
 * The locks are read before it, so that the transaction is open for one round trip less. */
static int transact(part *p, msg_mongo_use *u, msg_err *err) {
  const msg_mongo_places place = {&p->at.place, 1, 1};
  int rc = msg_mongo_locks_read(u, &place, NULL, msg_mongo_now_ms(p->at.store), &p->locks, err);
  u->yields = true;
  if (rc == MSG_OK)
    rc = msg_mongo_transact(&p->at, u, p->what, edit_work, p, err);
  u->yields = false;
  msg_mongo_locks_clear(&p->locks);
  return rc;
}

/* --- dividing a batch ------------------------------------------------------------------------ */

/* Workers take the oldest jobs, and would go on to the newer ones if those were left for last. */
static int edit_part(const part *whole, msg_mongo_use *u, msg_err *err) {
  size_t size = whole->n;
  for (size_t end = whole->n; end > 0;) {
    part p = *whole;
    p.n = BSON_MIN(size, end);
    p.items += end - p.n;
    p.ids += end - p.n;
    const bool is_small = p.n < MIN_MESSAGES;
    const int rc = is_small ? MSG_OK : transact(&p, u, err);
    if (rc != MSG_OK && rc != MSG_LOCKED && rc != MSG_TOOBIG && rc != MSG_EXISTS &&
        err->native != MSG_MONGO_CACHE_FULL)
      return rc;
    /* After a success, the obstacle is among the older messages. */
    size = rc == MSG_OK ? 2 * p.n : p.n / 2;
    for (size_t i = 0; is_small && i < p.n; i++)
      p.items[i]->outcome = SINGLE;
    if (rc == MSG_OK)
      end -= p.n;
  }
  return MSG_OK;
}

/* --- the collections ------------------------------------------------------------------------- */

/* The groups go on only when all their jobs are written, so that revived jobs keep their order. */
static int edit_collection(part *p, msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  int rc = edit_part(p, u, err);
  bool may_be_due = false;
  for (size_t i = 0; rc == MSG_OK && i < p->n; i++) {
    item *one = p->items[i];
    if (one->outcome == SINGLE &&
        (rc = msg_mongo_edit_one(s, u, p->actor, one->edit, err)) == MSG_NOTFOUND)
      rc = MSG_OK;
    one->was_found |= one->outcome != NOT_FOUND;
    may_be_due |= one->edit->update.has_deliver_at || one->edit->update.makes_ready;
  }
  const int followed = msg_mongo_follow_up(&p->at, u, p->affected, rc == MSG_OK ? err : NULL);
  if (rc == MSG_OK && p->affected->revives)
    rc = followed;
  if (rc == MSG_OK && may_be_due && p->at.place->kind == MSG_MONGO_APART)
    rc = msg_mongo_sweep(&p->at, u, NULL, err);
  return rc;
}

/* Finds the collections of the messages that no earlier round has found, and edits them there. */
static int edit_round(msg_mongo_session *s, msg_mongo_use *u, const part *common, item *items,
                      size_t n, msg_err *err) {
  msg_oid *ids = bson_malloc(n * sizeof *ids);
  item **wanted = bson_malloc(2 * n * sizeof(item *)), **here = wanted + n;
  msg_mongo_spots spots = {0};
  size_t count = 0;
  for (item *one = items; one < items + n; one++) {
    ids[count] = one->edit->id;
    wanted[count] = one;
    count += !one->was_found;
  }
  int rc = count > 0 ? msg_mongo_locate(s, u, ids, count, &spots, err) : MSG_OK;
  for (size_t k = 0; rc == MSG_OK && k < spots.n; k++) {
    msg_mongo_affected affected = {0};
    part p = *common;
    p.at = msg_mongo_session_at(s, spots.at[k].place);
    p.affected = &affected;
    p.items = here;
    p.ids = spots.at[k].ids.at;
    p.n = spots.at[k].ids.n;
    for (size_t i = 0; i < p.n; i++)
      here[i] = wanted[msg_oid_index(ids, count, &p.ids[i])];
    rc = edit_collection(&p, s, u, err);
  }
  msg_mongo_spots_clear(&spots);
  bson_free(wanted);
  bson_free(ids);
  return rc;
}

static int edit_many(msg_mongo_session *s, msg_mongo_use *u, const part *common,
                     const msg_edit *edits, size_t n, msg_err *err) {
  item *items = bson_malloc(n * sizeof *items);
  for (size_t i = 0; i < n; i++)
    items[i] = (item){.edit = &edits[i]};
  int rc = edit_round(s, u, common, items, n, err);
  /* A sweep may have moved a delayed message to its topic's collection meanwhile. */
  if (rc == MSG_OK && s->queue->layout->apart)
    rc = edit_round(s, u, common, items, n, err);
  bson_free(items);
  return rc;
}

int msg_mongo_edit_batch(msg_session *base, const msg_actor *actor, const msg_edit *edits, size_t n,
                         msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  part common = {
      .actor = actor, .what = edits->removes ? "delete" : "update", .edit = msg_oid_new()};
  for (const msg_edit *e = edits; e < edits + n; e++)
    common.needs_payload |=
        ((e->update.content_fields | msg_content_hashed(e->update.expect.content)) &
         MSG_FIELDS_PAYLOAD) != 0;
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, common.what, &u, err);
  if (rc != MSG_OK)
    return rc;
  if ((rc = msg_mongo_migrate_leases(s, &u, err)) == MSG_OK)
    rc = n == 1 ? msg_mongo_edit_one(s, &u, actor, edits, err)
                : edit_many(s, &u, &common, edits, n, err);
  msg_mongo_give(&u);
  return rc == MSG_NOTFOUND ? MSG_OK : msg_mongo_content_explain(s->store, &edits->update, rc, err);
}
