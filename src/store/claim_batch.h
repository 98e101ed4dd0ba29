/* claim_batch.h - which jobs may share a worker's claim.
 *
 * A worker that dies costs every job of its claim an attempt. A job is therefore claimed alone if
 * it is on its last attempt, or is suspected of killing workers. Calls share a claim, because their
 * callers learn of the loss by their timeout. No jobs are claimed ahead beside any other lost job,
 * or once the claim has 1 MiB.
 *
 * A store adds its candidates in delivery order to a copy of the request's batch, before it leases
 * any of them, and stops at the first that does not fit. Nothing here does I/O. */
#ifndef MSG_STORE_CLAIM_BATCH_H
#define MSG_STORE_CLAIM_BATCH_H

#include "model/message.h"

struct msg_policies;

enum msg_claim_sharing {
  MSG_SHARES_FREELY,
  MSG_SHARES_SLOTS, /* The job's claim has no more jobs than the worker has free slots. */
  MSG_SHARES_NOTHING
};

typedef struct msg_claim_batch {
  size_t slots;                        /* The worker can start this many jobs now. */
  const struct msg_policies *policies; /* These may be NULL. */
  int64_t max_attempts;                /* This is the setting of the worker's node. */
  size_t n, bytes;                     /* These describe the jobs that have been added. */
  size_t limit; /* The claim may have this many jobs. It is SIZE_MAX until a job lowers it. */
  bool is_cut;  /* The store sets this in the request's batch if its copy has become full. */
} msg_claim_batch;

static inline bool msg_claim_batch_is_full(const msg_claim_batch *b) {
  return b->n >= b->limit;
}

/** Tell which claims a job may join. It is either ready, or has just been claimed. */
enum msg_claim_sharing msg_claim_batch_sharing(const msg_claim_batch *b, const msg_message *job);
/** Add a job of this size if it fits, and return whether it does. Otherwise the batch is full. */
bool msg_claim_batch_add(msg_claim_batch *b, enum msg_claim_sharing sharing, size_t bytes);
/** Do both for a job whose payload is in memory. */
bool msg_claim_batch_add_job(msg_claim_batch *b, const msg_message *job);
/** Set the members of a claimed job that tell its worker how to run and settle it. */
void msg_claim_batch_mark(const msg_claim_batch *b, msg_message *job);

#endif
