/* rates.h - reads rates and waiting times from the runs, for a queue that takes no samples. */
#ifndef MSG_ENGINE_MONITOR_RATES_H
#define MSG_ENGINE_MONITOR_RATES_H

#include "store/store.h"

/* This counts the attempts that ended in the `interval_ms` up to and including `at_ms`. */
typedef struct msg_rate {
  int64_t at_ms, interval_ms;
  int64_t done, failed, dead; /* A lost attempt counts as failed. */
  int64_t waits;              /* The number of first attempts behind the two percentiles. */
  int64_t wait_p50_ms, wait_p99_ms;
} msg_rate;

/* Receives a borrowed interval. A non-zero return stops the listing. */
typedef int (*msg_rate_fn)(void *arg, const msg_rate *rate);

/** List up to 100 adjoining intervals that end now, oldest first. `topic` may be NULL for all.
 *  Only a bounded number of the newest runs is read. The list begins at the oldest of them, and not
 *  always `span_ms` ago, because nothing is known about earlier times. */
int msg_rates_list(msg_session *s, const char *topic, int64_t span_ms, msg_rate_fn fn, void *arg,
                   msg_err *err);

#endif
