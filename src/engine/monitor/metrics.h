/* metrics.h - describes a queue in the Prometheus text format. */
#ifndef MSG_ENGINE_MONITOR_METRICS_H
#define MSG_ENGINE_MONITOR_METRICS_H

#include "engine/outbox/channel.h"

/** Write a queue's metrics into the empty `out`. The caller checks out->nomem. An outage is no
 *  error. `s` is NULL if the store could not be reached, and `channel` if there is no outbox. */
int msg_metrics_write(msg_session *s, msg_channel *channel, const char *queue, msg_str *out,
                      msg_err *err);

#endif
