/* frame.h - the entry and exit of every SQL function and table method that makes a call. */
#ifndef MSG_EXT_FRAME_H
#define MSG_EXT_FRAME_H

#include "ext/connection/connection.h"

/* This is the state of the host that our nested statements must not change. */
typedef struct msg_frame {
  sqlite3 *db;
  sqlite3_int64 last_rowid;
  bool had_transaction;
} msg_frame;

static inline msg_frame msg_frame_enter(msg_connection *c) {
  sqlite3 *db = msg_connection_db(c);
  return (msg_frame){db, sqlite3_last_insert_rowid(db),
                     sqlite3_txn_state(db, NULL) > SQLITE_TXN_NONE};
}

/* When a nested statement finds the schema changed, SQLite 3.53 keeps its transaction for the next
 * attempt. If compiling it again fails, and the host's statement reads no table, nothing ends that
 * transaction. ROLLBACK does so although it fails in autocommit mode. It needs its semicolon and no
 * spaces, because SQLite checks for an interrupt at each space and at the end of the text. */
static inline void msg_frame_leave(const msg_frame *frame) {
  if (!frame->had_transaction && sqlite3_get_autocommit(frame->db) &&
      sqlite3_txn_state(frame->db, NULL) > SQLITE_TXN_NONE)
    sqlite3_exec(frame->db, "ROLLBACK;", NULL, NULL, NULL);
  sqlite3_set_last_insert_rowid(frame->db, frame->last_rowid);
}

#endif
