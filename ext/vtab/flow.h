/* flow.h - the read-only tables that are registered with msg_policies. */
#ifndef MSG_EXT_FLOW_H
#define MSG_EXT_FLOW_H

#include "ext/vtab/snapshot.h"

extern const msg_snapshot_def msg_flow_table, msg_senders_table;

#endif
