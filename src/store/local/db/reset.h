/* reset.h - recovery after an application or a test tool has emptied tables of the store, or has
 * reset its AUTOINCREMENT counters. Private to store/local. */
#ifndef MSG_LOCAL_RESET_H
#define MSG_LOCAL_RESET_H

#include "store/local/db/session.h"

/* SQL: the last seq that a message got. It is NULL before the first message and after a reset. */
#define MSG_LOCAL_LAST_SEQ                                                                         \
  "(SELECT seq FROM @.sqlite_sequence WHERE name = 'msg_store_message' AND seq > 0)"

/* SQL: the greatest seq that any row still refers to, or 0. It scans the subscriptions' tables. */
#define MSG_LOCAL_GREATEST_SEQ                                                                     \
  "max(0, coalesce((SELECT max(seq) FROM @.msg_store_message NOT INDEXED), 0),"                    \
  " coalesce((SELECT max(start) FROM @.msg_store_listener), 0),"                                   \
  " coalesce((SELECT max(floor) FROM @.msg_store_floor), 0),"                                      \
  " coalesce((SELECT max(seq) FROM @.msg_store_seen), 0))"

/** Writes the row of table msg_store if it is missing. */
int msg_local_restore_version_row(msg_local_session *s, msg_err *err);

/** Makes sure that the next seq lies above every floor and receipt. After a reset it also changes
 *  the store id, which invalidates the horizons that sessions keep in memory. The caller holds the
 *  write lock. */
int msg_local_restore_sequence(msg_local_session *s, msg_err *err);

#endif
