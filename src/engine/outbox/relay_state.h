/* relay_state.h - what the files of the relay share. Others use relay.h and relays.h. */
#ifndef MSG_ENGINE_OUTBOX_RELAY_STATE_H
#define MSG_ENGINE_OUTBOX_RELAY_STATE_H

#include "engine/outbox/backoff.h"
#include "engine/outbox/relay.h"

struct msg_relay {
  /* immutable after the start */
  msg_store *store; /* The relay has a reference to it as long as `refs` is above 0. */
  msg_settings settings;
  int generation; /* msg_fork_generation() */
  msg_thread *thread;
  msg_backlog backlog;
  /* guarded by the global lock */
  msg_relay *next;
  int users; /* These are the channels. */
  int refs;  /* Each user has one, and so have the thread and each caller of msg_relays_next. */
  /* guarded by backlog.mtx */
  atomic_bool stop; /* This may be read without the mutex. */
  bool stopped;
  bool is_unused;     /* No user is left. */
  bool delivering;    /* the thread may be waiting for the network */
  bool hurry;         /* somebody waits, so the current pause is cut short */
  bool retry_refused; /* msg_flush was called */
  bool is_stalled;    /* msg_relay_await has failed since the last delivery. */
  uint64_t rounds, deliveries;
  msg_backoff retry; /* only the thread changes its counters */
  /* the thread's own */
  int64_t queue_id;        /* The store had this id when the file was last read. */
  bool in_doubt;           /* the next batch may have a receipt already */
  uint64_t single_until;   /* entries up to this serial are delivered one batch at a time */
  uint64_t held_serial;    /* The members up to this serial are stored or have their holds. */
  uint64_t separate_until; /* The entries up to this serial are delivered one writer at a time. */
  uint64_t left_serial;    /* This entry was the last one to be left to its writer. */
  int64_t left_since_ms;   /* This is the monotonic time at which that began. */
  bool waited;             /* The relay has waited for another process since it last delivered. */
};

static inline bool msg_relay_is_writer(const msg_relay *r, const msg_oid *writer) {
  return msg_oid_cmp(writer, &r->backlog.writer) == 0;
}

/* Tells whether all waiting batches may share a transaction with other writers. Only settlements
 * and sends without a set may. Other writes rely on what their process knows about the queue. */
static inline bool msg_relay_can_combine_locked(const msg_relay *r) {
  return msg_store_has(r->store, MSG_CAP_WHOLE) &&
         r->backlog.waiting.first->serial > r->backlog.complex_serial;
}

/** A relay without users goes on as long as it has entries that it can deliver. */
static inline bool msg_relay_is_done_locked(const msg_relay *r) {
  return r->is_unused && (!r->backlog.waiting.first || r->backlog.file.read_only);
}

/** Delivers until the relay is stopped or done. */
void msg_relay_run(msg_relay *r);

#endif
