#include "ext/functions/doctor.h"

#include <stdio.h>
#include <string.h>

#include "base/process.h"
#include "base/str.h"
#include "engine/monitor/monitor.h"
#include "engine/node/cursors.h"
#include "engine/outbox/pending.h"
#include "ext/connection/destinations.h"
#include "ext/connection/intake.h"
#include "ext/connection/nested.h"
#include "ext/connection/state.h"
#include "ext/connection/wal.h"
#include "ext/functions/doctor_queues.h"
#include "ext/functions/doctor_schedules.h"
#include "ext/functions/doctor_sets.h"
#include "ext/functions/doctor_subscriptions.h"
#include "ext/functions/doctor_topics.h"
#include "ext/functions/functions.h"
#include "ext/functions/stray_jobs.h"
#include "ext/transaction/dispatch.h"

/* One listing under way. */
struct examination {
  msg_connection *c;
  msg_opened *o; /* the node looked at; NULL */
  msg_doctor_fn fn;
  void *arg;
};

static int tell(const struct examination *x, const char *item, const char *value,
                const char *advice) {
  return x->fn(x->arg, item, value, advice);
}

/* --- the process --------------------------------------------------------------------------- */

static int tell_threading(const struct examination *x) {
  return tell(x, "threading", sqlite3_threadsafe() == 1 ? "serialized" : "multi-thread", NULL);
}

/* What was left out of this SQLite. */
static int tell_compile_options(const struct examination *x, msg_err *err) {
  msg_str list = MSG_STR_INIT;
  const char *option;
  for (int i = 0; (option = sqlite3_compileoption_get(i)); i++)
    if (strncmp(option, "OMIT_", 5) == 0 || strncmp(option, "DISABLE_", 8) == 0)
      msg_str_appendf(&list, "%s%s", list.n ? ", " : "", option);
  if (list.n == 0)
    msg_str_append(&list, "nothing");
  int rc = list.nomem ? msg_err_nomem(err) : tell(x, "sqlite leaves out", list.s, NULL);
  msg_str_clear(&list);
  return rc;
}

static int tell_process(const struct examination *x, msg_err *err) {
  char text[160];
  int rc = tell(x, "msg", MSG_VERSION, NULL);
  if (rc == MSG_OK) {
    snprintf(text, sizeof text, "%s (msg was built for %s)", sqlite3_libversion(), SQLITE_VERSION);
    rc = tell(x, "sqlite", text, NULL);
  }
  if (rc == MSG_OK)
    rc = tell_threading(x);
  if (rc == MSG_OK)
    rc = tell_compile_options(x, err);
  if (rc != MSG_OK)
    return rc;
  snprintf(text, sizeof text, "%s, program %s, pid %d", msg_process_host(), msg_process_program(),
           msg_process_pid());
  return tell(x, "process", text, NULL);
}

/* --- the connection ------------------------------------------------------------------------ */

/* Newer shells turn the trust off. That matters only for our names that are not innocuous. */
static int tell_trust(const struct examination *x, msg_err *err) {
  char value[8], affected[2] = "";
  int rc = msg_nested_text(x->c, "PRAGMA trusted_schema", value, sizeof value, err);
  if (rc != MSG_OK)
    return rc;
  bool off = strcmp(value, "0") == 0;
  if (off)
    rc = msg_nested_text(x->c,
                         "SELECT 1 FROM main.sqlite_schema s, msg_help h WHERE NOT innocuous"
                         " AND internal IN (0, 1) AND h.name GLOB 'msg_*'"
                         " AND type IN ('trigger', 'view') AND s.name NOT GLOB 'msg_store*'"
                         " AND lower(sql) || ' ' GLOB '*[^a-z0-9_]' || h.name || '[^a-z0-9_]*'",
                         affected, sizeof affected, err);
  if (rc == MSG_NOMEM || rc == MSG_INTERRUPTED)
    return rc;
  return tell(x, "trusted schema", off ? "off" : "on",
              affected[0]
                  ? "a stored trigger or view uses a name that is not innocuous: turn "
                    "trusted_schema on if you trust the file, or use TEMP triggers and views"
                  : NULL);
}

