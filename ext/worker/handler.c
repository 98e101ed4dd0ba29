#include "ext/worker/handler.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "ext/connection/nested.h"
#include "ext/host/sql_text.h"
#include "ext/host/values.h"
#include "model/message_field.h"

enum parameter {
  ID,
  TOPIC,
  VALUE,
  SENDER,
  ATTEMPTS,
  MSG,
  MAP,
  EXTRA,
  EVENT_ID,
  EVENT_TOPIC,
  TOKEN,
  RESULT,
  FAILURE,
  PARAMETERS
};
static const char *const NAMES[PARAMETERS] = {
    ":id",    ":topic",    ":value",       ":sender", ":attempts", ":msg",  ":map",
    ":extra", ":event_id", ":event_topic", ":token",  ":result",   ":error"};

enum { SUBJECT_MAX = 80 }; /* An error begins with a subject, which names the statement. */

struct msg_handler_statement {
  sqlite3_stmt *stmt;
  int index[PARAMETERS]; /* 0 for a parameter that the statement does not use */
};

/* --- compiling ----------------------------------------------------------------------------- */

/* Other statements could end the transaction, and a PRAGMA acts as soon as it is compiled. */
static bool is_allowed(const char *sql) {
  static const char *const KEYWORDS[] = {"SELECT",  "INSERT", "UPDATE", "DELETE",
                                         "REPLACE", "VALUES", "WITH"};
  for (size_t i = 0; i < sizeof KEYWORDS / sizeof *KEYWORDS; i++)
    if (msg_strncasecmp(sql, KEYWORDS[i], strlen(KEYWORDS[i])) == 0)
      return true;
  return false;
}

/* Fills s->index, and returns the first unknown parameter or NULL. */
static const char *find_parameters(struct msg_handler_statement *s) {
  for (int i = 1; i <= sqlite3_bind_parameter_count(s->stmt); i++) {
    const char *name = sqlite3_bind_parameter_name(s->stmt, i);
    if (!name)
      return "?";
    int p = 0;
    while (p < PARAMETERS && strcmp(name, NAMES[p]) != 0)
      p++;
    if (p == PARAMETERS)
      return name;
    s->index[p] = i;
  }
  return NULL;
}

/* Adds the first statement of *sql to the handler, and moves *sql to the next one. */
static int compile_next(msg_connection *c, const char *subject, const char **sql,
                        msg_handler *handler, msg_err *err) {
  if (msg_grow(&handler->statements, &handler->cap, handler->n + 1, sizeof *handler->statements) !=
      MSG_OK)
    return msg_err_nomem(err);
  struct msg_handler_statement *s = &handler->statements[handler->n++];
  *s = (struct msg_handler_statement){0};
  int rc = msg_nested_prepare(c, *sql, &s->stmt, err);
  if (rc == MSG_BACKEND)
    return msg_err_set(err, MSG_INVALID, "%s does not compile: %s", subject,
                       sqlite3_errmsg(msg_connection_db(c)));
  if (rc != MSG_OK)
    return rc;
  const char *unknown = find_parameters(s), *compiled = sqlite3_sql(s->stmt);
  if (unknown)
    return msg_err_set(err, MSG_INVALID,
                       "%s has the unknown parameter '%s': use :id, :topic, :value, :sender, "
                       ":attempts, :token, :msg, :map, :extra, :event_id or :event_topic%s%s",
                       subject, msg_show(unknown).s, handler->has_run ? ", or :result" : "",
                       handler->is_on_error ? ", or :error" : "");
  if (s->index[FAILURE] && !handler->is_on_error)
    return msg_err_set(err, MSG_INVALID,
                       "%s has the unknown parameter ':error': only the option on_error can use it",
                       subject);
  if (s->index[RESULT] && !handler->has_run)
    return msg_err_set(err, MSG_INVALID,
                       "%s has the unknown parameter ':result': only the SQL that follows the "
                       "option run can use it",
                       subject);
  if (!compiled)
    return msg_err_nomem(err);
  *sql = msg_sql_skip_space(*sql + strlen(compiled));
  handler->writes = handler->writes || !sqlite3_stmt_readonly(s->stmt);
  handler->reads_map = handler->reads_map || s->index[MAP];
  if (sqlite3_column_count(s->stmt) > 0)
    handler->result = s->stmt;
  return MSG_OK;
}

