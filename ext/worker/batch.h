/* batch.h - runs a handler for a batch of messages, and settles them in the same transaction.
 *
 * The claims are committed before that transaction begins, so that a job that kills its worker
 * still uses up its attempts. The option `run` is executed once for each message, outside the
 * transaction, however often that is repeated. */
#ifndef MSG_EXT_WORKER_BATCH_H
#define MSG_EXT_WORKER_BATCH_H

#include "engine/write/answer_batch.h"
#include "ext/worker/handler.h"

enum { MSG_WORKER_CONTROLS = 7 };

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
  int64_t spent_us;          /* The jobs of the current batch have taken this long. */
  int64_t delivered;         /* The handler has started for this many messages. */
  int64_t done;              /* messages whose success is committed */
  bool sql_has_failed;       /* The last execution of the handler's SQL has failed. */
  bool has_backlog;          /* The worker has not had to wait since its last batch. */
  bool batches_answers;      /* The answers to broadcasts and direct messages may share a write. */
  msg_answer_batch *answers; /* Unless this is NULL, it has answers that may not be stored yet. */
} msg_worker;

/** Compile the handler and the control statements. Clear the worker also after a failure. */
int msg_worker_prepare(msg_worker *w, const char *run, const char *sql, bool answers, msg_err *err);
/** Return whether a batch takes the file's write lock when it begins. */
bool msg_worker_locks(const msg_worker *w);
/** Return whether the worker has the option `run`, and msg_wake has asked it to stop. */
bool msg_worker_is_stopping(const msg_worker *w);
/** Return whether the worker's claims need renewal, because no write lock protects them. */
bool msg_worker_renews(const msg_worker *w);
/** Process the messages, or only the first ones if those are slow, and give back the unfinished
 *  jobs. A failing handler is not an error. After an error no transaction is open. */
int msg_worker_process(msg_worker *w, const msg_list *messages, msg_err *err);
/** Store w->answers. After MSG_UNAVAILABLE they stay for another call, unless this is the
 *  `last`. */
int msg_worker_flush_answers(msg_worker *w, bool last, msg_err *err);
void msg_worker_clear(msg_worker *w);

#endif
