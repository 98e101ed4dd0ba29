/* topic_policy.h - one row of msg_policies without its topic: validation and the stored form. */
#ifndef MSG_MODEL_TOPIC_POLICY_H
#define MSG_MODEL_TOPIC_POLICY_H

#include "base/str.h"
#include "model/topic.h"
#include "model/value.h"

enum { MSG_POLICY_UNSET = -1, MSG_POLICY_COLUMNS = 15 };
/* These numbers are stored. */
enum msg_on_full { MSG_ON_FULL_REJECT = 0, MSG_ON_FULL_WAIT = 1, MSG_ON_FULL_DROP_OLDEST = 2 };

/* A NULL column is MSG_POLICY_UNSET, except that on_full and the booleans default to 0. */
typedef struct msg_topic_policy {
  int64_t high_water, low_water, on_full, wait_ms, fair;
  int64_t paused, max_claimed;
  double rate_per_s;
  int64_t max_attempts, backoff_ms, backoff_max_ms;
  int64_t keep_ms;     /* 0 turns off the history that a less specific row turns on. */
  int64_t for_pause;   /* The limits are a copy of inherited ones, and end with the pause. */
  int64_t fair_groups; /* A job that becomes the first of its group is due no earlier than then. */
  int64_t pauses_new;  /* A new policy that this paused one covers begins as paused. */
} msg_topic_policy;

/* The policy of a topic that no row matches. */
extern const msg_topic_policy msg_topic_policy_none;

/** Validate and convert a row, given in the order of the struct. Errors: MSG_INVALID. */
int msg_topic_policy_from_row(const char *topic, const msg_value row[MSG_POLICY_COLUMNS],
                              msg_topic_policy *out, msg_err *err);
/** Find the number of a column. Errors: MSG_INVALID. */
int msg_topic_policy_column_named(const char *name, int *out, msg_err *err);
/** Return one column. A text value is static. */
msg_value msg_topic_policy_column(const msg_topic_policy *policy, int column);

/** Report whether the policy sets keep_ms, and has the default in every other column. */
bool msg_topic_policy_only_keeps(const msg_topic_policy *policy);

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
