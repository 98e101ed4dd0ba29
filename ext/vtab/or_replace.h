/* or_replace.h - tells whether the INSERT that a table is running says OR REPLACE itself.
 *
 * A trigger's statements inherit OR REPLACE from the statement that fires it, and
 * sqlite3_vtab_on_conflict does not tell the two apart. An inherited one is meant for the
 * application's table, and would repeat a keyed job that has already run. */
#ifndef MSG_EXT_VTAB_OR_REPLACE_H
#define MSG_EXT_VTAB_OR_REPLACE_H

#include "ext/vtab/tables.h"

/* A table remembers its last answer here. A zeroed one is empty. */
typedef struct msg_or_replace {
  uint64_t statements; /* This is a hash of the running statements. */
  uint64_t schemas;    /* If they run a trigger, this is a hash of the versions of the schemas. */
  bool runs_trigger, is_inherited;
} msg_or_replace;

/** xUpdate calls this for an INSERT into a table of `schema`. If one statement runs both an
 *  INSERT into the table that says OR REPLACE and one that inherits it, the answer is false for
 *  both.
 *  Errors: those of a nested statement. */
int msg_or_replace_is_said(msg_or_replace *last, msg_table *table, const char *schema, bool *out,
                           msg_err *err);

#endif
