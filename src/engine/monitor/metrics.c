#include "engine/monitor/metrics.h"

#include <string.h>

#include "base/texts.h"
#include "engine/coordination/schedule.h"
#include "engine/flow/level.h"
#include "engine/monitor/history.h"
#include "engine/outbox/pending.h"

/* The histogram shows one bucket per fourfold increase, from 4 ms to about 70 minutes. */
enum { FIRST_BUCKET = 4, BUCKET_STEP = 8, LAST_BUCKET = 84 };

static const struct counter {
  int figure;
  const char *name, *help;
} COUNTERS[] = {
    {MSG_FIGURE_SENT, "msg_sent_total", "Messages sent."},
    {MSG_FIGURE_ACKED, "msg_acked_total", "Messages acknowledged."},
    {MSG_FIGURE_EXPIRED, "msg_expired_total", "Messages that expired unprocessed."},
    {MSG_FIGURE_DEAD_LETTERED, "msg_dead_lettered_total", "Messages that became dead letters."},
    {MSG_FIGURE_MISSED, "msg_missed_total", "Broadcasts that expired before a listener took them."},
};

static void write_family(msg_str *out, const char *name, const char *type, const char *help) {
  msg_str_appendf(out, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, type);
}

/* `prefix` is the separator and the label's name. Other clients can store any bytes as a name. */
static void write_label(msg_str *out, const char *prefix, const char *value) {
  msg_str_appendf(out, "%s=\"", prefix);
  for (const char *end = value + strlen(value); value < end;) {
    size_t n = msg_utf8_sequence(value, (size_t)(end - value));
    if (n == 0)
      msg_str_appendf(out, "\\\\x%02x", (unsigned char)*value);
    else if (strchr("\\\"\n", *value))
      msg_str_appendf(out, "\\%c", *value == '\n' ? 'n' : *value);
    else
      msg_str_appendn(out, value, n);
    value += n ? n : 1;
  }
  msg_str_append(out, "\"");
}

static void begin_series(msg_str *out, const char *name, const char *queue, const char *topic) {
  msg_str_append(out, name);
  write_label(out, "{queue", queue);
  if (topic)
    write_label(out, ",topic", topic);
}

static void end_series(msg_str *out, int64_t value) {
  msg_str_appendf(out, "} %lld\n", (long long)value);
}

static void write_series(msg_str *out, const char *name, const char *queue, const char *topic,
                         int64_t value) {
  begin_series(out, name, queue, topic);
  end_series(out, value);
}

/* printf would write the decimal separator of the host's locale. */
static void write_seconds(msg_str *out, const char *before, int64_t ms, const char *after) {
  msg_str_appendf(out, "%s%lld.%03d%s", before, (long long)(ms / 1000), (int)(ms % 1000), after);
}

static void write_gauges(msg_str *out, const char *queue, const msg_tally *t) {
  static const char *const STATES[] = {"ready", "delayed", "claimed", "blocked", "dead"};
  write_family(out, "msg_messages", "gauge", "Messages in the queue, by state.");
  for (size_t i = 0; i < t->n; i++) {
    for (int figure = MSG_FIGURE_READY; figure <= MSG_FIGURE_DEAD; figure++) {
      begin_series(out, "msg_messages", queue, t->rows[i]->topic);
      write_label(out, ",state", STATES[figure - MSG_FIGURE_READY]);
      end_series(out, t->rows[i]->figure[figure]);
    }
  }
  write_family(out, "msg_oldest_age_seconds", "gauge", "Longest wait of a due message.");
  for (size_t i = 0; i < t->n; i++) {
    begin_series(out, "msg_oldest_age_seconds", queue, t->rows[i]->topic);
    write_seconds(out, "} ", t->rows[i]->figure[MSG_FIGURE_OLDEST_AGE_MS], "\n");
  }
}

static void write_histogram(msg_str *out, const char *queue, const msg_tally_row *row) {
  int64_t waits = 0;
  for (int bucket = 0; bucket < MSG_WAIT_BUCKETS; bucket++) {
    waits += row->figure[MSG_FIGURE_BUCKET_0 + bucket];
    if (bucket % BUCKET_STEP == FIRST_BUCKET && bucket <= LAST_BUCKET) {
      begin_series(out, "msg_wait_seconds_bucket", queue, row->topic);
      write_seconds(out, ",le=\"", msg_wait_bucket_limit_ms(bucket), "\"");
      end_series(out, waits);
    }
  }
  begin_series(out, "msg_wait_seconds_bucket", queue, row->topic);
  write_label(out, ",le", "+Inf");
  end_series(out, waits);
  begin_series(out, "msg_wait_seconds_sum", queue, row->topic);
  write_seconds(out, "} ", row->figure[MSG_FIGURE_WAIT_SUM_MS], "\n");
  write_series(out, "msg_wait_seconds_count", queue, row->topic, waits);
}

