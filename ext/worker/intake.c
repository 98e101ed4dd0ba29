#include "ext/worker/intake.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/patience.h"
#include "engine/outbox/barrier.h"
#include "ext/connection/state.h"
#include "ext/convert/json.h"
#include "ext/host/values.h"
#include "ext/transaction/calls.h"
#include "ext/worker/yield.h"

enum {
  BATCH_ROWS = 250,
  BATCH_BYTES = 4 << 20,
  BRIEF_MS = 200, /* A caller that will come back waits for a lock for this long. */
  /* A scan begins again after a millisecond for each so many rows that it has skipped. Reading
   * them again then takes a small and constant share of the time. */
  SKIPPED_PER_MS = 200,
};

/* Some ORMs insert an empty text where the application has given none. */
#define IS_PENDING "(error IS NULL OR error = '')"

/* ORMs store missing options as JSON null. It may be JSONB, which is one zero byte, or text, or a
 * blob of UTF-8, which trim() would misread in a database with another encoding. */
#define OPTIONS                                                                                    \
  "CASE WHEN options IN (x'00', x'6e756c6c') OR trim(options, char(9, 10, 13, 32)) = 'null'"       \
  " THEN NULL ELSE options END"

enum statement { SCAN, LAST_ID, READ, DELETE, MARK, STATEMENTS };
static const char *const SQL[STATEMENTS] = {
    [SCAN] = ("SELECT _rowid_, CAST(coalesce(topic, '') AS TEXT), " IS_PENDING
              " FROM main.\"%w\" WHERE _rowid_ >= ?1 ORDER BY _rowid_"),
    [LAST_ID] = "SELECT max(_rowid_) FROM main.\"%w\" WHERE _rowid_ >= ?1",
    [READ] = ("SELECT topic, value, " OPTIONS " FROM main.\"%w\""
              " WHERE _rowid_ = ?1 AND " IS_PENDING),
    [DELETE] = "DELETE FROM main.\"%w\" WHERE _rowid_ = ?1",
    [MARK] = "UPDATE main.\"%w\" SET error = ?2 WHERE _rowid_ = ?1",
};

/* One call, which moves the rows that were in the table when it began. */
typedef struct mover {
  msg_intake *intake;
  bool after_transaction; /* The host is ending a transaction, so no SQL may run on it. */
  int64_t lock_timeout_ms;
  msg_patience patience;
  msg_connection *c; /* This belongs to intake->db. */
  sqlite3_stmt *statements[STATEMENTS];
  int64_t last_id;    /* Later rows are left to the next call, so that this one ends. */
  int64_t id;         /* The current row. */
  int64_t counted_id; /* The last row that counts in `rows`. */
  size_t rows, bytes; /* The size of the current batch. */
  size_t singles;     /* So many further batches have only one row. */
} mover;

/* --- statements ---------------------------------------------------------------------------- */

static bool is_interrupted(const mover *m) {
  return !m->after_transaction && msg_nested_interrupted(m->intake->host);
}

static int wait_for_lock(void *arg, int tries) {
  mover *m = arg;
  if (tries == 0)
    m->patience = msg_patience_of(m->lock_timeout_ms);
  return msg_patience_wait(&m->patience, is_interrupted(m), "intake", NULL) == MSG_OK;
}

/* The error of a COMMIT that the outbox has refused arrives only as text. */
static int fail(const mover *m, int code, msg_err *err) {
  const char *text = sqlite3_errmsg(m->intake->db);
  char name[32], what[sizeof(msg_shown) + 32];
  for (int rc = MSG_NOMEM; code == SQLITE_ERROR && rc <= MSG_EXISTS; rc++) {
    size_t n = (size_t)snprintf(name, sizeof name, "msg: %s: ", msg_rc_name(rc));
    if (strncmp(text, name, n) == 0)
      return msg_err_set(err, rc, "%s", text + n);
  }
  snprintf(what, sizeof what, "intake table '%s'", msg_show(m->intake->settings.intake).s);
  return msg_sqlite_fail(m->intake->db, code, what, err);
}

static int execute(const mover *m, const char *sql, msg_err *err) {
  int code = sqlite3_exec(m->intake->db, sql, NULL, NULL, NULL);
  return code == SQLITE_OK ? MSG_OK : fail(m, code, err);
}

