#include "engine/worker/completions.h"

#include <string.h>

#include "base/thread.h"

/* A worker forgets a completion when its job has ended, and runs at most 1,000 jobs at a time. */
enum { CAPACITY = 4096 };

/* The global lock guards these two. The oldest entry comes first. */
static struct entry {
  msg_claim_key key;
  enum msg_completion state;
} entries[CAPACITY];
static size_t count;

static struct entry *find_locked(const msg_claim_key *key) {
  for (size_t i = count; i-- > 0;)
    if (msg_oid_cmp(&entries[i].key.id, &key->id) == 0 &&
        strcmp(entries[i].key.token, key->token) == 0)
      return &entries[i];
  return NULL;
}

static void remove_locked(struct entry *e) {
  count--;
  memmove(e, e + 1, (size_t)(entries + count - e) * sizeof *e);
}

void msg_completion_begin(const msg_claim_key *key) {
  msg_global_lock();
  if (count == CAPACITY)
    remove_locked(entries);
  entries[count++] = (struct entry){*key, MSG_COMPLETION_PENDING};
  msg_global_unlock();
}

void msg_completion_end(const msg_claim_key *key, enum msg_completion state) {
  msg_global_lock();
  struct entry *e = find_locked(key);
  if (e && state == MSG_COMPLETION_NONE)
    remove_locked(e);
  else if (e)
    e->state = state;
  msg_global_unlock();
}

enum msg_completion msg_completion_state(const msg_claim_key *key) {
  msg_global_lock();
  const struct entry *e = find_locked(key);
  enum msg_completion state = e ? e->state : MSG_COMPLETION_NONE;
  msg_global_unlock();
  return state;
}
