/* buffer.h - the writes of the host's open transaction, in order, hashed by id, key and set.
 * A buffer belongs to one connection and needs no lock. */
#ifndef MSG_ENGINE_OUTBOX_BUFFER_H
#define MSG_ENGINE_OUTBOX_BUFFER_H

#include "engine/outbox/record.h"
#include "store/store.h"

enum msg_buffer_index { MSG_BY_ID, MSG_BY_KEY, MSG_BY_AWAITED_SET, MSG_BUFFER_INDEXES };

typedef struct msg_write {
  msg_record record;
  struct msg_channel *channel;
  const msg_store *store; /* identifies the queue */
  size_t size;            /* of the encoded record */
  bool repeats_id;        /* an earlier send of the transaction has the same id */
  bool settles_member;    /* The settled job is a member of a set. */
  bool needs_check;       /* Even the COMMIT of an offline node must check this claim. */
  bool applied;           /* it was sent directly, so a rollback has to undo it */
  bool is_obsolete;       /* A later write has dropped this one, or it has no record. */
  bool follows_discard;   /* It fails the set of a member that is deleted from the outbox. */
  bool knows_key;         /* The store was asked whether this send is a duplicate. */
  msg_oid
      duplicate_of; /* Unless this is zero, that message will probably make the store drop it. */
  msg_message *scanned; /* An edit owns this copy of the stored message, which lacks the value. */
  /* If `changed` is set, this entry only serves a rollback. That gives the earlier write its
   * `previous` record back, or lets it count again if there is none. */
  struct msg_write *changed;
  msg_record *previous;
  /* If this is set there is no record: the write discards a row of that outbox. */
  struct msg_channel_file *discard_file;
  int64_t discard_seq, discard_batch;
  struct msg_write *chain[MSG_BUFFER_INDEXES];
} msg_write;

/** Tells whether the write counts for this queue, and whether it was sent directly or not. */
static inline bool msg_write_belongs(const msg_write *w, const msg_store *store, bool applied) {
  return w->store == store && !w->discard_file && !w->is_obsolete && w->applied == applied;
}

typedef struct msg_buffer {
  msg_write **at;
  size_t n, cap;
  size_t bytes;
  size_t replacing; /* This many writes are sends that replace other messages. */
  size_t resolved;  /* msg_channel_resolve_keys has nothing to ask about the writes before this. */
  msg_write **buckets; /* `cap` for each index; every chain starts with its newest write */
} msg_buffer;

/** Appends a copy of `write` and takes over what it owns, also on failure. Errors: MSG_NOMEM. */
int msg_buffer_add(msg_buffer *buffer, msg_write *write, msg_err *err);
/** Gives a write another record with the same id and key, and takes that over, also on failure.
 *  With NULL the write becomes obsolete. Truncating to the present length undoes this.
 *  Errors: MSG_NOMEM. */
int msg_buffer_change(msg_buffer *buffer, msg_write *write, msg_record *record, msg_err *err);
/** Finds the send or the settle of a message. Returns NULL if there is none. */
msg_write *msg_buffer_find_id(const msg_buffer *buffer, const msg_store *store, const msg_oid *id,
                              bool settles);
/** Finds the newest write of this kind for a message that the store does not have yet, or NULL. */
msg_write *msg_buffer_find_unapplied(const msg_buffer *buffer, const msg_store *store,
                                     const msg_oid *id, enum msg_record_kind kind);
/** Tells whether the transaction removes the stored message. */
bool msg_buffer_removes(const msg_buffer *buffer, const msg_store *store, const msg_oid *id);
/** Finds the newest send with the topic and key of `m`. Unless `before` is NULL, that is such a
 *  send, and the result is an earlier one. Returns NULL if there is none. */
msg_write *msg_buffer_find_key(const msg_buffer *buffer, const msg_store *store,
                               const msg_message *m, const msg_write *before);
/** Finds an edit that revives a dead letter with the topic and key of `m`, or returns NULL. */
const msg_write *msg_buffer_find_revival(const msg_buffer *buffer, const msg_store *store,
                                         const msg_message *m);
/** Tells whether the transaction sends a job that waits for the set. */
bool msg_buffer_awaits(const msg_buffer *buffer, const msg_store *store, const char *set);
/** Finds the newest change of a named record. Returns NULL if there is none. */
const msg_change *msg_buffer_find_change(const msg_buffer *buffer, const msg_store *store,
                                         const char *kind, const char *name);
/** Finds a step or a signal of a job. Returns NULL if there is none. */
const msg_step *msg_buffer_find_step(const msg_buffer *buffer, const msg_store *store,
                                     const msg_oid *id, const char *name, bool is_signal);
/** Keeps the first `n` writes. With 0 it frees all memory. */
void msg_buffer_truncate(msg_buffer *buffer, size_t n);

#endif
