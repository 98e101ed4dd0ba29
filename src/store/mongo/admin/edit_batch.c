/* edit_batch.c - changes and removes many messages with few commands.
 *
 * One transaction reads the messages of a collection, tests each expectation, and writes those that
 * meet it. The server aborts it if somebody else changes one of them in between. Busy workers would
 * do that to every attempt, so the batch is then divided, and its last edits are made singly. For
 * the same reason, the edits do not share a transaction with the receipt of their batch. */
#include "store/mongo/admin/edit_batch.h"

#include "store/mongo/admin/update.h"
#include "store/mongo/admin/update_content.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/mongo/lifecycle/outbox_receipt.h"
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
  const msg_policies *policies;
  const msg_receipt *receipt;
  const char *what;
  item **items; /* These are in the order of `ids`. */
  const msg_oid *ids;
  size_t n;
  bool needs_payload; /* An edit compares or checks a value or a map. */
  bool is_whole;      /* The edits belong to a larger transaction, so none can be made singly. */
  msg_mongo_affected *affected;
  msg_mongo_removal *removal; /* Whoever runs the transaction writes and finishes this. */
  msg_mongo_locks locks;
  /* Each attempt of a transaction collects its writes here. */
  msg_mongo_bulk updates;
  msg_mongo_ids removed, replaced; /* The second list is a part of the first. */
  int64_t bytes;
} part;

/* --- one transaction ------------------------------------------------------------------------- */

static int add_update(part *p, msg_mongo_target *t, msg_err *err) {
  const int rc = msg_mongo_target_prepare(t, err);
  if (rc != MSG_OK)
    return rc;
  msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&t->m.id)});
  msg_auto_bson *change = msg_mongo_target_change(t);
  if (change)
    msg_mongo_bulk_add(&p->updates, filter, change, MSG_MONGO_WRITE_MANY);
  msg_mongo_note_update_due(&p->at, &t->update);
  return MSG_OK;
}

/* Returns MSG_MISUSE if the message is no longer in a state that admits the update. */
static int add_write(part *p, const item *one, msg_mongo_target *t, msg_err *err) {
  const msg_message *m = &t->m;
  const bool is_locked = msg_mongo_locks_find(&p->locks, m);
  if (!msg_mongo_target_meets(t, is_locked ? MSG_STATE_CLAIMED : m->state, t->given->expect) ||
      (is_locked && t->given->content_fields))
    return MSG_MISUSE;
  const bool removes = one->edit->removes;
  if (msg_mongo_target_note(t, removes, p->affected) != MSG_OK ||
      (removes && msg_mongo_ids_add(&p->removed, &m->id) != MSG_OK) ||
      (m->wait_for && m->state == MSG_STATE_DEAD && t->given->makes_ready &&
       msg_mongo_ids_add(&p->removal->burial.spared, &m->id) != MSG_OK) ||
      (one->edit->is_replaced && msg_mongo_ids_add(&p->replaced, &m->id) != MSG_OK))
    return msg_err_nomem(err);
  return removes ? msg_mongo_removal_add(p->removal, m, is_locked, err) : add_update(p, t, err);
}

static int read_message(void *arg, const bson_t *doc, msg_err *err) {
  part *p = arg;
  msg_oid id;
  const size_t i = msg_mongo_get_oid(doc, "_id", &id) ? msg_oid_index(p->ids, p->n, &id) : p->n;
  if (i == p->n)
    return MSG_OK;
  if (!p->is_whole && (p->bytes += msg_mongo_get_int(doc, "sq_bytes", 0)) > MAX_BYTES)
    return msg_err_set(err, MSG_TOOBIG, "%s: the batch is too large", p->what);
  item *one = p->items[i];
  msg_mongo_target t = {.s = &p->at, .u = p->updates.u, .id = &id, .given = &one->edit->update};
  int rc = msg_mongo_target_read(&t, doc, err);
  if (!t.there)
    return rc;
  one->outcome = t.is_moving && !one->edit->removes && !p->is_whole ? SINGLE : DONE;
  rc = one->outcome == DONE ? add_write(p, one, &t, err) : MSG_OK;
  msg_mongo_target_clear(&t);
  return rc == MSG_MISUSE ? MSG_OK : rc;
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

static int remove_messages(part *p, msg_mongo_use *u, const msg_mongo_ids *ids, const char *error,
                           msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids->at, ids->n)}});
  const msg_mongo_ending ending = {p->what, filter, .error = error, .policies = p->policies};
  return ids->n > 0 ? msg_mongo_end(&p->at, u, &ending, 1, NULL, err) : MSG_OK;
}

static int write_removals(part *p, msg_mongo_use *u, msg_err *err) {
  int rc = remove_messages(p, u, &p->replaced, MSG_RUN_REPLACED, err);
  return rc == MSG_OK ? remove_messages(p, u, &p->removed, NULL, err) : rc;
}

