/* subscriptions.h - the durable subscriptions of a queue, and the jobs that they get for a batch of
 * messages. Each adapter's `put` stores those jobs in the transaction of their events. */
#ifndef MSG_STORE_SUBSCRIPTIONS_H
#define MSG_STORE_SUBSCRIPTIONS_H

#include <stdatomic.h>

#include "model/subscription.h"
#include "store/records.h"
#include "store/types.h"

/* An immutable, reference-counted set of subscriptions. NULL is the empty set. */
typedef struct msg_subscriptions {
  atomic_int refs;
  struct msg_subscription_row {
    char *name; /* The rows of a name are adjacent, and share its entry in `names`. */
    msg_pattern *pattern;
    int64_t ttl_ms, since_ms;
  } * rows;
  size_t n, cap;
  msg_texts names;
} msg_subscriptions;

/** Reads the subscriptions from the store, and adds those that `unit` is about to store, unless it
 *  is NULL. A user who may not read records gets the empty set, or MSG_AUTH if the store is local
 *  or the unit has a grouped event. Release *out afterwards. */
int msg_subscriptions_load(msg_session *session, const msg_unit *unit, msg_subscriptions **out,
                           msg_err *err);
/** Has the server compute a digest of the subscriptions (records.h). Unless `out` is NULL, the same
 *  query loads them, so the digest always describes that set. */
int msg_subscriptions_digest(msg_session *session, uint64_t *digest, msg_subscriptions **out,
                             msg_err *err);
void msg_subscriptions_release(msg_subscriptions *set);
/** Tells whether a broadcast on the topic makes a job. Unless `only` is NULL, it is an entry of
 *  set->names, and no other name counts. */
bool msg_subscriptions_match(const msg_subscriptions *set, const char *only, const char *topic);
/** Returns the unit's first grouped event that matches nothing in the set, or NULL. */
const msg_message *msg_subscriptions_unmatched(const msg_subscriptions *set, const msg_unit *unit);
/** Returns the unit's first grouped event, or NULL if it has none. */
static inline const msg_message *msg_unit_first_grouped_event(const msg_unit *unit) {
  return msg_subscriptions_unmatched(NULL, unit);
}

/* The jobs for some events. They borrow from those events and from the set of subscriptions. */
typedef struct msg_fanout {
  struct msg_fanout_job {
    msg_put put; /* Its message is the next field. Its key gets no window. */
    msg_message message;
    msg_put *event;
  } * jobs;
  size_t n, cap;
} msg_fanout;

/** Adds one job for each name that subscribes to the item, and sets item->has_jobs if there is any.
 *  `only` is as above. Adding can move the earlier jobs. Errors: MSG_NOMEM. */
int msg_fanout_add(msg_fanout *fanout, const msg_subscriptions *set, const char *only,
                   msg_put *item, msg_err *err);
/** Drops the jobs, and resets has_jobs of their events. */
void msg_fanout_clear(msg_fanout *fanout);

#endif
