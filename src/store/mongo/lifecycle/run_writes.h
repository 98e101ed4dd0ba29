/* run_writes.h - stores runs as a part of a work.
 *
 * A run never fails its work. If the server refuses it, the work is repeated without it, and
 * msg_doctor says so. */
#ifndef MSG_MONGO_LIFECYCLE_RUN_WRITES_H
#define MSG_MONGO_LIFECYCLE_RUN_WRITES_H

#include "model/run.h"
#include "store/mongo/client/work.h"

/* A transaction has to fit into the server's cache. One that can be divided takes runs up to this
 * size. Any other cuts the values after twice as much, and all texts after three times. */
enum { MSG_MONGO_RUN_BYTES = 8 << 20 };

typedef struct msg_mongo_new_run {
  msg_run run;
  char key[MSG_OID_HEX + 1]; /* A stored run with this key and the same id is replaced. */
  int64_t keep_ms;           /* The run is skipped unless this is positive. */
  bool is_short;             /* msg_mongo_run_fit sets this. */
} msg_mongo_new_run;

/** Creates the collection and its indexes if necessary. Call this before a work writes runs. */
int msg_mongo_runs_prepare(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Cuts a run's value, and counts it and the run's other texts towards the transaction's size. */
int msg_mongo_run_fit(msg_mongo_use *u, bool is_divisible, msg_value *value, size_t other_bytes,
                      bool *is_short, msg_err *err);
int msg_mongo_runs_write(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                         const msg_mongo_new_run *runs, size_t n, msg_err *err);

#endif
