/* msg_sample, msg_monitor, msg_metrics, msg_report and the tables msg_history and msg_rates. */
#include "ext/monitor/monitor.h"

#include "base/mem.h"
#include "engine/monitor/history.h"
#include "engine/monitor/metrics.h"
#include "engine/monitor/monitor.h"
#include "engine/monitor/rates.h"
#include "ext/connection/destinations.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "ext/monitor/report.h"
#include "ext/vtab/snapshot.h"
#include "store/health.h"

#define INTERVAL_MIN_MS 10
#define SPAN_DEFAULT_MS 3600000
#define DURATION_MAX_MS (INT64_C(3650) * 86400000)

static int run_sample(msg_invocation *in, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int64_t at_ms = 0;
  int rc = msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc == MSG_OK)
    rc = msg_history_sample(call.session, 0, &at_ms, err);
  if (rc == MSG_OK)
    sqlite3_result_int64(in->ctx, at_ms);
  return rc;
}

/* *keep_ms stays negative if it is not given. */
static int read_durations(const msg_invocation *in, int64_t *interval_ms, int64_t *keep_ms,
                          msg_err *err) {
  *interval_ms = *keep_ms = -1;
  int rc = msg_in_int(in, 0, "interval_ms", 0, DURATION_MAX_MS, interval_ms, err);
  if (rc == MSG_OK)
    rc = msg_in_int(in, 1, "keep_ms", 0, DURATION_MAX_MS, keep_ms, err);
  if (rc != MSG_OK)
    return rc;
  if (*interval_ms != 0 && *interval_ms < INTERVAL_MIN_MS)
    return msg_err_set(err, MSG_INVALID,
                       "msg_monitor: interval_ms must be at least %d, or 0 to stop the monitor",
                       INTERVAL_MIN_MS);
  if (*keep_ms >= 0 && *keep_ms < *interval_ms)
    return msg_err_set(err, MSG_INVALID, "msg_monitor: keep_ms must be at least interval_ms");
  return MSG_OK;
}

/* The first sample is taken here, so that the caller learns if sampling cannot work. */
static int run_monitor(msg_invocation *in, msg_err *err) {
  msg_opened *o;
  msg_call call;
  msg_monitor *started = NULL;
  int64_t interval_ms, keep_ms, at_ms;
  int rc = read_durations(in, &interval_ms, &keep_ms, err);
  bool writes = interval_ms > 0 || keep_ms >= 0;
  if (rc == MSG_OK)
    rc = writes ? msg_in_call(in, NULL, MSG_CALL_WRITE, &o, &call, err)
                : msg_connection_node(in->c, NULL, &o, err);
  if (rc != MSG_OK)
    return rc;
  const char *refusal = msg_opened_refusal(o);
  if (interval_ms > 0 && refusal)
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "msg_monitor needs a second connection, but %s: call msg_sample() instead",
                       refusal);
  if (interval_ms > 0 || keep_ms > 0)
    rc = msg_history_sample(call.session, keep_ms > 0 ? keep_ms : 0, &at_ms, err);
  if (rc == MSG_OK && interval_ms > 0)
    rc = msg_monitor_start(o->node, interval_ms, &started, err);
  if (rc != MSG_OK)
    return rc;
  msg_monitor_stop(o->monitor);
  o->monitor = started;
  sqlite3_result_int64(in->ctx, interval_ms);
  return keep_ms == 0 ? msg_history_discard(call.session, err) : MSG_OK;
}

enum { METRICS, REPORT };

static int write_metrics(msg_connection *c, msg_channel *channel, msg_session *session,
                         const char *queue, msg_str *out, msg_err *err) {
  msg_other_outboxes others = {.queue = queue};
  int rc = msg_metrics_write(session, channel, queue, out, err);
  if (rc == MSG_OK)
    rc = msg_connection_destinations(c, channel, msg_metrics_add_destination, &others, err);
  msg_str_append(out, others.entries.s);
  msg_str_append(out, others.ages.s);
  msg_str_clear(&others.entries);
  msg_str_clear(&others.ages);
  return rc;
}

