/* temp.h - the tables of ours in the schema temp. */
#ifndef MSG_EXT_TEMP_H
#define MSG_EXT_TEMP_H

#include "ext/connection/connection.h"

/** Create the temp tables if they are missing and it is safe: their DDL would abort a running
 *  statement that still has tables to open, so it is left undone then; the eponymous modules serve.
 *  `created` not NULL: the caller is a table's xFilter, and returns SQLITE_SCHEMA when *created, by
 *  which SQLite compiles its statement anew, now on the temp table. */
int msg_temp_tables_make(msg_connection *c, bool *created, msg_err *err);

/** Does the same for msg_watch alone. Only its eponymous table calls this, so the copy hides no
 *  table that the user has then. */
int msg_temp_watch_make(msg_connection *c, bool *created, msg_err *err);

/** At load: create the tables that receive, if the main database is a readable file with a schema,
 *  which the result tells. An eponymous table belongs to main, so as a first call inside BEGIN it
 *  would start a read transaction there, and SQLite does not wait to upgrade one. Failures are
 *  ignored, because the first call tries again. */
bool msg_temp_tables_preload(msg_connection *c);

#endif
