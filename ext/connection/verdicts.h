/* verdicts.h - remembers what a look at the program of a host's statement has found out.
 *
 * A statement is known by its text. Its verdict ends when SQLite compiles it again, or when a
 * schema that it uses changes, because another index, view or trigger gives another program. */
#ifndef MSG_EXT_VERDICTS_H
#define MSG_EXT_VERDICTS_H

#include "ext/connection/connection.h"

enum { MSG_VERDICTS_MAX = 64 };

typedef struct msg_verdicts {
  struct msg_verdict *at[MSG_VERDICTS_MAX]; /* Each is owned, or NULL. */
  unsigned next;                            /* The next verdict replaces this one. */
} msg_verdicts;

/** Returns the verdict that this table has stored for the running statement, or NULL if there is
 *  none. The functions share the table NULL. */
const bool *msg_verdict_find(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table);
/** Stores a verdict, and forgets the oldest if there is no room. `schemas` is that member of the
 *  statement's msg_program. Errors: MSG_NOMEM. */
int msg_verdict_add(msg_connection *c, sqlite3_stmt *running, const sqlite3_vtab *table,
                    uint64_t schemas, bool verdict, msg_err *err);
void msg_verdicts_clear(msg_verdicts *verdicts);

#endif
