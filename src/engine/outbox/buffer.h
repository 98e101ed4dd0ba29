/* buffer.h - the writes of the host's open transaction, in order, hashed by id and by key.
 * A buffer belongs to one connection and needs no lock. */
#ifndef MSG_ENGINE_OUTBOX_BUFFER_H
#define MSG_ENGINE_OUTBOX_BUFFER_H

#include "engine/outbox/record.h"
#include "store/store.h"

enum msg_buffer_index { MSG_BY_ID, MSG_BY_KEY, MSG_BUFFER_INDEXES };

typedef struct msg_write {
  msg_record record;
  struct msg_channel *channel;
  const msg_store *store; /* identifies the queue */
  size_t size;            /* of the encoded record */
  bool repeats_id;        /* an earlier send of the transaction has the same id */
  bool settles_member;    /* The settled job is a member of a set. */
  bool needs_check;       /* Even the COMMIT of an offline node must check this claim. */
  bool applied;           /* it was sent directly, so a rollback has to undo it */
  bool is_obsolete;       /* The transaction has removed the job that this write would release. */
  /* If this is set there is no record: the write discards a row of that outbox. */
  struct msg_channel_file *discard_file;
  int64_t discard_seq, discard_batch;
  struct msg_write *chain[MSG_BUFFER_INDEXES];
} msg_write;

typedef struct msg_buffer {
  msg_write **at;
  size_t n, cap;
  size_t bytes;
  msg_write **buckets; /* `cap` for each index; every chain starts with its newest write */
} msg_buffer;

/** Appends a copy of `write` and takes over its record, also on failure. Errors: MSG_NOMEM. */
int msg_buffer_add(msg_buffer *buffer, msg_write *write, msg_err *err);
/** Finds the send or the settle of a message. Returns NULL if there is none. */
const msg_write *msg_buffer_find_id(const msg_buffer *buffer, const msg_store *store,
                                    const msg_oid *id, bool settles);
/** Finds the send with the topic and key of `m`. Returns NULL if there is none. */
const msg_write *msg_buffer_find_key(const msg_buffer *buffer, const msg_store *store,
                                     const msg_message *m);
/** Finds the newest change of a named record. Returns NULL if there is none. */
const msg_change *msg_buffer_find_change(const msg_buffer *buffer, const msg_store *store,
                                         const char *kind, const char *name);
/** Finds a step or a signal of a job. Returns NULL if there is none. */
const msg_step *msg_buffer_find_step(const msg_buffer *buffer, const msg_store *store,
                                     const msg_oid *id, const char *name, bool is_signal);
/** Keeps the first `n` writes. With 0 it frees all memory. */
void msg_buffer_truncate(msg_buffer *buffer, size_t n);

#endif
