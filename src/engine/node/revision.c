#include "engine/node/revision.h"

#include <stdatomic.h>

#include "store/records.h"

enum { REMEMBERED = 256 };

/* This ring has the hashes of the latest removed ids. */
static _Atomic uint64_t removed[REMEMBERED];
static _Atomic uint64_t removals;

msg_revision msg_revision_now(void) {
  return (msg_revision){removals, msg_records_generation};
}

void msg_revision_note_removal(const msg_oid *id) {
  removed[removals++ % REMEMBERED] = msg_oid_hash(id);
}

bool msg_revision_withdraws(msg_revision since, const msg_oid *id, bool is_ahead) {
  const msg_revision now = msg_revision_now();
  const uint64_t count = now.removals - since.removals;
  if (is_ahead && (now.records != since.records || count > REMEMBERED))
    return true;
  const uint64_t hash = count > 0 ? msg_oid_hash(id) : 0;
  for (uint64_t i = 1; i <= count && i <= REMEMBERED; i++)
    if (removed[(now.removals - i) % REMEMBERED] == hash)
      return true;
  return false;
}
