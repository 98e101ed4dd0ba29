/* intake.h - the state of a node with the setting intake, and its connection to the table's file.
 *
 * Rows move on a connection of their own, so that they never join a transaction of the host and
 * leave no snapshot open there. worker/intake.c moves them. */
#ifndef MSG_EXT_CONNECTION_INTAKE_H
#define MSG_EXT_CONNECTION_INTAKE_H

#include "base/str.h"
#include "ext/connection/connection.h"
#include "model/topic.h"

/** Opens another connection to the file of `schema`, and loads the extension on it. The caller
 *  closes *out even after a failure. */
typedef int (*msg_reopen_fn)(sqlite3 *host, const char *schema, sqlite3 **out, msg_err *err);

/* A topic that was full. Its rows wait in the table, beginning with the row `id`. */
typedef struct msg_full_topic {
  int64_t id;
  char name[MSG_TOPIC_MAX + 1];
} msg_full_topic;

/* What a scan has learned about the rows that stay in the table. */
typedef struct msg_intake_scan {
  int64_t began_ms; /* The time is monotonic. */
  int64_t skipped;  /* This counts the rows that are invalid or wait for a full topic. */
  int64_t id;       /* This is the last of those rows. No row before it can move. */
  msg_full_topic *full;
  size_t full_count, full_cap;
} msg_intake_scan;

typedef struct msg_intake {
  msg_connection *host;
  msg_opened *node;
  msg_settings settings; /* Only those that cannot change are used. */
  const char *schema;    /* The table is in the file of the local store or of the outbox. */
  char *target;          /* It may contain a password. */
  msg_reopen_fn reopen;
  int (*move)(struct msg_intake *intake, bool waits, msg_err *err); /* See msg_call.move_intake. */

  sqlite3 *db;        /* It is NULL until a claim or wait needs it. */
  msg_str pragmas;    /* These copy the host's pragmas, and have yet to run on `db`. */
  msg_opened *sender; /* This is the same node, opened on `db` for the first row. */
  msg_intake_scan scan;
  bool is_missing; /* The log has been told that the table does not exist. */
} msg_intake;

/** Checks that the host may move rows, and opens intake->db unless it is open. */
int msg_intake_connect(msg_intake *intake, msg_err *err);
/** Closes intake->db, which rolls its transaction back. NULL is allowed. */
void msg_intake_disconnect(msg_intake *intake);
/** NULL is allowed. */
void msg_intake_free(msg_intake *intake);
/** Checks the table on `db`, which is either connection. MSG_NOTFOUND means that it is missing. */
int msg_intake_check_table(const msg_intake *intake, sqlite3 *db, msg_err *err);

#endif
