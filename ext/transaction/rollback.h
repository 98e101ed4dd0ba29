/* rollback.h - records in the undo journal what a call has done in the host's transaction. */
#ifndef MSG_EXT_ROLLBACK_H
#define MSG_EXT_ROLLBACK_H

#include "engine/write/keep.h"
#include "ext/connection/connection.h"

/** This remembers the sends that a claimed job has kept out. Its argument is the connection. */
extern const msg_keep_journal msg_kept_sends;

/** Tells whether the host can still roll back what the node's session has just done. */
bool msg_connection_in_transaction(msg_connection *c, const msg_opened *o);
/** Makes a rollback give these claims back. */
int msg_connection_claimed(msg_connection *c, msg_opened *o, const msg_list *list, msg_err *err);
/** Removes the latest record of msg_connection_claimed for each of these jobs, and sorts them. */
void msg_connection_unclaimed(msg_connection *c, const msg_opened *o, msg_settle_item *items,
                              size_t n);
/** Does what msg_node_settle does for MSG_SETTLE_EXTEND, and undoes it after a rollback. */
int msg_connection_extend(msg_connection *c, msg_opened *o, msg_call *call, const msg_settle *how,
                          msg_settle_item *items, size_t n, msg_err *err);
/** Makes a rollback discard what the engine has cached about the node's subscriptions. */
int msg_connection_changed(msg_connection *c, msg_opened *o, msg_err *err);
/** This is the hold_marks of a msg_call. It ends the hold with the host's transaction. */
int msg_connection_hold_marks(const msg_call *call, msg_oid *hold, msg_err *err);
/** Calls msg_node_await, which may subscribe, and then msg_connection_changed. */
int msg_connection_await(msg_connection *c, msg_opened *o, msg_call *call, const char *pattern,
                         int64_t timeout_ms, size_t max, const msg_await_options *options,
                         msg_list *out, msg_err *err);

#endif
