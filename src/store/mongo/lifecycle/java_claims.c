#include "store/mongo/lifecycle/java_claims.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/transaction.h"

#define WHAT "restore a job"

enum {
  REMEMBERED_MS = 60000,  /* A claim is remembered this long after its lease, for late workers. */
  TOMBSTONE_MS = 86400000 /* This covers a claim that was made while its job was being removed. */
};

typedef struct msg_mongo_java_claim {
  msg_oid id;
  char token[MSG_OID_HEX + 1];
  int64_t expiry_ms, until_ms; /* These are the server's times. `until_ms` ends the lease. */
  bson_t *doc;                 /* This is NULL unless this process holds the claim. */
  msg_mongo_place *place;
  bool defers_move;
  bool is_acknowledging; /* The server may have an acknowledgement that it has not confirmed. */
} java_claim;

/* --- the table ------------------------------------------------------------------------------- */

static java_claim *find_locked(const msg_mongo_session *s, const msg_oid *id) {
  const struct msg_mongo_java_claims *l = &s->queue->java_claims;
  const size_t i = msg_oid_place(l->at, l->n, sizeof *l->at, id);
  return i < l->n && msg_oid_cmp(&l->at[i].id, id) == 0 ? &l->at[i] : NULL;
}

static bool is_claim_of(const java_claim *c, const msg_settle_item *item) {
  return c && (!item->token || strcmp(item->token, c->token) == 0);
}

/* Returns NULL when memory is out. A full table first loses its old claims. */
static java_claim *add_locked(const msg_mongo_session *s, const msg_oid *id, int64_t now_ms) {
  struct msg_mongo_java_claims *l = &s->queue->java_claims;
  size_t wanted = l->n + 1;
  if (l->at && l->n == l->cap) {
    size_t kept = 0;
    for (size_t i = 0; i < l->n; i++) {
      if (l->at[i].until_ms + REMEMBERED_MS > now_ms)
        l->at[kept++] = l->at[i];
      else
        bson_destroy(l->at[i].doc);
    }
    l->n = kept;
    wanted = 2 * kept + 1;
  }
  if (msg_grow(&l->at, &l->cap, wanted, sizeof *l->at) != MSG_OK)
    return NULL;
  const size_t i = msg_oid_place(l->at, l->n, sizeof *l->at, id);
  memmove(&l->at[i + 1], &l->at[i], (l->n++ - i) * sizeof *l->at);
  l->at[i] = (java_claim){.id = *id};
  return &l->at[i];
}

/* A read may be older than the latest write, so it can only shorten a known lease. */
void msg_mongo_java_claims_note(const msg_mongo_session *s, const msg_message *m,
                                const bson_t *doc) {
  if (!m->sender_deletes)
    return;
  const int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_mutex_lock(s->store->mtx);
  java_claim *c = find_locked(s, &m->id);
  if (c && !doc && (!m->token[0] || strcmp(c->token, m->token) == 0)) {
    c->until_ms = BSON_MIN(c->until_ms, m->token[0] ? m->until_ms : now_ms);
    c->expiry_ms = m->delete_at_ms;
  } else if (m->token[0] && (c || (c = add_locked(s, &m->id, now_ms)))) {
    bson_destroy(c->doc);
    *c = (java_claim){.id = m->id,
                      .expiry_ms = m->delete_at_ms,
                      .until_ms = m->until_ms,
                      .doc = doc ? bson_copy(doc) : NULL,
                      .place = s->place};
    memcpy(c->token, m->token, sizeof c->token);
  }
  msg_mutex_unlock(s->store->mtx);
}

void msg_mongo_java_claims_extended(const msg_mongo_session *s, const msg_settle_item *item,
                                    int64_t until_ms) {
  msg_mutex_lock(s->store->mtx);
  java_claim *c = find_locked(s, &item->id);
  if (is_claim_of(c, item))
    c->until_ms = until_ms;
  msg_mutex_unlock(s->store->mtx);
}

void msg_mongo_java_claims_acknowledging(const msg_mongo_session *s, const msg_unit *unit,
                                         bool on) {
  msg_mutex_lock(s->store->mtx);
  for (size_t i = 0; i < unit->settle_count; i++) {
    const struct msg_unit_settle *settle = &unit->settles[i];
    for (size_t k = 0; settle->how.verb == MSG_SETTLE_ACK && k < settle->n; k++) {
      java_claim *c = find_locked(s, &settle->items[k].id);
      if (is_claim_of(c, &settle->items[k]))
        c->is_acknowledging = on;
    }
  }
  msg_mutex_unlock(s->store->mtx);
}

bool msg_mongo_java_claims_have(const msg_mongo_session *s, const msg_oid *id) {
  msg_mutex_lock(s->store->mtx);
  const bool is_known = find_locked(s, id) != NULL;
  msg_mutex_unlock(s->store->mtx);
  return is_known;
}

bool msg_mongo_java_claims_move_at_once(const msg_mongo_session *s, const msg_oid *id) {
  msg_mutex_lock(s->store->mtx);
  const java_claim *c = find_locked(s, id);
  const bool moves = c && !c->defers_move;
  msg_mutex_unlock(s->store->mtx);
  return moves;
}

