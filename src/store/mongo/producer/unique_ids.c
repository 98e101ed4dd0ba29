#include "store/mongo/producer/unique_ids.h"

#include <string.h>

#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"
#include "store/mongo/producer/put_keys.h"

#define RESERVATION_MS 120000 /* This is twice the server's default limit for a transaction. */

bool msg_mongo_needs_reservation(const msg_mongo_store *store, const msg_message *m) {
  return store->sharded && m->id_given;
}

/* Two open transactions do not see each other's messages. Both write the id's reservation, so one
 * has a write conflict, runs again and then finds the message. Nobody reads a reservation. */
static int write_reservations(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids,
                              msg_err *err) {
  int64_t until_ms = msg_mongo_now_ms(s->store) + RESERVATION_MS;
  /* An update that changed nothing would not conflict, hence the counter. */
  msg_auto_bson *change = MSG_BSON({"$set": {"until": Date(until_ms)}, "$inc": {"sends": 1}});
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.keys, "send");
  for (size_t i = 0; i < ids->n; i++) {
    msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&ids->at[i])});
    msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
  }
  int rc = msg_mongo_bulk_finish(&bulk, err);
  u->attempt.again = u->attempt.again || rc == MSG_EXISTS;
  return rc;
}

/* The caller has chosen this item's id, or another send has. */
static bool needs_check(const msg_mongo_use *u, const msg_put *item) {
  if (u->attempt.session)
    return !item->existed && msg_mongo_needs_reservation(u->store, item->message);
  return !item->existed && !item->repeated && (item->message->id_given || item->resumes);
}

typedef struct id_check {
  msg_mongo_session *s;
  msg_mongo_use *u;
  const msg_mongo_route *route;
} id_check;

/* An item that resumes a send may find that send's message. */
static int refuse_existing(void *arg, const bson_t *doc, msg_err *err) {
  const id_check *check = arg;
  const char *key = msg_mongo_get_text(doc, "sq.key");
  msg_oid id;
  if (!msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  for (size_t i = 0; i < check->route->n; i++) {
    const msg_put *item = check->route->items[i];
    if (msg_oid_cmp(&item->id, &id) == 0 && needs_check(check->u, item) &&
        !(item->resumes && key && strcmp(key, item->message->key) == 0))
      return msg_mongo_refuse_id(check->s, check->u, item, err);
  }
  return MSG_OK;
}

int msg_mongo_reserve_ids(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_route *route,
                          msg_err *err) {
  msg_mongo_ids ids = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < route->n; i++)
    if (needs_check(u, route->items[i]) && msg_mongo_ids_add(&ids, &route->items[i]->id) != MSG_OK)
      rc = msg_err_nomem(err);
  if (rc == MSG_OK && ids.n > 0 && u->attempt.session)
    rc = write_reservations(s, u, &ids, err);
  if (rc == MSG_OK && ids.n > 0) {
    msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids.at, ids.n)}});
    msg_auto_bson *opts = MSG_BSON({"projection": {"sq.key": 1}});
    rc = msg_mongo_each(u, route->place->at.messages, "send", filter, opts, refuse_existing,
                        &(id_check){s, u, route}, err);
  }
  msg_mongo_ids_clear(&ids);
  return rc;
}
