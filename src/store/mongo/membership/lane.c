#include "store/mongo/membership/lane.h"

#include <stdio.h>
#include <string.h>

#include "store/mongo/catalog/indexes.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/work.h"
#include "store/mongo/format/query.h"
#include "store/mongo/membership/presence_people.h"
#include "store/mongo/membership/status_answers.h"
#include "store/mongo/membership/tend.h"

/* An emptied lane bears it for a moment; whoever finds one finishes the job. */
#define ASIDE "~dropped"

/* ---- making ---- */

#define KEEPER       "~keeper"
#define KEEPER_STEPS 4          /* its life, in renewals */
static const msg_oid KEEPER_ID; /* no message has the id of zeroes */

/* It looks like a message that is settled, so no verb and no Java node takes or shows it. Its end
 * moves in steps, so that mostly nothing is written. */
static int put_keeper(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const int64_t step = msg_mongo_now_ms(s->store) / MSG_MONGO_RENEW_MS;
  msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&KEEPER_ID)});
  msg_auto_bson *change = MSG_BSON({"$set": {
    "recipients": [Name(KEEPER)], "processed_by": [Name(KEEPER)], "sq": {"state": "done"},
    "delete_at": Date((step + KEEPER_STEPS) * MSG_MONGO_RENEW_MS)}});
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, "make lane");
  (void)arg;
  bulk.primary_only = true;
  msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
  const int rc = msg_mongo_bulk_finish(&bulk, err);
  return rc == MSG_EXISTS ? MSG_OK : rc;
}

void msg_mongo_append_no_keeper(bson_t *filter) {
  MSG_BSON_APPEND(filter, {"_id": {"$nin": [ObjectId(&KEEPER_ID)]}});
}

/* Indexes first: those of an empty collection are made at once. Nobody sweeps on multi. */
int msg_mongo_lane_make(msg_mongo_session *s, msg_mongo_use *u, const char *node, msg_err *err) {
  if (!s->queue->layout->lanes)
    return MSG_OK;
  msg_mongo_place *p = msg_mongo_place_lane(s, node);
  if (!p)
    return msg_err_nomem(err);
  msg_mongo_session at = msg_mongo_session_at(s, p);
  msg_mongo_forget_indexes(&at); /* another process may have dropped it */
  int rc = msg_mongo_indexes(&at, u, err);
  if (rc == MSG_BACKEND && strchr(node, '$'))
    return msg_err_set(err, MSG_INVALID,
                       "sender id '%s': in layout '%s' it names a collection, which cannot contain "
                       "'$': choose another name",
                       msg_show(node).s, s->queue->layout->name);
  return rc == MSG_OK && !s->queue->layout->topics ? msg_mongo_alone(&at, u, put_keeper, NULL, err)
                                                   : rc;
}

/* Its owner may close meanwhile, and drop it just before it is made again. */
static int keep(msg_mongo_session *s, msg_mongo_use *u, const msg_participant *p, msg_err *err) {
  if (!msg_mongo_own_has(s->store, s->queue, p->node))
    return MSG_OK;
  int rc = msg_mongo_lane_make(s, u, p->node, err);
  if (msg_mongo_own_has(s->store, s->queue, p->node))
    return rc;
  return msg_mongo_lane_leave(s, u, p->node, p->automatic, err);
}

