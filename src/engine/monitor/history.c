/* The head record holds the newest sample and the totals up to which it counted. Taking a sample
 * has two steps: copy the head's sample into a record of its own, which is idempotent, and then
 * replace the head if its version is unchanged. Each event therefore appears in exactly one sample,
 * even if samplers race or crash between the steps.
 *
 * The head alone decides which idle topics the next sample folds into "*". Every sampler that reads
 * this head therefore chooses the same fold, and applies it to the store before it replaces the
 * head. The store ignores a repetition, and events are counted between totals that are both folded.
 */
#include "engine/monitor/history.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"

#define HEAD_KIND   "monitor"
#define HEAD_NAME   "head"
#define SAMPLE_KIND "sample"

enum {
  IDLE_SAMPLES = 60, /* An empty, unused topic keeps its row and counters this long. */
  PRUNE_EVERY = 16,
  PRUNE_BATCH = 32,
  CONFLICTS_MAX = 100,
  /* Measuring the depths reads every waiting message. If that takes longer than DEPTH_QUICK_MS,
   * monitors spend one part in DEPTH_SHARE of their time on it. */
  DEPTH_QUICK_MS = 25,
  DEPTH_SHARE = 40
};

typedef struct head {
  msg_sample sample;
  msg_tally totals; /* These also have MSG_FIGURE_IDLE, which the store's totals lack. */
  int64_t version;
} head;

static void head_clear(head *h) {
  msg_tally_clear(&h->sample.topics);
  msg_tally_clear(&h->totals);
}

/* ---- records ---- */

typedef struct record_name {
  char s[24];
} record_name;

static record_name name_of(int64_t at_ms) {
  record_name name;
  snprintf(name.s, sizeof name.s, "%015lld", (long long)at_ms);
  return name;
}

static int write_sample(msg_session *s, msg_named_record record, const msg_sample *sample,
                        const msg_tally *totals, msg_err *err) {
  const int64_t fields[] = {sample->at_ms,        sample->interval_ms, sample->depth_at_ms,
                            sample->depth_due_ms, sample->keep_ms,     sample->number,
                            sample->rows_before};
  msg_str body = MSG_STR_INIT;
  for (size_t i = 0; i < sizeof fields / sizeof fields[0]; i++)
    msg_str_appendf(&body, "%lld\n", (long long)fields[i]);
  msg_tally_write(&sample->topics, &body);
  if (totals)
    msg_tally_write(totals, &body);
  record.body = body.s;
  int rc = body.nomem ? msg_err_nomem(err) : s->ops->records.put(s, &record, err);
  msg_str_clear(&body);
  return rc;
}

static int parse_sample(const char *text, msg_sample *sample, msg_tally *totals, msg_err *err) {
  int64_t *fields[] = {&sample->at_ms,        &sample->interval_ms, &sample->depth_at_ms,
                       &sample->depth_due_ms, &sample->keep_ms,     &sample->number,
                       &sample->rows_before};
  for (size_t i = 0; i < sizeof fields / sizeof fields[0]; i++)
    if (!msg_tally_read_number(&text, fields[i]) || *text++ != '\n')
      return msg_tally_corrupt(err);
  int rc = msg_tally_read(&sample->topics, &text, err);
  return rc == MSG_OK && totals ? msg_tally_read(totals, &text, err) : rc;
}

static int read_head(msg_session *s, head *h, msg_err *err) {
  char *body = NULL;
  *h = (head){.sample.keep_ms = MSG_HISTORY_KEEP_MS};
  int rc = s->ops->records.get(s, HEAD_KIND, HEAD_NAME, &body, &h->version, err);
  if (rc == MSG_OK && body)
    rc = parse_sample(body, &h->sample, &h->totals, err);
  msg_free(body);
  return rc;
}

/* ---- retention and listing ---- */

/* An empty sample takes room too, so it counts as one row. */
static int64_t rows_through(const msg_sample *sample) {
  return sample->rows_before + (sample->topics.n ? (int64_t)sample->topics.n : 1);
}

typedef struct scan {
  const msg_sample *newest;
  msg_sample_fn fn; /* This receives the retained samples, unless it is NULL. */
  void *arg;
  int outdated;
  int64_t last_outdated_ms;
  int64_t next_number; /* A later sample with a lower number was taken by a clock that ran ahead. */
} scan;

