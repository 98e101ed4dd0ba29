#include "store/closed_nodes.h"

#include <stdatomic.h>
#include <string.h>

#include "base/hash.h"

enum { CAPACITY = 4096 };

/* Hashes need no allocation and no lock, so a close can neither fail nor wait here. */
static _Atomic uint64_t hashes[CAPACITY];
static atomic_uint reserved, added;

void msg_closed_nodes_add(const char *node) {
  hashes[atomic_fetch_add(&reserved, 1) % CAPACITY] = msg_hash_text(MSG_HASH_INIT, node);
  added++;
}

unsigned msg_closed_nodes_count(void) {
  return added;
}

bool msg_closed_nodes_have(const char *node, const char *process, bool automatic) {
  if (!automatic || !node || !process || strcmp(process, msg_process_self()) != 0)
    return false;
  const uint64_t hash = msg_hash_text(MSG_HASH_INIT, node);
  for (unsigned i = 0, n = reserved; i < n && i < CAPACITY; i++)
    if (hashes[i] == hash)
      return true;
  return false;
}

enum msg_liveness msg_participant_liveness(const char *node, const char *process, bool automatic) {
  return msg_closed_nodes_have(node, process, automatic) ? MSG_DEAD : msg_process_liveness(process);
}
