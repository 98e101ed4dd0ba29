#include "store/mongo/lifecycle/dead_letters.h"

#include <string.h>

#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/java_claims.h"
#include "store/mongo/lifecycle/transaction.h"
#include "store/moved_id.h"

#define WHAT "move a dead letter"

typedef struct move {
  msg_oid first, moved;
  msg_mongo_place *to;
  bson_t *doc;       /* This is the original, or NULL if it need not move any more. */
  bool copies_steps; /* Not every user may read the steps, and such a user has recorded none. */
} move;

bool msg_mongo_sender_deletes(const bson_t *job) {
  return msg_mongo_get_int(job, "timing_out", 0) && !bson_has_field(job, "sq.own");
}

static bson_t *if_moving(const msg_oid *id) {
  return MSG_BSON({"_id": ObjectId(id), "sq.state": "dead", "sq.moving": true});
}

static int note_original(void *arg, const bson_t *doc, msg_err *err) {
  (void)err;
  ((move *)arg)->doc = bson_copy(doc);
  return MSG_OK;
}

static int read_original(msg_mongo_session *s, msg_mongo_use *u, move *m, msg_err *err) {
  msg_auto_bson *filter = if_moving(&m->first);
  bson_destroy(m->doc);
  m->doc = NULL;
  return msg_mongo_each(u, s->names.messages, WHAT, filter, NULL, note_original, m, err);
}

/* --- steps, signals and runs, whose ids begin with that of their job ------------------------- */

static bson_t *records_of(const msg_oid *id) {
  char first[MSG_OID_HEX + 1], end[MSG_OID_HEX + 2];
  msg_oid_hex(id, first);
  bson_snprintf(end, sizeof end, "%s~", first);
  return MSG_BSON({"_id": {"$gt": Text(first), "$lt": Text(end)}});
}

struct copying {
  const move *move;
  msg_mongo_bulk bulk;
  size_t n;
};

static int copy_record(void *arg, const bson_t *doc, msg_err *err) {
  struct copying *c = arg;
  const char *key = msg_mongo_get_text(doc, "_id");
  (void)err;
  if (!key)
    return MSG_OK;
  char *new_key = bson_strdup_printf("%s%s", msg_oid_text(&c->move->moved).s, key + MSG_OID_HEX);
  msg_auto_bson *filter = MSG_BSON({"_id": Text(new_key)}), *fields = bson_new();
  bson_free(new_key);
  bson_copy_to_excluding_noinit(doc, fields, "_id", NULL);
  msg_auto_bson *change = MSG_BSON({"$setOnInsert": Doc(fields)});
  msg_mongo_bulk_add(&c->bulk, filter, change, MSG_MONGO_UPSERT);
  c->n++;
  return MSG_OK;
}

static int move_records(msg_mongo_use *u, const char *collection, const move *m, msg_err *err) {
  msg_auto_bson *filter = records_of(&m->first);
  struct copying c = {m, msg_mongo_bulk_begin(u, collection, WHAT), 0};
  int rc = msg_mongo_each(u, collection, WHAT, filter, NULL, copy_record, &c, err);
  if (rc != MSG_OK) {
    msg_mongo_bulk_discard(&c.bulk);
    return rc;
  }
  rc = msg_mongo_bulk_finish(&c.bulk, err);
  return rc == MSG_OK && c.n > 0 ? msg_mongo_update(u, collection, WHAT, filter, NULL, NULL, err)
                                 : rc;
}

/* --- the job --------------------------------------------------------------------------------- */

/* The copy has no lifetime, because a Java sender gives every job a short one by default, within
 * which the workers would rarely get through many revived jobs. A job in a group keeps sq.until,
 * which reminds the sweep that the group may need a head. */
