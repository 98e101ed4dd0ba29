#include "engine/worker/postponement.h"

#include "base/thread.h"

/* The global lock guards these two. The entries form a ring, and `added` have entered it so far. */
static struct entry {
  msg_oid id;
  int64_t attempt, since_ms;
} entries[MSG_POSTPONED_MAX];
static size_t added;

static bool is_over(const struct entry *e, int64_t now_ms) {
  return now_ms - e->since_ms >= MSG_POSTPONE_FOR_MS;
}

static bool allows_locked(const msg_oid *id, int64_t attempt, int64_t now_ms) {
  for (size_t i = 0; i < added && i < MSG_POSTPONED_MAX; i++)
    if (entries[i].attempt == attempt && msg_oid_cmp(&entries[i].id, id) == 0)
      return !is_over(&entries[i], now_ms);
  struct entry *oldest = &entries[added % MSG_POSTPONED_MAX];
  if (added >= MSG_POSTPONED_MAX && !is_over(oldest, now_ms))
    return false; /* If recent jobs were forgotten, none might ever get its turn. */
  *oldest = (struct entry){*id, attempt, now_ms};
  added++;
  return true;
}

bool msg_postponement_allows(const msg_oid *id, int64_t attempt, int64_t now_ms) {
  msg_global_lock();
  const bool allows = allows_locked(id, attempt, now_ms);
  msg_global_unlock();
  return allows;
}
