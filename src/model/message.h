/* message.h - a message: the fields of Morphium's documents plus ours. A pure value. */
#ifndef MSG_MODEL_MESSAGE_H
#define MSG_MODEL_MESSAGE_H

#include <stddef.h>
#include <stdint.h>

#include "base/clock.h"
#include "base/err.h"
#include "base/oid.h"
#include "base/texts.h"
#include "model/value.h"

/* What msg_messages.state shows. */
enum msg_state {
  MSG_STATE_READY = 0,
  MSG_STATE_DELAYED,
  MSG_STATE_CLAIMED,
  MSG_STATE_BLOCKED,   /* waits behind the head of its group, or for a set */
  MSG_STATE_PROCESSED, /* every recipient took it, or settled and not yet removed */
  MSG_STATE_DEAD,
  MSG_STATE_EXPIRED /* past delete_at and not yet swept */
};
#define MSG_STATE_COUNT 7

#define MSG_PRIORITY_DEFAULT 1000
#define MSG_TTL_DEFAULT_MS   30000

/* A new member that a sender can set also needs a tag in engine/outbox/record.c. */
typedef struct msg_message {
  /* Morphium's */
  msg_oid id; /* It is zero until put gives one, and comes first, for msg_oid_order. */
  char *topic;
  char *msg; /* free text or NULL */
  msg_value value;
  char *map;        /* JSON object text or NULL (map_value) */
  char *additional; /* JSON array text or NULL */
  char *extra;      /* JSON object text or NULL; see extra.h */
  char *sender, *sender_host;
  char **recipients; /* NULL: everybody */
  size_t recipient_count;
  msg_oid in_answer_to; /* zero: not an answer */
  char *processed_by;   /* JSON array text; from find, "[]" if nobody, and to put, of a copy */
  bool exclusive;
  bool timing_out;
  bool delete_after_processing;
  int32_t delete_after_processing_ms;
  int32_t priority;     /* lower is more urgent */
  int64_t timestamp_ms; /* sent */
  int64_t ttl_ms;       /* 0 when !timing_out */
  int64_t delete_at_ms; /* MSG_NEVER: none */
  /* ours */
  int64_t seq;           /* store order; 0 where the store has none */
  int64_t deliver_at_ms; /* 0: at once */
  int64_t delay_ms;      /* To put: the delay that gave deliver_at_ms; 0 if a time was given. */
  char *key;             /* de-duplication, or NULL */
  char *group;           /* FIFO, or NULL */
  int64_t group_seq;    /* From MongoDB: this orders the jobs of a group with the same timestamp. */
  char *part_of;        /* The set of which this job is a member, or NULL. */
  char *wait_for;       /* The set that must finish first, or NULL. It stays after the release. */
  bool runs_on_failure; /* on_failure is 'run': a dead member of `wait_for` does not kill it. */
  bool waiting;         /* From get and find: `wait_for` has neither released nor killed it. */
  enum msg_state state;
  int32_t attempts;            /* deliveries */
  int32_t max_attempts;        /* its own limit, which overrides any other; 0: none */
  char *reason;                /* the last error or why it is dead, or NULL */
  char *owner;                 /* claim: node, or NULL */
  char token[MSG_OID_HEX + 1]; /* claim: "" if none */
  int64_t since_ms, until_ms;  /* claim: start and lease end; 0 if none */
  char *progress;              /* From get: the JSON text that the claim has reported, or NULL. */
  char *signal, *sleep;        /* From get: one may name what it is snoozed for until deliver_at. */
  /* From get: if this static text is set, an expired job is about to become a dead letter. It is
   * the `cause` of msg_run_expiry_reason. */
  const char *expiry_cause;
  /* From MongoDB: a Java node may have sent this job, and then deletes it by id at its expiry. */
  bool sender_deletes;
  msg_oid origin;       /* From MongoDB: the id that such a job had before it died, or zero. */
  char *java_worker;    /* From MongoDB: this Java node has marked the job as processed. */
  bool is_unsent;       /* From a scan: the open transaction sends it, so no server has it yet. */
  bool was_lost;        /* From a claim: the previous attempt ended without a settlement. */
  bool runs_alone;      /* From a worker's claim: it may have killed its worker. */
  bool settles_alone;   /* From a worker's claim: it was lost, or this is its last attempt. */
  bool is_last_attempt; /* From a worker's claim: a failure makes it a dead letter. */
  int32_t owner_max_attempts; /* To put a claimed job: the setting of its owner. */
  /* To put: one that was sent before, elsewhere. Sender, times, who has seen it, attempts and a
   * dead letter's state stay, and its key is remembered, but finds nothing. */
  bool copied;
  bool replaces;        /* it supersedes the waiting messages of its topic and key */
  bool keeps;           /* It is not added while a job of its topic and key is unfinished. */
  bool id_given;        /* the user chose the id, so it may be taken */
  bool delete_at_given; /* The user gave a time, which a late commit or delivery does not move. */
  bool lent; /* topic, sender and sender_host are others', who outlive it: clear leaves them */
} msg_message;

