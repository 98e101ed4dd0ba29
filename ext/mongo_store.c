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

/* Replaces the layout 'auto' by a static text: the layout that the process or the file knows, or
 * else the default, also if the file cannot be read. The server refuses a wrong guess. */
static int recall(msg_connection *c, const msg_store *store, msg_settings *settings,
                  bool *knows_queue, msg_err *err) {
  msg_local_memory memory = {0};
  char *cluster = msg_mongo_destination(store);
  char *name = cluster ? msg_destination_name(cluster, "", msg_settings_queue(settings)) : NULL;
  const int rc = name ? msg_local_outbox_recall(c->db, name, &memory, NULL) : MSG_NOMEM;
  msg_free(name);
  msg_free(cluster);
  if (msg_settings_detects_layout(settings)) {
    const char *known = msg_mongo_known_layout(store, settings);
    settings->layout = (char *)(known ? known : msg_mongo_layout_name(memory.layout));
    settings->takes_layout = true;
  }
  *knows_queue = settings->outbox && memory.is_accepted &&
                 strcmp(memory.layout, msg_settings_layout(settings)) == 0;
  return rc == MSG_NOMEM ? msg_err_nomem(err) : MSG_OK;
}

static int find_store(msg_connection *c, const char *target, msg_settings *settings,
                      bool *knows_queue, msg_store **out, msg_err *err) {
  store_key key;
  msg_store *made;
  int rc = msg_mongo_open(target, &made, err);
  if (rc != MSG_OK)
    return rc;
  if ((rc = recall(c, made, settings, knows_queue, err)) == MSG_OK &&
      (rc = identify(target, settings, &key, err)) == MSG_OK && !(*out = msg_registry_find(key.s)))
    return msg_registry_add(key.s, made, out, err);
  made->ops->store_close(made);
  return rc;
}

static bool holds_write_lock(const void *connection) {
  return sqlite3_txn_state(((const msg_connection *)connection)->db, NULL) == SQLITE_TXN_WRITE;
}

static int try_to_join(msg_connection *c, const char *target, msg_settings *settings,
                       msg_mongo_joined *out, msg_err *err) {
  int rc = find_store(c, target, settings, &out->knows_queue, &out->store, err);
  if (rc != MSG_OK)
    return rc;
  msg_store *store = out->store;
  msg_session *session = NULL;
  if ((rc = msg_health_open(store, settings, err)) == MSG_OK)
    rc = store->ops->session_open(store, NULL, msg_settings_queue(settings), settings, &session,
                                  err);
  if (rc == MSG_OK && !settings->offline) {
    session->holds_write_lock = holds_write_lock;
    session->caller = c;
    session->is_optional = out->knows_queue;
    if ((rc = msg_health_connect(store, session, err)) == MSG_UNAVAILABLE && out->knows_queue)
      rc = MSG_OK;
    session->is_optional = false;
  }
  out->session = session;
  if (rc == MSG_OK)
    return MSG_OK;
  if (session)
    session->ops->session_close(session);
  msg_registry_unref(store);
  return rc;
}

/* The refusal of a guess has told the process the queue's layout. */
int msg_join_mongo_queue(msg_connection *c, const char *target, msg_settings *settings,
                         msg_mongo_joined *out, msg_err *err) {
  const msg_settings given = *settings;
  const int rc = try_to_join(c, target, settings, out, err);
  if (rc != MSG_MISUSE || !msg_settings_detects_layout(&given))
    return rc;
  *settings = given;
  return try_to_join(c, target, settings, out, err);
}

#endif
