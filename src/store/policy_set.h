/* policy_set.h - the stored topic policies of a queue, and merging those that match a topic. The
 * engine applies them. Adapters only ask for a topic's keep_ms and fair_groups. */
#ifndef MSG_STORE_POLICY_SET_H
#define MSG_STORE_POLICY_SET_H

#include <stdatomic.h>

#include "model/topic_policy.h"
#include "store/records.h"

#define MSG_POLICY_KIND  "policy" /* The name of such a record is its topic or pattern. */
#define MSG_TASK_KEEP_MS (7 * INT64_C(86400000))

/* An immutable, reference-counted set of policies. NULL is the empty set. */
typedef struct msg_policies {
  atomic_int refs;
  struct msg_policy_row {
    msg_pattern *pattern;
    msg_topic_policy policy;
    unsigned columns; /* The row decides these columns for its topics. */
  } * rows; /* The `names` exact topics come first and are sorted. Patterns follow by precedence. */
  size_t n, cap, names;
  unsigned columns;                          /* Some row decides these. */
  bool pauses, limits_claims, keeps_history; /* These say whether any row does so. */
  bool has_fair_groups;
} msg_policies;

/** Read the policies from the store, without a cache. Release *out afterwards. */
int msg_policies_load(msg_session *session, msg_policies **out, msg_err *err);
/** A msg_record_fn that adds a record to a msg_policies **, for adapters that list the records
 *  themselves. Sort the set after the last record, and release it also after a failure. */
int msg_policies_add_record(void *set_out, const msg_named_record *record, msg_err *err);
void msg_policies_sort(msg_policies *set);
void msg_policies_release(msg_policies *set);

/** Return a topic's policy, in which each of `columns` comes from the most specific row that sets
 *  it. All other columns are unset. Ask only for those that you need, so that fewer rows are
 *  matched. */
msg_topic_policy msg_policies_merge(const msg_policies *set, const char *topic, unsigned columns);
/** Return the name of the most specific matching row that sets one of `columns`, or NULL. */
const char *msg_policies_source(const msg_policies *set, const char *topic, unsigned columns);
/** Tell whether any row gives the topic a keep_ms, which may be 0. */
bool msg_policies_decide_keep(const msg_policies *set, const char *topic);
/** Return the topic's max_attempts, or `otherwise` if no row sets it. */
int64_t msg_policies_max_attempts(const msg_policies *set, const char *topic, int64_t otherwise);
/** Return the topic's keep_ms, or 0 if it keeps no history. */
int64_t msg_policies_keep_ms(const msg_policies *set, const char *topic);

/** Return the name of a task's own row, which the row of its exact topic overrides. The topic is
 *  not empty. The caller frees the name, which is NULL if memory is out. */
char *msg_policies_own_row(const char *topic);
/** Do the same for the row in which MSG_TASK_KEEP_MS is only a default for the topic. The keep_ms
 *  of any other row overrides it. */
char *msg_policies_history_row(const char *topic);

static inline bool msg_policies_keep_history(const msg_policies *set) {
  return set && set->keeps_history;
}

#endif