void msg_mongo_java_claims_defer_move(const msg_mongo_session *s, const msg_oid *id) {
  msg_mutex_lock(s->store->mtx);
  java_claim *c = find_locked(s, id);
  if (c)
    c->defers_move = true;
  msg_mutex_unlock(s->store->mtx);
}

/* Another thread may have claimed a released job again already. */
bool msg_mongo_java_claims_end(const msg_mongo_session *s, const msg_settle_item *item) {
  struct msg_mongo_java_claims *l = &s->queue->java_claims;
  msg_mutex_lock(s->store->mtx);
  java_claim *c = find_locked(s, &item->id);
  if (is_claim_of(c, item)) {
    bson_destroy(c->doc);
    memmove(c, c + 1, (size_t)(l->at + --l->n - c) * sizeof *c);
  }
  msg_mutex_unlock(s->store->mtx);
  return c != NULL;
}

void msg_mongo_java_claims_free(msg_mongo_queue *queue) {
  for (size_t i = 0; i < queue->java_claims.n; i++)
    bson_destroy(queue->java_claims.at[i].doc);
  msg_free(queue->java_claims.at);
}

/* --- restoring a job ------------------------------------------------------------------------- */

typedef struct restoring {
  const char *node;
  const msg_settle_item *item;
  bool is_stored;
} restoring;

static bson_t *tombstone_of(const msg_oid *id) {
  return MSG_BSON({"_id": {"revoked": ObjectId(id)}});
}

static void set_date(bson_t *doc, const char *path, int64_t ms) {
  bson_iter_t it, date;
  if (bson_iter_init(&it, doc) && bson_iter_find_descendant(&it, path, &date))
    bson_iter_overwrite_date_time(&date, ms);
}

/* Returns the job's collection if it may be restored now, and otherwise NULL. Unless `doc` is NULL,
 * it then gets the document with the confirmed lease. */
static msg_mongo_place *find_restorable(const msg_mongo_session *s, const restoring *r,
                                        bson_t **doc) {
  const int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_mutex_lock(s->store->mtx);
  const java_claim *c = find_locked(s, &r->item->id);
  const bool holds =
      c && c->doc && !c->is_acknowledging && c->expiry_ms <= now_ms && now_ms < c->until_ms &&
      (r->item->token ? strcmp(r->item->token, c->token)
                      : strcmp(r->node, msg_mongo_get_text(c->doc, "sq.owner"))) == 0;
  if (holds && doc) {
    *doc = bson_copy(c->doc);
    set_date(*doc, "sq.until", c->until_ms);
    set_date(*doc, "sq.life", c->expiry_ms);
  }
  msg_mongo_place *place = holds ? c->place : NULL;
  msg_mutex_unlock(s->store->mtx);
  return place;
}

/* The reads go in the opposite order of the writes that end a claim. A removal writes its tombstone
 * before it deletes the job, and this process forgets a claim before it moves the dead letter. */
static int restore(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  restoring *r = arg;
  msg_auto_bson *job = MSG_BSON({"_id": Take(msg_mongo_ids_or_moved(&r->item->id, 1))});
  msg_auto_bson *tombstone = tombstone_of(&r->item->id), *doc = NULL;
  bool is_revoked = false;
  int rc = msg_mongo_any(u, s->names.messages, WHAT, job, NULL, &r->is_stored, err);
  if (rc != MSG_OK || r->is_stored)
    return rc;
  rc = msg_mongo_any(u, s->names.keys, WHAT, tombstone, NULL, &is_revoked, err);
  if (rc != MSG_OK || is_revoked || !find_restorable(s, r, &doc))
    return rc;
  r->is_stored = true;
  return msg_mongo_insert(u, s->names.messages, WHAT, &(const bson_t *){doc}, 1, NULL, err);
}

int msg_mongo_java_claims_restore(msg_mongo_session *s, msg_mongo_use *u, const char *node,
                                  const msg_settle_item *item, bool *is_stored, msg_err *err) {
  restoring r = {node, item, false};
  msg_mongo_place *place = find_restorable(s, &r, NULL);
  *is_stored = false;
  if (!place)
    return MSG_OK;
  msg_mongo_session at = msg_mongo_session_at(s, place);
  const int rc = u->attempt.is_running ? restore(&at, u, &r, err)
                                       : msg_mongo_write_atomically(&at, u, WHAT, restore, &r, err);
  /* Another thread may have been faster, which has aborted a running transaction. */
  u->attempt.again |= rc == MSG_EXISTS && u->attempt.session;
  if (rc != MSG_OK && (rc != MSG_EXISTS || u->attempt.session))
    return rc;
  if ((*is_stored = r.is_stored))
    msg_mongo_met(&at, &item->id);
  return MSG_OK;
}

int msg_mongo_java_claims_revoke(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                                 const msg_mongo_ids *ids, int64_t until_ms, msg_err *err) {
  msg_auto_bson *change = MSG_BSON(
      {"$set": {"until": Date(BSON_MAX(until_ms, msg_mongo_now_ms(s->store)) + TOMBSTONE_MS)}});
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.keys, what);
  for (size_t i = 0; i < ids->n; i++) {
    msg_auto_bson *filter = tombstone_of(&ids->at[i]);
    msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
  }
  const int rc = msg_mongo_bulk_finish(&bulk, err);
  u->attempt.again = u->attempt.again || rc == MSG_EXISTS;
  return rc;
}
