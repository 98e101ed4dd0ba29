/* unfinished.h - gives back a worker's unfinished claims, without using up an attempt. */
#ifndef MSG_EXT_TRANSACTION_UNFINISHED_H
#define MSG_EXT_TRANSACTION_UNFINISHED_H

#include "ext/connection/connection.h"

/** Open a session beside the host, for a worker whose own connection may be interrupted. */
int msg_unfinished_open_session(msg_opened *o, msg_session **out);
/** Release `jobs` if claimed. With `uses_host`, this first tries the host's connection, because
 *  workers would pause for the commit of another. An interrupted one runs no statement, so this
 *  otherwise opens a new one. Where that fails, as for a database in memory, the claims are kept
 *  for the next call.
 *  The job at index `suspect`, unless that is n, may have stopped the worker. It goes behind the
 *  other jobs of its topic, so that a restarted worker reaches them. */
void msg_unfinished_give_back(msg_opened *o, const msg_message *jobs, size_t n, size_t suspect,
                              bool uses_host);
/** Release the kept claims, if no transaction is open. If that fails too, their leases end. */
void msg_unfinished_resume(msg_connection *c, msg_opened *o);

#endif
