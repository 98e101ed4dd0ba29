/* keep.h - on_duplicate 'keep' before the settlement of its job, in one local transaction.
 *
 * A job that the transaction settles counts as finished, also if the send comes first, as it does
 * when a handler enqueues its own successor. The outbox delivers settlements first. On a local
 * store, a send that met a claimed job is instead repeated when the transaction settles it. */
#ifndef MSG_ENGINE_WRITE_KEEP_H
#define MSG_ENGINE_WRITE_KEEP_H

#include "engine/write/route.h"

/* An encoded msg_record in a single allocation. */
typedef struct msg_kept_send {
  size_t size;
  uint8_t body[];
} msg_kept_send;

/* The host remembers sends until its transaction ends or they are rolled back. `arg` is that of the
 * call. */
typedef struct msg_keep_journal {
  /** Takes over `send`. Outside a transaction it only frees it. */
  int (*add)(void *arg, const msg_node *node, const msg_oid *job, msg_kept_send *send,
             msg_err *err);
  /** Returns the first send that was added for the job, or NULL. */
  const msg_kept_send *(*find)(void *arg, const msg_store *store, const msg_oid *job);
} msg_keep_journal;

/** Remembers the send if a claimed job has made it add nothing. */
int msg_keep_remember(const msg_use *u, const msg_call *call, const msg_put *put, msg_err *err);
/** Repeats the send that was remembered for a job which has just been settled. */
int msg_keep_repeat(msg_use *u, const msg_call *call, const msg_oid *job, msg_err *err);

#endif
