/* msg_ext.c - the entry point, what a process sets up once, and the adapters by name. */
#define MSG_EXT_MAIN
#include "ext/host/sqlite.h"
#ifndef SQLITE_CORE
SQLITE_EXTENSION_INIT1
#endif

#include <string.h>

#include "base/mem.h"
#include "base/platform/library.h"
#include "base/str.h"
#include "base/thread.h"
#include "engine/node/cursors.h"
#include "ext/connection/import.h"
#include "ext/connection/nested.h"
#include "ext/connection/state.h"
#include "ext/connection/temp.h"
#include "ext/functions/doctor.h"
#include "ext/functions/functions.h"
#include "ext/mongo_store.h"
#include "ext/monitor/monitor.h"
#include "ext/transaction/aside.h"
#include "ext/vtab/pending.h"
#include "ext/vtab/tables.h"
#include "ext/worker/intake.h"
#include "store/local/db/connect.h"
#include "store/local/db/host.h"
#include "store/local/db/lock_probe.h"
#include "store/local/outbox/changes.h"
#include "store/local/outbox/table.h"
#ifdef MSG_HAVE_MONGODB
#include "store/mongo/destination.h"
#endif

#define OLDEST_SQLITE 3038000 /* RETURNING, txn_state, built-in JSON */

static int connect_host(sqlite3 *db, char **error);

/* The file keeps the name of its schema, so that the node's target and settings stay valid. */
static int reopen_for_intake(sqlite3 *host, const char *schema, sqlite3 **out, msg_err *err) {
  const char *refusal = msg_local_refusal(host, schema, false);
  if (refusal)
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "intake needs a second connection to schema '%s', but %s: use a database "
                       "file with ordinary locking, or leave the setting intake out",
                       msg_show(schema).s, refusal);
  int code = msg_local_open_file(sqlite3_db_filename(host, schema), msg_local_vfs(host, schema),
                                 true, false, out);
  if (code == SQLITE_OK)
    code = sqlite3_db_config(*out, SQLITE_DBCONFIG_MAINDBNAME, schema);
  if (code == SQLITE_OK)
    code = connect_host(*out, NULL);
  return code == SQLITE_OK ? MSG_OK : msg_sqlite_fail(*out, code, "intake", err);
}

/* --- the local store ----------------------------------------------------------------------- */

/* "local" or "local:SCHEMA". */
static const char *schema_of(const char *target) {
  return target[strlen("local")] == ':' ? target + strlen("local:") : "main";
}

static int enlist(void *connection, msg_err *err) {
  return msg_undo_enlist(connection, ((msg_connection *)connection)->txn.buffer.n, err);
}

/* The marker would cost an INSERT into our tables a tenth more, so these report their commit. */
static int follow_commit(void *connection, msg_err *err) {
  return ((msg_connection *)connection)->table_reports_commit ? MSG_OK : enlist(connection, err);
}

static msg_session *first_session(void *connection, const msg_store *store) {
  for (const msg_opened *o = ((msg_connection *)connection)->nodes; o; o = o->next)
    if (o->session->store == store)
      return o->session;
  return NULL;
}

static int lend(msg_connection *c, const char *schema, msg_opened *o, msg_err *err) {
  o->schema = msg_strdup(schema);
  o->host = msg_zalloc(sizeof *o->host);
  if (!o->schema || !o->host)
    return msg_err_nomem(err);
  *o->host = (msg_host){msg_connection_db(c), o->schema,     msg_nested_interrupted, c, enlist,
                        follow_commit,        first_session, &c->local_scans};
  return MSG_OK;
}

/* With a reference. Another connection of this process may have the file open already. */
static int find_store(msg_host *host, msg_store **out, msg_err *err) {
  char key[96];
  msg_store *made = NULL;
  int rc = msg_local_identify(host, key, err);
  if (rc != MSG_OK)
    return rc;
  *out = msg_registry_find(key);
  if (*out)
    return MSG_OK;
  rc = msg_local_open(host, &made, err);
  return rc == MSG_OK ? msg_registry_add(key, made, out, err) : rc;
}

