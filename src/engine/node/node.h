/* node.h - a participant: what it sends, awaits, claims and answers, on any store.
 *
 * A node is shared by the connections of this process that name the same sender id on the same
 * queue of the same store. It owns no session: each call brings its own (struct msg_call).
 * All functions: any thread, several at once on one node. No lock is held across a store call.
 * Waits hold nothing. A child made by fork() gets MSG_FORKED for the nodes of its parent, frees
 * nothing of them, and may open its own. */
#ifndef MSG_ENGINE_NODE_H
#define MSG_ENGINE_NODE_H

#include "engine/node/claim_size.h"
#include "engine/node/registry.h"
#include "model/options.h"
#include "store/store.h"

typedef struct msg_node msg_node;
struct msg_intake;

/* These are the jobs whose states can decide what a call does. A member that is NULL admits all. */
typedef struct msg_job_scope {
  const msg_oid *id;
  const char *topic, *key;
} msg_job_scope;

/* The job that a SQL handler is running for, and whether the handler has settled it itself. */
typedef struct msg_running_job {
  msg_oid id;
  bool is_job; /* The handler of msg_serve also runs for broadcasts. */
  bool settled;
  bool is_blocked; /* A lock or an outage has kept the handler from releasing or rejecting it. */
  msg_settle how;  /* This is the settlement in both cases. The struct owns its texts. */
  bool needs_room; /* A send of the handler met a full topic whose on_full is 'wait'. */
  char *rejection; /* The handler has rejected its call for this reason. */
  /* Unless this is NULL, it does for the worker's open transaction what msg_call.unshare does. */
  int (*unshare)(void *arg, msg_job_scope scope, msg_err *err);
  void *unshare_arg;
} msg_running_job;

void msg_running_job_clear(msg_running_job *job);
/** If `item` is the running job, tell the worker how the handler has settled it, or has tried to.
 *  `job` may be NULL. This returns the settlement's result `rc`, or MSG_NOMEM. */
int msg_running_job_note(msg_running_job *job, const msg_settle *how, const msg_settle_item *item,
                         int rc, msg_err *err);

/* With this, another thread ends a connection's wait early. The global lock guards all members,
 * but the connection's thread may read `is_reserved` without it. */
typedef struct msg_waker {
  bool is_reserved;      /* A worker with the option `run` stops when `is_set` is true. */
  bool is_set;           /* The current wait, or else the next one, ends as at its timeout. */
  struct msg_gate *gate; /* A wait is sleeping on this gate, unless it is NULL. */
} msg_waker;

/** Thread: any that holds the global lock. */
void msg_waker_set_locked(msg_waker *waker);
/** Returns whether the waker was set, and clears it unless it is reserved. */
bool msg_waker_take(msg_waker *waker);
/** Reserve the waker for a worker, or end the reservation and clear the waker. A reserved waker
 *  stays set until then, and the handler's own waits do not use it. */
void msg_waker_reserve(msg_waker *waker, bool reserves);

