/* history.h - takes samples of a queue, and keeps them in its store. */
#ifndef MSG_ENGINE_MONITOR_HISTORY_H
#define MSG_ENGINE_MONITOR_HISTORY_H

#include "store/store.h"

#define MSG_HISTORY_KEEP_MS INT64_C(86400000)
#define MSG_HISTORY_ROWS    100000

typedef struct msg_sample {
  int64_t at_ms;
  int64_t interval_ms;  /* The time since the previous sample, or 0 if there is none. */
  int64_t depth_at_ms;  /* When the depths and ages were measured. */
  int64_t depth_due_ms; /* A monitor does not measure them again before this time. */
  int64_t keep_ms;
  int64_t number, rows_before; /* How many samples and rows were recorded before this sample. */
  msg_tally topics;            /* The counters hold the events of the interval. */
} msg_sample;

/** Record a sample and return its time. The first sample enables the queue's counters.
 *  keep_ms is the queue's new retention, or 0 to leave it as it is. */
int msg_history_sample(msg_session *s, int64_t keep_ms, int64_t *at_ms, msg_err *err);
/** Record a sample unless any process recorded one within the interval, and return how long the
 *  caller should wait. Errors: MSG_NOTFOUND if monitoring was switched off. */
int msg_history_tick(msg_session *s, int64_t interval_ms, int64_t *wait_ms, msg_err *err);
/** Remove the history and disable the counters. */
int msg_history_discard(msg_session *s, msg_err *err);

/* Receives a borrowed sample and must not call the store. A non-zero return stops the listing. */
typedef int (*msg_sample_fn)(void *arg, const msg_sample *sample);
/** List the retained samples, oldest first. Those before from_ms may be left out. */
int msg_history_list(msg_session *s, int64_t from_ms, msg_sample_fn fn, void *arg, msg_err *err);

/** Add the current depths and ages of all topics to a tally. */
int msg_measure_depths(msg_session *s, msg_tally *out, msg_err *err);

#endif