/* Only where the user asked for it: the journal mode is theirs. */
static int set_journal_mode(msg_connection *c, const char *schema, const char *mode, msg_err *err) {
  char now[16];
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".journal_mode=%s", schema, mode);
  if (!sql)
    return msg_err_nomem(err);
  int rc = msg_nested_text(c, sql, now, sizeof now, err);
  sqlite3_free(sql);
  if (rc != MSG_OK || sqlite3_stricmp(now, mode) == 0 || strcmp(now, "memory") == 0)
    return rc;
  return msg_err_set(err, MSG_UNSUPPORTED,
                     "schema '%s' stays in journal mode '%s', not '%s': open it without "
                     "journal_mode, or alone",
                     msg_show(schema).s, now, mode);
}

static int open_local(msg_connection *c, const char *target, const msg_settings *settings,
                      msg_opened *o, msg_err *err) {
  const char *schema = schema_of(target);
  msg_store *store;
  int rc = lend(c, schema, o, err);
  if (rc == MSG_OK)
    rc = find_store(o->host, &store, err);
  if (rc != MSG_OK)
    return rc;
  if (settings->journal_mode)
    rc = set_journal_mode(c, schema, settings->journal_mode, err);
  if (rc == MSG_OK) /* The node comes first, because it keeps the store for the session. */
    rc = msg_node_open(store, settings, &o->node, err);
  if (rc == MSG_OK)
    rc = store->ops->session_open(store, o->host, msg_settings_queue(settings), settings,
                                  &o->session, err);
  msg_registry_unref(store);
  return rc == MSG_OK ? msg_intake_open(c, o, target, reopen_for_intake, err) : rc;
}

/* A program that lacks MSG_TARGET by mistake would start a second queue, which no worker sees. */
static int check_default_local(msg_connection *c, msg_err *err) {
  msg_local_memory memory;
  if (msg_local_destinations_ruled_out(c->db, "main"))
    return MSG_OK;
  int rc = msg_local_outbox_recall(c->db, NULL, &memory, err);
  if (rc != MSG_OK || !memory.is_remote)
    return rc;
  return msg_err_set(err, MSG_MISUSE,
                     "the queue of this file is on MongoDB%s%s, but no target is given: set "
                     "MSG_TARGET to its connection string, or give that as the target. To use a "
                     "separate queue in the file itself, give the target 'local'",
                     memory.cluster[0] ? " at " : "", memory.cluster);
}

/* Who opens the file's new holder must not meet the old one. */
static int check_local(msg_opened *o, msg_err *err) {
  bool gone;
  int rc = msg_local_check(o->host, msg_node_store(o->node), &gone, err);
  if (gone)
    msg_registry_forget(msg_node_store(o->node));
  return rc;
}

static int rights_local(msg_opened *o, msg_err *err) {
  msg_rights rights;
  if (msg_local_unchanged(o->session) && o->rights_known)
    return MSG_OK;
  int rc = msg_local_rights(o->host->db, o->schema, &rights, err);
  o->query_only = msg_local_is_query_only(o->host->db, true);
  o->rights_known = rc == MSG_OK && rights.known;
  o->all_rights = rights.all;
  return rc;
}

static bool allows_aside_local(msg_opened *o) {
  if (o->sent_unannounced && rights_local(o, NULL) != MSG_OK)
    return false; /* A first send has not asked the authorizer about all tables. */
  return sqlite3_db_readonly(o->host->db, o->schema) == 0 && o->all_rights && !o->query_only;
}

static const char *refusal_local(const msg_opened *o, bool closing) {
  return msg_local_refusal(o->host->db, o->schema, closing);
}

static void bind_aside_local(msg_opened *o) {
  msg_local_act_for(o->aside, o->host);
}

static void close_local(msg_opened *o) {
  msg_free(o->host);
  msg_free(o->schema);
}

static int stays_locked(msg_connection *c, const char *schema, bool *locked, msg_err *err) {
  const msg_host host = {
      .db = c->db, .schema = schema, .interrupted = msg_nested_interrupted, .arg = c};
  return msg_local_stays_locked(&host, locked, err);
}