static int tell_hidden_tables(const struct examination *x, msg_err *err) {
  char names[64];
  int rc =
      msg_nested_text(x->c,
                      "SELECT group_concat(name, ', ') FROM main.sqlite_schema WHERE type = 'table'"
                      " AND rootpage > 0 AND lower(name) IN ('msg_jobs', 'msg_acks')",
                      names, sizeof names, err);
  if (rc != MSG_OK || !names[0])
    return rc == MSG_NOMEM || rc == MSG_INTERRUPTED ? rc : MSG_OK;
  rc =
      tell(x, "ordinary table", names,
           "an INSERT into this table does not reach the queue: rename it if that is not intended");
  const bool has_jobs = sqlite3_strlike("%msg_jobs%", names, 0) == 0;
  return rc == MSG_OK && has_jobs ? msg_doctor_stray_jobs(x->c, x->fn, x->arg, err) : rc;
}

static int tell_unattended_outbox(void *arg, const msg_destination *destination, msg_err *err) {
  char text[1024];
  (void)err;
  if (destination->channel)
    return MSG_OK;
  snprintf(text, sizeof text, "up to %lld entries wait for %s", (long long)destination->rows,
           destination->name);
  return tell(arg, "outbox of another queue", text,
              "only a node of that queue and layout delivers them: open one on this file, or to "
              "send them to another queue, update msg_store_outbox.destination");
}

static msg_lock_probe stays_locked;

void msg_doctor_set_lock_probe(msg_lock_probe probe) {
  stays_locked = probe;
}

/* Names the file that the node writes. On MongoDB, that is the file of its outbox. */
static const char *written_schema(const struct examination *x) {
  const char *schema = NULL;
  if (x->o)
    schema = x->o->channel ? x->o->channel->settings.outbox_file : x->o->schema;
  return schema ? schema : "main";
}

static int tell_write_lock(const struct examination *x, bool *locked, msg_err *err) {
  int rc = stays_locked(x->c, written_schema(x), locked, err);
  if (rc != MSG_OK || !*locked)
    return rc;
  return tell(x, "write lock", "another connection has kept the file locked for over a second",
              "a job or request keeps a write transaction open during slow work, so all other "
              "writers wait: commit before the slow work. In a Python task, do the slow work "
              "first, and then write and call job.complete(). The worker's log names a job that "
              "holds the lock for more than a second");
}

static bool has_mode(const struct examination *x, const char *pragma, const char *mode) {
  char text[16] = "";
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".%s", written_schema(x), pragma);
  bool answered = sql && msg_nested_text(x->c, sql, text, sizeof text, NULL) == MSG_OK;
  sqlite3_free(sql);
  return answered && strcmp(text, mode) == 0;
}

/* A WAL file keeps its size when SQLite reuses it, so only its index tells whether it still grows.
 * If the index cannot be read, the size alone decides. */
static int tell_large_wal(const struct examination *x) {
  enum { MIB = 1 << 20, LARGE_BYTES = 100 * MIB };
  char text[128];
  msg_wal_index wal;
  int64_t bytes = msg_wal_file_bytes(x->c->db, written_schema(x));
  if (bytes <= LARGE_BYTES || !has_mode(x, "journal_mode", "wal"))
    return MSG_OK;
  bool reused = has_mode(x, "locking_mode", "normal") &&
                msg_wal_read_index(x->c->db, written_schema(x), &wal) &&
                wal.needed_bytes <= LARGE_BYTES;
  snprintf(text, sizeof text, "%lld MiB%s", (long long)(bytes / MIB),
           reused ? ", which SQLite reuses: to shrink it, run PRAGMA wal_checkpoint(TRUNCATE)"
                  : "");
  return tell(x, "large WAL", text,
              reused ? NULL
                     : "the WAL grows while no checkpoint can finish, usually because a connection "
                       "keeps a read transaction open: end that transaction, and fetch all rows of "
                       "each query or close its cursor. Then run PRAGMA wal_checkpoint(TRUNCATE)");
}