static void write_counters(msg_str *out, const char *queue, const msg_tally *t) {
  for (size_t k = 0; k < sizeof COUNTERS / sizeof COUNTERS[0]; k++) {
    write_family(out, COUNTERS[k].name, "counter", COUNTERS[k].help);
    for (size_t i = 0; i < t->n; i++)
      write_series(out, COUNTERS[k].name, queue, t->rows[i]->topic,
                   t->rows[i]->figure[COUNTERS[k].figure]);
  }
  write_family(out, "msg_wait_seconds", "histogram", "Time from being due to the first claim.");
  for (size_t i = 0; i < t->n; i++)
    write_histogram(out, queue, t->rows[i]);
}

/* The lines of a family must stay together, so a listing collects its second family apart. */
typedef struct listing {
  const char *queue;
  int64_t now_ms;
  msg_texts alive;
  msg_str *out, missed, dropped;
} listing;

static void write_listener(msg_str *out, const char *name, const char *queue, const msg_lag *lag,
                           int64_t value) {
  begin_series(out, name, queue, NULL);
  write_label(out, ",node", lag->node);
  write_label(out, ",pattern", lag->pattern);
  end_series(out, value);
}

static int add_listener(void *arg, const msg_lag *lag) {
  listing *l = arg;
  if (msg_texts_have(&l->alive, lag->node)) {
    write_listener(l->out, "msg_listener_backlog", l->queue, lag, lag->backlog);
    write_listener(&l->missed, "msg_listener_missed_total", l->queue, lag, lag->missed);
  }
  return MSG_OK;
}

static int add_level(void *arg, const msg_level_row *level) {
  listing *l = arg;
  if (level->policy_name) {
    write_series(l->out, "msg_topic_full", l->queue, level->topic, level->full);
    write_series(&l->dropped, "msg_dropped_total", l->queue, level->topic, level->dropped);
  }
  return MSG_OK;
}

static int write_listings(msg_session *s, listing *l, msg_err *err) {
  write_family(l->out, "msg_listener_backlog", "gauge",
               "Broadcasts that a listener has yet to take.");
  write_family(&l->missed, "msg_listener_missed_total", "counter",
               "Broadcasts that expired before this listener took them.");
  int rc = s->ops->counters.lag(s, true, add_listener, l, err);
  if (rc != MSG_OK)
    return rc;
  msg_str_append(l->out, l->missed.s);
  write_family(l->out, "msg_topic_full", "gauge", "Whether the topic is full under its policy.");
  write_family(&l->dropped, "msg_dropped_total", "counter", "Messages dropped from a full topic.");
  rc = msg_level_list(s, add_level, l, err);
  msg_str_append(l->out, l->dropped.s);
  return rc;
}

static int add_schedule(void *arg, const msg_named_record *record, msg_err *err) {
  const listing *l = arg;
  int64_t late_ms = l->now_ms - msg_schedule_peek(record->body).next_ms;
  (void)err;
  begin_series(l->out, "msg_schedule_late_seconds", l->queue, NULL);
  write_label(l->out, ",schedule", record->name);
  write_seconds(l->out, "} ", late_ms > 0 ? late_ms : 0, "\n");
  return MSG_OK;
}

static int write_schedules(msg_session *s, listing *l, msg_err *err) {
  const msg_record_range all = {.kind = MSG_SCHEDULE_KIND};
  l->now_ms = s->ops->records.now_ms(s);
  write_family(l->out, "msg_schedule_late_seconds", "gauge", "How long the next tick is overdue.");
  int rc = s->ops->records.list(s, &all, add_schedule, l, err);
  return rc == MSG_AUTH ? MSG_OK : rc;
}

static int add_alive(void *alive, const msg_participant *p) {
  return p->alive ? msg_texts_add(alive, p->node) : MSG_OK;
}

/* The topics of `other` get series of zeroes, as far as there is room. */
static void add_empty_rows(msg_tally *t, const msg_tally *other) {
  for (size_t i = 0; i < other->n && t->n < MSG_TALLY_TOPICS; i++)
    msg_tally_row_of(t, other->rows[i]->topic);
}

/* The totals keep a topic until a sample folds it, so that no sum drops. The gauges have a tally of
 * their own, in which topics that have messages come first. */
