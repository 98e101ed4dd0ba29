/* handler.h - the SQL that msg_work and msg_serve run for each message. */
#ifndef MSG_EXT_WORKER_HANDLER_H
#define MSG_EXT_WORKER_HANDLER_H

#include "ext/connection/connection.h"

typedef struct msg_handler {
  struct msg_handler_statement *statements;
  size_t n, cap;
  bool has_run; /* The first statement is the option `run`, which precedes the transaction. */
  sqlite3_stmt *result; /* The last statement that returns rows, or NULL. */
  bool answers;         /* The result is sent as the answer to a request. */
  bool is_on_error;     /* The only statement is the option `on_error`. */
  bool writes, reads_map;
} msg_handler;

/** Compile and check `run` and `sql` without running any of them. Either may be NULL, but not both.
 *  `function` begins error texts. Clear the zeroed *handler afterwards, also after a failure. */
int msg_handler_compile(msg_connection *c, const char *function, const char *run, const char *sql,
                        bool answers, msg_handler *handler, msg_err *err);
/** Do the same for the option `on_error`, which gets the value of msg_handler_run as :error. */
int msg_handler_compile_on_error(msg_connection *c, const char *function, const char *select,
                                 msg_handler *handler, msg_err *err);
/** Execute the option `run` for `m`. *run_value receives its first value, if there is a row, and
 *  the caller clears it. The text of an error is SQLite's own. */
int msg_handler_run_first(const msg_handler *handler, const msg_message *m, msg_value *run_value,
                          msg_err *err);
/** Run the other statements in the same way, with `run_value` as :result. Unless `answer` is NULL,
 *  it receives the first value of the result, if there is a row, and the caller clears it. */
int msg_handler_run(const msg_handler *handler, const msg_message *m, const msg_value *run_value,
                    msg_value *answer, msg_err *err);
void msg_handler_clear(msg_handler *handler);

/** As msg_sqlite_fail, for a handler's statement or the commit of its writes. The result is MSG_IO,
 *  MSG_CORRUPT or MSG_READONLY only if the error is about a database file as a whole. */
int msg_handler_fail(sqlite3 *db, int code, const char *what, msg_err *err);

#endif
