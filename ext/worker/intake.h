/* intake.h - moves the rows of a node's intake table into its queue. */
#ifndef MSG_EXT_WORKER_INTAKE_H
#define MSG_EXT_WORKER_INTAKE_H

#include "ext/connection/intake.h"

/** Sets o->intake if the node has that setting. An adapter calls this as the last step of `open`.
 *  It touches no file, so a connection with the setting can run the table's migration. */
int msg_intake_open(msg_connection *c, msg_opened *o, const char *target, msg_reopen_fn reopen,
                    msg_err *err);

#endif
