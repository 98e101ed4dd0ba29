/* revision.h - tells whether this process has removed a job or changed a policy since a claim.
 *
 * A claim takes the revision before it asks the store, and its worker compares that before each
 * start. This also covers a claim that was under way during the change. Any thread may call these
 * functions, and they take no lock. */
#ifndef MSG_ENGINE_NODE_REVISION_H
#define MSG_ENGINE_NODE_REVISION_H

#include "base/oid.h"

typedef struct msg_revision {
  uint64_t removals;
  unsigned records;
} msg_revision;

msg_revision msg_revision_now(void);
/** Note a removal, once no claim that begins later can get the job. */
void msg_revision_note_removal(const msg_oid *id);
/** Tell whether a job that was claimed at `since` must be given back instead of being started. In
 *  doubt, and after any change of a policy, that holds only for a job that was claimed ahead. */
bool msg_revision_withdraws(msg_revision since, const msg_oid *id, bool is_ahead);

#endif
