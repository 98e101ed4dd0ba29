#include "store/local/db/audience.h"

#include <string.h>

#include "base/mem.h"

void msg_local_listener_clear(msg_local_listener *l) {
  msg_free(l->node);
  msg_free(l->quoted);
  msg_free(l->pattern);
  msg_pattern_free(l->compiled);
}

void msg_local_audience_clear(msg_local_audience *l) {
  for (size_t i = 0; i < l->n; i++)
    msg_local_listener_clear(&l->at[i]);
  msg_free(l->at);
  memset(l, 0, sizeof *l);
}

bool msg_local_listener_match(const msg_local_listener *l, const char *topic) {
  return l->compiled && msg_pattern_match(l->compiled, topic);
}
