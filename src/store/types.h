/* types.h - what goes in and out of the verbs of store.h: plain values.
 * Texts in what goes in are borrowed for the call; texts in what comes out are the caller's, or in
 * a row of a listing borrowed. Times are ms since the epoch, judged by the store's clock. */
#ifndef MSG_STORE_TYPES_H
#define MSG_STORE_TYPES_H

#include <stddef.h>
#include <stdint.h>

#include "base/oid.h"
#include "model/content.h"
#include "model/message.h"
#include "model/search.h"
#include "model/settings.h"
#include "model/step.h"
#include "model/topic.h"
#include "store/claim_batch.h"

/* Who acts: borrowed for the call. */
typedef struct msg_actor {
  const char *node;    /* sender id */
  const char *process; /* msg_process_self() */
  const msg_settings *settings;
  /* For settle, admin.remove and admin.purge: the policies that say which topics keep history. If
   * it is NULL, none does. See history.h. */
  const struct msg_policies *policies;
} msg_actor;

/* The sender could not read the policies, so the store reads them. */
enum { MSG_KEEP_UNKNOWN = -1 };

/* One message to put. The engine has filled every field except seq, state and claim. A job that
 * was claimed before it was stored has MSG_STATE_CLAIMED and its claim, and no key or group. */
typedef struct msg_put {
  const msg_message *message;
  int64_t key_until_ms; /* with message->key: remembered until then */
  msg_oid id;           /* out: the id in the store: of the first send, when the key was seen */
  bool existed;         /* out: key seen within its window: nothing was added */
  bool claimed;         /* out: a claimed job has made `keeps` add nothing; its lease may be over */
  /* With message->replaces, this says how long its topic keeps history. It may be 0, and on a
   * server also MSG_KEEP_UNKNOWN. */
  int64_t keep_ms;
  /* The sender has been given the message's id. If a server drops the job as a duplicate, that id
   * gets a cancelled run. */
  bool reports_drop;
  bool knows_key; /* The engine has asked for a duplicate, and set `existed` and `id` already. */
  bool reuses_id; /* In transaction.check: an earlier edit removes the message that has this id. */
  bool stays;     /* In transaction.undo: this send is not taken back. */
  bool repeated;  /* out, also of transaction.check: this process's failed send has stored it. */
  bool resumes;   /* The store notes here that the key belongs to an unfinished send. */
  bool has_jobs;  /* The store notes here that it makes jobs for subscriptions from the message. */
  int64_t stamp_ms; /* Unless this is 0, the store has chosen to send the message at this time. */
} msg_put;

/* What one node may be handed now. */
typedef struct msg_unseen {
  /* NULL: every pattern the node listens to, and directs of any topic */
  const msg_pattern *pattern;
  const msg_oid *answers_to; /* only answers to this request; NULL: any */
  const msg_oid *reserved;   /* answers to these requests belong to other waiters: leave them */
  size_t reserved_count;
  bool skips_answers; /* leave every answer that is addressed to the node */
  size_t max;         /* > 0 */
  /* Once the rows exceed this, by msg_message_bytes, any later one may be left out. 0: no limit */
  size_t max_bytes;
} msg_unseen;

/* A condition on the messages of a claim. The store calls `test` on the claiming thread with a
 * whole message that is not leased yet, and leaves a message that does not pass untouched. */
typedef struct msg_selector {
  int (*test)(void *arg, const msg_message *m, bool *passes, msg_err *err); /* NULL: all pass */
  void *arg;
  const msg_search *search; /* Unless this is NULL, the test includes these conditions. */
} msg_selector;

typedef struct msg_claim {
  const msg_pattern *pattern;
  const msg_pattern *skipped; /* Unless this is NULL, its topics are left alone. */
  size_t count;               /* > 0 */
  int64_t lease_ms;           /* > 0 */
  bool waits;                 /* for what comes: the watch shall tell it */
  /* The store may leave out sender_host, in_answer_to, map, additional and owner. The
   * caller does not read them, and an answer to the message does not need them. A job with
   * a lifetime keeps its map, which tells whether it is a call. */
  bool brief;
  /* Not 0: only these, which were pushed and match; the store need not look for others. */
  const msg_oid *offered;
  const char *const *offered_topics; /* A job that has left these topics is not claimed. */
  size_t offered_count;
  bool offers_likely_free; /* They number at most `count`, and need no check before the write. */
  msg_selector selector;   /* never together with `offered` */
  /* Unless this is NULL, `claim` leaves the jobs with a greater priority number alone. It is never
   * set together with `offered`, nor for another operation. */
  const int64_t *max_priority;
  /* Unless this is NULL, it says where `claim` stops. It is not full, and offers that are likely
   * free are known to fit. */
  msg_claim_batch *batch;
} msg_claim;

