/* named_lock.h - leased locks with fencing numbers, each kept in one record.
 *
 * The holder is one node on one connection, so connections with the same sender id exclude each
 * other. The record outlives the lease, because it remembers the last fencing number. */
#ifndef MSG_ENGINE_COORDINATION_NAMED_LOCK_H
#define MSG_ENGINE_COORDINATION_NAMED_LOCK_H

#include "engine/node/node.h"
#include "model/coerce.h"
#include "model/topic.h"

#define MSG_NAMED_LOCK_KIND "lock"
/* A record's body has four numbers and the owner. */
#define MSG_NAMED_LOCK_BODY_SIZE (4 * MSG_DIGITS_SIZE + MSG_NODE_MAX + 1)

typedef struct msg_named_lock {
  int64_t fence, since_ms, until_ms; /* The times are by the store's clock. */
  int64_t holder;                    /* A hash of the holder's process and connection. */
  const char *owner;                 /* Borrowed from the record's body. */
} msg_named_lock;

typedef struct msg_lock_request {
  const char *name;
  int64_t connection; /* No other connection of this process has this number. */
  /* The caller's open transaction has unlocked this fencing number, so for the caller that lock is
   * free already. It is 0 if there is none. */
  int64_t unlocked_fence;
} msg_lock_request;

/* A tenure is the time for which one holder has a lock under one fencing number. */
typedef struct msg_lock_tenure {
  char name[MSG_KEY_MAX + 1];
  int64_t fence;
  bool is_new; /* The lock was taken, and not renewed. */
  /* Unless this is empty, it is the record of the `unlocked_fence` that the tenure has replaced. */
  char replaced[MSG_NAMED_LOCK_BODY_SIZE];
} msg_lock_tenure;

/** Errors: MSG_CORRUPT. */
int msg_named_lock_decode(const msg_named_record *record, msg_named_lock *out, msg_err *err);

/** Take or renew the lock. Errors: MSG_TIMEOUT if another holder kept it, and those of a wait. */
int msg_named_lock_acquire(msg_node *node, msg_call *call, const msg_lock_request *request,
                           int64_t lease_ms, int64_t wait_ms, msg_lock_tenure *out, msg_err *err);
/** Frees the lock if it has this fencing number, whoever holds it. With 0 it must be ours. */
int msg_named_lock_release(msg_node *node, const msg_call *call, const msg_lock_request *request,
                           int64_t fence, bool *released, msg_err *err);
/** Finds the tenure that msg_named_lock_release would end. Errors: MSG_NOTFOUND, without a text. */
int msg_named_lock_find(msg_node *node, const msg_call *call, const msg_lock_request *request,
                        int64_t fence, msg_lock_tenure *out, msg_err *err);
/** Frees the lock on a server, or restores the replaced record, unless the tenure is over. */
int msg_named_lock_end(msg_node *node, msg_session *session, const msg_lock_tenure *tenure,
                       msg_err *err);

#endif
