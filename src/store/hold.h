/* hold.h - the record that keeps sets from finishing while an outbox batch has more members.
 *
 * The relay writes and removes it, and the server's adapter reads it when it decides about a set.
 * Its name is "<writer>:<batch>", and its body has "<length>:<name>" for each set. */
#ifndef MSG_STORE_HOLD_H
#define MSG_STORE_HOLD_H

#include <stdlib.h>
#include <string.h>

#include "base/str.h"
#include "model/topic.h"

#define MSG_HOLD_KIND "hold"

static inline void msg_hold_append(msg_str *body, const char *set) {
  msg_str_appendf(body, "%zu:%s", strlen(set), set);
}

/** Copies the next set of a body and advances *body. Returns false at the end. */
static inline bool msg_hold_next(const char **body, char set[MSG_KEY_MAX + 1]) {
  char *colon;
  size_t n = strtoul(*body, &colon, 10);
  if (*colon != ':' || n > MSG_KEY_MAX || strnlen(colon + 1, n) < n)
    return false;
  memcpy(set, colon + 1, n);
  set[n] = '\0';
  *body = colon + 1 + n;
  return true;
}

#endif