enum msg_settle_verb {
  MSG_SETTLE_ACK,
  MSG_SETTLE_RELEASE,
  MSG_SETTLE_EXTEND,
  MSG_SETTLE_REJECT,
  MSG_SETTLE_FREE
};

typedef struct msg_settle_item {
  msg_oid id;              /* This comes first, for msg_oid_order. */
  const char *token;       /* NULL: this node's own claim, or with FREE any claim */
  bool done;               /* out: false when the lease is no longer theirs */
  const msg_value *result; /* ACK: the result for the job's run, or NULL. */
  int64_t keep_ms;         /* In transaction.apply: how long the run is kept; 0 if there is none. */
  /* In transaction.apply, unless `attempts` is 0: the claim, and when it was settled. The job may
   * no longer show them when the unit arrives. */
  int32_t attempts;
  int64_t started_ms, settled_ms;
  /* Unless this is NULL, it is the job as its claim returned it, and the caller can repeat its
   * transaction. The engine may then leave the check of the claim to COMMIT, and a store may use
   * its topic. */
  const msg_message *claim;
} msg_settle_item;

/* A release with a delay of 0 leaves the job in its place. With this delay the job is also ready at
 * once, but its delivery time becomes the present, so that it follows the jobs that are waiting. */
enum { MSG_DELAY_REQUEUE = -1 };

typedef struct msg_settle {
  enum msg_settle_verb verb; /* FREE: by an operator, whoever owns it; ready again at once */
  int64_t delay_ms;          /* RELEASE: >= 0, or MSG_DELAY_REQUEUE */
  int64_t lease_ms;          /* EXTEND: > 0, from now */
  const char *reason;        /* REJECT; RELEASE: the error to keep, or NULL */
  bool refund;               /* RELEASE: this delivery does not count as an attempt */
  bool backoff;              /* RELEASE: the engine chooses delay_ms; stores ignore this */
  int64_t max_attempts;      /* RELEASE: unless 0, it replaces the limit of the claim */
  /* EXTEND on a store without MSG_CAP_HOST_TXN: unless 0, the exact end of the lease, which
   * lease_ms then only approximates. A rollback restores the earlier end with it. */
  int64_t until_ms;
  /* A worker settles, so COMMIT checks the claim even on an offline node. Stores ignore this. */
  bool is_worker;
  bool failed;        /* RELEASE: the attempt failed, which a snooze or plain release does not. */
  const char *detail; /* RELEASE, REJECT: a traceback for the run, or NULL. */
  /* EXTEND of items with tokens: unless NULL, this JSON text becomes their claims' progress. */
  const char *progress;
  /* RELEASE with a delay: at most one of these names what the job waits for. The signal ends the
   * delay, also if the job has it already. The name of a sleep is only shown. */
  const char *signal, *sleep;
  /* ACK of several items in a transaction of the host: if one claim is lost, the engine settles
   * none and fails with MSG_LOCKED. Stores ignore this. */
  bool is_all_or_none;
  /* EXTEND on a store with MSG_CAP_HOST_TXN: this only sets `done`, and changes no lease. */
  bool only_checks;
} msg_settle;

/** Tells whether a release undoes its claim, as for a job that its worker has not read. Such a job
 *  can still expire unnoticed. After any other release, or FREE, a job that would be due at or
 *  after its expiry becomes a dead letter, unless it is a call. One that waits for a signal does so
 *  at its expiry. */
static inline bool msg_settle_undoes_claim(const msg_settle *how) {
  return how->refund && how->delay_ms == 0;
}

/** Tells whether the settlement also applies to a claim whose lease has ended.
 *  EXTEND: such a lease is extended under its old token and attempt, unless its job has since been
 *  released, removed, buried or claimed again. A lease that an operator has freed counts from the
 *  time when it would have ended.
 *  ACK, RELEASE, REJECT: the store may leave the item undone, but must not end its lease. The
 *  engine then extends that lease, and settles again. */
static inline bool msg_settle_may_be_late(const msg_settle *how) {
  return how->verb != MSG_SETTLE_FREE && !how->progress && !how->until_ms;
}

