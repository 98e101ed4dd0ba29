/* metrics.h - describes a queue in the Prometheus text format. */
#ifndef MSG_ENGINE_MONITOR_METRICS_H
#define MSG_ENGINE_MONITOR_METRICS_H

#include "engine/outbox/channel.h"

/** Write a queue's metrics into the empty `out`. The caller checks out->nomem. An outage is no
 *  error. `s` is NULL if the store could not be reached, and `channel` if there is no outbox. */
int msg_metrics_write(msg_session *s, msg_channel *channel, const char *queue, msg_str *out,
                      msg_err *err);

/* The lines of a family must stay together, so the two families are collected apart. */
typedef struct msg_other_outboxes {
  const char *queue;
  msg_str entries, ages;
} msg_other_outboxes;
/** This is a msg_destination_fn that adds its series to a msg_other_outboxes. */
int msg_metrics_add_destination(void *arg, const msg_destination *destination, msg_err *err);

#endif
