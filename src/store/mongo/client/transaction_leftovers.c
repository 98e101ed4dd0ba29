#include "store/mongo/client/transaction_leftovers.h"

#include "base/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"

#define LOOK_MS   1000    /* a stop waits for it */
#define PAUSE_US  200000  /* between two writes of a transaction; */
#define SILENT_US 3000000 /* no client that lives pauses for so long */

/* On an overloaded server every call is slow, and the checks of all processes would slow it
 * further. So the interval between two checks doubles for as long as they follow each other
 * closely. */
#define INTERVAL_MIN_MS 150
#define INTERVAL_MAX_MS 2400

int msg_mongo_sessions_end(msg_mongo_use *u, const bson_t *lsids, msg_err *err) {
  bson_t *command = BCON_NEW("killSessions", BCON_ARRAY(lsids));
  bson_error_t error;
  bson_t reply;
  int rc = MSG_OK;
  if (!mongoc_client_command_with_opts(u->client, "admin", command, NULL, NULL, &reply, &error))
    rc = msg_mongo_fail(u->store, "undo", &error, &reply, err);
  bson_destroy(&reply);
  bson_destroy(command);
  return rc;
}

/* Of this user's, which needs no right: transactions of ours that are silent for long, or whose
 * connection is gone. A row {lsids: [{id}]}, if any is idle. Without localOps, mongos would ask the
 * shards, which needs the privilege inprog. */
static bson_t *question(void) {
  bson_t *idle = BCON_NEW(
      "$and", "[", "{", "$eq", "[", BCON_UTF8("$type"), BCON_UTF8("idleSession"), "]", "}", "{",
      "$gte", "[", BCON_UTF8("$transaction.timeInactiveMicros"), BCON_INT64(PAUSE_US), "]", "}",
      "{", "$regexMatch", "{", "input", "{", "$ifNull", "[", BCON_UTF8("$appName"), BCON_UTF8(""),
      "]", "}", "regex", BCON_UTF8(MSG_MONGO_APPNAME "$"), "}", "}", "]");
  bson_t *left =
      BCON_NEW("$or", "[", "{", "$gte", "[", BCON_UTF8("$$this.us"), BCON_INT64(SILENT_US), "]",
               "}", "{", "$not", "[", "{", "$in", "[", BCON_UTF8("$$this.connection"),
               BCON_UTF8("$connections"), "]", "}", "]", "}", "]");
  bson_t *command = BCON_NEW(
      "aggregate", BCON_INT32(1), "cursor", "{", "}", "pipeline", "[", "{", "$currentOp", "{",
      "allUsers", BCON_BOOL(false), "localOps", BCON_BOOL(true), "idleConnections", BCON_BOOL(true),
      "idleSessions", BCON_BOOL(true), "}", "}", "{", "$group", "{", "_id", BCON_NULL,
      "connections", "{", "$addToSet", "{", "$cond", "[", "{", "$eq", "[", BCON_UTF8("$type"),
      BCON_UTF8("idleSession"), "]", "}", BCON_NULL, BCON_UTF8("$connectionId"), "]", "}", "}",
      "idle", "{", "$push", "{", "$cond", "[", BCON_DOCUMENT(idle), "{", "id",
      BCON_UTF8("$lsid.id"), "connection", BCON_UTF8("$connectionId"), "us",
      BCON_UTF8("$transaction.timeInactiveMicros"), "}", BCON_UTF8("$$REMOVE"), "]", "}", "}", "}",
      "}", "{", "$project", "{", "lsids", "{", "$map", "{", "input", "{", "$filter", "{", "input",
      BCON_UTF8("$idle"), "cond", BCON_DOCUMENT(left), "}", "}", "in", "{", "id",
      BCON_UTF8("$$this.id"), "}", "}", "}", "}", "}", "]");
  bson_destroy(left);
  bson_destroy(idle);
  return command;
}

/* What fails is tried again by the next look. The pool for operations may be taken by those who
 * wait. */
void msg_mongo_leftovers_end(msg_mongo_store *store) {
  msg_mongo_use u;
  bson_t *command = question(), reply, lsids;
  bson_iter_t it, found;
  uint32_t len;
  const uint8_t *data;
  if (msg_mongo_take_cursor(store, "undo", &u, NULL) == MSG_OK) {
    msg_mongo_set_timeout(&u, LOOK_MS);
    bool ok = mongoc_client_command_simple(u.client, "admin", command, NULL, &reply, NULL);
    if (ok && bson_iter_init(&it, &reply) &&
        bson_iter_find_descendant(&it, "cursor.firstBatch.0.lsids", &found) &&
        BSON_ITER_HOLDS_ARRAY(&found)) {
      bson_iter_array(&found, &len, &data);
      if (bson_init_static(&lsids, data, len) && !bson_empty(&lsids))
        msg_mongo_sessions_end(&u, &lsids, NULL);
    }
    bson_destroy(&reply);
  }
  msg_mongo_give(&u);
  bson_destroy(command);
}

bool msg_mongo_leftovers_try_locked(msg_mongo_store *store, int64_t *next_ms) {
  struct msg_mongo_orphan_check *last = &store->orphan_check;
  int64_t now_ms = msg_clock_mono_ms(), allowed_ms = last->at_ms + last->interval_ms;
  bool any = false;
  store->minded_ms = 0;
  for (msg_mongo_use *u = store->uses; u; u = u->next) {
    if (u->look_ms < allowed_ms)
      u->look_ms = allowed_ms;
    if (u->look_ms <= now_ms) {
      any = true;
      u->look_ms = now_ms + (now_ms - u->since_ms);
    }
    if (!store->minded_ms || u->look_ms < store->minded_ms)
      store->minded_ms = u->look_ms;
  }
  if (store->minded_ms && store->minded_ms < *next_ms)
    *next_ms = store->minded_ms;
  if (!any || store->worker.stop)
    return false;
  if (now_ms > allowed_ms + INTERVAL_MAX_MS)
    last->interval_ms = INTERVAL_MIN_MS;
  else if (last->interval_ms < INTERVAL_MAX_MS)
    last->interval_ms *= 2;
  last->at_ms = now_ms;
  msg_mutex_unlock(store->mtx);
  msg_mongo_leftovers_end(store);
  msg_mutex_lock(store->mtx);
  return true;
}
