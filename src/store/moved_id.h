/* moved_id.h - the id under which the dead letter of a Java sender's job is kept.
 *
 * That sender deletes the job's first id when its lifetime ends. The new id keeps the time and the
 * counter of the first, and so its seq. Stored data depends on this function. */
#ifndef MSG_STORE_MOVED_ID_H
#define MSG_STORE_MOVED_ID_H

#include "base/oid.h"

static inline msg_oid msg_moved_id(const msg_oid *first) {
  msg_oid moved = *first;
  for (size_t i = 4; i < 9; i++)
    moved.b[i] = (uint8_t)(moved.b[i] + 0x5D);
  return moved;
}

#endif