static int run_export(msg_invocation *in, msg_err *err) {
  msg_opened *o;
  msg_call call;
  msg_settings settings;
  msg_str text = MSG_STR_INIT;
  int rc = msg_connection_node(in->c, NULL, &o, err);
  if (rc != MSG_OK)
    return rc;
  /* During a known outage, the ping fails at once, so that a scrape does not time out. */
  if (in->verb == METRICS && msg_health_get(o->session->store) == MSG_HEALTH_DOWN)
    rc = msg_health_ping(o->session, err);
  if (rc == MSG_OK)
    rc = msg_connection_call(in->c, o, MSG_CALL_READ, &call, err);
  /* An offline node logs in only now, and a wrong password must not hide its outbox. */
  if ((rc == MSG_UNAVAILABLE || (rc == MSG_AUTH && o->channel)) && in->verb == METRICS)
    call.session = NULL;
  else if (rc != MSG_OK)
    return rc;
  if ((rc = msg_node_settings(o->node, &settings, err)) != MSG_OK)
    return rc;
  const char *queue = msg_settings_queue(&settings);
  rc = in->verb == REPORT ? msg_report_write(in->c, call.session, queue, &text, err)
                          : write_metrics(in->c, o->channel, call.session, queue, &text, err);
  if (rc == MSG_OK && text.nomem)
    rc = msg_err_nomem(err);
  if (rc == MSG_OK)
    sqlite3_result_text64(in->ctx, text.s, text.n, SQLITE_TRANSIENT, SQLITE_UTF8);
  msg_str_clear(&text);
  msg_settings_clear(&settings);
  return rc;
}

static msg_value known(bool is_known, int64_t value) {
  return is_known ? msg_value_int(value) : (msg_value){0};
}

static int add_sample(void *arg, const msg_sample *sample) {
  msg_rows *rows = arg;
  for (size_t i = 0; i < sample->topics.n; i++) {
    const msg_tally_row *topic = sample->topics.rows[i];
    const int64_t *figure = topic->figure;
    msg_value *cell = msg_rows_add(rows);
    if (!cell)
      break;
    *cell++ = msg_value_int(sample->at_ms);
    msg_rows_text(rows, cell++, topic->topic);
    *cell++ = msg_value_int(figure[MSG_FIGURE_READY] + figure[MSG_FIGURE_DELAYED] +
                            figure[MSG_FIGURE_CLAIMED] + figure[MSG_FIGURE_BLOCKED]);
    for (int state = MSG_FIGURE_READY; state <= MSG_FIGURE_DEAD; state++)
      *cell++ = msg_value_int(figure[state]);
    int64_t age_ms = figure[MSG_FIGURE_OLDEST_AGE_MS];
    *cell++ =
        known(age_ms > 0 || figure[MSG_FIGURE_READY] > 0 || figure[MSG_FIGURE_CLAIMED] > 0, age_ms);
    for (int event = MSG_FIGURE_SENT; event <= MSG_FIGURE_MISSED; event++)
      *cell++ = msg_value_int(figure[event]);
    *cell++ = known(figure[MSG_FIGURE_WAITS] > 0, figure[MSG_FIGURE_WAIT_P50_MS]);
    *cell++ = known(figure[MSG_FIGURE_WAITS] > 0, figure[MSG_FIGURE_WAIT_P99_MS]);
    *cell++ = known(sample->interval_ms > 0, sample->interval_ms);
    *cell = msg_value_int(sample->depth_at_ms);
  }
  return msg_rows_status(rows);
}

static int load_history(msg_table *t, msg_rows *rows, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int rc = msg_table_call(t, NULL, MSG_CALL_READ, &o, &call, err);
  return rc == MSG_OK ? msg_history_list(call.session, rows->from, add_sample, rows, err) : rc;
}

