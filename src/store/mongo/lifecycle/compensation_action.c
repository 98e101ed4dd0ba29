#include "store/mongo/lifecycle/compensation_action.h"

#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/query.h"
#include "store/mongo/format/run_document.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/transaction.h"

#define WHAT "undo"

struct running {
  const msg_mongo_action *action;
  msg_mongo_places places; /* These are all collections of the queue. */
  const msg_unit *unit;
  msg_mongo_ids stored; /* This is the result of find_sends. */
};

static bson_t *filter_of(const char *field, const msg_mongo_ids *ids) {
  return MSG_BSON({Name(field): {"$in": ObjectIds(ids->at, ids->n)}});
}

static int find_ids(msg_mongo_use *u, const struct running *r, const bson_t *filter,
                    msg_mongo_ids *out, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < r->places.n; i++)
    rc = msg_mongo_find_ids(u, r->places.at[i]->at.messages, WHAT, filter, out, err);
  return rc;
}

/* A NULL `change` deletes the messages. */
static int update(msg_mongo_use *u, const struct running *r, const bson_t *filter,
                  const bson_t *change, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < r->places.n; i++)
    rc = msg_mongo_update(u, r->places.at[i]->at.messages, WHAT, filter, change, NULL, err);
  return rc;
}

static bson_t *own_sends(const msg_mongo_action *a) {
  msg_auto_bson *span = MSG_BSON({"$gte": Long(a->sends.from_ms), "$lte": Long(a->sends.to_ms)});
  return MSG_BSON({"_id": {"$in": ObjectIds(a->ids.at, a->ids.n)},
                   "$or": [{"sq.clock": Doc(span)},
                           {"sq.clock": null, "sq.sent": Doc(span)},
                           {"sq.sent": null, "timestamp": Doc(span)}]});
}

/* The keys go first, because a key without its message would swallow the next send. */
static int remove_sends(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct running *r = arg;
  msg_mongo_ids found = {0};
  bson_t *untaken = MSG_BSON({
    ...Take(own_sends(r->action)), "processed_by": {"$in": [null, [], ["~delayed"], ["~fifo"]]},
    /* A broadcast that has made jobs stays, because workers may have handled them. */
    "sq.fanout": {"$ne": true}, "sq.subscribers": null});
  int rc = find_ids(u, r, untaken, &found, err);
  bson_t *keys = filter_of("msg", &found);
  if (rc != MSG_OK || found.n == 0 ||
      (rc = msg_mongo_update(u, s->names.keys, WHAT, keys, NULL, NULL, err)) != MSG_OK)
    goto done;
  rc = update(u, r, untaken, NULL, err);
done:
  bson_destroy(keys);
  bson_destroy(untaken);
  msg_mongo_ids_clear(&found);
  return rc;
}

static int repair_groups(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  (void)arg, (void)err;
  if (msg_mongo_is_grouped(s))
    msg_mongo_groups_repair(s, u, NULL); /* If this fails, the sweep repairs them. */
  return MSG_OK;
}

static int find_sends(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct running *r = arg;
  (void)s;
  bson_t *filter = own_sends(r->action);
  r->stored.n = 0;
  int rc = find_ids(u, r, filter, &r->stored, err);
  bson_destroy(filter);
  return rc;
}

/* A repeated send keeps the first message, because another process may already rely on that job.
 * The transaction only reads. Its commit waits until a majority has what it has read. */
static int confirm_sends(msg_mongo_session *s, msg_mongo_use *u, struct running *r, msg_err *err) {
  int rc = msg_mongo_transact(s, u, "send", find_sends, r, err);
  for (size_t i = 0; rc == MSG_OK && i < r->unit->put_count; i++)
    if (msg_mongo_ids_have(&r->stored, &r->unit->puts[i].message->id))
      r->unit->puts[i].repeated = true;
  msg_mongo_ids_clear(&r->stored);
  return rc;
}

/* Only the jobs that are about to be revived lose their run, because a sweep may have recorded the
 * end of another's claim. The runs go first, so that an interrupted undo finds its jobs again. */
static int remove_runs(msg_mongo_session *s, msg_mongo_use *u, const struct running *r,
                       const bson_t *ended, msg_err *err) {
  msg_mongo_ids ids = {0};
  bson_t keys = BSON_INITIALIZER;
  int rc = find_ids(u, r, ended, &ids, err);
  for (size_t i = 0; i < ids.n; i++) {
    char index[24];
    bson_snprintf(index, sizeof index, "%zu", i);
    msg_mongo_append_run_id(&keys, index, &ids.at[i], r->action->claim.token);
  }
  bson_t *runs = MSG_BSON({"_id": {"$in": [...Doc(&keys)]}});
  /* A user who may not remove runs must still get the jobs back. */
  if (rc == MSG_OK && ids.n > 0 &&
      msg_mongo_update(u, s->queue->runs, WHAT, runs, NULL, NULL, err) == MSG_UNAVAILABLE)
    rc = MSG_UNAVAILABLE;
  bson_destroy(runs);
  bson_destroy(&keys);
  msg_mongo_ids_clear(&ids);
  return rc;
}

