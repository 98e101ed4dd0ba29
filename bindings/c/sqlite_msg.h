/* sqlite_msg.h - the entry point of sqlite-msg, for programs that link it statically. */
#ifndef SQLITE_MSG_H
#define SQLITE_MSG_H

#include <sqlite3.h>

#ifdef __cplusplus
extern "C" {
#endif

/** Register the SQL functions and tables of sqlite-msg on `db`.
 *
 *  Call sqlite3_msg_init(db, &error, NULL) for one connection, or call
 *  sqlite3_auto_extension((void (*)(void))sqlite3_msg_init) once for all later connections.
 *
 *  Returns SQLITE_OK or an error code. After an error, *error may hold a text that the caller frees
 *  with sqlite3_free. `error` may be NULL. */
int sqlite3_msg_init(sqlite3 *db, char **error, const sqlite3_api_routines *api);

#ifdef __cplusplus
}
#endif

#endif
