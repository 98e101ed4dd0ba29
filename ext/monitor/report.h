/* report.h - describes the current node's queue as one HTML page without scripts or links out. */
#ifndef MSG_EXT_MONITOR_REPORT_H
#define MSG_EXT_MONITOR_REPORT_H

#include "ext/connection/connection.h"

/** Append the page. The caller checks out->nomem. */
int msg_report_write(msg_connection *c, msg_session *s, const char *queue, msg_str *out,
                     msg_err *err);

#endif
