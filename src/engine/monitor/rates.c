#include "engine/monitor/rates.h"

#include "base/mem.h"
#include "model/tally.h"

enum { RUNS_MAX = 5000, INTERVALS_MAX = 100, SHORTEST_MS = 1000 };

typedef struct ending {
  int64_t at_ms;
  int64_t wait_ms; /* This is negative unless the run is a first attempt. */
  enum msg_outcome outcome;
} ending;

typedef struct endings {
  ending *at; /* The newest comes first. */
  size_t n, cap;
} endings;

static int read_endings(msg_session *s, const msg_run_filter *filter, endings *out, msg_err *err) {
  msg_runs *runs;
  msg_run run;
  int rc = s->ops->history.find(s, filter, &runs, err);
  if (rc != MSG_OK)
    return rc;
  while (out->n < filter->batch && (rc = runs->ops->next(runs, &run, err)) == MSG_OK &&
         (rc = msg_grow(&out->at, &out->cap, out->n + 1, sizeof *out->at)) == MSG_OK) {
    bool is_first = run.attempt == 1 && run.started_ms && run.outcome != MSG_OUTCOME_CANCELLED;
    int64_t wait_ms = run.started_ms > run.sent_ms ? run.started_ms - run.sent_ms : 0;
    out->at[out->n++] = (ending){run.finished_ms, is_first ? wait_ms : -1, run.outcome};
  }
  runs->ops->close(runs);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* Counts the endings of an interval, and removes them and all older ones from the list. */
static msg_rate take_interval(endings *list, int64_t from_ms, int64_t to_ms) {
  msg_rate rate = {.at_ms = to_ms, .interval_ms = to_ms - from_ms};
  int64_t buckets[MSG_WAIT_BUCKETS] = {0};
  while (list->n > 0 && list->at[list->n - 1].at_ms <= to_ms) {
    const ending *e = &list->at[--list->n];
    if (e->at_ms <= from_ms)
      continue;
    rate.done += e->outcome == MSG_OUTCOME_DONE;
    rate.failed += e->outcome == MSG_OUTCOME_FAILED || e->outcome == MSG_OUTCOME_LOST;
    rate.dead += e->outcome == MSG_OUTCOME_DEAD;
    if (e->wait_ms >= 0) {
      rate.waits++;
      buckets[msg_wait_bucket(e->wait_ms)]++;
    }
  }
  rate.wait_p50_ms = msg_wait_percentile_ms(buckets, rate.waits, 50);
  rate.wait_p99_ms = msg_wait_percentile_ms(buckets, rate.waits, 99);
  return rate;
}

/* The intervals end at multiples of their width, so that a chart keeps its shape when it is drawn
 * again. The remainders at both ends join their neighbours, since a short one would be a spike. */
static int list_intervals(endings *list, int64_t known_from_ms, int64_t now_ms, msg_rate_fn fn,
                          void *arg) {
  int64_t oldest_ms = list->at[list->n - 1].at_ms, width_ms = SHORTEST_MS;
  /* The bound may have left out other runs of the oldest one's millisecond. */
  if (list->n > RUNS_MAX)
    known_from_ms = oldest_ms;
  while (width_ms * INTERVALS_MAX <= now_ms - oldest_ms)
    width_ms *= 2;
  int64_t from_ms = oldest_ms <= now_ms - width_ms ? oldest_ms - 1 : now_ms - width_ms;
  from_ms -= from_ms % width_ms;
  if (from_ms < known_from_ms)
    from_ms = known_from_ms;
  int rc = MSG_OK;
  for (int64_t to_ms; rc == MSG_OK && from_ms < now_ms; from_ms = to_ms) {
    to_ms = (from_ms + 2 * width_ms - 1) / width_ms * width_ms;
    if (to_ms > now_ms - width_ms)
      to_ms = now_ms;
    msg_rate rate = take_interval(list, from_ms, to_ms);
    rc = fn(arg, &rate);
  }
  return rc;
}

int msg_rates_list(msg_session *s, const char *topic, int64_t span_ms, msg_rate_fn fn, void *arg,
                   msg_err *err) {
  const int64_t now_ms = s->ops->records.now_ms(s);
  const msg_run_filter filter = {.topic = topic,
                                 .from_ms = now_ms - span_ms + 1,
                                 .to_ms = now_ms,
                                 .newest_first = true,
                                 .batch = RUNS_MAX + 1,
                                 .unused = MSG_RUN_PAYLOAD};
  endings list = {0};
  int rc = read_endings(s, &filter, &list, err);
  if (rc == MSG_OK && list.n > 0)
    rc = list_intervals(&list, now_ms - span_ms, now_ms, fn, arg);
  msg_free(list.at);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