static int write_queue(msg_session *s, const char *queue, msg_str *out, msg_err *err) {
  msg_tally totals = {0}, gauges = {0};
  listing l = {.queue = queue, .out = out};
  bool enabled = false;
  int rc = s->ops->counters.read(s, &enabled, &totals, err);
  /* A user who may not read the counters still gets the gauges. */
  if ((rc != MSG_OK && rc != MSG_AUTH) || (rc = msg_measure_depths(s, &gauges, err)) != MSG_OK ||
      (rc = s->ops->membership.presence_list(s, add_alive, &l.alive, err)) != MSG_OK)
    goto done;
  add_empty_rows(&gauges, &totals);
  add_empty_rows(&totals, &gauges);
  write_family(out, "msg_monitoring_enabled", "gauge",
               "Whether events are counted. msg_sample() switches that on.");
  write_series(out, "msg_monitoring_enabled", queue, NULL, enabled);
  write_family(out, "msg_participants", "gauge", "Nodes that are alive.");
  write_series(out, "msg_participants", queue, NULL, (int64_t)l.alive.n);
  write_gauges(out, queue, &gauges);
  if (enabled)
    write_counters(out, queue, &totals);
  if ((rc = write_listings(s, &l, err)) == MSG_OK)
    rc = write_schedules(s, &l, err);
  out->nomem = out->nomem || gauges.nomem || totals.nomem || l.missed.nomem || l.dropped.nomem;
done:
  msg_str_clear(&l.dropped);
  msg_str_clear(&l.missed);
  msg_texts_clear(&l.alive);
  msg_tally_clear(&gauges);
  msg_tally_clear(&totals);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

typedef struct outbox {
  int64_t entries[2]; /* These count the waiting entries and the refused ones. */
  int64_t oldest_ms;
} outbox;

static int add_entry(void *arg, const msg_pending *entry) {
  outbox *o = arg;
  o->entries[entry->refused]++;
  if (entry->row->created_ms < o->oldest_ms)
    o->oldest_ms = entry->row->created_ms;
  return MSG_OK;
}

/* An outbox that cannot be read has no series, because zeroes would say that it is empty. */
static int write_outbox(msg_channel *channel, const char *queue, msg_str *out, msg_err *err) {
  int64_t now_ms = msg_clock_now_ms();
  outbox o = {.oldest_ms = now_ms};
  int rc = msg_channel_pending(channel, add_entry, &o, err);
  if (rc != MSG_OK)
    return rc == MSG_NOMEM || rc == MSG_INTERRUPTED ? rc : MSG_OK;
  write_family(out, "msg_outbox_entries", "gauge", "Writes in this file's outbox, by state.");
  for (int refused = 0; refused <= 1; refused++) {
    begin_series(out, "msg_outbox_entries", queue, NULL);
    write_label(out, ",state", refused ? "refused" : "waiting");
    end_series(out, o.entries[refused]);
  }
  write_family(out, "msg_outbox_oldest_age_seconds", "gauge", "Longest wait of such a write.");
  begin_series(out, "msg_outbox_oldest_age_seconds", queue, NULL);
  write_seconds(out, "} ", now_ms - o.oldest_ms, "\n");
  return MSG_OK;
}

int msg_metrics_write(msg_session *s, msg_channel *channel, const char *queue, msg_str *out,
                      msg_err *err) {
  int rc = s ? write_queue(s, queue, out, err) : MSG_UNAVAILABLE;
  if (rc == MSG_UNAVAILABLE)
    msg_str_clear(out); /* A part of the counts would look like a queue that has shrunk. */
  else if (rc != MSG_OK)
    return rc;
  write_family(out, "msg_store_up", "gauge", "Whether the store has answered.");
  write_series(out, "msg_store_up", queue, NULL, rc == MSG_OK);
  return channel && channel->files ? write_outbox(channel, queue, out, err) : MSG_OK;
}

/* With a node on that queue, its receipts tell which of the rows are delivered already. */
int msg_metrics_add_destination(void *arg, const msg_destination *destination, msg_err *err) {
  msg_other_outboxes *others = arg;
  const int64_t now_ms = msg_clock_now_ms();
  outbox o = {.oldest_ms = now_ms};
  if (!destination->channel ||
      msg_channel_pending(destination->channel, add_entry, &o, err) != MSG_OK)
    o = (outbox){{destination->rows, 0}, destination->oldest_ms};
  msg_str *entries = &others->entries, *ages = &others->ages;
  if (entries->n == 0) {
    write_family(entries, "msg_outbox_other_entries", "gauge",
                 "Writes in this file's outbox for another server or queue.");
    write_family(ages, "msg_outbox_other_oldest_age_seconds", "gauge",
                 "Longest wait of such a write.");
  }
  begin_series(entries, "msg_outbox_other_entries", others->queue, NULL);
  write_label(entries, ",destination", destination->name);
  end_series(entries, o.entries[0] + o.entries[1]);
  begin_series(ages, "msg_outbox_other_oldest_age_seconds", others->queue, NULL);
  write_label(ages, ",destination", destination->name);
  write_seconds(ages, "} ", o.oldest_ms < now_ms ? now_ms - o.oldest_ms : 0, "\n");
  return entries->nomem || ages->nomem ? msg_err_nomem(err) : MSG_OK;
}
