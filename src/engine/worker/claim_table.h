/* claim_table.h - the inside of the table of renewed claims. It is private to this folder. */
#ifndef MSG_ENGINE_WORKER_CLAIM_TABLE_H
#define MSG_ENGINE_WORKER_CLAIM_TABLE_H

#include <stdatomic.h>
#include <string.h>

#include "base/gate.h"
#include "base/hash.h"
#include "base/thread.h"
#include "engine/node/node_int.h"
#include "engine/worker/renewal.h"

enum {
  CHECK_MS = 1000,      /* Each claim is read this often, to notice a cancellation. */
  SLOT_GRACE_MS = 150,  /* The workers' long pause may lie between a claim and its first job. */
  LOCKED_RETRY_MS = 23, /* This drifts against the period of the workers' pauses, and meets one. */
};

/* The global lock guards all members of these three structs that change. It is never held during
 * a store call. All times are monotonic. */
typedef struct claim {
  msg_claim_key key;
  struct claim *next_in_bucket, *next, **link;
  msg_renewal *owner;
  int64_t lease_ms, renewed_ms, renew_at_ms, check_at_ms;
  int64_t timeout_ms, deadline_ms;
  int64_t pauses, left_ms;    /* During a pause there is no deadline, and this time is left. */
  int64_t stopped_ms;         /* While there is no deadline, the clock has stood since this time. */
  enum msg_claim_state state; /* Any state but MSG_CLAIM_HELD ends the work on the claim. */
  bool uncommitted, settling, release_on_hang, settles_alone, sender_deletes;
  bool abandoned;      /* The worker has tried to settle the claim, or has given it up. */
  bool released;       /* The claim counts as lost. The store learns that before `state` changes. */
  int64_t wait_ms;     /* See msg_renewal_options. */
  int64_t start_by_ms; /* A job that has not started by then may be released. */
  int64_t started_us;  /* The job has been running since this time. Otherwise it is 0. */
  int64_t ack_at_ms;   /* The thread then acknowledges a finished job, with this result. */
  msg_value result;
  int64_t finished_ms; /* Its handler has ended at this time, which is not monotonic. */
  bool is_ahead, has_started, has_finished;
  bool checks_revision; /* See msg_renewal_options. */
  msg_revision revision;
  uint64_t topic_hash, key_hash;                   /* These come from msg_claim_text_hash. */
  enum { ACK_NONE, ACK_WRITING, ACK_WRITTEN } ack; /* This is about the thread's acknowledgement. */
  bool is_ack_in_doubt;   /* One that has failed may have reached the server. */
  char *progress;         /* This is the JSON text that was last reported, or NULL. */
  bool progress_changed;  /* The store does not have it yet, */
  int64_t progress_at_ms; /* and gets it no sooner than this. */
  int64_t report_at_ms;   /* The thread next tries to write it then. A reporter may be sooner. */
  msg_renewal *reporter;  /* This connection has last reported it. It may be NULL. */
  bool progress_blocked;  /* The thread has had to leave it unwritten, so the reporter helps. */
} claim;

typedef struct renewer {
  msg_node *node;
  msg_thread *thread;
  msg_gate *gate;
  int users;
  int64_t wake_at_ms, linger_until_ms;
  int64_t wrote_at_ms; /* The thread's last write has ended then. During one it is MSG_NEVER. */
} renewer;

struct msg_renewal {
  msg_renewal *next;
  msg_node *node;
  renewer *renewer;
  claim *claims;
  int64_t due_ms;   /* None of the claims needs anything before this time. */
  int64_t stale_ms; /* None of the leases has used a third before this time. */
  msg_host_guard guard;
  atomic_bool waiting; /* See msg_progress_set_waiting. */
  /* These measure the jobs for msg_renewal_job_us. */
  int64_t running, last_start_us;
  struct mean {
    int64_t sum_us, n;
  } runs, gaps;
  bool has_withdrawn; /* See msg_renewal_has_withdrawn. */
};

static inline int64_t earlier(int64_t a, int64_t b) {
  return a < b ? a : b;
}

static inline int64_t third_of(const claim *c) {
  return (c->lease_ms + 2) / 3;
}

static inline enum msg_claim_state state_of(const claim *c, int64_t now_ms) {
  if (c->released)
    return MSG_CLAIM_LOST;
  return c->state == MSG_CLAIM_HELD && now_ms >= c->deadline_ms ? MSG_CLAIM_TIMED_OUT : c->state;
}

/* A handler may hang on after its job was retried or cancelled, so the state does not matter. */
static inline bool hangs(const claim *c, int64_t now_ms) {
  return now_ms >= c->deadline_ms && !c->settling && !c->abandoned;
}

/* While the file is locked, the thread moves renew_at_ms on, but this time stays. */
static inline int64_t stale_at(const claim *c, int64_t now_ms) {
  bool in_use = state_of(c, now_ms) == MSG_CLAIM_HELD && !c->settling;
  return in_use ? c->renewed_ms + third_of(c) : MSG_NEVER;
}

/* The thread sees this before it writes the release, so that the worker cannot start the job. */
static inline void release_locked(claim *c, int64_t now_ms) {
  c->released = true;
  c->renew_at_ms = now_ms;
  c->start_by_ms = c->ack_at_ms = MSG_NEVER;
}

static inline uint64_t msg_claim_text_hash(const char *text) {
  return text ? msg_hash_text(MSG_HASH_INIT, text) : 0;
}

static inline bool shares_queue(const msg_node *a, const msg_node *b) {
  return a->store == b->store && strcmp(a->queue, b->queue) == 0;
}

/** Return the first of the process's handles, which form a list. */
msg_renewal *msg_renewals_locked(void);
/** Find a claim by its token or, if that is NULL, by its node. If both are NULL, any claim of the
 *  job counts. Returns NULL if there is none. */
claim *msg_claim_find_locked(const msg_oid *id, const char *token, const msg_node *node);
void msg_claim_remove_locked(claim *c);
/** Make the claim's times count for its handle. */
void msg_claim_note_times_locked(const claim *c, int64_t now_ms);
/** Do that, and wake the thread if it would sleep past them. */
void msg_claim_schedule_locked(const claim *c, int64_t now_ms);
/** End the work on the claim, and remember its state for some time. */
void msg_claim_finish_locked(claim *c, enum msg_claim_state state, int64_t now_ms);

#endif