static int tell_connection(struct examination *x, msg_err *err) {
  int rc = tell_trust(x, err);
  if (rc == MSG_OK)
    rc = tell_hidden_tables(x, err);
  if (rc == MSG_OK)
    rc = msg_connection_destinations(x->c, x->o ? x->o->channel : NULL, tell_unattended_outbox, x,
                                     err);
  if (rc != MSG_OK)
    return rc;
  return tell(x, "temp tables", x->c->temp_up ? "made" : "not made yet",
              x->c->temp_up ? NULL
                            : "waits in SELECT * FROM msg_await(...) hold a read transaction: run "
                              "SELECT msg_config('queue') as a statement of its own first");
}

/* --- the node ------------------------------------------------------------------------------ */

static int tell_node(const struct examination *x) {
  msg_settings settings;
  char text[256];
  int rc = msg_node_settings(x->o->node, &settings, NULL);
  if (rc != MSG_OK)
    return rc;
  snprintf(text, sizeof text, "%s, queue %s", msg_node_id(x->o->node),
           msg_settings_queue(&settings));
  msg_settings_clear(&settings);
  rc = tell(x, "node", text, NULL);
  if (rc == MSG_OK && x->o->aside_refused)
    rc = tell(x, "own connection", "refused",
              "waits inside BEGIN see nothing new: COMMIT before msg_await, msg_claim with a wait "
              "and msg_request");
  const char *refusal = msg_opened_refusal(x->o);
  if (rc != MSG_OK || !refusal)
    return rc;
  snprintf(text, sizeof text, "none, because %s", refusal);
  return tell(x, "own connection", text, NULL);
}

/* What a check of the registry warned of. */
static int tell_missed(const struct examination *x) {
  char name[256];
  bool topic;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && msg_node_missed(x->o->node, i, name, sizeof name, &topic); i++)
    rc = topic ? tell(x, "nobody listens", name,
                      "sent all the same: let a node listen to the topic, or send what shall wait "
                      "by msg_enqueue")
               : tell(x, "not alive", name, "sent to it all the same: see table msg_participants");
  return rc;
}

static int tell_match_limit(const struct examination *x) {
  char text[24];
  int64_t count = msg_node_stat(x->o->node, MSG_STAT_MATCH_LIMIT);
  if (count == 0)
    return MSG_OK;
  snprintf(text, sizeof text, "%lld", (long long)count);
  return tell(x, "match limit exceeded", text,
              "these broadcasts were delivered although they may not match: simplify the match");
}

static int tell_cursor(void *arg, const msg_cursor_info *row) {
  struct examination *x = arg;
  char text[600];
  snprintf(text, sizeof text, "%s: %s, %s, %d waiting", row->store, row->state,
           row->how ? row->how : "-", row->waiters);
  return tell(x, "cursor", text, row->last_error && row->last_error[0] ? row->last_error : NULL);
}

static int tell_lag(void *arg, const msg_lag *lag) {
  char text[256];
  if (lag->missed == 0)
    return MSG_OK;
  snprintf(text, sizeof text, "%s missed %lld on %s", msg_show(lag->node).s, (long long)lag->missed,
           msg_show(lag->pattern).s);
  return tell(arg, "missed broadcasts", text,
              "they expired before this listener took them: await more often or in batches, "
              "send with a longer ttl_ms, or use msg_enqueue");
}

static int tell_monitor(const struct examination *x) {
  char text[64];
  msg_err last;
  snprintf(text, sizeof text, "every %lld ms", (long long)msg_monitor_status(x->o->monitor, &last));
  return tell(x, "monitor", text, last.rc == MSG_OK ? NULL : last.text);
}

