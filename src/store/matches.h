/* matches.h - the records that hold the `match` of subscriptions, and what they accept. The engine
 * filters by them, and the adapters leave skipped broadcasts out of their counts. */
#ifndef MSG_STORE_MATCHES_H
#define MSG_STORE_MATCHES_H

#include <stdatomic.h>

#include "store/store.h"

/* docs/internals/storage.md describes the records.
 * Neither a node nor a pattern can contain a newline. */
#define MSG_MATCH_KIND "match"

typedef struct msg_match {
  char *node;
  msg_pattern *topic;
  msg_pattern *regex;
  bool recorded; /* A record without a regex marks a subscription that an await made. */
  bool inactive; /* A record can outlive its subscription, and then has no effect. */
} msg_match;

/* Threads can share a set once it is complete. NULL is the empty set. */
typedef struct msg_matches {
  atomic_int refs;
  msg_match *at;
  size_t n, cap;
} msg_matches;

/** Add a subscription to *set. The entry takes over `one.node`, also on failure. */
int msg_matches_add(msg_matches **set, const char *pattern, msg_match one, msg_err *err);
/** A msg_record_fn that compiles a record into a msg_matches **. */
int msg_matches_add_record(void *set, const msg_named_record *record, msg_err *err);
/** Add the records of one node, or of all if `node` is NULL. Unref *set also after a failure. */
int msg_matches_read(msg_session *session, const char *node, msg_matches **set, msg_err *err);
void msg_matches_unref(msg_matches *set);

msg_match *msg_matches_find(const msg_matches *set, const char *node, const char *pattern);
/** Test a message for the node of a one-node set. The node skips it only on MSG_REGEX_NO_MATCH. */
enum msg_regex_result msg_matches_search(const msg_matches *set, const msg_message *m);
/** Report that a message is delivered after MSG_REGEX_UNDECIDED. `warn` may be NULL. */
void msg_matches_warn_undecided(const msg_message *m, void (*warn)(const char *text));
/** Return false if one entry of any set skips a broadcast on its topic because of its value. */
bool msg_match_accepts(const msg_matches *set, const msg_match *one, const msg_message *m);

#endif
