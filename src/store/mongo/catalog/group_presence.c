#include "store/mongo/catalog/group_presence.h"

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"

void msg_mongo_note_grouped(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  s->place->grouped = true;
  msg_mutex_unlock(s->store->mtx);
}

bool msg_mongo_is_grouped(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  bool is = s->place->grouped;
  msg_mutex_unlock(s->store->mtx);
  return is;
}

/* Takes the filter over. */
static int look_for(msg_mongo_session *s, msg_mongo_use *u, bson_t *filter, const char *index,
                    msg_err *err) {
  bool any = false;
  int rc = MSG_OK;
  if (!msg_mongo_is_grouped(s))
    rc = msg_mongo_any(u, s->names.messages, "look at groups", filter, index, &any, err);
  bson_destroy(filter);
  if (any)
    msg_mongo_note_grouped(s);
  return rc;
}

int msg_mongo_look_grouped(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  return look_for(s, u, MSG_BSON({"sq.head": true}), "sq_head", err);
}

int msg_mongo_look_followers(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  bson_t *waits = MSG_BSON({"sq.group": {"$exists": true}, "sq.state": "blocked"});
  int rc = look_for(s, u, waits, "sq_group", err);
  return rc == MSG_BACKEND ? MSG_OK : rc; /* the index is still being built */
}