/* Compiles the option `run` or `on_error`. */
static int compile_option(msg_connection *c, const char *function, const char *select,
                          msg_handler *handler, msg_err *err) {
  char subject[SUBJECT_MAX];
  (void)snprintf(subject, sizeof subject, "%s: the option %s", function,
                 handler->is_on_error ? "on_error" : "run");
  const char *rest = msg_sql_skip_space(select);
  int rc = is_allowed(rest) ? compile_next(c, subject, &rest, handler, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  if (handler->n == 0 || handler->writes || *rest)
    return msg_err_set(err, MSG_INVALID, "%s is '%s': give it one SELECT%s", subject,
                       msg_show(select).s,
                       handler->is_on_error ? "" : ", and put the writes into the argument sql");
  return MSG_OK;
}

int msg_handler_compile_on_error(msg_connection *c, const char *function, const char *select,
                                 msg_handler *handler, msg_err *err) {
  handler->is_on_error = true;
  return compile_option(c, function, select, handler, err);
}

static int compile_sql(msg_connection *c, const char *function, const char *sql,
                       msg_handler *handler, msg_err *err) {
  sql = msg_sql_skip_space(sql);
  if (!*sql)
    return msg_err_set(err, MSG_INVALID, "%s: the handler is empty: give it a SQL statement%s",
                       function, handler->has_run ? ", or NULL" : "");
  int rc = MSG_OK;
  for (size_t number = 1; rc == MSG_OK && *sql; number++) {
    char subject[SUBJECT_MAX];
    (void)snprintf(subject, sizeof subject, "%s: statement %zu of the handler", function, number);
    if (!is_allowed(sql))
      return msg_err_set(err, MSG_INVALID, "%s is '%s': use SELECT, INSERT, UPDATE or DELETE",
                         subject, msg_show(sql).s);
    rc = compile_next(c, subject, &sql, handler, err);
  }
  return rc;
}

int msg_handler_compile(msg_connection *c, const char *function, const char *run, const char *sql,
                        bool answers, msg_handler *handler, msg_err *err) {
  handler->answers = answers;
  int rc = run ? compile_option(c, function, run, handler, err) : MSG_OK;
  handler->has_run = run != NULL;
  if (rc == MSG_OK && sql)
    rc = compile_sql(c, function, sql, handler, err);
  if (rc != MSG_OK)
    return rc;
  if (answers && sqlite3_column_count(handler->result) != 1)
    return msg_err_set(err, MSG_INVALID,
                       "%s: the handler returns %d columns, but an answer is one value: end it "
                       "with a SELECT of one column, such as json_object(...)",
                       function, sqlite3_column_count(handler->result));
  return MSG_OK;
}

void msg_handler_clear(msg_handler *handler) {
  for (size_t i = 0; i < handler->n; i++)
    sqlite3_finalize(handler->statements[i].stmt);
  msg_free(handler->statements);
  *handler = (msg_handler){0};
}

/* --- running ------------------------------------------------------------------------------- */

static int bind(sqlite3_stmt *stmt, int i, enum parameter p, const msg_message *m,
                const msg_value *run_value) {
  char id[MSG_OID_HEX + 1];
  switch (p) {
  case ID:
    msg_oid_hex(&m->id, id);
    return sqlite3_bind_text(stmt, i, id, MSG_OID_HEX, SQLITE_TRANSIENT);
  case TOPIC: return sqlite3_bind_text(stmt, i, m->topic, -1, SQLITE_STATIC);
  case SENDER: return sqlite3_bind_text(stmt, i, m->sender, -1, SQLITE_STATIC);
  case MSG: return sqlite3_bind_text(stmt, i, m->msg, -1, SQLITE_STATIC);
  case MAP: return sqlite3_bind_text(stmt, i, m->map, -1, SQLITE_STATIC);
  case EXTRA: return sqlite3_bind_text(stmt, i, m->extra, -1, SQLITE_STATIC);
  case ATTEMPTS: return sqlite3_bind_int(stmt, i, m->token[0] ? m->attempts : 1);
  case EVENT_ID:
  case EVENT_TOPIC: {
    msg_value v = msg_message_field(m, p == EVENT_ID ? MSG_FIELD_EVENT_ID : MSG_FIELD_EVENT_TOPIC);
    return msg_bind_value(stmt, i, &v, SQLITE_STATIC);
  }
  case TOKEN: return sqlite3_bind_text(stmt, i, m->token[0] ? m->token : NULL, -1, SQLITE_STATIC);
  case RESULT:
  case FAILURE: return msg_bind_value(stmt, i, run_value, SQLITE_STATIC);
  default: return msg_bind_value(stmt, i, &m->value, SQLITE_STATIC);
  }
}

int msg_handler_fail(sqlite3 *db, int code, const char *what, msg_err *err) {
  int rc = msg_sqlite_fail(db, code, what, err);
  if (!err || (rc != MSG_IO && rc != MSG_CORRUPT && rc != MSG_READONLY))
    return rc;
  /* An extended code, such as FTS5's SQLITE_CORRUPT_VTAB, is about one table or index. */
  bool one_table = rc == MSG_CORRUPT && err->native > 0xFF;
  /* SQLite reports trouble with its own files by the standard text of the code. Another text comes
   * from an application's function or virtual table, and is about what that one was given. */
  const char *text = sqlite3_errmsg(db);
  bool foreign = strcmp(text, sqlite3_errstr(code)) != 0 && strncmp(text, "msg: ", 5) != 0;
  if (one_table || foreign)
    err->rc = MSG_BACKEND;
  return err->rc;
}

/* Steps to the end, because any row may have an effect. `answer` may be NULL. */
static int run_statement(const struct msg_handler_statement *s, const msg_message *m,
                         const msg_value *run_value, msg_value *answer, msg_err *err) {
  int code = SQLITE_OK, rc = MSG_OK;
  for (enum parameter p = ID; code == SQLITE_OK && p < PARAMETERS; p++)
    if (s->index[p])
      code = bind(s->stmt, s->index[p], p, m, run_value);
  if (code == SQLITE_OK)
    code = sqlite3_step(s->stmt);
  if (code == SQLITE_ROW && answer) {
    msg_value borrowed;
    rc = msg_value_read(sqlite3_column_value(s->stmt, 0), &borrowed, err);
    if (rc == MSG_OK && msg_value_copy(answer, &borrowed) != MSG_OK)
      rc = msg_err_nomem(err);
  }
  while (code == SQLITE_ROW)
    code = sqlite3_step(s->stmt);
  if (code != SQLITE_DONE) {
    sqlite3 *db = sqlite3_db_handle(s->stmt);
    rc = msg_handler_fail(db, code, "handler", err);
    msg_value text = msg_value_text(sqlite3_errmsg(db)); /* Its end may name the root cause. */
    if (msg_run_truncate_middle(&text, sizeof err->text - 1, err) == MSG_OK)
      snprintf(err->text, sizeof err->text, "%s", text.p);
    else
      rc = MSG_NOMEM;
    msg_value_clear(&text);
  }
  sqlite3_reset(s->stmt);
  /* After sqlite3_clear_bindings, SQLite 3.54 would compile many statements again. */
  for (enum parameter p = ID; p < PARAMETERS; p++)
    if (s->index[p])
      sqlite3_bind_null(s->stmt, s->index[p]);
  return rc;
}

int msg_handler_run_first(const msg_handler *handler, const msg_message *m, msg_value *run_value,
                          msg_err *err) {
  return run_statement(handler->statements, m, NULL, run_value, err);
}

int msg_handler_run(const msg_handler *handler, const msg_message *m, const msg_value *run_value,
                    msg_value *answer, msg_err *err) {
  int rc = MSG_OK;
  if (answer && handler->has_run && handler->result == handler->statements->stmt &&
      msg_value_copy(answer, run_value) != MSG_OK)
    return msg_err_nomem(err);
  for (size_t i = handler->has_run; rc == MSG_OK && i < handler->n; i++) {
    const struct msg_handler_statement *s = &handler->statements[i];
    rc = run_statement(s, m, run_value, s->stmt == handler->result ? answer : NULL, err);
  }
  return rc;
}