/* msg_file(schema) tells the packages whether and how a second connection may open a database. */
static int run_file(msg_invocation *in, msg_err *err) {
  sqlite3 *db = msg_connection_db(in->c);
  const char *schema;
  int rc = msg_in_text(in, 0, "schema", &schema, err);
  if (rc != MSG_OK)
    return rc;
  const char *refusal = msg_local_refusal(db, schema, false), *vfs = msg_local_vfs(db, schema);
  msg_str name = MSG_STR_INIT, json = MSG_STR_INIT;
  if (refusal)
    msg_str_append(&name, refusal);
  else if (sqlite3_vfs_find(vfs) == sqlite3_vfs_find(NULL)) /* Not every driver accepts a URI. */
    msg_str_append(&name, sqlite3_db_filename(db, schema));
  else
    msg_local_append_uri(&name, sqlite3_db_filename(db, schema), vfs);
  msg_str_append(&json, refusal ? "{\"refusal\":" : "{\"filename\":");
  msg_str_append_json(&json, name.nomem ? "" : name.s);
  msg_str_append(&json, "}");
  if (name.nomem || json.nomem)
    rc = msg_err_nomem(err);
  else
    sqlite3_result_text64(in->ctx, json.s, json.n, SQLITE_TRANSIENT, SQLITE_UTF8);
  msg_str_clear(&name);
  msg_str_clear(&json);
  return rc;
}

static int register_file(msg_connection *c) {
  static const msg_function FUNCTIONS[] = {
      {"msg_file", 1, 1, MSG_FUNCTION_INTERNAL | SQLITE_DIRECTONLY, 0, run_file, "msg_file(schema)",
       "Returns as JSON whether and how a second connection may open a database."}};
  return msg_functions_add(c, FUNCTIONS, 1);
}

/* --- the MongoDB store --------------------------------------------------------------------- */

#ifdef MSG_HAVE_MONGODB

static int open_mongo(msg_connection *c, const char *target, const msg_settings *given,
                      msg_opened *o, msg_err *err) {
  msg_settings chosen = *given, *settings = &chosen; /* This borrows the texts. */
  msg_mongo_joined joined;
  int rc = msg_join_mongo_queue(c, target, settings, &joined, err);
  if (rc != MSG_OK)
    return rc;
  msg_store *store = joined.store;
  o->session = joined.session;
  /* The queue works in any mode, so a file that cannot be switched does not fail the open. */
  msg_err why = MSG_ERR_INIT;
  if (settings->journal_mode && set_journal_mode(c, "main", settings->journal_mode, &why) != MSG_OK)
    sqlite3_log(SQLITE_WARNING, "msg: journal_mode was not applied: %s", why.text);
  rc = msg_node_open(store, settings, &o->node, err);
  if (rc != MSG_OK) { /* Only the node keeps the store open. */
    o->session->ops->session_close(o->session);
    o->session = NULL;
  }
  char *cluster = msg_mongo_destination(store);
  if (rc == MSG_OK)
    rc = cluster ? msg_connection_open_channel(c, o, &msg_local_outbox_ops, cluster,
                                               settings->read_only, err)
                 : msg_err_nomem(err);
  if (rc == MSG_OK)
    o->channel->knows_queue = joined.knows_queue;
  msg_free(cluster);
  msg_registry_unref(store);
  return rc == MSG_OK ? msg_intake_open(c, o, target, reopen_for_intake, err) : rc;
}

#endif

static const msg_adapter ADAPTERS[] = {
    {"local", open_local, check_local, rights_local, allows_aside_local, refusal_local,
     msg_local_participant_missing, bind_aside_local, close_local, msg_local_write_for,
     msg_local_keep_leases, msg_local_prepare_commit, msg_local_committed, msg_local_defer_rights,
     check_default_local},
#ifdef MSG_HAVE_MONGODB
    {.scheme = "mongodb", .open = open_mongo},
    {.scheme = "mongodb+srv", .open = open_mongo},
#endif
};

/* --- the process --------------------------------------------------------------------------- */

static void *host_alloc(size_t n) {
  return sqlite3_malloc64(n);
}

static void *host_resize(void *p, size_t n) {
  return sqlite3_realloc64(p, n);
}

static void host_release(void *p) {
  sqlite3_free(p);
}

static int glob(const char *pattern, const char *text) {
  return sqlite3_strglob(pattern, text);
}

static int keep_leases_of(void *arg, const msg_cursor_info *row) {
  (void)arg;
  if (msg_store_has(row->object, MSG_CAP_HOST_TXN))
    msg_local_keep_leases_at_exit(row->object);
  return MSG_OK;
}

/* Many programs exit without closing their connections. A forked child sees only its own stores. */
static void keep_leases_at_exit(void) {
  msg_engine_cursors(keep_leases_of, NULL);
}

static int setup_once;

