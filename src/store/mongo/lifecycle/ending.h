/* ending.h - the writes that end an attempt or remove a job, and the runs that record them.
 *
 * Without history an ending is just its update or delete. With history one transaction reads the
 * jobs, changes them and inserts their runs (run_writes.h). */
#ifndef MSG_MONGO_LIFECYCLE_ENDING_H
#define MSG_MONGO_LIFECYCLE_ENDING_H

#include "store/mongo/client/work.h"

/* A query has a branch for each ending, and the server is slow to plan many more. */
enum { MSG_MONGO_BULK_ENDINGS = 100 };

typedef struct msg_mongo_ending {
  const char *what;      /* This begins the text of an error. */
  const bson_t *filter;  /* A job that has ended must no longer match it. */
  const bson_t *change;  /* NULL deletes the jobs, which cancels them. */
  const char *mark;      /* `change` sets sq.mark to this. */
  const msg_settle *how; /* NULL unless a claim ends. A job that `change` buries is dead anyway. */
  const char *error;     /* This is the error of a run that is lost or cancelled. */
  /* How long a run is kept is said by its item, else by keep_ms, else by the policies. */
  msg_settle_item *const *items; /* The items of a settlement, sorted by id. */
  size_t item_count;
  int64_t keep_ms;
  const msg_policies *policies;
  /* Unless this is NULL, msg_mongo_end deletes one job by its id, and passes its main fields here.
   * That needs a transaction on a server that is not sharded. An error aborts the transaction. */
  msg_mongo_row_fn on_deleted;
  void *arg;
} msg_mongo_ending;

/** Write endings to the session's collection, as a part of a work. `matched` may be NULL. If they
 *  have runs, `count` must not exceed msg_mongo_bulk_length. */
int msg_mongo_end(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *endings,
                  size_t count, int64_t *matched, msg_err *err);
/** Return how many of the first endings can share their commands. A bulk write is unordered, so it
 *  stops before the second ending of a job. Each of several endings needs items and a change. */
size_t msg_mongo_bulk_length(const msg_mongo_ending *endings, size_t count);

/** Write an ending in transactions of its own, each of a limited size. Without history this is
 *  msg_mongo_update_batch for `n` documents, or msg_mongo_update if n is 0. *matched is also set
 *  after an error, and `matched` may be NULL. */
int msg_mongo_end_all(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *ending,
                      size_t n, int64_t *matched, msg_err *err);
/** Write several endings with history in that way. They share transactions and commands. */
int msg_mongo_end_each(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *endings,
                       size_t count, int64_t *matched, msg_err *err);
/** msg_mongo_end_all for an ending that no caller has asked for. This first reads the queue's
 *  policies. */
int msg_mongo_end_by_policy(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ending *ending,
                            size_t n, int64_t *matched, msg_err *err);

/** Gives cancelled runs to the sends whose jobs were never stored, as a part of a work. The run of
 *  a send that has `existed` names the job that has its key. This reads the policies. */
int msg_mongo_runs_add_unstored(msg_mongo_session *s, msg_mongo_use *u, const msg_put *sends,
                                size_t n, msg_err *err);
/** A run copies its job's value, whose size a settlement does not know. Call this with the total
 *  size of the values that a claim has returned. */
void msg_mongo_runs_note_claim(msg_mongo_session *s, size_t bytes);
/** Call this before a transaction that writes runs. After a large claim, it becomes a long one. */
void msg_mongo_runs_expect(const msg_mongo_session *s, msg_mongo_use *u);

/** Read the policies with the caller's client. Release *out afterwards, also after an error. It is
 *  NULL if the user may not read them. */
int msg_mongo_policies_load(msg_mongo_session *s, msg_mongo_use *u, msg_policies **out,
                            msg_err *err);

#endif