static int scan_record(void *arg, const msg_named_record *record, msg_err *err) {
  scan *state = arg;
  msg_sample sample = {0};
  int rc = parse_sample(record->body, &sample, NULL, err);
  if (sample.at_ms < state->newest->at_ms - state->newest->keep_ms ||
      rows_through(state->newest) - sample.rows_before > MSG_HISTORY_ROWS) {
    state->outdated++;
    state->last_outdated_ms = sample.at_ms;
  } else if (rc == MSG_OK && state->fn && sample.number >= state->next_number) {
    state->next_number = sample.number + 1;
    rc = state->fn(state->arg, &sample);
  }
  msg_tally_clear(&sample.topics);
  return rc;
}

static int remove_before(msg_session *s, int64_t at_ms, msg_err *err) {
  record_name end = name_of(at_ms > 0 ? at_ms : 0);
  return s->ops->records.remove_range(s, &(msg_record_range){.kind = SAMPLE_KIND, .to = end.s},
                                      err);
}

static int prune(msg_session *s, const msg_sample *newest, msg_err *err) {
  const msg_record_range oldest = {.kind = SAMPLE_KIND, .limit = PRUNE_BATCH};
  int rc = remove_before(s, newest->at_ms - newest->keep_ms, err);
  for (bool more = rows_through(newest) > MSG_HISTORY_ROWS; rc == MSG_OK && more;) {
    scan found = {.newest = newest};
    rc = s->ops->records.list(s, &oldest, scan_record, &found, err);
    if (rc == MSG_OK && found.outdated > 0)
      rc = remove_before(s, found.last_outdated_ms + 1, err);
    more = found.outdated == PRUNE_BATCH;
  }
  return rc;
}