static int prepare(mover *m, enum statement which, msg_err *err) {
  if (m->statements[which])
    return MSG_OK;
  char *sql = sqlite3_mprintf(SQL[which], m->intake->settings.intake);
  int code =
      sql ? sqlite3_prepare_v2(m->intake->db, sql, -1, &m->statements[which], NULL) : SQLITE_NOMEM;
  sqlite3_free(sql);
  return code == SQLITE_OK ? MSG_OK : fail(m, code, err);
}

/* Returns MSG_EXISTS for a row. The caller resets the statement then. */
static int step(const mover *m, enum statement which, msg_err *err) {
  int code = sqlite3_step(m->statements[which]);
  if (code == SQLITE_ROW)
    return MSG_EXISTS;
  int rc = code == SQLITE_DONE ? MSG_OK : fail(m, code, err);
  sqlite3_reset(m->statements[which]);
  return rc;
}

static int start(mover *m, enum statement which, int64_t id, msg_err *err) {
  int rc = prepare(m, which, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3_bind_int64(m->statements[which], 1, id);
  return step(m, which, err);
}

/* --- finding rows -------------------------------------------------------------------------- */

static void restart(msg_intake_scan *scan) {
  scan->began_ms = msg_clock_mono_ms();
  scan->id = INT64_MIN;
  scan->skipped = 0;
  scan->full_count = 0;
}

/* We add no index to a user's table, so a poll continues behind the rows that it has skipped. They
 * are read again at intervals, because nothing reports that a user has cleared a row's error. */
static void restart_if_due(msg_intake_scan *scan) {
  if (msg_clock_mono_ms() >= scan->began_ms + scan->skipped / SKIPPED_PER_MS)
    restart(scan);
}

static bool is_full(const msg_intake_scan *scan, const char *topic) {
  for (size_t i = 0; i < scan->full_count; i++)
    if (strcmp(scan->full[i].name, topic) == 0)
      return true;
  return false;
}

/* Sets m->id to the next row of a topic that was full or, if `full` is NULL, of any other topic.
 * Returns MSG_EXISTS if there is one. */
static int find(mover *m, msg_full_topic *full, msg_err *err) {
  msg_intake_scan *scan = &m->intake->scan;
  /* If the last skipped row has changed or gone, earlier rows may have too, or SQLite may have
   * given their ids to new rows. */
  bool is_stale = !full && scan->skipped > 0;
  int rc = start(m, SCAN, full ? full->id : scan->id, err);
  sqlite3_stmt *row = m->statements[SCAN];
  for (; rc == MSG_EXISTS; rc = step(m, SCAN, err)) {
    const char *topic = (const char *)sqlite3_column_text(row, 1);
    if (!topic) {
      rc = msg_err_nomem(err);
      break;
    }
    m->id = sqlite3_column_int64(row, 0);
    bool matches = full ? strcmp(topic, full->name) == 0 : !is_full(scan, topic);
    if ((matches && sqlite3_column_int(row, 2)) || (is_stale && m->id != scan->id))
      break;
    if (!full) {
      scan->skipped += !is_stale;
      scan->id = m->id;
    }
    is_stale = false;
  }
  sqlite3_reset(row);
  if (full && rc == MSG_EXISTS)
    full->id = m->id;
  if (!is_stale || (rc != MSG_OK && rc != MSG_EXISTS))
    return rc;
  restart(scan);
  return find(m, NULL, err);
}

/* --- one row ------------------------------------------------------------------------------- */

static int note_full(mover *m, const char *topic, msg_err *err) {
  msg_intake_scan *scan = &m->intake->scan;
  if (is_full(scan, topic))
    return MSG_FULL;
  if (msg_grow(&scan->full, &scan->full_cap, scan->full_count + 1, sizeof *scan->full) != MSG_OK)
    return msg_err_nomem(err);
  msg_full_topic *full = &scan->full[scan->full_count++];
  full->id = m->id;
  snprintf(full->name, sizeof full->name, "%s", topic);
  return MSG_FULL;
}

/* Does what msg_enqueue does with the columns of the current row. */
static int enqueue(mover *m, msg_err *err) {
  const char *topic = NULL;
  msg_options options;
  msg_call call;
  int rc = start(m, READ, m->id, err);
  if (rc != MSG_EXISTS)
    return rc;
  sqlite3_stmt *row = m->statements[READ];
  msg_options_init(&options);
  if ((rc = msg_arg_text(sqlite3_column_value(row, 0), "topic", &topic, err)) != MSG_OK ||
      (rc = msg_value_read(sqlite3_column_value(row, 1), &options.m.value, err)) != MSG_OK ||
      (rc = msg_options_read(m->c, sqlite3_column_value(row, 2), MSG_VERB_ENQUEUE, &options,
                             err)) != MSG_OK)
    goto done;
  if (options.node) {
    rc = msg_err_set(err, MSG_INVALID, "a row of an intake table cannot have the option 'node'");
    goto done;
  }
  options.m.topic = (char *)(uintptr_t)topic;
  options.m.exclusive = options.m.lent = true;
  m->bytes += options.m.value.n;
  rc = msg_connection_call(m->c, m->intake->sender, MSG_CALL_SEND, &call, err);
  if (rc == MSG_OK)
    rc = msg_node_send_one(m->intake->sender->node, &call, &options.m, &options, NULL, err);
  if (rc == MSG_FULL)
    rc = note_full(m, topic, err);
done:
  msg_options_clear(&options);
  sqlite3_reset(row);
  return rc;
}

/* Deletes or marks the current row. A trigger can undo either without an error. */
static int finish(mover *m, enum statement how, msg_err *err) {
  int rc = start(m, how, m->id, err);
  if (rc != MSG_OK || (rc = start(m, READ, m->id, err)) != MSG_EXISTS)
    return rc;
  sqlite3_reset(m->statements[READ]);
  return msg_err_set(err, MSG_INVALID,
                     "a trigger on the intake table '%s' prevents the %s of row %lld: allow it",
                     msg_show(m->intake->settings.intake).s, how == DELETE ? "DELETE" : "UPDATE",
                     (long long)m->id);
}

/* Stores the error in *err in the current row. */
static int mark(mover *m, msg_err *err) {
  msg_utf8_repair(err->text);
  int code = sqlite3_bind_text(m->statements[MARK], 2, err->text, -1, SQLITE_TRANSIENT);
  return code == SQLITE_OK ? finish(m, MARK, err) : fail(m, code, err);
}

static bool is_outbox_full(int rc, const msg_err *err) {
  return rc == MSG_TOOBIG && err->retry;
}

static bool is_fault_of_row(int rc, const msg_err *err) {
  return rc == MSG_INVALID || rc == MSG_UNSUPPORTED || rc == MSG_EXISTS || rc == MSG_NOTFOUND ||
         (rc == MSG_TOOBIG && !is_outbox_full(rc, err)) ||
         (rc == MSG_BACKEND && err->domain == MSG_DOMAIN_SQLITE);
}

static int move_row(mover *m, msg_err *err) {
  int rc = execute(m, "SAVEPOINT msg_row", err);
  if (rc != MSG_OK)
    return rc;
  rc = enqueue(m, err);
  if (rc != MSG_FULL) {
    m->rows++;
    m->counted_id = m->id;
  }
  if (rc == MSG_OK)
    rc = finish(m, DELETE, err);
  if (is_fault_of_row(rc, err) && !sqlite3_get_autocommit(m->intake->db) &&
      (rc = execute(m, "ROLLBACK TO msg_row", err)) == MSG_OK)
    rc = mark(m, err);
  if (rc != MSG_OK && rc != MSG_FULL)
    return rc;
  int released = execute(m, "RELEASE msg_row", err);
  return released == MSG_OK ? rc : released;
}

/* --- batches ------------------------------------------------------------------------------- */

static bool batch_has_room(const mover *m) {
  return m->rows < (m->singles ? 1 : BATCH_ROWS) && m->bytes < BATCH_BYTES;
}

/* The topics that were full go first, because their rows are older. */
static int move_rows(mover *m, msg_err *err) {
  msg_intake_scan *scan = &m->intake->scan;
  restart_if_due(scan);
  for (size_t i = 0; batch_has_room(m);) {
    msg_full_topic *full = i < scan->full_count ? &scan->full[i] : NULL;
    int rc = find(m, full, err);
    if (rc != MSG_OK && rc != MSG_EXISTS)
      return rc;
    if (full && rc == MSG_OK) {
      memmove(full, full + 1, (--scan->full_count - i) * sizeof *full);
      continue;
    }
    if (!full && (rc == MSG_OK || m->id > m->last_id))
      break;
    rc = m->id > m->last_id ? MSG_FULL : move_row(m, err);
    if (rc != MSG_OK && rc != MSG_FULL)
      return rc;
    i = full ? i + (rc == MSG_FULL) : SIZE_MAX;
  }
  return MSG_OK;
}

/* Sets *more if further rows may be ready to move. The rows are found again under the write lock,
 * because another worker may have emptied the table, after which SQLite reuses the ids. */
static int move_batch(mover *m, bool *more, msg_err *err) {
  const msg_opened *sender = m->intake->sender;
  m->rows = m->bytes = 0;
  int rc = MSG_OK;
  /* Waiting for an unreachable server with the write lock would block the application. */
  if (sender->channel && !m->intake->settings.offline)
    rc = sender->session->ops->transaction.check(sender->session, &(msg_unit){0}, err);
  if (rc != MSG_OK || (rc = execute(m, "BEGIN IMMEDIATE", err)) != MSG_OK)
    return rc;
  rc = move_rows(m, err);
  *more = !batch_has_room(m);
  m->singles -= m->singles > 0;
  if (is_outbox_full(rc, err)) { /* The row that did not fit is left for the next batch. */
    *more = m->rows > 1;
    rc = MSG_OK;
  }
  /* The caller looks for these jobs next. */
  if (rc == MSG_OK && (rc = execute(m, "COMMIT", err)) == MSG_OK)
    return sender->channel ? msg_barrier_wait(sender->channel, NULL,
                                              (msg_operation){.kind = MSG_OPERATION_CALL}, err)
                           : MSG_OK;

  restart(&m->intake->scan);
  execute(m, "ROLLBACK", NULL);
  if (!is_fault_of_row(rc, err) || m->rows == 0 || !sqlite3_get_autocommit(m->intake->db))
    return rc;
  /* A deferred foreign key, RAISE(ROLLBACK) or an id that MongoDB has already fails the whole
   * batch. Moving its rows one by one finds the row at fault. */
  *more = true;
  m->id = m->counted_id;
  if (m->rows == 1)
    return mark(m, err);
  m->singles = m->rows;
  return MSG_OK;
}

/* Opens the node on the intake's connection, and prepares what can fail for every row alike. */
static int prepare_to_move(mover *m, msg_err *err) {
  msg_intake *intake = m->intake;
  msg_settings settings = intake->settings; /* The copy borrows the texts. */
  msg_opening opening;
  msg_opened *o;
  int rc;
  m->c = msg_connection_find(intake->db);
  if (!intake->sender) {
    settings.sender_id = (char *)(uintptr_t)msg_node_id(intake->node->node);
    settings.journal_mode = NULL;
    if ((rc = msg_connection_open(m->c, intake->target, &settings, &opening, err)) != MSG_OK)
      return rc;
    intake->sender = opening.o;
  }
  if ((rc = msg_connection_node(m->c, NULL, &o, err)) != MSG_OK ||
      (rc = prepare(m, DELETE, err)) != MSG_OK || (rc = prepare(m, MARK, err)) != MSG_OK ||
      (rc = start(m, LAST_ID, INT64_MIN, err)) != MSG_EXISTS)
    return rc;
  m->last_id = sqlite3_column_int64(m->statements[LAST_ID], 0);
  sqlite3_reset(m->statements[LAST_ID]);
  return MSG_OK;
}

/* Looks without the write lock first, so that an empty table costs none. */
static int look_and_move(mover *m, msg_err *err) {
  msg_intake *intake = m->intake;
  int rc = intake->pragmas.n > 0 ? execute(m, intake->pragmas.s, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  msg_str_clear(&intake->pragmas);
  if ((rc = msg_intake_check_table(intake, intake->db, err)) != MSG_OK)
    return rc;
  restart_if_due(&intake->scan);
  rc = find(m, NULL, err);
  if (rc != MSG_EXISTS && (rc != MSG_OK || intake->scan.full_count == 0))
    return rc;
  rc = prepare_to_move(m, err);
  int64_t began_ms = msg_clock_mono_ms(), resumed_ms = began_ms;
  bool more = false;
  while (rc == MSG_OK && (rc = move_batch(m, &more, err)) == MSG_OK && more) {
    int64_t now_ms = msg_clock_mono_ms(), busy_ms = now_ms - began_ms;
    if (is_interrupted(m) || (m->after_transaction && busy_ms >= BRIEF_MS))
      break;
    /* The application gets the lock for as long as the batch had it, and in the workers' pauses. */
    msg_clock_sleep_ms(now_ms - resumed_ms);
    msg_clock_sleep_ms(msg_worker_yield_ms(m->c, intake->sender, busy_ms));
    resumed_ms = msg_clock_mono_ms();
  }
  return rc;
}

static int run(mover *m, msg_err *err) {
  msg_intake *intake = m->intake;
  sqlite3_busy_handler(intake->db, wait_for_lock, m);
  int rc = look_and_move(m, err);
  for (int i = 0; i < STATEMENTS; i++)
    sqlite3_finalize(m->statements[i]);
  /* A schema tool may have dropped the table after it was checked. */
  if (rc == MSG_BACKEND && msg_intake_check_table(intake, intake->db, NULL) == MSG_NOTFOUND)
    rc = MSG_OK;
  sqlite3_busy_handler(intake->db, NULL, NULL);
  if (!sqlite3_get_autocommit(intake->db))
    msg_intake_disconnect(intake);
  if (rc == MSG_NOTFOUND && !intake->is_missing)
    msg_log_warning(err->text);
  intake->is_missing = rc == MSG_NOTFOUND;
  return intake->is_missing ? MSG_OK : rc;
}

/* --- when rows move ------------------------------------------------------------------------ */

/* A busy worker may claim only in the transactions that acknowledge its jobs. */
static void move_after_transaction(const msg_undo_entry *batch) {
  msg_intake *intake = batch->opened ? batch->opened->intake : NULL;
  if (!intake || !intake->db || msg_connection_forked(intake->host) ||
      sqlite3_txn_state(intake->host->db, intake->schema) != SQLITE_TXN_NONE)
    return;
  msg_err err = MSG_ERR_INIT;
  if (run(&(mover){.intake = intake, .after_transaction = true, .lock_timeout_ms = BRIEF_MS},
          &err) != MSG_OK)
    msg_log_warning(err.text);
}

static int defer(msg_intake *intake, msg_err *err) {
  msg_undo_journal *box = &intake->host->undo;
  size_t position = box->n;
  int rc = msg_undo_enter(intake->host, intake->node, move_after_transaction, NULL, 0, err);
  if (rc == MSG_OK && box->n > position)
    box->at[position].committed = move_after_transaction;
  return rc;
}

/* A reading statement of the host blocks a commit unless the file is in WAL mode. A commit also
 * outdates its snapshot, which fails a local claim that does not look on a second connection. */
static bool may_commit_beside_reader(const msg_intake *intake, bool waits) {
  char mode[8], *sql = sqlite3_mprintf("PRAGMA \"%w\".journal_mode", intake->schema);
  bool is_wal = sql && msg_nested_text(intake->host, sql, mode, sizeof mode, NULL) == MSG_OK &&
                strcmp(mode, "wal") == 0;
  sqlite3_free(sql);
  return is_wal && (waits || intake->node->channel);
}

static int move(msg_intake *intake, bool waits, msg_err *out) {
  sqlite3 *host = intake->host->db;
  msg_err err = MSG_ERR_INIT;
  if (intake->node->schema && !intake->node->rights_known)
    return MSG_OK; /* The host's authorizer can be asked only once the store has its tables. */
  int rc = msg_intake_connect(intake, out);
  if (rc != MSG_OK)
    return rc;
  int state = sqlite3_txn_state(host, intake->schema);
  if (state == SQLITE_TXN_WRITE || (state == SQLITE_TXN_READ && !sqlite3_get_autocommit(host)))
    return defer(intake, out);
  if (state == SQLITE_TXN_READ && !may_commit_beside_reader(intake, waits))
    return MSG_OK;
  int64_t timeout_ms = waits ? BRIEF_MS : intake->settings.busy_timeout_ms;
  rc = run(&(mover){.intake = intake, .lock_timeout_ms = timeout_ms}, &err);
  if (rc == MSG_OK || (waits && (rc == MSG_BUSY || rc == MSG_UNAVAILABLE)))
    return MSG_OK;
  return msg_err_copy(out, rc, &err);
}

int msg_intake_open(msg_connection *c, msg_opened *o, const char *target, msg_reopen_fn reopen,
                    msg_err *err) {
  msg_settings settings;
  int rc = msg_node_settings(o->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  o->intake = settings.intake ? msg_alloc(sizeof *o->intake) : NULL;
  if (!o->intake) {
    rc = settings.intake ? msg_err_nomem(err) : MSG_OK;
    msg_settings_clear(&settings);
    return rc;
  }
  const char *outbox_file = settings.outbox_file ? settings.outbox_file : "main";
  *o->intake = (msg_intake){.host = c,
                            .node = o,
                            .settings = settings,
                            .schema = o->schema ? o->schema : outbox_file,
                            .target = msg_strdup(target),
                            .reopen = reopen,
                            .move = move};
  restart(&o->intake->scan);
  return o->intake->target ? MSG_OK : msg_err_nomem(err);
}
