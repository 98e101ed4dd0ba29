/* traffic.h - a traffic watch turns a store's change feed into the rows of msg_watch. It belongs to
 * one connection, has no thread, and reads the feed only when it has no rows left. */
#ifndef MSG_ENGINE_TRAFFIC_H
#define MSG_ENGINE_TRAFFIC_H

#include "engine/node/node.h"

typedef struct msg_traffic msg_traffic;

typedef struct msg_traffic_row {
  const char *event, *kind; /* These are static. A gap has no kind. */
  int64_t at_ms;
  /* The sender is the row's actor, and since_ms is when the state began that the event ends. Only
   * `sent` has more than these, an id and a topic. The value of `missed` is its explanation, and
   * that of `removed` may be "expired". */
  msg_message message;
} msg_traffic_row;

typedef struct msg_traffic_span {
  int64_t end_ms; /* This time is monotonic. */
  bool is_over;   /* The watch has made its last row of the span. */
} msg_traffic_span;

/** Makes a watch, which starts at its first read. Errors: those of msg_pattern_new. */
int msg_traffic_new(const char *pattern, msg_traffic **out, msg_err *err);
/** NULL is allowed. */
void msg_traffic_free(msg_traffic *t);
/** Tells whether there is a watch, and it has this pattern. */
bool msg_traffic_has_pattern(const msg_traffic *t, const char *pattern);

/** Reads the feed once, and waits for at most wait_ms. Nothing is lost by an error. */
int msg_traffic_read(msg_traffic *t, msg_session *session, const msg_settings *settings,
                     int64_t wait_ms, msg_err *err);
/** Reads the feed until there is a row. A timeout is no error, and -1 means await_timeout_ms.
 *  Errors: MSG_MISUSE if a blind call would have to wait; MSG_INTERRUPTED; MSG_SHUTDOWN. */
int msg_traffic_wait(msg_traffic *t, msg_node *node, msg_call *call, int64_t timeout_ms,
                     msg_err *err);
/** Reads the feed until there is a row or the span is over, and outlasts an outage. If the feed is
 *  still behind at the end, the last row says so. Errors: those of msg_traffic_wait. */
int msg_traffic_follow(msg_traffic *t, msg_node *node, msg_call *call, msg_traffic_span *span,
                       msg_err *err);
/** Moves the next row to *out, whose message the caller clears. Returns false without one. */
bool msg_traffic_take(msg_traffic *t, msg_traffic_row *out);

#endif