int msg_mongo_lanes_keep(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  msg_mongo_own *own;
  size_t n;
  int rc = msg_mongo_own_list(s->store, s->queue, &own, &n, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = keep(s, u, &own[i].row, err);
  msg_mongo_own_free(own, n);
  return rc;
}

/* ---- dropping ---- */

enum { NOT_FOUND = 26, EXISTS = 48, INDEX_BUILD = 12587 };

static int drop(msg_mongo_session *s, msg_mongo_use *u, const char *collection, msg_err *err) {
  msg_auto_bson *command = MSG_BSON({"drop": Name(collection)});
  msg_err own = MSG_ERR_INIT;
  const int rc = msg_mongo_write_command(u, s->store->db, "drop lane", command, NULL, &own);
  if (rc == MSG_OK || own.native == NOT_FOUND)
    return MSG_OK;
  return msg_err_copy(err, rc, &own);
}

/* MSG_NOTFOUND: it was not there. MSG_BUSY: somebody is just making its indexes, to send; or
 * another one stands aside, which is to be finished first. */
static int rename_lane(msg_mongo_session *s, msg_mongo_use *u, const char *from, const char *to,
                       msg_err *err) {
  char *old_name = bson_strdup_printf("%s.%s", s->store->db, from);
  char *new_name = bson_strdup_printf("%s.%s", s->store->db, to);
  msg_auto_bson *command = MSG_BSON({"renameCollection": Name(old_name), "to": Name(new_name)});
  bson_free(old_name);
  bson_free(new_name);
  msg_err own = MSG_ERR_INIT;
  const int rc = msg_mongo_write_command(u, "admin", "drop lane", command, NULL, &own);
  if (own.native == NOT_FOUND)
    return MSG_NOTFOUND;
  if (own.native == EXISTS || own.native == INDEX_BUILD)
    return MSG_BUSY;
  if (rc != MSG_OK && err)
    *err = own;
  return rc;
}

/* What Java nodes or ours still want of it. */
static bson_t *still_wanted(const msg_mongo_session *s) {
  bson_t *filter = MSG_BSON({"$or": [{"processed_by": {"$in": [null, []]}},
                                     {"sq.state": {"$exists": true, "$ne": "done"}}]});
  msg_mongo_append_no_registry(filter);
  msg_mongo_append_alive(filter, msg_mongo_now_ms(s->store));
  return filter;
}

struct restoring {
  msg_mongo_session *s;
  msg_mongo_use *u;
  const char *lane;
  size_t n;
};

/* One that came in the last moment goes back; twice is once. */
static int restore(void *arg, const bson_t *doc, msg_err *err) {
  struct restoring *w = arg;
  const int rc = msg_mongo_insert(w->u, w->lane, "drop lane", &doc, 1, NULL, err);
  w->n++;
  return rc == MSG_EXISTS ? MSG_OK : rc;
}

static int restore_all(msg_mongo_session *s, msg_mongo_use *u, const char *aside, const char *lane,
                       size_t *n, msg_err *err) {
  struct restoring w = {s, u, lane, 0};
  msg_auto_bson *filter = still_wanted(s);
  int rc = msg_mongo_each(u, aside, "drop lane", filter, NULL, restore, &w, err);
  *n = w.n;
  return rc;
}

/* Is something in it? Looked at first: mostly there is an answer without a rename. */
static int is_wanted(msg_mongo_session *s, msg_mongo_use *u, const char *lane, bool *out,
                     msg_err *err) {
  msg_auto_bson *filter = still_wanted(s);
  return msg_mongo_any(u, lane, "drop lane", filter, NULL, out, err);
}

static int owner_lives(msg_mongo_session *s, msg_mongo_use *u, const char *lane, bool *out,
                       msg_err *err) {
  msg_mongo_people people;
  int rc = msg_mongo_people_load(s, u, &people, err);
  *out = rc == MSG_OK && msg_mongo_people_own_lane(s, &people, lane);
  msg_mongo_people_clear(&people);
  return rc;
}

/* Where the name of the lane ends; NULL: it is none that stands aside. */
static const char *end_of_home(const char *collection) {
  const char *end = strstr(collection, ASIDE);
  size_t more = end ? strlen(end + strlen(ASIDE)) : 0;
  return more == 0 || more == MSG_OID_HEX ? end : NULL;
}

bool msg_mongo_lane_is_aside(const char *collection) {
  return end_of_home(collection) != NULL;
}

bool msg_mongo_lane_is_automatic(const char *lane) {
  const char *last = strrchr(lane, '-');
  return last && strspn(last + 1, "0123456789") > 10;
}

/* The name must be unique for an automatic id, whose lane many processes try to drop at once: a
 * slow one could otherwise drop a newer collection than the one that it found empty. */
static void name_aside(const char *home, char *out, size_t size) {
  char unique[MSG_OID_HEX + 1] = "";
  msg_oid id = msg_oid_new();
  if (msg_mongo_lane_is_automatic(home))
    msg_oid_hex(&id, unique);
  snprintf(out, size, "%s" ASIDE "%s", home, unique);
}

/* There is no dropping of an empty collection alone: it is renamed, so that nobody sends to it any
 * more, looked at once more, and what came in between goes back. So does the lane itself, if its
 * owner came: who announces itself makes its lane after that. */
int msg_mongo_lane_drop_empty(msg_mongo_session *s, msg_mongo_use *u, const char *lane,
                              bool *dropped, msg_err *err) {
  char aside[MSG_MONGO_NAME_MAX + sizeof ASIDE + MSG_OID_HEX], home[MSG_MONGO_NAME_MAX];
  bool wanted = false;
  size_t n = 0;
  const char *left = end_of_home(lane); /* by who died over it */
  snprintf(home, sizeof home, "%.*s", (int)(left ? (size_t)(left - lane) : strlen(lane)), lane);
  if (left)
    snprintf(aside, sizeof aside, "%s", lane);
  else
    name_aside(home, aside, sizeof aside);
  *dropped = false;
  int rc = left ? MSG_OK : is_wanted(s, u, home, &wanted, err);
  if (rc != MSG_OK || wanted)
    return rc;
  int moved = left ? MSG_OK : rename_lane(s, u, home, aside, err);
  if (moved != MSG_OK && moved != MSG_BUSY) {
    *dropped = moved == MSG_NOTFOUND;
    return *dropped ? MSG_OK : moved;
  }
  bool lives;
  rc = owner_lives(s, u, home, &lives, err);
  if (rc == MSG_OK && lives && (rc = rename_lane(s, u, aside, home, err)) != MSG_BUSY)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  if (rc == MSG_BUSY) /* there is a new one */
    rc = MSG_OK;
  if (rc != MSG_OK)
    return rc;
  rc = restore_all(s, u, aside, home, &n, err);
  if (rc == MSG_OK)
    rc = drop(s, u, aside, err);
  *dropped = rc == MSG_OK && moved == MSG_OK && n == 0 && !lives;
  return rc;
}

/* Whoever is just making its indexes sends to it: it stays. */
static int drop_if_at_rest(msg_mongo_session *s, msg_mongo_use *u, const char *lane, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  int rc = drop(s, u, lane, &own);
  if (rc == MSG_OK || own.native == INDEX_BUILD)
    return MSG_OK;
  return msg_err_copy(err, rc, &own);
}

int msg_mongo_lane_leave(msg_mongo_session *s, msg_mongo_use *u, const char *node, bool ours_alone,
                         msg_err *err) {
  msg_mongo_at at;
  bool dropped;
  if (!s->queue->layout->lanes || (s->queue->layout->topics && !ours_alone))
    return MSG_OK; /* other queues' nodes may have that id */
  msg_mongo_at_lane(s->queue->layout, &s->queue->names, node, &at);
  return ours_alone ? drop_if_at_rest(s, u, at.messages, err)
                    : msg_mongo_lane_drop_empty(s, u, at.messages, &dropped, err);
}
