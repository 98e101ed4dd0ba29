/* or_replace.h - tells whether the INSERT that a table is running says OR REPLACE itself.
 *
 * A trigger's statements inherit OR REPLACE from the statement that fires it, and
 * sqlite3_vtab_on_conflict does not tell the two apart. An inherited one is meant for the
 * application's table, and would repeat a keyed job that has already run. */
#ifndef MSG_EXT_VTAB_OR_REPLACE_H
#define MSG_EXT_VTAB_OR_REPLACE_H

#include "ext/vtab/tables.h"

/** xUpdate calls this for an INSERT. If one statement runs both an INSERT into the table that says
 *  OR REPLACE and one that inherits it, the answer is false for both.
 *  Errors: those of a nested statement. */
int msg_or_replace_is_said(msg_table *table, bool *out, msg_err *err);

#endif