/* SQLite commits several files atomically only if each has a rollback journal on disk. */
static int tell_outbox_file(const struct examination *x, msg_err *err) {
  const msg_settings *settings = &x->o->channel->settings;
  if (!settings->outbox)
    return MSG_OK;
  if (settings->outbox_file && sqlite3_txn_state(x->c->db, settings->outbox_file) < 0)
    return tell(x, "outbox file", settings->outbox_file,
                "this schema is not attached: attach it, or correct the setting outbox_file");
  if (settings->outbox_file)
    return MSG_OK;
  char names[256];
  int rc = msg_nested_text(
      x->c,
      "SELECT 'the first that is changed of ' || group_concat(name, ', ') FROM pragma_database_list"
      " LEFT JOIN pragma_journal_mode ON schema = name WHERE file <> '' GROUP BY NULL"
      " HAVING count(*) > 1 AND total(journal_mode IN ('delete', 'truncate', 'persist')) < "
      "count(*)",
      names, sizeof names, err);
  if (rc == MSG_AUTH)
    return tell(
        x, "outbox file", "the first that is locked",
        "the authorizer forbids the pragmas that tell which file a transaction has changed: "
        "if you attach files, name the one with your rows in the setting outbox_file");
  if (rc != MSG_OK || !names[0])
    return rc == MSG_NOMEM || rc == MSG_INTERRUPTED ? rc : MSG_OK;
  return tell(x, "outbox file", names,
              "these files do not commit together: if a transaction changes several, name the one "
              "that its messages belong to in the setting outbox_file");
}

static int tell_invalid_rows(const struct examination *x, msg_err *err) {
  const msg_intake *intake = x->o->intake;
  char text[1024];
  char *sql =
      sqlite3_mprintf("SELECT n || ', of which the first has id ' || id || ': ' || error FROM "
                      "(SELECT count(*) AS n,"
                      " min(id) AS id, error FROM \"%w\".\"%w\" WHERE error <> '') WHERE n > 0",
                      intake->schema, intake->settings.intake);
  int rc = sql ? msg_nested_text(x->c, sql, text, sizeof text, err) : msg_err_nomem(err);
  sqlite3_free(sql);
  if (rc != MSG_OK || !text[0])
    return rc;
  msg_utf8_repair(text);
  return tell(x, "invalid intake rows", text,
              "correct each row and set its error to NULL, or delete it");
}

static int tell_intake(const struct examination *x, msg_err *err) {
  msg_intake *intake = x->o->intake;
  msg_err why = MSG_ERR_INIT;
  int rc = x->o->read_only ? MSG_OK : msg_intake_connect(intake, &why);
  if (rc == MSG_OK)
    rc = msg_intake_check_table(intake, x->c->db, &why);
  if (rc == MSG_NOMEM || rc == MSG_INTERRUPTED)
    return msg_err_set(err, rc, "%s", why.text);
  if (rc != MSG_OK)
    return tell(x, "intake", intake->settings.intake, why.text);
  rc = tell(x, "intake", intake->settings.intake, NULL);
  return rc == MSG_OK ? tell_invalid_rows(x, err) : rc;
}

static int tell_store(struct examination *x, msg_err *err) {
  msg_call call;
  int rc = tell_node(x);
  if (rc == MSG_OK && x->o->intake)
    rc = tell_intake(x, err);
  if (rc == MSG_OK)
    rc = msg_dispatch_describe(x->o, x->fn, x->arg, err);
  if (rc == MSG_OK && x->o->channel)
    rc = msg_channel_describe(x->o->channel, x->fn, x->arg);
  if (rc == MSG_OK && x->o->channel)
    rc = tell_outbox_file(x, err);
  if (rc == MSG_OK && x->o->channel)
    rc = msg_doctor_left_in_file(x->c, x->fn, x->arg, err);
  if (rc == MSG_OK &&
      (rc = msg_connection_call(x->c, x->o, MSG_CALL_READ, &call, err)) == MSG_AUTH &&
      x->o->channel) /* An offline node logs in only now. */
    return tell(x, "store", "login refused", err ? err->text : NULL);
  if (rc == MSG_OK)
    rc = call.session->ops->admin.describe(call.session, x->fn, x->arg, err);
  if (rc == MSG_OK)
    rc = msg_doctor_topics(x->o->node, call.session, x->fn, x->arg, err);
  if (rc == MSG_OK)
    rc = msg_doctor_unused_queue(x->o, call.session, x->fn, x->arg, err);
  if (rc == MSG_OK)
    rc = msg_doctor_unfinished_move(call.session, x->fn, x->arg, err);
  if (rc == MSG_OK)
    rc = msg_doctor_sets(call.session, x->fn, x->arg, err);
  if (rc == MSG_OK)
    rc = msg_doctor_schedules(call.session, x->fn, x->arg, err);
  if (rc == MSG_OK)
    rc = msg_doctor_subscriptions(call.session, x->fn, x->arg, err);
  if (rc == MSG_OK)
    rc = tell_missed(x);
  if (rc == MSG_OK)
    rc = tell_match_limit(x);
  if (rc == MSG_OK)
    rc = call.session->ops->counters.lag(call.session, false, tell_lag, x, err);
  if (rc == MSG_OK && x->o->monitor)
    rc = tell_monitor(x);
  /* The facts about the outbox matter most while the server is away. */
  if (rc == MSG_UNAVAILABLE && x->o->channel)
    rc = tell(x, "store", "not reachable", err ? err->text : NULL);
  if (rc == MSG_CORRUPT)
    rc = tell(x, "store", "damaged", err ? err->text : NULL);
  return rc;
}

