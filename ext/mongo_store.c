#include "ext/mongo_store.h"

#ifdef MSG_HAVE_MONGODB

#include <string.h>

#include "base/mem.h"
#include "base/thread.h"
#include "engine/node/cursors.h"
#include "ext/connection/state.h"
#include "store/health.h"
#include "store/local/outbox/table.h"
#include "store/mongo/destination.h"
#include "store/mongo/open.h"

static int stop_first_once, stop_first_rc;

/* The driver is up by then, and so are its exit handlers. */
static void stop_first(void) {
  stop_first_rc = msg_engine_stop_first(NULL);
}

typedef struct store_key {
  char s[MSG_MONGO_KEY_MAX + sizeof "#standard#" + MSG_QUEUE_MAX];
} store_key;

/* A process has one store for each queue and layout, because all nodes of a store get what its
 * cursor thread reports. */
static int identify(const char *target, const msg_settings *settings, store_key *key,
                    msg_err *err) {
  int rc = msg_mongo_identify(target, key->s, err);
  if (rc != MSG_OK)
    return rc;
  char *end = key->s + strlen(key->s);
  sqlite3_snprintf((int)(key->s + sizeof key->s - end), end, "#%s#%s",
                   msg_settings_layout(settings), msg_settings_queue(settings));
  msg_once(&stop_first_once, stop_first);
  return stop_first_rc == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

/* A host with a connection for each request would wait under the write lock in every request. So
 * the process keeps this store for good, and later connections learn of the outage from it. */
static void keep_unreachable(msg_connection *c, const char *target, const msg_settings *settings,
                             const msg_err *error) {
  msg_store *store;
  store_key key;
  if (sqlite3_txn_state(c->db, NULL) == SQLITE_TXN_WRITE &&
      identify(target, settings, &key, NULL) == MSG_OK &&
      msg_mongo_open_unconnected(target, &store, NULL) == MSG_OK &&
      msg_registry_add(key.s, store, &store, NULL) == MSG_OK &&
      msg_health_open(store, settings, NULL) == MSG_OK)
    msg_health_report(store, MSG_HEALTH_DOWN, error);
}

static bool is_known_outage(const char *target, const msg_settings *settings) {
  store_key key;
  msg_store *store =
      identify(target, settings, &key, NULL) == MSG_OK ? msg_registry_find(key.s) : NULL;
  const bool is_down = store && msg_health_get(store) == MSG_HEALTH_DOWN;
  if (store)
    msg_registry_unref(store);
  return is_down;
}

/* Sets the layout that the file has recorded for the queue, or else the default, also if the file
 * cannot be read. A wrong guess is refused when the node reaches the server. */
static int guess_layout(msg_connection *c, const msg_store *store, msg_settings *settings,
                        msg_err *err) {
  msg_local_memory memory = {0};
  char *cluster = msg_mongo_destination(store);
  char *name = cluster ? msg_destination_name(cluster, "", msg_settings_queue(settings)) : NULL;
  int rc = name ? msg_local_outbox_recall(c->db, name, &memory, NULL) : MSG_NOMEM;
  settings->layout = (char *)msg_mongo_layout_name(memory.layout);
  msg_free(name);
  msg_free(cluster);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : MSG_OK;
}

/* Replaces the layout 'auto' by a static text. */
static int choose_layout(msg_connection *c, const char *target, msg_settings *settings,
                         msg_err *err) {
  msg_store *store;
  int rc = msg_mongo_open_unconnected(target, &store, err);
  if (rc != MSG_OK)
    return rc;
  const char *layout = msg_mongo_known_layout(store, settings);
  settings->takes_layout = true;
  if (!layout && (rc = guess_layout(c, store, settings, err)) == MSG_OK && !settings->offline &&
      !is_known_outage(target, settings))
    rc = msg_mongo_ask_layout(store, settings, &layout, err);
  if (layout)
    settings->layout = (char *)layout;
  store->ops->store_close(store);
  return rc;
}

int msg_find_mongo_store(msg_connection *c, const char *target, msg_settings *settings,
                         msg_store **out, msg_err *err) {
  store_key key;
  msg_store *made = NULL;
  int rc = msg_settings_detects_layout(settings) ? choose_layout(c, target, settings, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = identify(target, settings, &key, err);
  if (rc == MSG_OK && (*out = msg_registry_find(key.s)) != NULL)
    return MSG_OK;
  if (rc == MSG_OK)
    rc = settings->offline ? msg_mongo_open_unconnected(target, &made, err)
                           : msg_mongo_open(target, &made, err);
  if (rc == MSG_UNAVAILABLE)
    keep_unreachable(c, target, settings, err);
  return rc == MSG_OK ? msg_registry_add(key.s, made, out, err) : rc;
}

#endif
