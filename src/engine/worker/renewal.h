/* renewal.h - the claims that this process renews, with their timeouts and states.
 *
 * The table belongs to the process, so any connection can settle a claim or ask for its state. A
 * msg_renewal is one connection's share of it, and only that connection's thread uses the handle.
 * Any thread may call the functions that take none. */
#ifndef MSG_ENGINE_WORKER_RENEWAL_H
#define MSG_ENGINE_WORKER_RENEWAL_H

#include "engine/node/node.h"

typedef struct msg_renewal msg_renewal;

/* The jobs of one msg_claim can share their token, so a claim is named by both. */
typedef struct msg_claim_key {
  msg_oid id;
  char token[MSG_OID_HEX + 1];
} msg_claim_key;

msg_claim_key msg_claim_key_of(const msg_oid *id, const char *token);

enum msg_claim_state { MSG_CLAIM_HELD, MSG_CLAIM_TIMED_OUT, MSG_CLAIM_CANCELLED, MSG_CLAIM_LOST };

enum msg_claim_event {
  MSG_CLAIM_COMMITTED, /* The transaction that made the claim has committed. */
  MSG_CLAIM_SETTLING,  /* An open transaction has settled the claim. */
  MSG_CLAIM_UNSETTLED, /* That settlement was rolled back. */
  MSG_CLAIM_UNSHARED,  /* What msg_sharing_end has written for the claim has committed. */
  MSG_CLAIM_ABANDONED, /* A settlement has found the claim gone, or its worker gives it up. */
  MSG_CLAIM_ENDED      /* The settlement has committed, or the claim was rolled back. */
};

typedef struct msg_renewal_options {
  bool
      uncommitted; /* No other connection can see the claim, so it waits for MSG_CLAIM_COMMITTED. */
  /* The thread releases the claim for free if its clock has stood for a third of its lease, while a
   * claim of this process on the same queue is past its timeout and unsettled. */
  bool release_on_hang;
  bool settles_alone; /* The job must not run again, so no hang releases it once it has started. */
  /* The thread releases a job that was claimed ahead for free, unless it starts within this time.
   * It also waits this long before it acknowledges a finished job. */
  int64_t wait_ms;
  /* A job for a free slot gets longer, and is released only while another one runs, which may
   * block the worker's event loop. A worker that is merely slow thus still makes progress. */
  enum msg_claim_start { MSG_START_ANY_TIME, MSG_START_IN_SLOT, MSG_START_AHEAD } start;
  bool sender_deletes; /* If the job is gone, a renewal may bring it back. */
  /* Unless this is NULL, msg_revision_withdraws can keep the job from starting. */
  const msg_revision *revision;
  const char *topic, *key; /* These are the job's, for msg_sharing_end. */
} msg_renewal_options;

/* This keeps a host connection out of transactions while another thread writes to its file. */
typedef struct msg_host_guard {
  /** Return true if the connection has no transaction, and keep it so until `leave`. This must not
   *  wait. It is NULL if no other thread may look at the connection. */
  bool (*enter)(void *host, const char *schema);
  void (*leave)(void *host);
  void *host;
  const char *schema;
} msg_host_guard;

/** If `threaded`, start the node's thread unless it has one. The node must outlive *out. */
int msg_renewal_open(msg_node *node, bool threaded, msg_host_guard guard, msg_renewal **out,
                     msg_err *err);
bool msg_renewal_is_threaded(const msg_renewal *renewal);
/** Leave the handle's claims to msg_renewal_run. The node's last handle joins the thread. */
void msg_renewal_stop_thread(msg_renewal *renewal);
/** Forget the handle's claims, whose leases then end by themselves. NULL is allowed. */
void msg_renewal_close(msg_renewal *renewal);
/** Renew a claim from now on, unless the table has it already. Errors: MSG_NOMEM. */
int msg_renewal_add(msg_renewal *renewal, const msg_claim_key *key, int64_t lease_ms,
                    msg_renewal_options options, msg_err *err);

/** Fill in the key of each item that the table has, leave the others' tokens empty, and return the
 *  number of the former. An item without a token means a claim of `node`. */
size_t msg_renewal_find(const msg_node *node, const msg_settle_item *items, size_t n,
                        msg_claim_key *keys);
/** Keep the thread from acknowledging the items, because the caller is about to settle them. Set
 *  `done` for those that it has acknowledged already, and return their number. */
size_t msg_renewal_take_over(const msg_node *node, msg_settle_item *items, size_t n);
/** Tell whether the thread may have acknowledged the job without learning of it. If the worker's
 *  own acknowledgement then finds the claim gone, the job is done. */
bool msg_renewal_may_have_acked(const msg_claim_key *key);
/** Apply an event to those of the claims that the table has. */
void msg_renewal_note(const msg_claim_key *keys, size_t n, enum msg_claim_event event);
/** Start the job and its clock, or stop that with 0. These two return false for an unknown claim,
 *  and the first also for one that was released, which the caller must not start. */
bool msg_renewal_set_timeout(const msg_claim_key *key, int64_t timeout_ms, int64_t elapsed_ms);
bool msg_renewal_state(const msg_claim_key *key, enum msg_claim_state *out);
/** Stop the clock, and let the thread acknowledge the job if the worker is late with that.
 *  Returns whether the claim is held. */
bool msg_renewal_finish(const msg_claim_key *key, const msg_value *result);
/** Return how long each of the handle's jobs has taken since the last call, or -1 without any. */
int64_t msg_renewal_job_us(msg_renewal *renewal);
/** Tell whether a change of the queue has withdrawn jobs of the handle since the last call. */
bool msg_renewal_has_withdrawn(msg_renewal *renewal);
/** Begin or end one of the clock's pauses, which may overlap. A paused claim counts as running.
 *  Returns the time until the timeout, or MSG_NEVER if the clock is not running afterwards. */
int64_t msg_renewal_pause(const msg_claim_key *key, bool pauses);

/** Tell whether a thread may have settled or renewed claims on the node's queue since this time. */
bool msg_renewal_has_written(const msg_node *node, int64_t since_ms);

/** Do on `session` what is due for the claims on the node's queue. This is for a connection that
 *  keeps the thread out of the file, or that can have no thread. What fails is tried again later,
 *  and *failure gets the last such error. */
void msg_renewal_run(msg_node *node, msg_session *session, msg_err *failure);

#endif
