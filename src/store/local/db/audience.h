/* audience.h - subscriptions in memory. reading.h loads them, and a session keeps the last ones. */
#ifndef MSG_LOCAL_AUDIENCE_H
#define MSG_LOCAL_AUDIENCE_H

#include <stdint.h>

#include "model/topic.h"

typedef struct msg_local_listener {
  char *node;
  char *quoted; /* node as JSON string */
  char *pattern;
  msg_pattern *compiled; /* NULL: matches nothing here (another libc's regular expression) */
  int64_t start;         /* hears what has a higher number; negative: catches up */
} msg_local_listener;

/* Ordered by node; strangers come last. */
typedef struct msg_local_audience {
  msg_local_listener *at;
  size_t n, cap;
} msg_local_audience;
#define MSG_LOCAL_AUDIENCE_INIT                                                                    \
  { 0 }

void msg_local_listener_clear(msg_local_listener *l);
void msg_local_audience_clear(msg_local_audience *l);
bool msg_local_listener_match(const msg_local_listener *l, const char *topic);

#endif