/* What a caller lends for one call. */
typedef struct msg_call {
  /* Verbs run here. */
  msg_session *session;
  /* Not NULL: the host is inside BEGIN without a transaction on the messages yet. Listening,
   * looking and requests run here until there is something to take, so that the host's transaction
   * stays free. */
  msg_session *aside;
  /* Not NULL on a store that cannot join the host's transaction: see outbox/channel.h. */
  struct msg_channel *channel;
  /* Unless NULL, write/records.h reads the stored records of one kind from this copy. */
  const struct msg_record_copy *record_copy;
  /* Sends and settles go to the channel, and take effect when the host commits. */
  bool buffered;
  /* A buffered call must not wait for the store: see msg_channel_offline. */
  bool offline;
  /* The call only sends, and goes on as in an outage if the server is silent: see health.h. */
  bool is_server_optional;
  /* Unless this is 0, the call settles jobs whose handlers had ended by this wall-clock time, and
   * must not wait for the outbox, because its thread also renews leases: see outbox/barrier.h. */
  int64_t finished_ms;
  /* The connection's handle for concurrent dispatch, or NULL: see dispatch/producer.h. */
  struct msg_producer *producer;
  /* No transaction can undo the call, so it may act on messages that are only in memory. */
  bool autocommit;
  /* The host's transaction keeps the background writer out of the store's file. */
  bool holds_file;
  /* An all-or-none settlement is part of a writing statement of the host. */
  bool in_statement;
  /* This send may return before it is stored. */
  bool may_defer;
  /* Unless NULL, the call sends an answer that may join this batch: see write/answer_batch.h. */
  struct msg_answer_batch *answer_batch;
  /* A wait could see nothing new (the host's transaction already holds a snapshot): waiting verbs
   * with a time-out above 0 that find nothing at once return MSG_MISUSE with the cure. */
  bool blind;
  /* Unless NULL, a settle of this job is noted here. */
  msg_running_job *running;
  /* Not NULL on a local store: see write/keep.h. */
  const struct msg_keep_journal *kept;
  /* On a server, this sets *hold if the host can roll the call back: see receive/seen.h. */
  int (*hold_marks)(const struct msg_call *call, msg_oid *hold, msg_err *err);
  /* Unless NULL, this settles the jobs that only a shared claim keeps claimed, if one of them is in
   * the scope: see worker/sharing.h. */
  int (*unshare)(const struct msg_call *call, const msg_node *node, msg_job_scope scope,
                 msg_err *err);
  /* Unless NULL, a wait calls this before its first look and while it sleeps, to move the rows of
   * the node's intake table into the queue. `waits` tells that a later call can try again. */
  int (*move_intake)(struct msg_intake *intake, bool waits, msg_err *err);
  struct msg_intake *intake;
  /* Probed every 90 ms or sooner while a verb waits; NULL: never. */
  bool (*interrupted)(void *arg);
  void *arg;
  msg_waker *waker; /* It may be NULL. */
  /* Told what users should read; NULL: nobody is. */
  void (*warn)(const char *text);
} msg_call;

/** Ask the call's probe. `call` may be NULL. Hold no lock. */
static inline bool msg_call_interrupted(const msg_call *call) {
  return call && call->interrupted && call->interrupted(call->arg);
}

/** Call this before an operation whose outcome depends on the states of the scope's jobs. */
static inline int msg_call_unshare(const msg_call *call, const msg_node *node, msg_job_scope scope,
                                   msg_err *err) {
  return call->unshare ? call->unshare(call, node, scope, err) : MSG_OK;
}

typedef struct msg_await_options {
  bool goes_on;       /* The await goes on where another ended: what is known since is enough. */
  bool skips_answers; /* It leaves the answers that are addressed to the node. */
} msg_await_options;

typedef struct msg_claim_options {
  bool brief; /* msg_claim.brief is enough. */
  /* Unless this is 0, a worker has this many free slots. The claim's count is then only an upper
   * bound: `history` decides its size, and store/claim_batch.h which jobs may share it. */
  size_t slots;
  msg_claim_history *history;
  msg_selector selector; /* The claim leases only the messages that pass this. */
  /* Unless NULL, the claim calls this whenever it has found nothing. An error ends it. */
  int (*on_empty)(void *arg, msg_err *err);
  void *on_empty_arg;
  bool is_worker; /* The node records that it serves the pattern (serving.h). */
} msg_claim_options;

/** The node (settings->sender_id, settings->queue) on `store`, made if this process has none; an
 *  automatic id `<host>-<program>-<pid>-<n>` if none is given. Takes its own reference to the
 *  store. Settings of an existing node stay as they are.
 *  Errors: MSG_INVALID name, MSG_MISUSE store not registered, MSG_NOMEM. */
int msg_node_open(msg_store *store, const msg_settings *settings, msg_node **out, msg_err *err);
/** Give a reference back; the last one ends its waits (MSG_SHUTDOWN), stops and joins the cursor
 *  thread if it was the last of its store. NULL allowed. */
void msg_node_close(msg_node *node);
/** End every wait of this node now with MSG_SHUTDOWN text "node closed"; later calls fail with
 *  MSG_MISUSE, and msg_node_open makes a new node of the name. msg_close() uses it. */
void msg_node_shut(msg_node *node);
bool msg_node_is_shut(const msg_node *node);
/** Makes a node of the parent process usable in the child. Its store must lack MSG_CAP_OWN. */
void msg_node_inherit(msg_node *node);

/** Does nobody else in this process have the node open? */
bool msg_node_is_last(const msg_node *node);
const char *msg_node_id(const msg_node *node);
bool msg_node_automatic(const msg_node *node);
msg_store *msg_node_store(const msg_node *node);
/** A copy of the settings in force (msg_settings_clear it). */
int msg_node_settings(msg_node *node, msg_settings *out, msg_err *err);
/** Open a session without a host on the node's queue, with the node's settings. Unless it is
 *  negative, busy_timeout_ms replaces that setting. */