static const msg_snapshot_def HISTORY = {
    .name = "msg_history",
    .summary = "Lists the samples that msg_sample and msg_monitor have recorded.",
    .sql = "CREATE TABLE x(time INTEGER, topic TEXT, depth INTEGER, ready INTEGER, delayed INTEGER,"
           " claimed INTEGER, blocked INTEGER, dead INTEGER, oldest_age_ms INTEGER, sent INTEGER,"
           " acked INTEGER, expired INTEGER, dead_lettered INTEGER, missed INTEGER,"
           " wait_p50_ms INTEGER, wait_p99_ms INTEGER, interval_ms INTEGER, depth_time INTEGER)",
    .columns = 18,
    .innocuous = true,
    .load = load_history,
    .can_load_from = true};

static int add_rate(void *rows, const msg_rate *rate) {
  msg_value *cell = msg_rows_add(rows);
  if (!cell)
    return MSG_NOMEM;
  *cell++ = msg_value_int(rate->at_ms);
  *cell++ = msg_value_int(rate->interval_ms);
  *cell++ = msg_value_int(rate->done);
  *cell++ = msg_value_int(rate->failed);
  *cell++ = msg_value_int(rate->dead);
  *cell++ = known(rate->waits > 0, rate->wait_p50_ms);
  *cell = known(rate->waits > 0, rate->wait_p99_ms);
  return MSG_OK;
}

static bool is_given(sqlite3_value *argument) {
  return argument && sqlite3_value_type(argument) != SQLITE_NULL;
}

static int load_rates(msg_table *t, msg_rows *rows, msg_err *err) {
  enum { SPAN, TOPIC };
  msg_opened *o;
  msg_call call;
  int64_t span_ms = SPAN_DEFAULT_MS;
  const char *topic = NULL;
  int rc = MSG_OK;
  if (is_given(rows->arguments[SPAN]))
    rc =
        msg_arg_int(rows->arguments[SPAN], "msg_rates: span_ms", 1, DURATION_MAX_MS, &span_ms, err);
  if (rc == MSG_OK && is_given(rows->arguments[TOPIC]))
    rc = msg_arg_text(rows->arguments[TOPIC], "msg_rates: topic", &topic, err);
  if (rc != MSG_OK || (topic && msg_topic_check(topic, NULL) != MSG_OK))
    return rc; /* A name that no topic can have has no runs. */
  rc = msg_table_call(t, NULL, MSG_CALL_READ, &o, &call, err);
  return rc == MSG_OK ? msg_rates_list(call.session, topic, span_ms, add_rate, rows, err) : rc;
}

static const msg_snapshot_def RATES = {
    .name = "msg_rates",
    .usage = "SELECT * FROM msg_rates('1h', 'mail')",
    .summary = "Counts recent attempts over time from the runs, without samples.",
    .sql = "CREATE TABLE x(time INTEGER, interval_ms INTEGER, acked INTEGER, failed INTEGER,"
           " dead_lettered INTEGER, wait_p50_ms INTEGER, wait_p99_ms INTEGER, span_ms HIDDEN,"
           " topic HIDDEN)",
    .columns = 7,
    .arguments = 2,
    .innocuous = true,
    .load = load_rates};

static const msg_function FUNCTIONS[] = {
    {"msg_sample", 0, 0, SQLITE_DIRECTONLY, 0, run_sample, "msg_sample()",
     "Records a sample of each topic in msg_history."},
    {"msg_monitor", 1, 2, SQLITE_DIRECTONLY, 0, run_monitor, "msg_monitor(interval_ms [, keep_ms])",
     "Keeps recording samples in msg_history in the background."},
    {"msg_metrics", 0, 0, 0, METRICS, run_export, "msg_metrics()",
     "Returns the metrics of the queue in the format of Prometheus."},
    {"msg_report", 0, 0, 0, REPORT, run_export, "msg_report()",
     "Returns a report on the queue as an HTML page."},
};

int msg_monitor_register(msg_connection *c) {
  int rc = msg_functions_add(c, FUNCTIONS, sizeof FUNCTIONS / sizeof FUNCTIONS[0]);
  if (rc == SQLITE_OK)
    rc = msg_snapshot_register(c, &HISTORY);
  return rc == SQLITE_OK ? msg_snapshot_register(c, &RATES) : rc;
}
