/* take_back.h - decides which sends of a failed direct write are taken back. */
#ifndef MSG_ENGINE_WRITE_TAKE_BACK_H
#define MSG_ENGINE_WRITE_TAKE_BACK_H

#include "engine/write/route.h"

/** Undoes the unit. `may_be_retried` says that it timed out and that its transaction ends no job. A
 *  send with a key or a given id then stays, because a retry may have found it and added nothing.
 *  A replacement always stays, because the message that it has replaced cannot come back.
 *  A job that stays keeps the members that it waits for. */
int msg_take_back(msg_use *u, msg_session *session, msg_unit *unit, bool may_be_retried,
                  msg_err *err);

#endif
