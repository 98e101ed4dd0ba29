/* checked.h - the host's statements that have passed the check of functions/call_check.h.
 *
 * A statement is remembered by its text. The verdict ends when SQLite compiles the statement again
 * or the schema of main changes, because another index, view or trigger gives another program. */
#ifndef MSG_EXT_CHECKED_H
#define MSG_EXT_CHECKED_H

#include "ext/connection/connection.h"

enum { MSG_CHECKED_MAX = 64 };

typedef struct msg_checked {
  struct msg_checked_statement *at[MSG_CHECKED_MAX]; /* Each is owned, or NULL. */
  unsigned next;                                     /* The next statement replaces this one. */
} msg_checked;

/** Tells whether the running statement has passed for this table, which is NULL for a function. */
bool msg_checked_has(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table);
/** Remembers the statement, and forgets the oldest if there is no room. Errors: MSG_NOMEM. */
int msg_checked_add(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table,
                    bool uses_main, msg_err *err);
void msg_checked_clear(msg_checked *checked);

#endif
