/* order.h - decides which rows of the outbox an operation must follow, without any I/O.
 *
 * The server knows nothing of a write that has committed but is not delivered. An operation whose
 * result depends on such a write therefore waits for its delivery, which barrier.h does. */
#ifndef MSG_ENGINE_OUTBOX_ORDER_H
#define MSG_ENGINE_OUTBOX_ORDER_H

#include "engine/outbox/backlog.h"
#include "model/dependency.h"

enum msg_operation_kind {
  /* Any operation that has no kind of its own follows all rows of the file. */
  MSG_OPERATION_UNLISTED,
  MSG_OPERATION_OPEN,
  /* This is a claim, an await or an unlock, or the start of a call that goes on to write. */
  MSG_OPERATION_CALL,
  MSG_OPERATION_QUERY,
  MSG_OPERATION_SCAN,       /* This query of the messages changes none of them. */
  MSG_OPERATION_WRITE,      /* The `unit` goes straight to the server. */
  MSG_OPERATION_ANSWER,     /* An answer joins a batch (write/answer_batch.h). */
  MSG_OPERATION_COMMIT,     /* The `unit` is checked, and then goes to the outbox of `file`. */
  MSG_OPERATION_CLAIM,      /* The claims of `job`, or those that `unit` settles, are read. */
  MSG_OPERATION_JOB,        /* The `job` is read for an edit or a signal. */
  MSG_OPERATION_KEY,        /* The server is asked whether `keyed` is a duplicate. */
  MSG_OPERATION_REDELIVERY, /* A job that has run before was claimed. */
};

typedef struct msg_operation {
  enum msg_operation_kind kind;
  const msg_unit *unit;
  const msg_oid *job;
  const msg_message *keyed;
  const struct msg_relay *file;
  bool is_repeated;    /* The same statement has made a query or a scan before. */
  bool removes;        /* The server removes `job` at once. */
  bool settles_member; /* A job that the unit settles is known to be a member of a set. */
  /* msg_barrier_wait fills in the remaining facts. */
  bool is_offline;          /* The node has the setting of that name. */
  bool has_claimed_members; /* This process has claimed a member of a set. */
} msg_operation;

typedef struct msg_outbox_order {
  /* This says how the rows that other processes have committed are found. */
  enum msg_load {
    MSG_LOAD_NOTHING,
    MSG_LOAD_RECENT,  /* See msg_channel_load_edits. */
    MSG_LOAD_NOW,     /* A file that stays locked is passed over. */
    MSG_LOAD_REQUIRED /* A file that stays locked fails the operation. */
  } load;
  /* The operation waits for these rows, but goes on if they are stuck, as a COMMIT would. */
  enum msg_awaited {
    MSG_AWAITS_NOTHING,
    MSG_AWAITS_OTHER_FILES, /* These are the process's deferred commits to other files. */
    MSG_AWAITS_PROCESS,     /* These are all its deferred commits. */
    MSG_AWAITS_FILE         /* These are the same, and all rows of the host's files. */
  } awaits;
  /* The operation fails unless the rows that the following members select are delivered. */
  unsigned kinds;     /* These are bits of msg_record_kind. */
  unsigned job_kinds; /* These count only for the jobs of the operation and its transaction. */
  const char *key;
  bool own_rows;     /* The connection has committed these. */
  bool waiting_jobs; /* These sends wait for a set. */
  /* If a row adds to any set, the server is asked whether the operation `settles_member`. */
  bool asks_for_members;
} msg_outbox_order;

constexpr unsigned MSG_ALL_RECORDS = ~0U;

msg_outbox_order msg_outbox_order_of(const msg_operation *operation);

/** Tells whether the meaning of the send depends on earlier ones. */
static inline bool msg_send_is_ordered(const msg_message *m) {
  return m->group || m->keeps || m->replaces || msg_message_uses_sets(m);
}

/** Listeners expect a connection's messages in the order of its commits. */
static inline bool msg_send_follows_own_rows(const msg_message *m) {
  return !m->exclusive && msg_oid_is_zero(&m->in_answer_to);
}

#endif
