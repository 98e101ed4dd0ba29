/* match.h - subscriptions by content. The regular expression of a subscription is a record in the
 * store, so that it survives a restart and other processes can tell what a node wants. */
#ifndef MSG_ENGINE_MATCH_H
#define MSG_ENGINE_MATCH_H

#include "store/matches.h"

/* What a node keeps between calls. The node's mutex guards it. */
typedef struct msg_match_cache {
  msg_matches *current;
  uint64_t changes; /* Counts the changes of the node's subscriptions. */
  uint64_t loaded;  /* `current` is valid while this equals changes + 1. */
  bool written;     /* The node has written a record. */
} msg_match_cache;

struct msg_use;

/** Take a reference to the node's subscriptions. The store is read only after a change. */
int msg_matches_acquire(struct msg_use *u, msg_session *session, msg_matches **out, msg_err *err);
/** Set the match of a subscription after a listen or unlisten. A NULL `regex` removes it. */
int msg_matches_set(struct msg_use *u, msg_session *session, const char *pattern, const char *regex,
                    bool *changed, msg_err *err);
/** Note a subscription that an await made. It must not override the match of another one. */
int msg_matches_add_implicit(struct msg_use *u, msg_session *session, const char *pattern,
                             msg_err *err);

#endif
