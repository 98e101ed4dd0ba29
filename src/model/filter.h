/* filter.h - which messages a browse wants: a superset is allowed, SQLite filters again. */
#ifndef MSG_MODEL_FILTER_H
#define MSG_MODEL_FILTER_H

#include <stddef.h>
#include <stdint.h>

#include "base/clock.h"
#include "base/err.h"
#include "base/oid.h"
#include "model/search.h"
#include "model/term.h"

/* Closed integer range; lo > hi matches nothing. */
typedef struct msg_range {
  int64_t lo, hi;
} msg_range;

/* Messages with equal values come in the order of their seq. */
enum msg_order {
  MSG_ORDER_ANY,
  MSG_ORDER_ID,
  MSG_ORDER_SEQ,
  MSG_ORDER_TIMESTAMP,
  MSG_ORDER_ATTEMPTS,
  MSG_ORDER_DELIVER_AT,
  MSG_ORDER_DELIVERY /* This order is by priority, then by deliver_at. */
};

/** Returns the field that an order compares last before the seq. */
enum msg_field msg_order_field(enum msg_order order);

/* A caller gives a store no more terms than this. */
enum { MSG_FILTER_TERMS_MAX = 32 };

typedef struct msg_filter {
  bool none; /* contradiction: no rows */
  char **topics;
  size_t topic_count;       /* any of; NULL: all */
  char *part_of, *wait_for; /* The job is a member of that set, or waits for it. NULL: any. */
  msg_oid *ids;
  size_t id_count;
  bool follows_moves;        /* `ids` also admits a job whose `origin` is among them. */
  bool has_id_lo, has_id_hi; /* closed range on id */
  msg_oid id_lo, id_hi;
  unsigned states; /* bit 1<<enum msg_state; 0: all */
  msg_range seq;
  bool jobs;       /* It admits only unfinished jobs and dead letters. */
  msg_term *terms; /* All of them must be true. */
  size_t term_count;
  msg_search search;
  enum msg_order order;
  bool descending;
  int64_t limit; /* -1: none; set only when the store applies every term exactly */
  /* Unless this is 0, the caller reads at most so many messages of each topic, so the store may
   * leave out later ones. The jobs with and without `wait_for` are counted separately. */
  int64_t topic_limit;
  unsigned unused; /* The caller does not read these fields, so the store may leave them out. */
  bool bare;       /* nobody looks at processed_by: leave it NULL (it costs look-ups) */
  /* The caller asks about jobs that this process has probably claimed. A job that only a Java
   * node's lock holds need not count as claimed, and the store may first look where it claimed. */
  bool ignores_locks;
  bool durable; /* A replica set shows only what a failover cannot undo. */
  /* With MSG_CAP_JOINS_STEPS, this leaves out the jobs that have a step of this borrowed name. */
  const char *without_step;
} msg_filter;

/** Everything, in store order. */
void msg_filter_init(msg_filter *f);
/** Free the lists and start again from everything. */
void msg_filter_clear(msg_filter *f);
/** Append one more (copied): MSG_OK, or MSG_NOMEM with f unchanged. */
int msg_filter_add_topic(msg_filter *f, const char *topic);
int msg_filter_add_term(msg_filter *f, const msg_term *term);
int msg_filter_add_id(msg_filter *f, const msg_oid *id);
/** Adds a term with one value. Errors: MSG_NOMEM. */
int msg_filter_compare(msg_filter *f, enum msg_field field, enum msg_term_op op, msg_value v);
/** Makes a deep copy, which the caller clears also after MSG_NOMEM. */
int msg_filter_copy(msg_filter *out, const msg_filter *f);
/** Tells whether it lists topics and keys, for which the stores have an index. */
bool msg_filter_names_keys(const msg_filter *f);
/** Narrows the closed range on id. A bound may be NULL. */
void msg_filter_cut_ids(msg_filter *f, const msg_oid *lo, const msg_oid *hi);
/** Narrow r to its cut with [lo, hi]. */
void msg_range_cut(msg_range *r, int64_t lo, int64_t hi);
/** Does the filter admit m? Used by stores without an index for a term, and by tests.
 *  Not for limit/order. A message without topic matches no list of them. */
bool msg_filter_match(const msg_filter *f, const msg_message *m);
/** These apply the filter's order. Without one, messages are ordered by their ids. */
bool msg_filter_precedes(const msg_filter *f, const msg_message *a, const msg_message *b);
void msg_filter_sort(const msg_filter *f, msg_list *list);

#endif
