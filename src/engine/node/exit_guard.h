/* exit_guard.h - keeps the store calls of background threads out of the process's exit.
 *
 * A process may exit without closing its connections. No thread may then run into the exit handlers
 * of the libraries that it uses, so the exit waits up to two seconds for the running calls. */
#ifndef MSG_ENGINE_NODE_EXIT_GUARD_H
#define MSG_ENGINE_NODE_EXIT_GUARD_H

#include "store/store.h"

/** Call this before starting a thread that uses `store`. */
void msg_exit_guard_install(const msg_store *store);
/** Return false if the process is exiting. Otherwise call msg_exit_guard_leave after the work. */
bool msg_exit_guard_enter(void);
void msg_exit_guard_leave(void);

#endif
