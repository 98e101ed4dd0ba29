#include "store/mongo/catalog/set_catalog.h"

#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/template.h"

#define CATALOG_ID "sets"

int msg_mongo_set_places_add(msg_mongo_session *s, msg_mongo_use *u, const msg_put *items, size_t n,
                             msg_err *err) {
  msg_mongo_places places = {0};
  int rc = MSG_OK;
  /* On the layout multi, a job for one recipient moves to that node's lane when it is due. */
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (msg_message_uses_sets(items[i].message))
      rc = msg_mongo_places_ever(s, items[i].message, &places, err);
  if (rc != MSG_OK || places.n == 0)
    goto done;

  /* An update that changes nothing conflicts with no other transaction. */
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.keys, "send");
  for (size_t i = 0; i < places.n; i++) {
    const char *name = places.at[i]->at.messages;
    msg_auto_bson *filter = MSG_BSON({"_id": Name(CATALOG_ID)});
    msg_auto_bson *change = MSG_BSON({"$addToSet": {"collections": Text(name)}});
    msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
  }
  rc = msg_mongo_bulk_finish(&bulk, err);
  u->attempt.again = u->attempt.again || rc == MSG_EXISTS;
done:
  msg_mongo_places_clear(&places);
  return rc;
}

struct reading {
  msg_mongo_session *s;
  msg_mongo_places *out;
};

/* Nodes of another layout may have listed collections that are not ours. */
static int read_places(void *arg, const bson_t *doc, msg_err *err) {
  const struct reading *r = arg;
  bson_iter_t field, name;
  int rc = MSG_OK;
  if (!bson_iter_init_find(&field, doc, "collections") || !bson_iter_recurse(&field, &name))
    return MSG_OK;
  while (rc == MSG_OK && bson_iter_next(&name) && BSON_ITER_HOLDS_UTF8(&name)) {
    msg_mongo_place *place = msg_mongo_place_named(r->s, bson_iter_utf8(&name, NULL));
    if (place)
      rc = msg_mongo_places_add(r->out, place, err);
  }
  return rc;
}

int msg_mongo_set_places(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_places *out,
                         msg_err *err) {
  if (s->queue->main) /* The lanes of the layout dual have no jobs. */
    return msg_mongo_places_add(out, s->queue->main, err);
  msg_auto_bson *filter = MSG_BSON({"_id": Name(CATALOG_ID)});
  return msg_mongo_each(u, s->names.keys, "look at sets", filter, NULL, read_places,
                        &(struct reading){s, out}, err);
}

int msg_mongo_sets_detect(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  if (s->queue->uses_sets || !s->store->replicated)
    return MSG_OK;
  const unsigned announcements = s->queue->announcements;
  bool found = false;
  msg_auto_bson *filter = MSG_BSON({"_id": Name(CATALOG_ID)});
  int rc = msg_mongo_any(u, s->names.keys, "look at sets", filter, NULL, &found, err);
  if (found)
    s->queue->uses_sets = true;
  s->queue->sets_checked_at = announcements;
  return rc;
}

bool msg_mongo_sets_in_use(msg_mongo_session *s, msg_mongo_use *u) {
  if (s->queue->sets_checked_at != s->queue->announcements)
    (void)msg_mongo_sets_detect(s, u, NULL);
  return s->queue->uses_sets;
}
