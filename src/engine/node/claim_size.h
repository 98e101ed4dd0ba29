/* claim_size.h - how many jobs a worker claims at once.
 *
 * Jobs that share a claim also share its commit or its round trips. But those beyond the worker's
 * free slots are claimed ahead, and wait for the others. So a claim takes only what the worker gets
 * through in a short budget of time. Nothing here does I/O. */
#ifndef MSG_ENGINE_NODE_CLAIM_SIZE_H
#define MSG_ENGINE_NODE_CLAIM_SIZE_H

#include <stddef.h>

#include "engine/node/revision.h"

/* What a worker has measured. It begins as zeros. */
typedef struct msg_claim_history {
  size_t backlog;        /* The last claims found this many jobs. It is 0 without a backlog. */
  int64_t job_us;        /* The worker needs this long for each job. It is 0 until that is known. */
  int64_t claim_us;      /* A claim on a server takes this long. It is 0 on the local store. */
  int64_t idle_since_us; /* The worker has found no job since this time, unless it is 0. */
  bool holds_lock; /* The jobs run under the file's write lock, so the server is no measure. */
  msg_revision revision; /* The last claim has asked the store at this revision. */
} msg_claim_history;

/** Return how many jobs to claim for `slots` free slots. The result is at most `most`. */
size_t msg_claim_size(const msg_claim_history *h, size_t slots, size_t most);
/** Return how long the jobs of one claim should take together. */
int64_t msg_claim_budget_us(const msg_claim_history *h);
/** Return how long a job may wait for its start, and a finished job for its acknowledgement. */
int64_t msg_claim_wait_ms(const msg_claim_history *h);

/** Note that the worker's jobs have lately taken `job_us` each. */
void msg_claim_note_job_time(msg_claim_history *h, int64_t job_us);
/** Note that a claim on a server has taken this long to return jobs. */
void msg_claim_note_claim_time(msg_claim_history *h, int64_t claim_us);
/** Note that a change of the queue has made the worker give back the jobs that it claimed ahead. */
void msg_claim_note_withdrawal(msg_claim_history *h);
/** Note that a claim for `slots` free slots has got `n` jobs at the monotonic time `now_us`.
 *  `is_cut` says that it had to leave the next jobs to another claim. */
void msg_claim_note_jobs(msg_claim_history *h, size_t slots, size_t n, bool is_cut, int64_t now_us);

#endif
