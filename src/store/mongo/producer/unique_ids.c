#include "store/mongo/producer/unique_ids.h"

#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"
#include "store/mongo/producer/put_combine.h"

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

static int refuse_existing(void *arg, const bson_t *doc, msg_err *err) {
  msg_oid id;
  (void)arg;
  return msg_mongo_get_oid(doc, "_id", &id) ? msg_mongo_taken(&id, err) : MSG_OK;
}

int msg_mongo_reserve_ids(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_route *route,
                          msg_err *err) {
  msg_mongo_ids ids = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < route->n; i++) {
    const msg_put *item = route->items[i];
    if (!item->existed && msg_mongo_needs_reservation(s->store, item->message) &&
        msg_mongo_ids_add(&ids, &item->message->id) != MSG_OK)
      rc = msg_err_nomem(err);
  }
  if (rc == MSG_OK && ids.n > 0)
    rc = write_reservations(s, u, &ids, err);
  if (rc == MSG_OK && ids.n > 0) {
    msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids.at, ids.n)}});
    msg_auto_bson *opts = MSG_BSON({"projection": {"_id": 1}, "limit": Long(1)});
    rc = msg_mongo_each(u, route->place->at.messages, "send", filter, opts, refuse_existing, NULL,
                        err);
  }
  msg_mongo_ids_clear(&ids);
  return rc;
}