int msg_node_open_session(msg_node *node, int64_t busy_timeout_ms, msg_session **out, msg_err *err);
int msg_node_configure(msg_node *node, const char *name, const msg_value *v, msg_err *err);

/** A connection that may wait is there / is gone. While none is, waiters look every poll_pause_ms.
 *  The cursor thread of the store starts at the first wait and is stopped and joined when the last
 *  attached connection of the store leaves (from xDisconnect, before SQLite closes the file). */
void msg_node_attach(msg_node *node);
void msg_node_detach(msg_node *node);

/** Returns the row that announces the node. Its texts are borrowed. */
msg_participant msg_node_participant(const msg_node *node);
/** Announce as participant. withdraw: on close; best effort, also after msg_node_shut. */
int msg_node_announce(msg_node *node, msg_call *call, msg_err *err);
/** Starts the thread that publishes a server's counters, as an announcement does. */
void msg_node_start_upkeep(msg_node *node);
int msg_node_withdraw(msg_node *node, msg_call *call, msg_err *err);
/** The host rolled back: what the store was told on the host's connection (listening) may be lost,
 *  and is told again at the next await. */
void msg_node_forget(msg_node *node);

/** Write a unit as one: see msg_route_write. Its messages must be filled. */
int msg_node_write(msg_node *node, const msg_call *call, msg_unit *unit, msg_err *err);

/* ---- sending ---- */

/** Fill in what a send leaves open: id, sender, sender_host, timestamp, ttl / timing_out /
 *  delete_at (broadcast: default_ttl_ms unless ttl or timing_out was given; exclusive: none unless
 *  ttl given; life counts from deliver_at), deliver_at (= timestamp, or now + delay), and check
 *  topic, recipients, key, group. options may be NULL: nothing was given. Where m->lent says so,
 *  the sender's names are the node's own. */
int msg_node_fill(msg_node *node, msg_message *m, const msg_options *options, msg_err *err);
/** Fill one and put it. *id as in msg_put. A NULL `id` spares a buffered send the search for a
 *  duplicate. */
int msg_node_send_one(msg_node *node, msg_call *call, msg_message *m, const msg_options *options,
                      msg_oid *id, msg_err *err);
/** Find the message that would make a send of `m`, which is filled, add nothing. *id is zero if
 *  there is none, or if it is a job that the open transaction may still settle (write/keep.h). */
int msg_node_find_duplicate(msg_node *node, msg_call *call, const msg_message *m, msg_oid *id,
                            msg_err *err);
/** Put a filled message. `id` is as for msg_node_send_one. */
int msg_node_send(msg_node *node, msg_call *call, const msg_message *m, msg_oid *id, msg_err *err);
/** Send a request (filled) and wait for up to `answers` answers. Appends what came. None:
 *  MSG_TIMEOUT. Inside a transaction of the host it leaves at once, through `aside`.
 *  Errors: MSG_MISUSE the host's transaction is on the messages already (text says the cure). */
int msg_node_request(msg_node *node, msg_call *call, msg_message *request, int64_t timeout_ms,
                     size_t answers, msg_list *out, msg_err *err);
/** After a request's timeout, return MSG_MISUSE with the reason if no answer could have come, and
 *  otherwise MSG_TIMEOUT. */
int msg_node_why_unanswered(msg_node *node, msg_session *session, const msg_message *request,
                            msg_err *err);
/** Receive up to `max` answers to the earlier message `id`, waiting until `enough` have come. A
 *  negative timeout_ms means the setting await_timeout_ms. Without an answer: MSG_TIMEOUT. */
int msg_node_answers(msg_node *node, msg_call *call, const msg_oid *id, int64_t timeout_ms,
                     size_t enough, size_t max, msg_list *out, msg_err *err);
/** Answer message `id` (handed to this node among the last 1024, or still in the store): topic,
 *  msg, life copied from it as Morphium's factory does, priority - 10, recipient = its sender,
 *  in_answer_to = id; options override msg, map, additional, ttl, priority. MSG_NOTFOUND: unknown
 *  id. */
int msg_node_reply(msg_node *node, msg_call *call, const msg_oid *id, const msg_value *value,
                   const msg_options *options, msg_oid *out, msg_err *err);

/* ---- receiving: `options` may be NULL ---- */