static bson_t *copy_of(const move *m) {
  bson_iter_t it;
  msg_auto_bson *rest = bson_new(), *sq = bson_new();
  const bool is_grouped = bson_has_field(m->doc, "sq.group");
  bson_copy_to_excluding_noinit(m->doc, rest, "_id", "timing_out", "ttl", "sq", NULL);
  bson_iter_t field;
  if (bson_iter_init_find(&field, m->doc, "sq") && bson_iter_recurse(&field, &it))
    while (bson_iter_next(&it))
      if (strcmp(bson_iter_key(&it), "moving") != 0 && strcmp(bson_iter_key(&it), "ttl") != 0 &&
          (is_grouped || strcmp(bson_iter_key(&it), "until") != 0))
        bson_append_iter(sq, NULL, -1, &it);
  return MSG_BSON({"_id": ObjectId(&m->moved), ...Doc(rest), "timing_out": false, "ttl": Long(0),
                   "sq": {...Doc(sq), "own": true, "origin": ObjectId(&m->first)}});
}

/* Returns MSG_INVALID if something else than a copy of this job has made the insert fail. */
static int require_copy(msg_mongo_use *u, const move *m, msg_err *err) {
  const char *time = bson_has_field(m->doc, "sq.sent") ? "sq.sent" : "timestamp";
  const int64_t sent_ms = msg_mongo_get_int(m->doc, time, 0);
  msg_auto_bson *filter = MSG_BSON({
    "_id": ObjectId(&m->moved), "sq.origin": ObjectId(&m->first),
    "$or": [{"sq.sent": Long(sent_ms)}, {"sq.sent": null, "timestamp": Long(sent_ms)}]});
  bool exists = false;
  const int rc = msg_mongo_any(u, m->to->at.messages, WHAT, filter, NULL, &exists, err);
  return rc != MSG_OK || exists
             ? rc
             : msg_err_set(err, MSG_INVALID, "another message has the id of the dead letter");
}

static int insert_copy(msg_mongo_use *u, move *m, msg_err *err) {
  msg_auto_bson *copy = copy_of(m);
  return msg_mongo_insert(u, m->to->at.messages, WHAT, &(const bson_t *){copy}, 1, NULL, err);
}

static int move_key(msg_mongo_session *s, msg_mongo_use *u, const move *m, msg_err *err) {
  const char *key = msg_mongo_get_text(m->doc, "sq.key");
  if (!key)
    return MSG_OK;
  msg_auto_bson *filter = MSG_BSON({
    "_id": {"t": Text(msg_mongo_get_text(m->doc, "topic")), "k": Text(key)},
    "msg": ObjectId(&m->first)});
  msg_auto_bson *change = MSG_BSON({"$set": {"msg": ObjectId(&m->moved)}});
  return msg_mongo_update(u, s->names.keys, WHAT, filter, change, NULL, err);
}

/* `inserts` is false if an interrupted move, or that of another lane, has made the copy. */
static int write_move(msg_mongo_session *s, msg_mongo_use *u, move *m, bool inserts, msg_err *err) {
  int rc = read_original(s, u, m, err);
  if (rc != MSG_OK || !m->doc)
    return rc;
  msg_auto_bson *original = if_moving(&m->first);
  rc = inserts ? insert_copy(u, m, err) : require_copy(u, m, err);
  if (rc != MSG_OK)
    return rc;
  if (m->copies_steps && (rc = move_records(u, s->queue->steps, m, err)) != MSG_OK) {
    m->copies_steps = rc != MSG_AUTH;
    return rc;
  }
  if ((rc = move_key(s, u, m, err)) != MSG_OK)
    return rc;
  return msg_mongo_update(u, s->names.messages, WHAT, original, NULL, NULL, err);
}

static int start_move(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  return write_move(s, u, arg, true, err);
}

static int finish_move(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  return write_move(s, u, arg, false, err);
}

/* A Java node runs whatever is inserted into its lane. A dead letter therefore goes from a lane to
 * the collection that would hold it during a delay. */
