/* dispatcher.h - the write-behind buffer of one queue in this process, and its writer thread.
 * Private to engine/dispatch. docs/architecture.md explains the protocol. */
#ifndef MSG_ENGINE_DISPATCH_DISPATCHER_H
#define MSG_ENGINE_DISPATCH_DISPATCHER_H

#include "engine/dispatch/producer.h"
#include "engine/node/node_int.h"
#include "engine/outbox/backoff.h"
#include "model/tally.h"

/* A batch holds at most this many entries. Consumers see no more than that either, which bounds
 * every search of the buffer. */
enum { MSG_DISPATCH_WINDOW = 1000 };

/* One message that is not known to be stored. */
typedef struct msg_deferred {
  struct msg_deferred *prev, *next;
  msg_message message;    /* A handoff records the claim or the receipt in it. */
  msg_producer *producer; /* NULL once that has closed. */
  int64_t serial;
  int64_t due_ms; /* The monotonic time at which its write begins at the latest. */
  size_t bytes;
} msg_deferred;

typedef struct msg_dispatcher {
  /* These fields never change. */
  msg_store *store;
  msg_settings settings; /* Those of the first producer. */
  int generation;
  char name[MSG_OID_HEX + 1];

  /* The global lock guards these. */
  struct msg_dispatcher *next;
  int refs;
  msg_thread *thread;

  /* Only the writer thread uses these. */
  msg_session *session;
  msg_receipt receipt; /* It numbers the next message for a store without MSG_CAP_HOST_TXN. */

  /* The mutex guards the rest, and the entries. Only a node's mutex is taken under it. */
  msg_mutex *mtx;
  msg_cond *work;     /* This wakes the writer. */
  msg_cond *progress; /* Entries have left, or a write has ended. */
  msg_deferred *first, *last;
  size_t n, bytes, claimed;
  int64_t serial;  /* The serial of the newest entry. */
  int64_t sealed;  /* Entries up to this serial may be stored already, and must not change. */
  int64_t joined;  /* Entries up to this serial were put into a host's transaction. */
  int64_t urgent;  /* Somebody waits for the entries up to this serial. */
  int64_t wake_ms; /* The idle writer sleeps until this monotonic time. */
  bool writing, exiting, stop;
  msg_backoff retry;
  msg_tally tally; /* The events that the store has not seen and cannot count. */
} msg_dispatcher;

struct msg_producer {
  msg_dispatcher *dispatcher;
  msg_node *node;
  /* Only the connection's thread uses these. */
  int64_t last;  /* The serial of its newest entry. */
  bool bypassed; /* Its latest send did not go through the buffer. */
  /* The dispatcher's mutex guards these. */
  int64_t waiting;
  bool passed_on;  /* A job of it was elided, and lives on only in what its worker has sent. */
  int64_t refused; /* The dropped messages that have not been reported yet. */
  msg_err refusal;
};

/* This changes whenever a store may have received messages that are older than buffered ones. */
extern atomic_uint msg_dispatch_changes;

/* ---- dispatcher.c ---- */

/** Return the dispatcher of the node's queue with a reference, or NULL if there is none. */
msg_dispatcher *msg_dispatcher_find(const msg_node *node);
/** Like msg_dispatcher_find, but start one if necessary. This always takes over `session`. */
int msg_dispatcher_acquire(msg_node *node, msg_session *session, msg_dispatcher **out,
                           msg_err *err);
/** The last reference joins the thread and discards what it has not stored. NULL is allowed. */
void msg_dispatcher_release(msg_dispatcher *d);

/* ---- writer.c ---- */

void msg_writer_run(void *dispatcher);
/** Unlink and free an entry. */
void msg_writer_remove_locked(msg_dispatcher *d, msg_deferred *entry);
/** Wait until the entries up to `serial` have left the buffer. With `renew`, the timeout bounds
 *  only the time without progress. `call` may be NULL.
 *  Errors: MSG_INTERRUPTED; at the timeout that of the last write, or else MSG_TIMEOUT. */
int msg_writer_wait(msg_dispatcher *d, const msg_call *call, int64_t serial, int64_t timeout_ms,
                    bool renew, msg_err *err);
/** Make the entries up to `serial` visible to the call's session. This never gives MSG_TIMEOUT. */
int msg_writer_sync(msg_dispatcher *d, const msg_call *call, int64_t serial, msg_err *err);

#endif
