/* topic_policy.h - one row of msg_policies without its topic: validation and the stored form. */
#ifndef MSG_MODEL_TOPIC_POLICY_H
#define MSG_MODEL_TOPIC_POLICY_H

#include "base/str.h"
#include "model/topic.h"
#include "model/value.h"

enum { MSG_POLICY_UNSET = -1, MSG_POLICY_COLUMNS = 13 };
/* These numbers are stored. */
enum msg_on_full { MSG_ON_FULL_REJECT = 0, MSG_ON_FULL_WAIT = 1, MSG_ON_FULL_DROP_OLDEST = 2 };

/* Sets of columns. Bit i stands for column i of the struct below. */
enum {
  MSG_POLICY_HIGH_WATER = 1 << 0,
  MSG_POLICY_FLOW = (1 << 5) - 1, /* A topic takes high_water and the next four from one row. */
  MSG_POLICY_PAUSED = 1 << 5,
  MSG_POLICY_MAX_CLAIMED = 1 << 6,
  MSG_POLICY_RATE = 1 << 7,
  MSG_POLICY_MAX_ATTEMPTS = 1 << 8,
  MSG_POLICY_BACKOFF = 3 << 9,
  MSG_POLICY_KEEP = 1 << 11,
  MSG_POLICY_FAIR_GROUPS = 1 << 12,
  MSG_POLICY_CLAIMS = MSG_POLICY_PAUSED | MSG_POLICY_MAX_CLAIMED | MSG_POLICY_RATE,
  MSG_POLICY_RULES = ((1 << MSG_POLICY_COLUMNS) - 1) & ~MSG_POLICY_KEEP,
};

/* A column that is NULL or 'none' is MSG_POLICY_UNSET, or 0 for on_full and the booleans. */
typedef struct msg_topic_policy {
  int64_t high_water, low_water, on_full, wait_ms, fair;
  int64_t paused, max_claimed;
  double rate_per_s;
  int64_t max_attempts, backoff_ms, backoff_max_ms;
  int64_t keep_ms;     /* 0 turns off the history that a less specific row turns on. */
  int64_t fair_groups; /* A job that becomes the first of its group is due no earlier than then. */
  uint32_t given;      /* These columns are not NULL. It includes `paused` only during a pause. */
  uint32_t is_legacy;  /* A release up to 0.8.0 wrote the row, in which unset meant 'none'. */
} msg_topic_policy;

/* The policy of a topic that no row matches. */
extern const msg_topic_policy msg_topic_policy_none;

/** Validate and convert a row, given in the order of the struct. Errors: MSG_INVALID. */
int msg_topic_policy_from_row(const char *topic, const msg_value row[MSG_POLICY_COLUMNS],
                              msg_topic_policy *out, msg_err *err);
/** Find the number of a column. Errors: MSG_INVALID. */
int msg_topic_policy_column_named(const char *name, int *out, msg_err *err);
/** Return one column as it applies to a topic, which is never 'none'. A text value is static. */
msg_value msg_topic_policy_value(const msg_topic_policy *policy, int column);
/** Return one column as msg_policies shows it. A text value is static. */
msg_value msg_topic_policy_column(const msg_topic_policy *policy, int column);
/** Copy the values of a set of columns. */
void msg_topic_policy_copy(msg_topic_policy *to, const msg_topic_policy *from, unsigned columns);
bool msg_topic_policy_equal(const msg_topic_policy *a, const msg_topic_policy *b);
void msg_topic_policy_set_paused(msg_topic_policy *policy, bool paused);

/** Append the names of the limits and rules that `wider` sets and `policy` lacks. */
void msg_topic_policy_append_dropped(msg_str *out, const msg_topic_policy *wider,
                                     const msg_topic_policy *policy);

/** Return the stored form, which the caller frees with msg_free, or NULL if memory is out. */
char *msg_topic_policy_encode(const msg_topic_policy *policy);
/** A stored value that is out of range counts as unset. */
msg_topic_policy msg_topic_policy_decode(const char *body);

/** Rank a policy's topic: a name is above all patterns, which rank by their literal characters. */
size_t msg_topic_policy_specificity(const msg_pattern *pattern);
/** Tells whether `narrow` selects nothing beyond `wide`, as far as their texts show that. */
bool msg_topic_policy_covers(const msg_pattern *wide, const msg_pattern *narrow);

#endif
