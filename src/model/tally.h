/* tally.h - a table of monitoring figures with one row per topic, and its text format. */
#ifndef MSG_MODEL_TALLY_H
#define MSG_MODEL_TALLY_H

#include <stdint.h>

#include "base/err.h"
#include "base/str.h"
#include "model/message.h"

/* Topics beyond this number share one row, whose name no topic can have. */
#define MSG_TALLY_TOPICS 1000
#define MSG_TALLY_OTHERS "*"

/* These numbers are stored, so they must not change. */
enum msg_figure {
  /* Counters of events. */
  MSG_FIGURE_SENT = 0,
  MSG_FIGURE_ACKED = 1,
  MSG_FIGURE_EXPIRED = 2,
  MSG_FIGURE_DEAD_LETTERED = 3,
  MSG_FIGURE_MISSED = 4,
  MSG_FIGURE_WAIT_SUM_MS = 5,
  /* Figures that only a sample has. */
  MSG_FIGURE_READY = 6,
  MSG_FIGURE_DELAYED = 7,
  MSG_FIGURE_CLAIMED = 8,
  MSG_FIGURE_BLOCKED = 9,
  MSG_FIGURE_DEAD = 10,
  MSG_FIGURE_OLDEST_AGE_MS = 11,
  MSG_FIGURE_WAITS = 12, /* The number of waits behind the two percentiles. */
  MSG_FIGURE_WAIT_P50_MS = 13,
  MSG_FIGURE_WAIT_P99_MS = 14,
  MSG_FIGURE_IDLE = 15, /* For how many samples in a row the topic was empty and unused. */
  /* Only the row MSG_TALLY_OTHERS of the totals has this figure. See msg_tally_fold. */
  MSG_FIGURE_FOLDS = 16,
  /* The counters of the wait time histogram, four buckets per doubling. */
  MSG_FIGURE_BUCKET_0 = 20,
  MSG_FIGURE_COUNT = 148
};
enum { MSG_WAIT_BUCKETS = MSG_FIGURE_COUNT - MSG_FIGURE_BUCKET_0 };

typedef struct msg_tally_row {
  int64_t figure[MSG_FIGURE_COUNT];
  char topic[];
} msg_tally_row;

/* A zeroed tally is empty. As with msg_str, callers check `nomem` once, after all additions. */
typedef struct msg_tally {
  msg_tally_row **rows; /* They are sorted by topic. */
  size_t n, cap;
  bool nomem;
} msg_tally;

/** Return the topic's row, or NULL if it has none. */
const msg_tally_row *msg_tally_find(const msg_tally *t, const char *topic);
/** Return the topic's row, adding it if necessary. Returns NULL without memory. */
msg_tally_row *msg_tally_row_of(msg_tally *t, const char *topic);
void msg_tally_add(msg_tally *t, const char *topic, int figure, int64_t n);
void msg_tally_merge(msg_tally *t, const msg_tally *other);
/** Add the wait times of the claimed messages from index `from` on, except for redeliveries. */
void msg_tally_add_waits(msg_tally *t, const msg_list *claimed, size_t from);
void msg_tally_clear(msg_tally *t);

/** Return how many folds have changed the tally. */
int64_t msg_tally_folds(const msg_tally *t);
/** Move the amounts in `idle` from their topics to MSG_TALLY_OTHERS, and remove the rows that have
 *  nothing left. No sum changes. A fold applies only once: it does nothing and returns false unless
 *  `idle` has rows and the same number of folds as `t`. */
bool msg_tally_fold(msg_tally *t, const msg_tally *idle);

/** Append one line "LENGTH:TOPIC FIGURE=VALUE ..." per row, and then an empty line. */
void msg_tally_write(const msg_tally *t, msg_str *out);
/** Read what msg_tally_write wrote, and advance *text past it. Errors: MSG_CORRUPT, MSG_NOMEM. */
int msg_tally_read(msg_tally *t, const char **text, msg_err *err);
/** Read a number of up to 18 digits and advance *text past it. */
bool msg_tally_read_number(const char **text, int64_t *out);
/** Report damaged monitoring data. Returns MSG_CORRUPT. */
int msg_tally_corrupt(msg_err *err);

int msg_wait_bucket(int64_t wait_ms);
/** Return the longest wait that falls into a bucket. */
int64_t msg_wait_bucket_limit_ms(int bucket);
/** Return a percentile of a histogram that has `waits` entries in MSG_WAIT_BUCKETS buckets. */
int64_t msg_wait_percentile_ms(const int64_t *buckets, int64_t waits, int percent);

#endif
