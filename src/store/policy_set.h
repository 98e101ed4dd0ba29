/* policy_set.h - the stored topic policies of a queue, and finding the one for a topic. The engine
 * applies them. Adapters only ask for a topic's keep_ms and fair_groups. */
#ifndef MSG_STORE_POLICY_SET_H
#define MSG_STORE_POLICY_SET_H

#include <stdatomic.h>

#include "model/topic_policy.h"
#include "store/records.h"

#define MSG_POLICY_KIND "policy" /* The name of such a record is its topic or pattern. */

/* An immutable, reference-counted set of policies. NULL is the empty set. */
typedef struct msg_policies {
  atomic_int refs;
  struct msg_policy_row {
    msg_pattern *pattern;
    msg_topic_policy policy;
    bool only_history; /* It sets keep_ms and nothing else, so it never gives a topic's limits. */
    bool keeps_by_default; /* Its keep_ms applies only where no other row sets one. */
  } * rows; /* The `names` exact topics come first and are sorted. Patterns follow by precedence. */
  size_t n, cap, names;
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

/** Return the most specific row that gives the topic's limits, or NULL. */
const struct msg_policy_row *msg_policies_match(const msg_policies *set, const char *topic);
/** Return that row's policy, or msg_topic_policy_none. */
const msg_topic_policy *msg_policies_find(const msg_policies *set, const char *topic);
/** Return the most specific row that sets keep_ms, or NULL. A task layer's default comes last. */
const struct msg_policy_row *msg_policies_match_history(const msg_policies *set, const char *topic);
/** Return keep_ms of that row, or 0 if the topic keeps no history. */
int64_t msg_policies_keep_ms(const msg_policies *set, const char *topic);

static inline bool msg_policies_keep_history(const msg_policies *set) {
  return set && set->keeps_history;
}

#endif