/* Consecutive outbox batches of one writer. The store records that it has handled them. */
typedef struct msg_receipt {
  msg_oid writer;
  int64_t first, last;
  const char *refusal;       /* unless NULL, the one batch is recorded as refused with this error */
  bool retry;                /* the one batch was recorded as refused, and is delivered after all */
  struct msg_texts *awaited; /* This is NULL, or has the sets for which the jobs wait. */
  const struct msg_receipt *next; /* This is NULL, or the receipt of another writer. */
} msg_receipt;

/* What the store has recorded about a batch. */
typedef struct msg_receipt_state {
  int64_t delivered; /* The batches in question are in the store up to this one. */
  bool refused;      /* The first of them was refused. */
  msg_err error;     /* of the refusal */
} msg_receipt_state;

/* Sets or removes a named record (records.h), whatever its version. */
typedef struct msg_change {
  const char *kind, *name;
  const char *body;     /* NULL removes the record. */
  const char *previous; /* The body that an undo restores. NULL means that there was no record. */
} msg_change;

/* A signal for a job. Its sent_ms is 0 if the same transaction sends the job. */
typedef struct msg_signal {
  msg_step step;
  const msg_message *job; /* Only `topic`, `recipients` and `exclusive` are set for certain. */
  int64_t committed_ms;   /* When it entered the outbox by the local clock, or 0 if unknown. */
} msg_signal;

/* What an update or a removal expects of its message. The store tests this and writes in one step,
 * and treats a message that is anything else as not found. A zeroed one admits every message. */
typedef struct msg_expect {
  /* This has the bit 1 << state for each state that the message must not have. A store with
   * MSG_CAP_HOST_TXN only tells claimed and dead messages from the others. */
  unsigned refused;
  bool is_job;
  msg_oid token;              /* Unless this is zero, a server expects the claim with this token. */
  msg_content_hashes content; /* A server expects these fields to be unchanged. */
  int64_t sent_ms; /* Unless this is 0, it tells the message from a later one with the same id. */
} msg_expect;

enum {
  MSG_STATES_ALL = (1U << MSG_STATE_COUNT) - 1,
  MSG_STATES_ENDED = 1U << MSG_STATE_PROCESSED | 1U << MSG_STATE_DEAD | 1U << MSG_STATE_EXPIRED
};
#define MSG_EXPECT_ANY            ((msg_expect){0})
#define MSG_EXPECT_UNFINISHED_JOB ((msg_expect){.refused = MSG_STATES_ENDED, .is_job = true})
#define MSG_EXPECT_DEAD           ((msg_expect){.refused = MSG_STATES_ALL ^ 1U << MSG_STATE_DEAD})

static inline bool msg_expect_admits(msg_expect expect, enum msg_state state) {
  return !(expect.refused >> state & 1U);
}

/* Change of one message; only what is set. */
typedef struct msg_update {
  bool has_priority, has_deliver_at, has_ttl;
  /* A dead letter is redriven, and a delayed message becomes due unless it is given a delivery
   * time. Any other message keeps its state. */
  bool makes_ready;
  int32_t priority;
  int64_t deliver_at_ms;
  int64_t ttl_ms;   /* new life from now; 0: no expiry */
  bool keeps_alive; /* The store applies msg_update_min_delete_at. */
  /* The job gets these fields from the borrowed `content`. The caller has asked
   * msg_content_refusal about each of them. */
  unsigned content_fields;
  const msg_message *content;
  msg_expect expect;
  bool reports_conflict; /* Other content than `expect` has is MSG_LOCKED instead of not found. */
  /* A server stores this id with the change, and skips a message that has it already. If it is
   * zero, admin.update chooses one. */
  msg_oid mark;
} msg_update;

/* An update or a removal of one message. A removal uses only the expectation of `update`. */
typedef struct msg_edit {
  msg_oid id;
  bool removes;
  msg_update update;
  bool records;     /* A removed job gets a cancelled run if its topic keeps history. */
  bool is_replaced; /* That run has the error MSG_RUN_REPLACED. */
  bool uses_sets;   /* The job has part_of or wait_for, so the edit keeps its place. */
} msg_edit;

/* A server can make this many edits in one transaction with the other writes of their unit. */
enum { MSG_ATOMIC_EDITS_MAX = 1000 };

/* Steps, settlements, record changes, sends and signals that are written as one, in that order.
 * Only transaction.apply takes edits and cancelled sends. */