/* Is this failure the listing's own, or a fact to be listed? */
static bool is_fatal(int rc) {
  return rc == MSG_NOMEM || rc == MSG_INTERRUPTED || rc == MSG_FORKED;
}

int msg_doctor_rows(msg_connection *c, msg_doctor_fn fn, void *arg, msg_err *err) {
  struct examination x = {.c = c, .fn = fn, .arg = arg};
  msg_err found = MSG_ERR_INIT;
  int opened = msg_connection_node(c, NULL, &x.o, &found);
  if (is_fatal(opened))
    return msg_err_copy(err, opened, &found);
  bool locked = false;
  int rc = tell_process(&x, err);
  if (rc == MSG_OK)
    rc = tell_write_lock(&x, &locked, err);
  if (rc == MSG_OK)
    rc = tell_connection(&x, err);
  if (rc == MSG_OK)
    rc = tell_large_wal(&x);
  if (rc == MSG_OK)
    rc = opened == MSG_OK ? tell_store(&x, err) : tell(&x, "store", "not open", found.text);
  /* With a rollback journal, a large or exclusive transaction keeps readers out as well. */
  if (rc == MSG_BUSY && locked)
    rc = tell(&x, "store", "not readable", err ? err->text : NULL);
  if (rc == MSG_OK)
    rc = msg_engine_cursors(tell_cursor, &x);
  return rc;
}

/* --- the scalar form ----------------------------------------------------------------------- */

/* A JSON array of objects, one a fact. */
struct report {
  msg_connection *c;
  msg_str text;
  sqlite3_stmt *stmt; /* one object */
  msg_err *err;
};

static int add_fact(void *arg, const char *item, const char *value, const char *advice) {
  struct report *r = arg;
  int rc = sqlite3_bind_text(r->stmt, 1, item, -1, SQLITE_STATIC);
  if (rc == SQLITE_OK)
    rc = sqlite3_bind_text(r->stmt, 2, value, -1, SQLITE_STATIC);
  if (rc == SQLITE_OK)
    rc = sqlite3_bind_text(r->stmt, 3, advice, -1, SQLITE_STATIC);
  if (rc == SQLITE_OK)
    rc = sqlite3_step(r->stmt);
  if (rc != SQLITE_ROW)
    return msg_nested_fail(r->stmt, rc, "msg_doctor", r->err);
  const char *object = (const char *)sqlite3_column_text(r->stmt, 0);
  msg_str_append(&r->text, r->text.n ? "," : "[");
  msg_str_append(&r->text, object);
  sqlite3_reset(r->stmt);
  return object ? MSG_OK : msg_err_nomem(r->err);
}

int msg_run_doctor(msg_invocation *in, msg_err *err) {
  struct report r = {.c = in->c, .err = err};
  int rc = msg_nested_take(in->c, MSG_NESTED_FACT, &r.stmt, err);
  if (rc == MSG_OK)
    rc = msg_doctor_rows(in->c, add_fact, &r, err);
  msg_nested_give(in->c, r.stmt);
  msg_str_append(&r.text, "]");
  if (rc == MSG_OK && r.text.nomem)
    rc = msg_err_nomem(err);
  if (rc == MSG_OK) {
    sqlite3_result_text64(in->ctx, r.text.s, r.text.n, SQLITE_TRANSIENT, SQLITE_UTF8);
    sqlite3_result_subtype(in->ctx, 'J');
  }
  msg_str_clear(&r.text);
  return rc;
}
