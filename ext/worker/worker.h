/* worker.h - the state of one call of msg_work or msg_serve, and its transactions. */
#ifndef MSG_EXT_WORKER_WORKER_H
#define MSG_EXT_WORKER_WORKER_H

#include "engine/write/answer_batch.h"
#include "ext/worker/handler.h"

enum msg_worker_control {
  MSG_WORKER_BEGIN,
  MSG_WORKER_BEGIN_IMMEDIATE,
  MSG_WORKER_COMMIT,
  MSG_WORKER_ROLLBACK,
  MSG_WORKER_SAVEPOINT,
  MSG_WORKER_RELEASE,
  MSG_WORKER_ROLLBACK_TO,
  MSG_WORKER_CONTROLS
};

typedef struct msg_worker {
  msg_connection *c;
  msg_opened *o;
  const char *function; /* "msg_work" or "msg_serve" */
  int64_t lease_ms;
  int64_t idle_ms;    /* A finished job waits this long for the end of an outage. */
  int64_t timeout_ms; /* This limits the option `run`, unless it is 0. */
  msg_handler handler;
  msg_handler on_error;                       /* Without that option, this has no statement. */
  sqlite3_stmt *control[MSG_WORKER_CONTROLS]; /* BEGIN, COMMIT and so on */
  msg_claim_history history;
  struct msg_job *jobs_end;  /* The jobs of the current batch end here. */
  int64_t spent_us;          /* The jobs of the current batch have taken this long. */
  int64_t delivered;         /* The handler has started for this many messages. */
  int64_t done;              /* messages whose success is committed */
  bool sql_has_failed;       /* The last execution of the handler's SQL has failed. */
  bool has_backlog;          /* The worker has not had to wait since its last batch. */
  bool batches_answers;      /* The answers to broadcasts and direct messages may share a write. */
  msg_answer_batch *answers; /* Unless this is NULL, it has answers that may not be stored yet. */
  /* This may fill `next`, in the transaction in which a whole batch of n jobs has succeeded. */
  int (*claim_next)(struct msg_worker *w, int64_t n, msg_err *err);
  msg_list next;
} msg_worker;

/** Compile the handler and the control statements. Clear the worker also after a failure. */
int msg_worker_prepare(msg_worker *w, const char *run, const char *sql, bool answers, msg_err *err);
/** Return whether a batch takes the file's write lock when it begins. */
bool msg_worker_locks(const msg_worker *w);
/** Return whether the worker has the option `run`, and msg_wake has asked it to stop. */
bool msg_worker_is_stopping(const msg_worker *w);
/** Return whether the worker's claims need renewal, because no write lock protects them. */
bool msg_worker_renews(const msg_worker *w);
/** Return whether a write may go straight to a server, because nothing has to commit with it. */
bool msg_worker_may_bypass_commit(const msg_worker *w);
void msg_worker_clear(msg_worker *w);

int msg_worker_execute(const msg_worker *w, enum msg_worker_control which, msg_err *err);
/** These two wait for the file's lock until the host interrupts. */
int msg_worker_begin(const msg_worker *w, msg_err *err);
int msg_worker_commit(const msg_worker *w, msg_err *err);
/** End the connection's transaction, if it has one, also while an interrupt is pending. */
void msg_worker_roll_back(const msg_worker *w);

#endif
