/* serving.h - the patterns that each worker claims, stored so that operators can see them. */
#ifndef MSG_ENGINE_SERVING_H
#define MSG_ENGINE_SERVING_H

#include "base/texts.h"
#include "engine/node/node.h"

enum { MSG_SERVING_MAX = 64 }; /* A node records no more patterns than this. */

/* The patterns that a node has recorded. The node's mutex guards this. */
typedef struct msg_serving {
  struct {
    uint64_t hash;
    int64_t due_ms; /* The record is checked again at this time. */
  } at[MSG_SERVING_MAX];
  size_t n;
} msg_serving;

/** Record that the node serves a valid pattern. Only the first call for it writes. Later calls read
 *  the record once a minute, and restore it if it is gone. A claim that finds nothing must not need
 *  the file's write lock, so this does nothing in a local transaction or while the file is locked.
 *  Errors: MSG_UNAVAILABLE, MSG_INTERRUPTED, MSG_NOMEM, after which the next call tries again.
 *  Others are ignored, because a worker that may not write records can still claim. */
int msg_serving_before_claim(msg_node *node, msg_session *session, const char *pattern,
                             msg_err *err);
/** Write what the function above has left out, after a claim that has taken jobs. This joins the
 *  claim's transaction, or waits for the write lock as the claim did.
 *  Errors: only those that may have rolled the claim back. The caller then drops its jobs. */
int msg_serving_after_claim(msg_node *node, msg_session *session, const char *pattern,
                            msg_err *err);

/** Read the records of all workers. The caller clears *records, also after a failure. */
int msg_serving_load(msg_session *session, msg_texts *records, msg_err *err);
/** Return the pattern of such a record if it belongs to the participant, or else NULL. */
const char *msg_serving_pattern(const char *record, const msg_participant *participant);
/** Tell whether a live worker has recorded a pattern that matches the topic. */
int msg_serving_has_worker(msg_session *session, const char *topic, bool *out, msg_err *err);

#endif
