/* edit.h - changes and removes stored messages, whoever has claimed them.
 *
 * On a server, the edits of a transaction are buffered (outbox/edits.h). A direct edit never
 * overtakes what the outbox holds about the same job, so an acknowledged job is not found. */
#ifndef MSG_ENGINE_WRITE_EDIT_H
#define MSG_ENGINE_WRITE_EDIT_H

#include "engine/node/node.h"
#include "engine/outbox/record.h"

/** Makes an edit of an UPDATE or DELETE. A server needs `scanned`: see msg_channel_edit.
 *  Errors: MSG_NOTFOUND if the message is gone or not as expected; MSG_MISUSE for removing the job
 *  of the running handler; those of admin.update and msg_channel_edit. */
int msg_edit_write(msg_node *node, const msg_call *call, const msg_edit *one,
                   const msg_message *scanned, bool is_checked, msg_err *err);
/** Makes a buffered edit directly. Errors: those of admin.update; MSG_LOCKED for a checked edit
 *  that can no longer be made. */
int msg_edit_commit(struct msg_channel *channel, const msg_record *record, msg_err *err);

/** Removes an unfinished job, also one that is not stored yet.
 *  Errors: as for msg_edit_write; MSG_UNAVAILABLE while a failover could undo the job's ending. */
int msg_edit_cancel(msg_node *node, const msg_call *call, const msg_oid *id, msg_err *err);
/** Errors: MSG_MISUSE on a server inside a transaction, which could not undo them. */
int msg_edit_purge(msg_node *node, const msg_call *call, const msg_pattern *pattern, int64_t *count,
                   msg_err *err);
int msg_edit_redrive(msg_node *node, const msg_call *call, const msg_pattern *pattern,
                     int64_t *count, msg_err *err);

#endif