/** Defaults: priority 1000, timing_out, delete_at MSG_NEVER, everything else zero. */
#define MSG_MESSAGE_INIT                                                                           \
  { .priority = MSG_PRIORITY_DEFAULT, .timing_out = true, .delete_at_ms = MSG_NEVER }
void msg_message_init(msg_message *m);
/** Free everything and start again from the defaults. */
void msg_message_clear(msg_message *m);
/** Deep copy, of which nothing is lent; on MSG_NOMEM *out is initialised and empty. */
int msg_message_copy(msg_message *out, const msg_message *m);
/** Allocates a deep copy that lacks the value. Returns NULL when memory is out. */
msg_message *msg_message_new_without_value(const msg_message *m);
/** Frees such a copy. NULL is allowed. */
void msg_message_free(msg_message *m);
/** Append one recipient (copied): MSG_OK, or MSG_NOMEM with m unchanged. */
int msg_message_add_recipient(msg_message *m, const char *node);
/** Keep the first of each recipient, in order: MSG_OK, or MSG_NOMEM with m unchanged. */
int msg_message_unique_recipients(msg_message *m);
bool msg_message_has_recipient(const msg_message *m, const char *node);
/** About how much memory it takes. */
size_t msg_message_bytes(const msg_message *m);
/** Returns the name of a state as SQL shows it, such as "ready". */
const char *msg_state_name(enum msg_state s);

static inline bool msg_message_is_broadcast(const msg_message *m) {
  return !m->exclusive && m->recipient_count == 0 && msg_oid_is_zero(&m->in_answer_to);
}

static inline bool msg_message_is_unfinished_job(const msg_message *m) {
  return m->exclusive && m->state != MSG_STATE_PROCESSED && m->state != MSG_STATE_DEAD &&
         m->state != MSG_STATE_EXPIRED;
}

/* A growable list of messages, in hand-out order. */
typedef struct msg_list {
  msg_message *at;
  size_t n, cap;
  msg_texts lends; /* texts that its messages have from it (msg_message.lent) */
} msg_list;
#define MSG_LIST_INIT                                                                              \
  { 0 }
/** Append an initialised message and return it, NULL when memory is out. */
msg_message *msg_list_add(msg_list *l);
/** Make room for n more: MSG_OK or MSG_NOMEM. */
int msg_list_reserve(msg_list *l, size_t n);
/** The list's copy of a text, which lives until clear; NULL when memory is out. For a few texts. */
char *msg_list_lend(msg_list *l, const char *text);
/** Free the messages after the first `n`. */
void msg_list_truncate(msg_list *l, size_t n);
/** Free the messages and the list; it can be used again. */
void msg_list_clear(msg_list *l);
/** Keep those, each at[i], of which `keeps` says so; the others are cleared. */
void msg_list_keep(msg_list *l, bool (*keeps)(void *arg, size_t i, const msg_message *m),
                   void *arg);
/** Sort by msg_message_cmp. */
void msg_list_sort(msg_list *l);
/** Is a message of this id among those from `from` on? */
bool msg_list_has(const msg_list *l, size_t from, const msg_oid *id);

/** Corrects the times of a message that is not stored yet, after the clock went back by `ahead_ms`.
 *  The delay then ends no later than if it began now, and a given deliver_at stays. Returns how far
 *  the timestamp went back. */
int64_t msg_message_correct_times(msg_message *m, int64_t ahead_ms, int64_t now_ms);

/* A place in delivery order. */
typedef struct msg_rank {
  int32_t priority;
  int64_t deliver_at_ms, seq;
  msg_oid id;
} msg_rank;
msg_rank msg_message_rank(const msg_message *m);
/** Which is delivered first: by priority, deliver_at, seq, id. */
int msg_rank_cmp(const msg_rank *a, const msg_rank *b);
int msg_message_cmp(const msg_message *a, const msg_message *b);
/** Is it delivered behind that place? */
bool msg_message_is_behind(const msg_message *m, const msg_rank *rank);

#endif
