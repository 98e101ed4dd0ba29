#include "store/mongo/producer/check.h"

#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/compensation.h"
#include "store/mongo/producer/put_combine.h"

#define IDS_PER_QUERY 10000

static int find_existing(const msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_route *route,
                         bool only_given, msg_mongo_ids *out, msg_err *err) {
  msg_mongo_session at = msg_mongo_session_at(s, route->place);
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < route->n;) {
    msg_mongo_ids ids = {0};
    for (; rc == MSG_OK && i < route->n && ids.n < IDS_PER_QUERY; i++) {
      const msg_message *m = route->items[i]->message;
      if ((!only_given || (m->id_given && !route->items[i]->reuses_id)) &&
          msg_mongo_ids_add(&ids, &m->id) != MSG_OK)
        rc = msg_err_nomem(err);
    }
    if (rc == MSG_OK && ids.n > 0) {
      msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids.at, ids.n)}});
      rc = msg_mongo_find_ids(u, at.names.messages, "commit", filter, out, err);
    }
    msg_mongo_ids_clear(&ids);
  }
  return rc;
}

int msg_mongo_skip_existing(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_routes *routes,
                            msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < routes->n; i++) {
    msg_mongo_route *route = &routes->at[i];
    msg_mongo_ids existing = {0};
    size_t kept = 0;
    rc = find_existing(s, u, route, false, &existing, err);
    for (size_t k = 0; k < route->n; k++)
      if (!msg_mongo_ids_have(&existing, &route->items[k]->message->id))
        route->items[kept++] = route->items[k];
    route->n = kept;
    msg_mongo_ids_clear(&existing);
  }
  return rc;
}

/* A query, unlike a ping, needs our rights and is retried by the driver on a stale connection. A
 * commit that goes on to check a claim finds out by that whether the server answers. */
static int probe(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit, msg_err *err) {
  bool found, checks_claim = unit->step_count > 0 ||
                             (unit->settle_count > 0 && unit->settles->how.verb != MSG_SETTLE_FREE);
  if (unit->skips_probe || (checks_claim && s->queue->reads_receipts))
    return MSG_OK;
  bson_t *filter = BCON_NEW("_id", "outbox");
  int rc = msg_mongo_any(u, s->names.keys, unit->put_count || checks_claim ? "commit" : "probe",
                         filter, NULL, &found, err);
  s->queue->reads_receipts = rc == MSG_OK;
  bson_destroy(filter);
  return rc;
}

/* Preparing a collection can refuse only a group, or a topic that needs a collection of its own. */
static bool may_be_refused(const msg_mongo_routes *routes, const msg_unit *unit) {
  for (size_t i = 0; i < routes->n; i++)
    if (routes->at[i].place->kind == MSG_MONGO_TOPIC)
      return true;
  for (size_t i = 0; i < unit->put_count; i++)
    if (unit->puts[i].message->group)
      return true;
  return false;
}

int msg_mongo_check(msg_session *base, const msg_unit *unit, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_routes routes = {0};
  msg_mongo_ids taken = {0};
  msg_mongo_use u = {};
  int rc = msg_mongo_compensate_before(s, unit, err);
  if (rc == MSG_OK)
    rc = msg_mongo_routes_of(s, unit->puts, unit->put_count, &routes, err);
  if (rc != MSG_OK || (unit->skips_probe && !may_be_refused(&routes, unit)) ||
      (rc = msg_mongo_take_bounded(s, "commit", &u, err)) != MSG_OK)
    goto done;
  /* A commit has the write lock, so its only progress is to prepare new collections. */
  u.timeout.is_fixed = true;
  rc = probe(s, &u, unit, err);
  u.timeout.is_fixed = false;
  if (rc == MSG_OK)
    rc = msg_mongo_routes_ready(s, &u, &routes, err);
  u.timeout.is_fixed = true;
  for (size_t i = 0; rc == MSG_OK && i < routes.n; i++)
    rc = find_existing(s, &u, &routes.at[i], true, &taken, err);
  if (rc == MSG_OK && taken.n > 0)
    rc = msg_mongo_taken(&taken.at[0], err);
done:
  msg_mongo_ids_clear(&taken);
  msg_mongo_routes_clear(&routes);
  msg_mongo_give(&u);
  return rc;
}
