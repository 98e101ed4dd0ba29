#include "store/mongo/consumer/lapsed.h"

#include "model/options.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/run.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"

/* Runs an update, and destroys its two documents. */
static int update(msg_mongo_session *s, msg_mongo_use *u, bson_t *filter, bson_t *change,
                  msg_settle_item *item, msg_err *err) {
  msg_mongo_result result = {0};
  int rc = msg_mongo_update(u, s->names.messages, "extend", filter, change, &result, err);
  item->done = rc == MSG_OK && result.matched > 0;
  bson_destroy(change);
  bson_destroy(filter);
  return rc;
}

static int extend_unswept(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                          const msg_settle *how, const char *mark, msg_settle_item *item,
                          msg_err *err) {
  bson_t *filter = BCON_NEW("_id", BCON_OID((const bson_oid_t *)&item->id), "sq.state", "claimed",
                            item->token ? "sq.token" : "sq.owner",
                            BCON_UTF8(item->token ? item->token : actor->node), "sq.lease", "{",
                            "$ne", BCON_BOOL(true), "}");
  /* A job whose lifetime has ended during its claim counts as cancelled from the lease's end. */
  bson_t now;
  msg_mongo_now_expr(&now, 0);
  BCON_APPEND(filter, "$expr", "{", "$gt", "[", "{", "$ifNull", "[", "$sq.life",
              BCON_DATE_TIME(MSG_TIME_MAX_MS), "]", "}", BCON_DOCUMENT(&now), "]", "}");
  bson_destroy(&now);
  return update(s, u, filter,
                msg_mongo_change_extend(mark, &(msg_settle){.lease_ms = how->lease_ms}), item, err);
}

/* A Java node locks a job before it marks it. */
static int find_java_lock(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *id,
                          msg_mongo_ids *locked, msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  msg_mongo_append_ids(&filter, "_id", "$in", id, 1);
  msg_mongo_append_alive(&filter, msg_mongo_now_ms(s->store));
  int rc =
      msg_mongo_each(u, s->names.locks, "extend", &filter, NULL, msg_mongo_note_id, locked, err);
  bson_destroy(&filter);
  return rc;
}

/* All versions change sq.mark when they end a later claim, and remove sq.attempts in a redrive. */
static int take_back(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                     const msg_settle *how, msg_settle_item *item, msg_err *err) {
  bson_t now;
  msg_mongo_now_expr(&now, 0);
  bson_t *filter = BCON_NEW(
      "_id", BCON_OID((const bson_oid_t *)&item->id),
      item->token ? "sq.lapsed.token" : "sq.lapsed.owner",
      BCON_UTF8(item->token ? item->token : actor->node), "sq.attempts", "{", "$gt", BCON_INT32(0),
      "}", "sq.state", BCON_NULL, "processed_by", "[", "]", "$expr", "{", "$and", "[", "{", "$eq",
      "[", "$sq.mark", "$sq.lapsed.mark", "]", "}", "{", "$lte", "[", "$sq.lapsed.until",
      BCON_DOCUMENT(&now), "]", "}", "{", "$gt", "[", "{", "$ifNull", "[", "$delete_at",
      BCON_DATE_TIME(MSG_TIME_MAX_MS), "]", "}", BCON_DOCUMENT(&now), "]", "}", "]", "}");
  bson_destroy(&now);
  bson_t *change = msg_mongo_change_claim(actor->node, "", how->lease_ms, 0, true);
  BCON_APPEND(change, "2", "{", "$set", "{", "processed_by", "[", "$sq.lapsed.owner", "]",
              "sq.owner", "$sq.lapsed.owner", "sq.token", "$sq.lapsed.token", "sq.since",
              "$sq.lapsed.since", "sq.limit", "$sq.lapsed.limit", "sq.attempts", "{", "$add", "[",
              "$sq.attempts", BCON_INT32(-1), "]", "}", "}", "}");
  return update(s, u, filter, change, item, err);
}

int msg_mongo_lapsed_extend(msg_mongo_session *s, msg_mongo_use *u, const msg_actor *actor,
                            const msg_settle *how, const char *mark, msg_settle_item *item,
                            msg_err *err) {
  /* This comes first, because a sweep between the two updates must not make both miss. */
  int rc = extend_unswept(s, u, actor, how, mark, item, err);
  if (rc != MSG_OK || item->done)
    return rc;
  msg_mongo_ids locked = {0};
  rc = find_java_lock(s, u, &item->id, &locked, err);
  bool is_locked = locked.n > 0;
  msg_mongo_ids_clear(&locked);
  return rc != MSG_OK || is_locked ? rc : take_back(s, u, actor, how, item, err);
}