static void setup(void) {
  static const msg_mem_hooks HOOKS = {host_alloc, host_resize, host_release};
  /* Our threads and exit handlers can outlive the last connection, and they call SQLite. */
  msg_library_pin((void (*)(void))host_alloc);
  msg_library_pin((void (*)(void))sqlite3_malloc64);
  msg_mem_set(&HOOKS);
  msg_pattern_set_glob(glob);
  msg_pattern_set_warn(msg_log_warning);
  msg_connection_set_adapters(ADAPTERS, sizeof ADAPTERS / sizeof ADAPTERS[0]);
  msg_doctor_set_lock_probe(stays_locked);
  /* The first handler runs last, and so after the dispatch buffer has stored its claimed jobs. */
  (void)msg_at_exit(keep_leases_at_exit);
}

/* --- a connection -------------------------------------------------------------------------- */

static int register_all(msg_connection *c) {
  static int (*const REGISTER[])(msg_connection *) = {
      msg_table_marker_register,
      msg_table_messages_register,
      msg_table_typed_queue_stub_register,
      msg_table_receive_register,
      msg_table_status_register,
      msg_table_help_register,
      msg_table_acks_register,
      msg_table_runs_register,
      msg_table_pending_register,
      msg_table_policies_register,
      msg_table_schedules_register,
      msg_table_named_locks_register,
      msg_table_backlogs_register,
      msg_table_sets_register,
      msg_table_steps_register,
      msg_table_subscriptions_register,
      msg_table_watch_register,
      msg_functions_register,
      msg_monitor_register,
      msg_sparkline_register,
      register_file,
  };
  int rc = SQLITE_OK;
  for (size_t i = 0; rc == SQLITE_OK && i < sizeof REGISTER / sizeof REGISTER[0]; i++)
    rc = REGISTER[i](c);
  return rc;
}

static int refuse(char **error, const char *text) {
  if (error)
    *error = sqlite3_mprintf("msg: UNSUPPORTED: %s", text);
  return SQLITE_ERROR;
}

static int check_host(char **error) {
  if (sqlite3_libversion_number() < OLDEST_SQLITE)
    return refuse(error, "SQLite is older than 3.38: load msg into a newer one");
  if (sqlite3_threadsafe() == 0)
    return refuse(error,
                  "this SQLite was built with SQLITE_THREADSAFE=0, and msg waits in threads: "
                  "use one built with 1 or 2");
  return SQLITE_OK;
}

/* Loaded a second time on one connection: all is there. */
static int connect_host(sqlite3 *db, char **error) {
  msg_connection *c;
  msg_err err = MSG_ERR_INIT;
  if (msg_connection_find(db))
    return SQLITE_OK;
  if (msg_engine_start(&err) != MSG_OK || msg_connection_new(db, &c, &err) != MSG_OK)
    return err.rc == MSG_NOMEM ? SQLITE_NOMEM : refuse(error, err.text);
  int rc = register_all(c);
  if (rc == SQLITE_OK) {
    msg_frame frame = msg_frame_enter(c);
    c->preloaded = msg_temp_tables_preload(c);
    msg_import_watch(c, c->preloaded);
    msg_frame_leave(&frame);
    /* Clears the connection's error code, which would fail sqlite3_open for an auto extension. */
    sqlite3_exec(db, "", NULL, NULL, NULL);
  }
  msg_connection_unref(c);
  return rc;
}

#ifndef SQLITE_CORE
/* Written once: other threads read it without a lock. False: it is another SQLite's. */
static bool adopt_api(const sqlite3_api_routines *api) {
  msg_global_lock();
  if (!sqlite3_api)
    SQLITE_EXTENSION_INIT2(api);
  bool same = sqlite3_api == api;
  msg_global_unlock();
  return same;
}
#endif

MSG_EXPORT int sqlite3_msg_init(sqlite3 *db, char **error, const sqlite3_api_routines *api);

/** Register everything on `db`. Writes no database file. */
int sqlite3_msg_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
#ifndef SQLITE_CORE
  if (!adopt_api(api)) {
    if (error) /* freed by the SQLite that asks */
      *error = api->mprintf("msg: UNSUPPORTED: this process holds a second copy of SQLite, and msg "
                            "serves the first: two break each other's file locks");
    return SQLITE_ERROR;
  }
#else
  (void)api;
#endif
  int rc = check_host(error);
  if (rc != SQLITE_OK)
    return rc;
  msg_once(&setup_once, setup);
  return connect_host(db, error);
}
