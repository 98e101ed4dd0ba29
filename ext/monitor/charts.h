/* charts.h - draws a queue's history as inline SVG. */
#ifndef MSG_EXT_MONITOR_CHARTS_H
#define MSG_EXT_MONITOR_CHARTS_H

#include "store/session.h"

/** Append the totals and the charts. The caller checks out->nomem. */
int msg_charts_write(msg_session *s, msg_str *out, msg_err *err);

#endif