/** Subscribe to the broadcasts whose text value contains a match of `regex`, or to all if it is
 *  NULL. catch_up NULL: as the settings say. MSG_EXISTS: it listened already, and goes on as it
 *  did. Another `regex` replaces the match of that subscription, which gives MSG_OK. */
int msg_node_listen(msg_node *node, msg_call *call, const char *pattern, const char *regex,
                    const bool *catch_up, msg_err *err);
int msg_node_unlisten(msg_node *node, msg_call *call, const char *pattern,
                      msg_err *err); /* MSG_NOTFOUND */
/** Next messages not seen yet, marked seen. pattern NULL: everything listened to. Listens to it
 *  from the first call on. timeout_ms 0: look once. Nothing came: MSG_TIMEOUT. */
int msg_node_await(msg_node *node, msg_call *call, const char *pattern, int64_t timeout_ms,
                   size_t max, const msg_await_options *options, msg_list *out, msg_err *err);
/** Lease. wait_ms 0: look once. None: MSG_TIMEOUT. lease_ms 0: the node's setting. */
int msg_node_claim(msg_node *node, msg_call *call, const char *pattern, size_t count,
                   int64_t lease_ms, int64_t wait_ms, const msg_claim_options *options,
                   msg_list *out, msg_err *err);
/** An item without a token settles the claim that this node made in this process. If the node never
 *  claimed that message, it settles any claim under the node's name. Of the items with one id, only
 *  the first that holds the claim is done. */
int msg_node_settle(msg_node *node, msg_call *call, const msg_settle *how, msg_settle_item *items,
                    size_t n, msg_err *err);
/** Tell whether the call's open transaction has buffered a settlement of the job for a server. */
bool msg_call_has_buffered_settlement(const msg_call *call, const msg_oid *id);
/** Fails with MSG_LOCKED, and names the job, if msg_node_settle has left an item undone. */
int msg_settle_require_done(const msg_settle_item *items, size_t n, msg_err *err);
/** Release claims whose transaction rolled back, on a store without MSG_CAP_HOST_TXN. A failure is
 *  not reported, because the leases end by themselves. */
void msg_node_give_back(msg_node *node, msg_session *session, const msg_oid *ids, size_t n);
/** These claims were rolled back by the host. No I/O, never fails. */
void msg_node_undone(msg_node *node, const msg_oid *ids, size_t n);

/** True when this node's last claim on the topic found nothing. If messages are ready there all the
 *  same (msg_count: ready > 0 and broadcasts == ready), they are broadcasts, which only an await
 *  takes: msg_topics and the doctor say so. The last 64 patterns are remembered. */
bool msg_node_claimed_in_vain(msg_node *node, const char *topic);

/** The i-th of the last 16 topics and recipients that a check of the registry warned of and that
 *  nothing reached since. False: there are fewer. */
bool msg_node_missed(msg_node *node, size_t i, char *name, size_t size, bool *topic);

/* ---- counters, since the node was opened ---- */

/* One table of names: msg_stats. */
enum msg_stat {
  MSG_STAT_SENT,
  MSG_STAT_DEDUPLICATED,
  MSG_STAT_AWAITED,
  MSG_STAT_CLAIMED,
  MSG_STAT_ACKED,
  MSG_STAT_RELEASED,
  MSG_STAT_EXTENDED,
  MSG_STAT_REJECTED,
  MSG_STAT_LATE,   /* settlings refused because the lease was no longer theirs */
  MSG_STAT_UNDONE, /* claims rolled back */
  MSG_STAT_REQUESTS,
  MSG_STAT_ANSWERS,
  MSG_STAT_TIMEOUTS,
  MSG_STAT_REPLIES,
  MSG_STAT_STORE_CALLS,  /* calls of store verbs */
  MSG_STAT_WAKES,        /* wakes of waiters by the cursor thread, or by a change of this process */
  MSG_STAT_POLICY_READS, /* periodic reads of msg_policies; not among the store calls */
  MSG_STAT_WRITES_ELIDED, /* concurrent sends that were acked before their write */
  MSG_STAT_WRITES_FAILED, /* concurrent sends that the store refused */
  MSG_STAT_MATCH_LIMIT,   /* values that were delivered because they exceeded the match limit */
  MSG_STAT_COUNT
};
const char *msg_stat_name(enum msg_stat s);
int64_t msg_node_stat(msg_node *node, enum msg_stat s);
/** Count what happened outside of the functions above: calls of store verbs by ext/. */
void msg_node_count(msg_node *node, enum msg_stat s, int64_t n);

#endif
