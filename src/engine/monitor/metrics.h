/* metrics.h - describes a queue in the Prometheus text format. */
#ifndef MSG_ENGINE_MONITOR_METRICS_H
#define MSG_ENGINE_MONITOR_METRICS_H

#include "store/session.h"

/** Append the metrics of the session's queue. The caller checks out->nomem. */
int msg_metrics_write(msg_session *s, const char *queue, msg_str *out, msg_err *err);

#endif