typedef struct msg_unit {
  msg_step *steps;
  size_t step_count;
  struct msg_unit_settle {
    msg_settle how;
    msg_settle_item *items; /* every one with its token; "": of a claim that has none, to free */
    size_t n;
    const char *node;     /* who settled them */
    int64_t max_attempts; /* that node's setting */
    int64_t last_sent_ms; /* when the newest of the messages was sent, as the store has it */
  } * settles;
  size_t settle_count;
  msg_change *changes; /* in order */
  size_t change_count;
  msg_put *puts; /* in order */
  size_t put_count;
  msg_signal *signals;
  size_t signal_count;
  msg_edit *edits; /* These are in order, and name distinct messages. */
  size_t edit_count;
  /* The host's transaction has removed these jobs, which fails their sets after the sends. Those
   * that are `exclusive` were never stored and get runs, with `reason` as the error. */
  const msg_message **cancelled;
  size_t cancelled_count;
  const msg_receipt *receipt; /* NULL unless the unit comes from the outbox */
  /* The caller can repeat the unit in parts. Apply then gives MSG_TOOBIG if the jobs of its events
   * do not fit into one transaction, instead of making them afterwards. It also does not repeat
   * an upload whose connection has failed. */
  bool is_divisible;
  bool skips_probe; /* A check asks the server only what could refuse one of the sends. */
  bool reached;     /* out of a failed apply: something of it may be in the store all the same.
                     * In an undo it says that the call has timed out. */
  bool contended;   /* A failed apply sets this if another writer has been in its way. */
  /* Unless this is NULL, apply stores here the monotonic time up to which it counts as making
   * progress. During an upload, that time lies ahead. */
  _Atomic int64_t *progress_ms;
} msg_unit;

/* Counts of one topic or one queue.
 * depth = everything that waits: ready + delayed + claimed + blocked. */
typedef struct msg_count {
  char *name; /* topic or queue */
  int64_t depth, ready, delayed, claimed, blocked, dead;
  int64_t broadcasts; /* live broadcasts and directs, part of ready */
  /* These live nodes listen (a queue: to anything). It is -1 if only Java nodes may do so. */
  int64_t listeners;
  int64_t oldest_ms; /* The due message that has waited longest did so since then; 0 if none. */
  int64_t claimed_since_ms; /* A topic's oldest claim began then; 0 if it has none. */
  int64_t locked; /* Java nodes hold these of the claimed jobs, so max_claimed leaves them out. */
  int64_t marked; /* These of the locked jobs look finished, so high_water leaves them out. */
} msg_count;

typedef struct msg_participant {
  char *node, *host, *implementation;
  char *layout;   /* in, NULL: the store's own */
  char *process;  /* identity of its process; "" unknown */
  int pid;        /* 0 unknown */
  bool automatic; /* its id was made, not given */
  bool alive;     /* out */
  int64_t started_at_ms, last_seen_ms;
} msg_participant;

/** Frees the texts. Thread: any. */
void msg_participant_clear(msg_participant *p);

typedef struct msg_lane {
  char *lane, *owner;
  int64_t depth, oldest_ms;
  bool owner_alive, orphan; /* orphan: its owner is not alive */
  bool indexed;             /* what is in it goes when its time is over */
} msg_lane;

typedef struct msg_listener {
  char *node, *pattern;
  bool alive; /* the node is, as far as the store can tell */
} msg_listener;

enum msg_event_kind {
  MSG_EVENT_CHANGED, /* something may have changed: look again (a hint) */
  MSG_EVENT_MESSAGE  /* MSG_CAP_PUSH: `message` arrived */
};
typedef struct msg_event {
  enum msg_event_kind kind;
  msg_message message; /* the caller's (msg_message_clear); empty unless MSG_EVENT_MESSAGE. Of an
                          exclusive one all but its value, map, additional, msg */
  bool more;           /* the next event is there already */
  /* MSG_CAP_PUSH: monotonic; what was durable before then was told by earlier events. 0: unknown */
  int64_t told_ms;
  int64_t turn_ms; /* of an exclusive message: how long other processes go first */
  size_t bytes;    /* An exclusive message has this size with its payload. */
} msg_event;

typedef struct msg_watch_info { /* for msg_cursors, but the last */
  const char *what;             /* file or collection; lives as long as the watch */
  const char *how;              /* "inotify", "poll", "change stream"; static */
  int64_t token_age_ms;         /* -1 where there is no resume token */
  int64_t told_ms;              /* monotonic: all that came until then was told; 0 not known */
} msg_watch_info;

#endif
