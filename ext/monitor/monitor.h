/* monitor.h - the SQL functions and the table for monitoring. */
#ifndef MSG_EXT_MONITOR_MONITOR_H
#define MSG_EXT_MONITOR_MONITOR_H

#include "ext/connection/connection.h"

/* These return an SQLite result code. */
int msg_monitor_register(msg_connection *c);
int msg_sparkline_register(msg_connection *c);

#endif
