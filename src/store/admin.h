/* admin.h - the session operations that browse, count, edit and diagnose a queue. */
#ifndef MSG_STORE_ADMIN_H
#define MSG_STORE_ADMIN_H

#include "base/err.h"
#include "model/dependency.h"
#include "model/filter.h"
#include "store/types.h"

typedef struct msg_session msg_session;
typedef struct msg_find msg_find; /* an open browse */

/* Receives one row; a non-zero return stops the listing, which then returns that code. The row is
 * borrowed. */
typedef int (*msg_count_fn)(void *arg, const msg_count *row);
typedef int (*msg_set_fn)(void *arg, const msg_set *row);
typedef int (*msg_describe_fn)(void *arg, const char *item, const char *value, const char *advice);

struct msg_admin_ops {
  /** Open a browse; rows come by find_next (*out initialised by it, the caller's) until
   *  MSG_NOTFOUND. It may be open while other calls on the session write: rows then show either
   *  state. */
  int (*find)(msg_session *, const msg_filter *, msg_find **out, msg_err *);

  /** Errors: MSG_NOTFOUND; MSG_MISUSE for the deliver_at or the content of a claimed message;
   *  those of `validate`; MSG_UNSUPPORTED if a new topic would move the job to another collection
   *  or shard. */
  int (*update)(msg_session *, const msg_actor *, const msg_oid *id, const msg_update *, msg_err *);
  /** Remove the message, free its key, and bury the jobs that wait for its set.
   *  Errors: MSG_NOTFOUND, which leaves the key taken. */
  int (*remove)(msg_session *, const msg_actor *, const msg_oid *id, msg_expect, msg_err *);
  /** Refuses an edit that transaction.apply could not make for the message as it was scanned, whose
   *  value may be left out. This asks the server only until the user's right is proved. Only with
   *  MSG_CAP_SERVER. Errors: those of `update`; MSG_AUTH. */
  int (*check_edit)(msg_session *, const msg_edit *, const msg_message *scanned, msg_err *);
  /** Remove everything of the topic(s) that is not claimed, as `remove` does. */
  int (*purge)(msg_session *, const msg_actor *, const msg_pattern *, int64_t *count, msg_err *);
  /** Dead letters back to ready, attempts 0. */
  int (*redrive)(msg_session *, const msg_actor *, const msg_pattern *, int64_t *count, msg_err *);

  /** Count the messages of each topic. Unless `topic` is NULL, read only that topic. */
  int (*topics)(msg_session *, const char *topic, msg_count_fn, void *arg, msg_err *);
  int (*queues)(msg_session *, msg_count_fn, void *arg, msg_err *); /* every queue of the place */
  /** List the sets that have a member, a waiting job or a hold, in the order of their names. Unless
   *  `name` is NULL, list only that set. */
  int (*sets)(msg_session *, const char *name, msg_set_fn, void *arg, msg_err *);
  /** Something about the place that users should read, such as nodes of another layout: each once.
   *  False: nothing new. No I/O. Only with MSG_CAP_SERVER. */
  bool (*warning)(msg_session *, char *out, size_t size);
  /** Facts for msg_doctor: (item, value, advice or NULL). */
  int (*describe)(msg_session *, msg_describe_fn, void *arg, msg_err *);
};

struct msg_find_ops {
  int (*find_next)(msg_find *, msg_message *out, msg_err *);
  void (*find_close)(msg_find *);
};

/* The first member of an adapter's find object. */
struct msg_find {
  const struct msg_find_ops *ops;
};

/** Reads the first message of a find, and closes it. Errors: MSG_NOTFOUND. */
int msg_find_take_first(msg_find *find, msg_message *out, msg_err *err);
/** Browse for one id, with the flags of `filter`, which must have no ids. Errors: MSG_NOTFOUND. */
int msg_find_by_id(msg_session *s, msg_filter filter, const msg_oid *id, msg_message *out,
                   msg_err *err);
/** Pass the jobs that match to `fn`, which can return MSG_NOTFOUND to end the listing. */
int msg_each_job(msg_session *session, const msg_filter *filter,
                 int (*fn)(void *arg, const msg_message *job), void *arg, msg_err *err);

/** A new ttl counts from the time when `m` is due. So does its old one, if a later time would let
 *  it expire first. This returns the time before which it must not expire, or 0. It reads the
 *  delivery time, the ttl, the expiry and the signal that `m` has before the update. */
int64_t msg_update_min_delete_at(const msg_update *u, const msg_message *m, int64_t now_ms);
/** Returns the message as the update would leave it, except for states that depend on other jobs.
 *  The result borrows from both arguments. */
msg_message msg_update_result(const msg_update *u, const msg_message *m, int64_t now_ms);
/** Tells whether the message meets the expectation of a server, if it is in this state. */
bool msg_expect_is_met(msg_expect expect, const msg_message *m, enum msg_state state);

#endif
