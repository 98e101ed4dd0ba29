#include "store/mongo/catalog/lease_migration.h"

#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"

#define WHAT "migrate batch leases"

typedef struct migration {
  msg_mongo_use *u;
  const char *leases; /* This is the name of the collection. */
} migration;

/* Each write is confirmed before the next one is sent. The lease's document goes last, because it
 * is the only proof of the acknowledgement. */
static int migrate_lease(void *arg, const bson_t *lease, msg_err *err) {
  const migration *m = arg;
  const char *token = msg_mongo_get_text(lease, "_id"), *messages = msg_mongo_get_text(lease, "in");
  bson_iter_t it;
  if (!token || !messages || !bson_iter_init_find(&it, lease, "ids") || !BSON_ITER_HOLDS_ARRAY(&it))
    return MSG_OK; /* The collection also has advisory locks, which nothing reads. */

  /* The ids only let an index find the jobs. Another claim may have won some of them. */
  msg_auto_bson *ids = BCON_NEW("$in", BCON_ITER(&it));
  msg_auto_bson *held = MSG_BSON({"_id": Doc(ids), "sq.token": Text(token), "sq.lease": true});
  /* An operator who has emptied processed_by wants that job to run again. */
  msg_auto_bson *acknowledged =
      MSG_BSON({...Doc(held), "sq.state": "claimed", "processed_by.0": {"$exists": true}});
  msg_auto_bson *remove_flag = MSG_BSON({"$unset": {"sq.lease": 1}});
  msg_auto_bson *document = MSG_BSON({"_id": Text(token)});
  int rc;
  if (msg_mongo_get_int(lease, "done", 0) &&
      (rc = msg_mongo_update(m->u, messages, WHAT, acknowledged, NULL, NULL, err)) != MSG_OK)
    return rc;
  if ((rc = msg_mongo_update(m->u, messages, WHAT, held, remove_flag, NULL, err)) != MSG_OK)
    return rc;
  return msg_mongo_update(m->u, m->leases, WHAT, document, NULL, NULL, err);
}

static int refuse_if_any(msg_mongo_session *at, msg_mongo_use *u, void *filter, msg_err *err) {
  bool any;
  const int rc = msg_mongo_any(u, at->names.messages, WHAT, filter, NULL, &any, err);
  return any ? MSG_AUTH : rc;
}

/* A user who has rights only on single collections may go on if no job depends on a lease. */
static int check_no_leased_jobs(const msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  /* The condition on sq.until selects the index sq_due, which leaves out the ready jobs. */
  msg_auto_bson *leased =
      MSG_BSON({"sq.until": {"$gt": Date(0)}, "sq.state": "claimed", "sq.lease": true});
  const int rc = msg_mongo_wherever(s, u, leased, refuse_if_any, leased, err);
  if (rc != MSG_AUTH)
    return rc;
  return msg_err_set(err, MSG_AUTH,
                     WHAT ": version 0.1.0 may have left finished jobs in the queue: grant this "
                          "user find and remove on the collection '%s', and the rights to change "
                          "all messages (MongoDB at %s)",
                     s->names.leases, s->store->hosts);
}

int msg_mongo_migrate_leases(const msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  if (s->read_only || s->queue->leases_migrated)
    return MSG_OK;
  msg_auto_bson *all = bson_new();
  msg_err cause = MSG_ERR_INIT;
  int rc = msg_mongo_each(u, s->names.leases, WHAT, all, NULL, migrate_lease,
                          &(migration){u, s->names.leases}, &cause);
  if (rc == MSG_AUTH && cause.domain == MSG_DOMAIN_SERVER) /* A failed login has another domain. */
    rc = check_no_leased_jobs(s, u, err);
  else if (rc != MSG_OK && err)
    *err = cause;
  if (rc == MSG_OK)
    s->queue->leases_migrated = true;
  return rc;
}

typedef struct lease_check {
  msg_mongo_row_fn row;
  void *arg;
  bool may_have_leases;
} lease_check;

static int note_row(void *arg, const bson_t *doc, msg_err *err) {
  lease_check *check = arg;
  const int rc = bson_has_field(doc, "sq_leases") ? MSG_NOTFOUND : check->row(check->arg, doc, err);
  check->may_have_leases = rc != MSG_OK; /* The count comes last, so a query that ends misses it. */
  return rc;
}

int msg_mongo_each_with_lease_check(const msg_mongo_session *s, msg_mongo_use *u,
                                    const char *collection, const char *what,
                                    const bson_t *pipeline, msg_mongo_row_fn row, void *arg,
                                    msg_err *err) {
  if (s->read_only || s->queue->leases_migrated)
    return msg_mongo_each(u, collection, what, pipeline, NULL, row, arg, err);
  msg_auto_bson *both = MSG_BSON([
    ...Doc(pipeline),
    {"$unionWith": {"coll": Name(s->names.leases),
                    "pipeline": [{"$match": {"ids": {"$exists": true}}},
                                 {"$count": "sq_leases"}]}}]);
  lease_check check = {row, arg, false};
  msg_err cause = MSG_ERR_INIT;
  const int rc = msg_mongo_each(u, collection, what, both, NULL, note_row, &check, &cause);
  if (msg_mongo_lacks_right(rc, &cause)) /* The user may have rights only on single collections. */
    return msg_mongo_each(u, collection, what, pipeline, NULL, row, arg, err);
  if (rc == MSG_OK && !check.may_have_leases)
    s->queue->leases_migrated = true;
  if (rc != MSG_OK && err)
    *err = cause;
  return rc;
}
