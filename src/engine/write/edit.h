/* edit.h - changes and removes stored messages, whoever has claimed them.
 *
 * On a server an edit takes effect at once, also inside the host's transaction. It never overtakes
 * what the outbox holds about the same job, so an acknowledged job is not found. */
#ifndef MSG_ENGINE_WRITE_EDIT_H
#define MSG_ENGINE_WRITE_EDIT_H

#include "engine/node/node.h"

/** Errors: MSG_NOTFOUND if the message is gone or not as expected; those of admin.update. */
int msg_edit_update(msg_node *node, const msg_call *call, const msg_oid *id,
                    const msg_update *update, msg_err *err);
/** With `records`, a job gets a cancelled run if its topic keeps history.
 *  Errors: MSG_NOTFOUND as above; MSG_MISUSE for the job of the running handler. */
int msg_edit_remove(msg_node *node, const msg_call *call, const msg_oid *id, enum msg_expect expect,
                    bool records, msg_err *err);
/** Removes an unfinished job, also one that is not stored yet.
 *  Errors: as for msg_edit_remove; MSG_UNAVAILABLE while a failover could undo the job's ending. */
int msg_edit_cancel(msg_node *node, const msg_call *call, const msg_oid *id, msg_err *err);

/** Records that the node named `reader` has seen a broadcast or a direct message. */
int msg_edit_mark_seen(msg_node *node, const msg_call *call, const msg_message *m,
                       const char *reader, msg_err *err);

int msg_edit_purge(msg_node *node, const msg_call *call, const msg_pattern *pattern, int64_t *count,
                   msg_err *err);
int msg_edit_redrive(msg_node *node, const msg_call *call, const msg_pattern *pattern,
                     int64_t *count, msg_err *err);

#endif