int msg_history_list(msg_session *s, int64_t from_ms, msg_sample_fn fn, void *arg, msg_err *err) {
  head h;
  int rc = read_head(s, &h, err);
  if (rc == MSG_OK && h.version != MSG_RECORD_ABSENT) {
    record_name start = name_of(from_ms > 0 ? from_ms : 0), end = name_of(h.sample.at_ms);
    const msg_record_range range = {.kind = SAMPLE_KIND, .from = start.s, .to = end.s};
    scan state = {.newest = &h.sample, .fn = fn, .arg = arg};
    rc = s->ops->records.list(s, &range, scan_record, &state, err);
    if (rc == MSG_OK)
      rc = fn(arg, &h.sample);
  }
  head_clear(&h);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

int msg_history_discard(msg_session *s, msg_err *err) {
  int rc = s->ops->records.remove(s, HEAD_KIND, HEAD_NAME, MSG_RECORD_ANY, err);
  if (rc == MSG_OK || rc == MSG_LOCKED)
    rc = s->ops->records.remove_range(s, &(msg_record_range){.kind = SAMPLE_KIND}, err);
  return rc == MSG_OK ? s->ops->counters.enable(s, false, err) : rc;
}

/* ---- the figures of a sample ---- */

typedef struct depths {
  msg_tally *tally;
  int64_t now_ms;
} depths;

static int add_depth(void *arg, const msg_count *count) {
  const depths *d = arg;
  msg_tally_row *row = msg_tally_row_of(d->tally, count->name);
  if (!row)
    return MSG_NOMEM;
  row->figure[MSG_FIGURE_READY] += count->ready;
  row->figure[MSG_FIGURE_DELAYED] += count->delayed;
  row->figure[MSG_FIGURE_CLAIMED] += count->claimed;
  row->figure[MSG_FIGURE_BLOCKED] += count->blocked;
  row->figure[MSG_FIGURE_DEAD] += count->dead;
  if (count->oldest_ms > 0 && d->now_ms - count->oldest_ms > row->figure[MSG_FIGURE_OLDEST_AGE_MS])
    row->figure[MSG_FIGURE_OLDEST_AGE_MS] = d->now_ms - count->oldest_ms;
  return MSG_OK;
}

int msg_measure_depths(msg_session *s, msg_tally *out, msg_err *err) {
  depths d = {out, s->ops->records.now_ms(s)};
  int rc = s->ops->admin.topics(s, NULL, add_depth, &d, err);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

/* A monitor repeats the last depths while measuring them is too costly, or fails. */
static int add_depths(msg_session *s, const msg_sample *last, bool background, msg_sample *next,
                      msg_err *err) {
  next->depth_due_ms = last->depth_due_ms;
  if (!background || next->at_ms >= last->depth_due_ms || next->at_ms < last->at_ms) {
    int64_t began_ms = msg_clock_mono_ms();
    int rc = msg_measure_depths(s, &next->topics, err);
    int64_t took_ms = msg_clock_mono_ms() - began_ms;
    next->depth_at_ms = next->at_ms;
    next->depth_due_ms = took_ms > DEPTH_QUICK_MS ? next->at_ms + took_ms * DEPTH_SHARE : 0;
    if (rc == MSG_OK || !background)
      return rc;
    msg_tally_clear(&next->topics);
  }
  next->depth_at_ms = last->depth_at_ms;
  for (size_t i = 0; i < last->topics.n; i++) {
    const msg_tally_row *row = last->topics.rows[i];
    for (int figure = MSG_FIGURE_READY; figure <= MSG_FIGURE_OLDEST_AGE_MS; figure++)
      msg_tally_add(&next->topics, row->topic, figure, row->figure[figure]);
  }
  return MSG_OK;
}

/* Returns whether the topic had any events. */
static bool add_events(const msg_tally_row *total, const msg_tally_row *before, msg_tally *out) {
  int64_t events[MSG_FIGURE_COUNT], waits = 0;
  bool any = false;
  for (int figure = 0; figure < MSG_FIGURE_COUNT; figure++) {
    int64_t counted = before ? before->figure[figure] : 0;
    events[figure] = total->figure[figure] > counted ? total->figure[figure] - counted : 0;
    any |= events[figure] > 0;
    if (figure <= MSG_FIGURE_MISSED)
      msg_tally_add(out, total->topic, figure, events[figure]);
    else if (figure >= MSG_FIGURE_BUCKET_0)
      waits += events[figure];
  }
  msg_tally_row *row = waits ? msg_tally_row_of(out, total->topic) : NULL;
  if (row) {
    const int64_t *buckets = &events[MSG_FIGURE_BUCKET_0];
    row->figure[MSG_FIGURE_WAITS] = waits;
    row->figure[MSG_FIGURE_WAIT_P50_MS] = msg_wait_percentile_ms(buckets, waits, 50);
    row->figure[MSG_FIGURE_WAIT_P99_MS] = msg_wait_percentile_ms(buckets, waits, 99);
  }
  return any;
}

/* Call this when the sample has its depths, and no idle topics yet. */
static void compare_totals(const msg_tally *last, head *next) {
  /* If an older sampler has overtaken a fold, the growth of "*" includes the folded amounts. */
  bool missed_fold = msg_tally_folds(last) != msg_tally_folds(&next->totals);
  for (size_t i = 0; i < next->totals.n; i++) {
    msg_tally_row *total = next->totals.rows[i];
    const msg_tally_row *before = msg_tally_find(last, total->topic);
    bool named = strcmp(total->topic, MSG_TALLY_OTHERS) != 0;
    bool active = (named || !missed_fold) && add_events(total, before, &next->sample.topics);
    if (named && before && !active && !msg_tally_find(&next->sample.topics, total->topic))
      total->figure[MSG_FIGURE_IDLE] = before->figure[MSG_FIGURE_IDLE] + 1;
  }
}

/* Fills `idle` with the argument of msg_tally_fold, or leaves it empty if no fold is due. */
static void choose_fold(const msg_tally *totals, msg_tally *idle) {
  for (size_t i = 0; totals->n >= MSG_TALLY_TOPICS && i < totals->n; i++) {
    const msg_tally_row *row = totals->rows[i];
    msg_tally_row *copy =
        row->figure[MSG_FIGURE_IDLE] >= IDLE_SAMPLES ? msg_tally_row_of(idle, row->topic) : NULL;
    if (copy)
      memcpy(copy->figure, row->figure, sizeof row->figure);
  }
  if (idle->n > 0)
    msg_tally_add(idle, MSG_TALLY_OTHERS, MSG_FIGURE_FOLDS, msg_tally_folds(totals));
}

static void add_idle_topics(const msg_tally *last, msg_tally *next) {
  for (size_t i = 0; i < last->n && next->n < MSG_TALLY_TOPICS; i++) {
    const msg_tally_row *row = last->rows[i];
    if (row->figure[MSG_FIGURE_IDLE] < IDLE_SAMPLES && !msg_tally_find(next, row->topic))
      msg_tally_add(next, row->topic, MSG_FIGURE_IDLE, row->figure[MSG_FIGURE_IDLE] + 1);
  }
}

/* ---- taking a sample ---- */

static int switched_off(msg_err *err) {
  return msg_err_set(err, MSG_NOTFOUND,
                     "monitoring of this queue was switched off: msg_sample() switches it on");
}

static int measure(msg_session *s, const head *last, bool background, head *next, msg_err *err) {
  msg_sample *sample = &next->sample;
  bool enabled = false;
  int rc = s->ops->counters.sweep(s, err);
  if (rc == MSG_OK)
    rc = s->ops->counters.read(s, &enabled, &next->totals, err);
  if (rc == MSG_OK && !enabled)
    rc = background ? switched_off(err) : s->ops->counters.enable(s, true, err);
  if (rc != MSG_OK)
    return rc;

  int64_t now_ms = s->ops->records.now_ms(s);
  bool went_back = last->sample.at_ms > now_ms + MSG_CLOCK_SKEW_MS;
  sample->at_ms = now_ms > last->sample.at_ms || went_back ? now_ms : last->sample.at_ms + 1;
  if (last->version != MSG_RECORD_ABSENT) {
    sample->interval_ms = went_back ? 0 : sample->at_ms - last->sample.at_ms;
    sample->number = last->sample.number + 1;
    sample->rows_before = rows_through(&last->sample);
  }
  return add_depths(s, &last->sample, background, sample, err);
}

typedef struct succession {
  const head *last, *next;
  msg_tally idle; /* See choose_fold. */
} succession;

static int replace_head(msg_session *s, void *arg, msg_err *err) {
  const succession *step = arg;
  const msg_sample *last = &step->last->sample, *next = &step->next->sample;
  record_name name = name_of(last->at_ms);
  msg_named_record copy = {.kind = SAMPLE_KIND, .name = name.s, .version = MSG_RECORD_ANY};
  msg_named_record newest = {.kind = HEAD_KIND, .name = HEAD_NAME, .version = step->last->version};
  int rc = next->number > 0 ? write_sample(s, copy, last, NULL, err) : MSG_OK;
  if (rc == MSG_OK && (next->keep_ms != last->keep_ms || next->number % PRUNE_EVERY == 0))
    rc = prune(s, next, err);
  if (rc == MSG_OK && step->idle.n > 0)
    rc = s->ops->counters.fold(s, &step->idle, err);
  return rc == MSG_OK ? write_sample(s, newest, next, &step->next->totals, err) : rc;
}

/* Errors: MSG_LOCKED if another sampler was faster. */
static int advance(msg_session *s, head *last, bool background, int64_t keep_ms, int64_t *at_ms,
                   msg_err *err) {
  head next = {.sample.keep_ms = keep_ms ? keep_ms : last->sample.keep_ms};
  succession step = {.last = last, .next = &next};
  int rc = measure(s, last, background, &next, err);
  choose_fold(&last->totals, &step.idle);
  msg_tally_fold(&last->totals, &step.idle);
  msg_tally_fold(&next.totals, &step.idle);
  compare_totals(&last->totals, &next);
  add_idle_topics(&last->sample.topics, &next.sample.topics);
  if (rc == MSG_OK && (step.idle.nomem || last->totals.nomem || next.totals.nomem))
    rc = msg_err_nomem(err);
  /* Where it is possible, one transaction saves waiting for the write lock twice. */
  if (rc == MSG_OK)
    rc = msg_session_run(s, replace_head, &step, err);
  *at_ms = next.sample.at_ms;
  msg_tally_clear(&step.idle);
  head_clear(&next);
  return rc;
}

int msg_history_sample(msg_session *s, int64_t keep_ms, int64_t *at_ms, msg_err *err) {
  int conflicts = 0;
  int rc = msg_session_lock(s, err);
  if (rc != MSG_OK)
    return rc;
  do {
    head last;
    rc = read_head(s, &last, err);
    /* Measuring a deep queue could lose the race against a monitor every time, so later attempts
     * may repeat the monitor's depths. */
    if (rc == MSG_OK)
      rc = advance(s, &last, conflicts > 1 && last.version, keep_ms, at_ms, err);
    head_clear(&last);
  } while (rc == MSG_LOCKED && ++conflicts < CONFLICTS_MAX);
  return rc;
}

int msg_history_tick(msg_session *s, int64_t interval_ms, int64_t *wait_ms, msg_err *err) {
  head last;
  int rc = read_head(s, &last, err);
  int64_t at_ms = last.sample.at_ms, age_ms = s->ops->records.now_ms(s) - at_ms;
  /* A sample from the future means that the clock was set back, which must not stop sampling. */
  bool due = age_ms >= interval_ms || age_ms <= -interval_ms;
  if (rc == MSG_OK && last.version == MSG_RECORD_ABSENT)
    rc = switched_off(err);
  if (rc == MSG_OK && due)
    rc = advance(s, &last, true, 0, &at_ms, err);
  head_clear(&last);

  int64_t left_ms = at_ms + interval_ms - s->ops->records.now_ms(s);
  *wait_ms = rc == MSG_OK && left_ms > 0 && left_ms < interval_ms ? left_ms : interval_ms;
  /* The monitor that took the last sample goes first, so that two do not do the same work. */
  *wait_ms += rc == MSG_OK && due ? 1 : interval_ms / 4;
  return rc == MSG_LOCKED ? MSG_OK : rc;
}
