/* monitor.h - a thread that samples a node's queue at an interval, on a session of its own. */
#ifndef MSG_ENGINE_MONITOR_MONITOR_H
#define MSG_ENGINE_MONITOR_MONITOR_H

#include "engine/node/node.h"

typedef struct msg_monitor msg_monitor;

/** Start sampling one interval from now. The node must stay open until msg_monitor_stop, and its
 *  store needs MSG_CAP_OWN. */
int msg_monitor_start(msg_node *node, int64_t interval_ms, msg_monitor **out, msg_err *err);
/** Wait for a sample that is under way, and free the monitor. NULL is allowed. */
void msg_monitor_stop(msg_monitor *monitor);
/** Return the interval. *last receives the outcome of the latest attempt. */
int64_t msg_monitor_status(msg_monitor *monitor, msg_err *last);

#endif
