#include "store/destination.h"

#include <stdio.h>
#include <string.h>

#include "base/str.h"

char *msg_destination_name(const char *cluster, const char *layout, const char *queue) {
  msg_str name = MSG_STR_INIT;
  msg_str_appendf(&name, "%s#%s#%s", cluster, layout, queue);
  return msg_str_take(&name);
}

enum { HOSTS, DATABASE, LAYOUT, QUEUE, PARTS };

/* Each part begins with its separator, and ends where the next begins. */
typedef struct parts {
  const char *at[PARTS + 1];
} parts;

/* The name is split from its end, because a host may contain '/', and a database '#'. */
static parts split(const char *name) {
  parts p = {.at = {[HOSTS] = name, [PARTS] = name + strlen(name)}};
  for (int i = QUEUE; i > HOSTS; i--) {
    const char *at = p.at[i + 1];
    while (at > name && *--at != (i == DATABASE ? '/' : '#'))
      continue;
    p.at[i] = at;
  }
  return p;
}

void msg_destination_layout(const char *name, char *out, size_t size) {
  const parts p = split(name);
  const int n = (int)(p.at[QUEUE] - p.at[LAYOUT]);
  snprintf(out, size, "%.*s", n > 0 ? n - 1 : 0, p.at[LAYOUT] + (n > 0));
}

static bool have_same(const parts *a, const parts *b, int i) {
  const size_t n = (size_t)(a->at[i + 1] - a->at[i]);
  return n == (size_t)(b->at[i + 1] - b->at[i]) && memcmp(a->at[i], b->at[i], n) == 0;
}

unsigned msg_destination_compare(const char *a, const char *b) {
  const parts x = split(a), y = split(b);
  if (!have_same(&x, &y, DATABASE) || !have_same(&x, &y, QUEUE))
    return 0;
  return MSG_SAME_QUEUE | (have_same(&x, &y, HOSTS) ? MSG_SAME_HOSTS : 0U) |
         (have_same(&x, &y, LAYOUT) ? MSG_SAME_LAYOUT : 0U);
}

/* The layout must match, or a move's deletion of an original could hit its copy. The exception is
 * an offline node that has never been accepted: it has only sent, perhaps in a wrong layout. */
enum msg_ownership msg_destination_ownership(const msg_address *node, const char *name,
                                             int64_t queue_id) {
  const int64_t own_id = *node->queue_id;
  if (strcmp(node->name, name) == 0)
    return MSG_ROWS_OWN;
  if (!(msg_destination_compare(node->name, name) & (queue_id ? MSG_SAME_LAYOUT : MSG_SAME_HOSTS)))
    return MSG_ROWS_FOREIGN;
  if (own_id == 0)
    return MSG_ROWS_UNDECIDED;
  return own_id > 0 && (queue_id == 0 || queue_id == own_id) ? MSG_ROWS_OWN : MSG_ROWS_FOREIGN;
}