static int choose_place(msg_mongo_session *s, msg_mongo_use *u, move *m, msg_err *err) {
  m->to = s->place;
  if (s->place->kind != MSG_MONGO_LANES)
    return MSG_OK;
  msg_message job;
  msg_mongo_places places = {0};
  int rc = read_original(s, u, m, err);
  if (rc != MSG_OK || !m->doc || (rc = msg_mongo_message(m->doc, 0, true, &job, err)) != MSG_OK)
    return rc;
  if ((rc = msg_mongo_places_put(s, &job, true, &places, err)) == MSG_OK) {
    m->to = places.at[0];
    msg_mongo_session at = msg_mongo_session_at(s, m->to);
    if (m->to->kind == MSG_MONGO_TOPIC)
      msg_mongo_place_note(s->store, m->to, job.topic);
    rc = msg_mongo_indexes(&at, u, err);
  }
  msg_mongo_places_clear(&places);
  msg_message_clear(&job);
  return rc;
}

static int try_move(msg_mongo_session *s, msg_mongo_use *u, move *m, msg_err *err) {
  const int rc = msg_mongo_write_atomically(s, u, WHAT, start_move, m, err);
  return rc == MSG_EXISTS ? msg_mongo_write_atomically(s, u, WHAT, finish_move, m, err) : rc;
}

/* A dead letter that can never move stays where it is, or every sweep would try again. */
static int move_one(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *id, msg_err *err) {
  move m = {.first = *id, .moved = msg_moved_id(id), .copies_steps = true};
  msg_err failure = MSG_ERR_INIT, ignored = MSG_ERR_INIT;
  int rc = choose_place(s, u, &m, &failure);
  if (rc == MSG_OK)
    rc = try_move(s, u, &m, &failure);
  if (rc == MSG_AUTH && !m.copies_steps)
    rc = try_move(s, u, &m, &failure);
  if (rc == MSG_OK && m.doc) {
    msg_mongo_forget_met(s, id, 1);
    (void)move_records(u, s->queue->runs, &m, &ignored); /* A run never fails a write of its job. */
  }
  bson_destroy(m.doc);
  if (rc == MSG_INVALID || rc == MSG_AUTH ||
      (rc != MSG_OK && msg_mongo_is_document_error(&failure))) {
    msg_auto_bson *filter = if_moving(id), *change = MSG_BSON({"$unset": {"sq.moving": 1}});
    return msg_mongo_update(u, s->names.messages, WHAT, filter, change, NULL, err);
  }
  if (rc != MSG_OK && err)
    *err = failure;
  return rc;
}

static int move_within(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *id, msg_err *err) {
  move m = {*id, msg_moved_id(id), s->place, .copies_steps = true};
  int rc = start_move(s, u, &m, err);
  if (rc == MSG_OK)
    rc = move_records(u, s->queue->runs, &m, err);
  bson_destroy(m.doc);
  msg_mongo_forget_met(s, id, 1);
  if (rc != MSG_OK && rc != MSG_UNAVAILABLE && !u->attempt.again) {
    msg_mongo_java_claims_defer_move(s, id);
    u->attempt.again = true;
  }
  return rc;
}

static int move_each(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *ids, size_t n,
                     bool joins, msg_err *err) {
  if (n == 0)
    return MSG_OK;
  msg_mongo_ids moving = {0};
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids, n)}, "sq.moving": true});
  int rc = msg_mongo_find_ids(u, s->names.messages, WHAT, filter, &moving, err);
  for (size_t i = 0; rc == MSG_OK && i < moving.n; i++)
    rc = (joins ? move_within : move_one)(s, u, &moving.at[i], err);
  msg_mongo_ids_clear(&moving);
  return rc;
}

int msg_mongo_dead_letters_move(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *ids,
                                size_t n, msg_err *err) {
  return move_each(s, u, ids, n, false, err);
}

int msg_mongo_dead_letters_move_within(msg_mongo_session *s, msg_mongo_use *u,
                                       const msg_mongo_ids *ids, msg_err *err) {
  const bool can_join = u->attempt.session && s->place->kind != MSG_MONGO_LANES;
  return can_join ? move_each(s, u, ids->at, ids->n, true, err) : MSG_OK;
}
