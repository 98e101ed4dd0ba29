/* subscription.h - the rules of durable subscriptions: which broadcasts are events, and which job
 * a subscription gets for one. */
#ifndef MSG_MODEL_SUBSCRIPTION_H
#define MSG_MODEL_SUBSCRIPTION_H

#include "model/message.h"
#include "model/topic.h"

#define MSG_SUBSCRIPTION_KIND "subscription"
enum { MSG_SUBSCRIPTIONS_MAX = 1000 };

/* One row of msg_subscriptions. Its record has the name "NAME [PATTERN]", which is unambiguous
 * because NAME is a topic and so contains no bracket. The other two fields are in the body. */
typedef struct msg_subscription {
  char name[MSG_TOPIC_MAX + 1], pattern[MSG_PATTERN_MAX + 1];
  int64_t ttl_ms;   /* This is MSG_NEVER if the jobs do not expire. */
  int64_t since_ms; /* The row was created at this time of the store's clock. */
} msg_subscription;

/** Reads a record, whose body may be NULL. A damaged name leaves `name` and `pattern` empty. */
void msg_subscription_decode(const char *record, const char *body, msg_subscription *out);
/** These two allocate the name and the body of a record, and return NULL without memory. */
char *msg_subscription_record(const char *name, const char *pattern);
char *msg_subscription_encode(const msg_subscription *subscription);

/** Tells whether the topic's broadcasts are the application's, and not a protocol's. */
bool msg_topic_has_events(const char *topic);
/** Tells whether storing this message makes jobs for the subscriptions that match its topic. */
static inline bool msg_message_is_event(const msg_message *m) {
  return msg_message_is_broadcast(m) && !m->copied && msg_topic_has_events(m->topic);
}
/** Such an event passes its group to its jobs, and is never stored without them. */
static inline bool msg_message_is_grouped_event(const msg_message *m) {
  return m->group && msg_message_is_event(m);
}

/** Allocates the key that all jobs of an event have. Returns NULL without memory. */
char *msg_subscription_job_key(const msg_message *event);
/** Returns a job with a new id. It borrows all its texts, and must not be cleared. */
msg_message msg_subscription_job(const msg_message *event, char *key, char *name, int64_t ttl_ms);
/** Returns the topic of the job's event, or NULL if the message is no job of a subscription. The
 *  event's id is then in the first MSG_OID_HEX bytes of the key. */
const char *msg_job_event_topic(const msg_message *job);

#endif