/* A delivery that finds no receipt here may still be late, but any later write of one of its
 * messages then conflicts with this transaction. */
static int edit_work(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  part *p = arg;
  p->updates = msg_mongo_bulk_begin(u, at->names.messages, p->what);
  p->bytes = 0;
  for (size_t i = 0; i < p->n; i++)
    p->items[i]->outcome = NOT_FOUND;
  int rc = msg_mongo_outbox_receipt_check(at, u, p->receipt, err);
  if (rc == MSG_OK)
    rc = read_messages(p, u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_bulk_finish(&p->updates, err);
  else
    msg_mongo_bulk_discard(&p->updates);
  if (rc == MSG_OK && p->removed.n > 0)
    rc = write_removals(p, u, err);
  msg_mongo_ids_clear(&p->removed);
  msg_mongo_ids_clear(&p->replaced);
  return rc;
}

static int part_work(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  part *p = arg;
  msg_mongo_removal_finish(at, u, p->removal, false);
  const int rc = edit_work(at, u, p, err);
  return rc == MSG_OK ? msg_mongo_removal_write(at, u, p->what, p->removal, err) : rc;
}

/* Keys, runs and groups must follow only the jobs that were written. A bulk write does not say
 * which those are, so the transaction reads and tests the jobs first.
 * The locks are read before it, so that the transaction is open for one round trip less. */
static int transact(part *p, msg_mongo_use *u, msg_err *err) {
  const msg_mongo_places place = {&p->at.place, 1, 1};
  int rc = msg_mongo_locks_read(u, &place, NULL, msg_mongo_now_ms(p->at.store), &p->locks, err);
  u->yields = !p->is_whole;
  if (rc == MSG_OK)
    rc = p->is_whole ? edit_work(&p->at, u, p, err)
                     : msg_mongo_transact(&p->at, u, p->what, part_work, p, err);
  u->yields = false;
  if (!p->is_whole)
    msg_mongo_removal_finish(&p->at, u, p->removal, rc == MSG_OK);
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
    if (rc != MSG_OK && rc != MSG_TOOBIG && rc != MSG_EXISTS &&
        err->native != MSG_MONGO_WRITE_CONFLICT && err->native != MSG_MONGO_CACHE_FULL)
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

static bool may_be_due(const msg_edit *edit) {
  return edit->update.has_deliver_at || edit->update.makes_ready;
}

static int edit_singly(const part *p, msg_mongo_session *s, msg_mongo_use *u, const msg_edit *edit,
                       msg_err *err) {
  const int rc = msg_mongo_edit_one(s, u, p->policies, p->receipt, edit, err);
  return rc == MSG_NOTFOUND || rc == MSG_MISUSE ? MSG_OK : rc;
}

/* The groups go on only when all their jobs are written, so that revived jobs keep their order. */
static int edit_collection(part *p, msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  int rc = edit_part(p, u, err);
  bool sweeps = false;
  for (size_t i = 0; rc == MSG_OK && i < p->n; i++) {
    item *one = p->items[i];
    if (one->outcome == SINGLE)
      rc = edit_singly(p, s, u, one->edit, err);
    one->was_found |= one->outcome != NOT_FOUND;
    sweeps |= may_be_due(one->edit);
  }
  const int followed = msg_mongo_follow_up(&p->at, u, p->affected, rc == MSG_OK ? err : NULL);
  if (rc == MSG_OK && p->affected->revives)
    rc = followed;
  if (rc == MSG_OK && sweeps && p->at.place->kind == MSG_MONGO_APART)
    rc = msg_mongo_sweep(&p->at, u, NULL, err);
  return rc;
}

/* Finds the collections of the messages that no earlier round has found, and edits them there. */
static int edit_round(msg_mongo_session *s, msg_mongo_use *u, const part *common, item *items,
                      size_t n, msg_mongo_edited *out, msg_err *err) {
  msg_oid *ids = bson_malloc(n * sizeof *ids);
  item **wanted = bson_malloc(2 * n * sizeof(item *)), **here = wanted + n;
  size_t count = 0;
  for (item *one = items; one < items + n; one++) {
    ids[count] = one->edit->id;
    wanted[count] = one;
    count += !one->was_found;
  }
  msg_mongo_edit_finish(s, u, out, false);
  const msg_mongo_attempt work = msg_mongo_suspend(u); /* No transaction can list collections. */
  int rc = count > 0 ? msg_mongo_locate(s, u, ids, count, &out->spots, err) : MSG_OK;
  u->attempt = work;
  out->affected = bson_malloc0(out->spots.n * sizeof *out->affected);
  for (size_t k = 0; rc == MSG_OK && k < out->spots.n; k++) {
    part p = *common;
    p.at = msg_mongo_session_at(s, out->spots.at[k].place);
    p.affected = &out->affected[k];
    p.removal = &out->removal;
    p.items = here;
    p.ids = out->spots.at[k].ids.at;
    p.n = out->spots.at[k].ids.n;
    for (size_t i = 0; i < p.n; i++)
      here[i] = wanted[msg_oid_index(ids, count, &p.ids[i])];
    rc = p.is_whole ? transact(&p, u, err) : edit_collection(&p, s, u, err);
  }
  bson_free(wanted);
  bson_free(ids);
  return rc;
}

static int edit_many(msg_mongo_session *s, msg_mongo_use *u, part common, const msg_edit *edits,
                     size_t n, msg_mongo_edited *out, msg_err *err) {
  item *items = bson_malloc(n * sizeof *items);
  common.what = edits->removes ? "delete" : "update";
  for (size_t i = 0; i < n; i++) {
    const msg_update *update = &edits[i].update;
    items[i] = (item){.edit = &edits[i]};
    common.needs_payload |= ((update->content_fields | msg_content_hashed(update->expect.content)) &
                             MSG_FIELDS_PAYLOAD) != 0;
  }
  int rc = edit_round(s, u, &common, items, n, out, err);
  /* A sweep may have moved a delayed message to its topic's collection meanwhile. */
  if (rc == MSG_OK && s->queue->layout->apart && !common.is_whole)
    rc = edit_round(s, u, &common, items, n, out, err);
  bson_free(items);
  return msg_mongo_content_explain(s->store, &edits->update, rc, err);
}

/* --- a unit ---------------------------------------------------------------------------------- */

/* A removal fails if the policies cannot be read, because its job would leave no run. */
static int read_policies(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                         msg_policies **out, msg_err *err) {
  for (size_t i = 0; i < unit->edit_count; i++)
    if (unit->edits[i].records)
      return msg_mongo_policies_load(s, u, out, err);
  return MSG_OK;
}

/* Returns how many edits from the first on can be written in any order, with the same policies. */
static size_t batch_length(const msg_mongo_session *s, const msg_edit *first, const msg_edit *end) {
  const msg_edit *e = first;
  while (s->store->replicated && e < end && e < first + MSG_ATOMIC_EDITS_MAX && !e->uses_sets &&
         e->records == first->records)
    e++;
  return (size_t)(e - first);
}

int msg_mongo_edit_in_parts(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                            msg_err *err) {
  const msg_edit *end = unit->edits + unit->edit_count;
  msg_policies *policies = NULL;
  msg_mongo_edited edited = {0};
  int rc = read_policies(s, u, unit, &policies, err);
  for (const msg_edit *e = unit->edits; rc == MSG_OK && e < end;) {
    const part common = {.policies = e->records ? policies : NULL, .receipt = unit->receipt};
    const size_t n = batch_length(s, e, end);
    rc = n > 1 ? edit_many(s, u, common, e, n, &edited, err) : edit_singly(&common, s, u, e, err);
    e += BSON_MAX(n, 1);
  }
  msg_mongo_edit_finish(s, u, &edited, false);
  msg_policies_release(policies);
  return rc;
}

int msg_mongo_edit_within(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                          msg_mongo_edited *edited, msg_err *err) {
  msg_policies *policies = NULL;
  int rc = read_policies(s, u, unit, &policies, err);
  if (rc == MSG_OK)
    rc = edit_many(s, u, (part){.policies = policies, .is_whole = true}, unit->edits,
                   unit->edit_count, edited, err);
  if (rc == MSG_OK)
    rc = msg_mongo_removal_write(s, u, "delete", &edited->removal, err);
  for (size_t i = 0; i < unit->edit_count; i++)
    edited->may_be_due |= may_be_due(&unit->edits[i]);
  msg_policies_release(policies);
  return rc;
}

void msg_mongo_edit_finish(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_edited *edited,
                           bool has_committed) {
  msg_mongo_removal_finish(s, u, &edited->removal, has_committed);
  for (size_t k = 0; k < edited->spots.n; k++) {
    msg_mongo_session at = msg_mongo_session_at(s, edited->spots.at[k].place);
    if (has_committed)
      (void)msg_mongo_follow_up(&at, u, &edited->affected[k], NULL);
    if (has_committed && edited->may_be_due && at.place->kind == MSG_MONGO_APART)
      (void)msg_mongo_sweep(&at, u, NULL, NULL);
    msg_mongo_groups_clear(&edited->affected[k].groups);
    msg_texts_clear(&edited->affected[k].sets);
  }
  bson_free(edited->affected);
  msg_mongo_spots_clear(&edited->spots);
  *edited = (msg_mongo_edited){0};
}
