/* destination.h - the name under which a file keeps the outbox rows of a queue on a server.
 *
 * A name has the form "hosts/database#layout#queue". One queue has several names if the spelling of
 * its hosts varies, so the file also records the queue's id beside each name. */
#ifndef MSG_STORE_DESTINATION_H
#define MSG_STORE_DESTINATION_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

typedef struct msg_address {
  const char *name;
  const _Atomic int64_t *queue_id; /* This points to msg_store.queue_id. */
} msg_address;

/* The caller of msg_destination_name frees its result, which is NULL if memory is out. */
char *msg_destination_name(const char *cluster, const char *layout, const char *queue);
void msg_destination_layout(const char *name, char *out, size_t size);

enum { MSG_SAME_QUEUE = 1, MSG_SAME_HOSTS = 2, MSG_SAME_LAYOUT = 4 };
/** Returns 0 unless both names have the same database and queue, and else a set of these flags. */
unsigned msg_destination_compare(const char *a, const char *b);

enum msg_ownership {
  MSG_ROWS_FOREIGN,
  MSG_ROWS_OWN,
  MSG_ROWS_UNDECIDED /* The node has not reached its server yet, which alone can tell. */
};
/** Decides whether a node delivers the rows of a recorded destination. `queue_id` is the recorded
 *  id, or 0 if no node of that destination has been accepted by its server. */
enum msg_ownership msg_destination_ownership(const msg_address *node, const char *name,
                                             int64_t queue_id);

#endif