static bson_t *ended_jobs(const msg_mongo_action *a) {
  return MSG_BSON({"_id": Take(msg_mongo_ids_or_moved(a->ids.at, a->ids.n))});
}

static int revive_jobs(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct running *r = arg;
  bson_t *ended = ended_jobs(r->action), *change = msg_mongo_change_revive();
  MSG_BSON_APPEND(ended, {"sq.mark": Text(r->action->claim.token),
                          "sq.state": {"$in": ["done", "dead"]}});
  int rc = r->action->claim.has_runs ? remove_runs(s, u, r, ended, err) : MSG_OK;
  bson_t *from_apart = MSG_BSON([...Doc(change), Take(msg_mongo_leave_apart_stage())]);
  for (size_t i = 0; rc == MSG_OK && i < r->places.n; i++) {
    const msg_mongo_place *p = r->places.at[i];
    rc = msg_mongo_update(u, p->at.messages, WHAT, ended,
                          p->kind == MSG_MONGO_APART ? from_apart : change, NULL, err);
  }
  bson_destroy(from_apart);
  bson_destroy(change);
  bson_destroy(ended);
  return rc;
}

/* A group's head is revived as a follower, and the group may have got another head meanwhile. */
static int reorder_groups(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct running *r = arg;
  bson_t *revived = ended_jobs(r->action);
  msg_mongo_groups groups = {0};
  BSON_APPEND_UTF8(revived, "sq.state", "blocked");
  int rc = msg_mongo_groups_find(s, u, revived, &groups, err);
  if (rc == MSG_OK)
    rc = msg_mongo_groups_reorder(s, u, &groups, err);
  msg_mongo_groups_clear(&groups);
  bson_destroy(revived);
  return rc;
}

static int release_claims(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct running *r = arg;
  (void)s;
  bson_t *claimed = filter_of("_id", &r->action->ids), *change = msg_mongo_change_unclaim("claim");
  BCON_APPEND(claimed, "sq.state", "claimed", "sq.token", BCON_UTF8(r->action->claim.token));
  int rc = update(u, r, claimed, change, err);
  bson_destroy(change);
  bson_destroy(claimed);
  return rc;
}

static int run(msg_mongo_session *s, msg_mongo_use *u, struct running *r, msg_err *err) {
  int rc = MSG_OK;
  switch (r->action->kind) {
  case MSG_MONGO_REMOVE_SENDS:
    /* A waiting job would start if its members were removed before it. */
    rc = r->action->sends.waits ? msg_mongo_write_atomically(s, u, WHAT, remove_sends, r, err)
                                : msg_mongo_alone(s, u, remove_sends, r, err);
    return rc != MSG_OK ? rc : msg_mongo_places_each(s, u, &r->places, repair_groups, r, err);
  case MSG_MONGO_CONFIRM_SENDS: return confirm_sends(s, u, r, err);
  case MSG_MONGO_REVIVE_JOBS: return msg_mongo_alone(s, u, revive_jobs, r, err);
  case MSG_MONGO_REORDER_GROUPS:
    return msg_mongo_places_each(s, u, &r->places, reorder_groups, r, err);
  case MSG_MONGO_RELEASE_CLAIMS: return msg_mongo_alone(s, u, release_claims, r, err);
  case MSG_MONGO_END_SESSION:
    rc = msg_mongo_sessions_end(u, r->action->lsids, err);
    return rc == MSG_UNAVAILABLE ? rc : MSG_OK; /* After a refusal, another attempt is useless. */
  }
  return rc;
}

int msg_mongo_actions_run(msg_mongo_session *s, const msg_mongo_action *actions, size_t n,
                          const msg_unit *unit, msg_err *err) {
  struct running r = {.unit = unit};
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, WHAT, &u, err);
  if (rc != MSG_OK)
    return rc;
  u.compensates = true;
  if (actions->kind != MSG_MONGO_END_SESSION)
    rc = msg_mongo_places_all(s, &u, &r.places, err);
  for (r.action = actions; rc == MSG_OK && r.action < actions + n; r.action++)
    rc = run(s, &u, &r, err);
  msg_mongo_places_clear(&r.places);
  msg_mongo_give(&u);
  return rc;
}
