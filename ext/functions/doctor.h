/* doctor.h - facts about this connection, its files and its store, and what to do about them. */
#ifndef MSG_EXT_DOCTOR_H
#define MSG_EXT_DOCTOR_H

#include "ext/connection/connection.h"

/* advice: NULL where all is well. Borrowed. A non-zero return stops. */
typedef int (*msg_doctor_fn)(void *arg, const char *item, const char *value, const char *advice);

/* Tells whether a transaction of another connection keeps the file of this schema locked. */
typedef int (*msg_lock_probe)(msg_connection *c, const char *schema, bool *locked, msg_err *err);
/** Call this once, before any connection exists. Only the local adapter may open a user's file. */
void msg_doctor_set_lock_probe(msg_lock_probe probe);

/** Every fact in turn. A store that cannot be opened is a fact too.
 *  Errors: MSG_NOMEM, MSG_INTERRUPTED, MSG_FORKED; what fn returns. */
int msg_doctor_rows(msg_connection *c, msg_doctor_fn fn, void *arg, msg_err *err);

#endif
