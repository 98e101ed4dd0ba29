#include "ext/monitor/charts.h"

#include "base/mem.h"
#include "engine/monitor/history.h"
#include "ext/monitor/html.h"

/* The plot area within a view box of 560 by 190. */
enum { LEFT = 58, WIDTH = 492, TOP = 10, HEIGHT = 156, GRID_LINES = 4 };
enum { FIGURES = MSG_FIGURE_WAIT_P99_MS + 1, LINES_MAX = 5 };

/* One sample, over all topics. */
typedef struct point {
  int64_t at_ms, interval_ms;
  double figure[FIGURES];
} point;

typedef struct timeline {
  point *at;
  size_t n, cap;
} timeline;

typedef struct chart {
  const char *title;
  void (*write_value)(msg_str *out, double value);
  struct line {
    const char *name, *color;
    int figure;
  } lines[LINES_MAX + 1];
} chart;

enum { DEPTH, RATES };
static const chart CHARTS[] = {
    [DEPTH] = {"Depth",
               msg_html_number,
               {{"ready", "blue", MSG_FIGURE_READY},
                {"claimed", "green", MSG_FIGURE_CLAIMED},
                {"delayed", "amber", MSG_FIGURE_DELAYED},
                {"blocked", "purple", MSG_FIGURE_BLOCKED},
                {"dead", "red", MSG_FIGURE_DEAD}}},
    [RATES] = {"Messages per second",
               msg_html_number,
               {{"sent", "blue", MSG_FIGURE_SENT},
                {"acked", "green", MSG_FIGURE_ACKED},
                {"expired", "amber", MSG_FIGURE_EXPIRED},
                {"missed", "purple", MSG_FIGURE_MISSED},
                {"dead-lettered", "red", MSG_FIGURE_DEAD_LETTERED}}},
    {"Age of the oldest message", msg_html_duration, {{"age", "blue", MSG_FIGURE_OLDEST_AGE_MS}}},
    {"Wait time of the slowest topic",
     msg_html_duration,
     {{"p50", "blue", MSG_FIGURE_WAIT_P50_MS}, {"p99", "amber", MSG_FIGURE_WAIT_P99_MS}}},
};

static int add_point(void *arg, const msg_sample *sample) {
  timeline *t = arg;
  point p = {.at_ms = sample->at_ms, .interval_ms = sample->interval_ms};
  for (size_t i = 0; i < sample->topics.n; i++) {
    for (int figure = 0; figure < FIGURES; figure++) {
      double value = (double)sample->topics.rows[i]->figure[figure];
      if (figure < MSG_FIGURE_OLDEST_AGE_MS)
        p.figure[figure] += value;
      else if (value > p.figure[figure])
        p.figure[figure] = value;
    }
  }
  if (msg_grow(&t->at, &t->cap, t->n + 1, sizeof p) != MSG_OK)
    return MSG_NOMEM;
  t->at[t->n++] = p;
  return MSG_OK;
}

/* Computes one value per pixel column, and returns the highest. A column has the mean rate of an
 * event or the peak of any other figure. It is negative if it has no data. */
static double fill_columns(const timeline *t, int figure, double *columns) {
  double events[WIDTH + 1] = {0}, seconds[WIDTH + 1] = {0}, highest = 0;
  double span_ms = (double)(t->at[t->n - 1].at_ms - t->at[0].at_ms);
  for (int x = 0; x <= WIDTH; x++)
    columns[x] = -1;
  for (const point *p = t->at; p < t->at + t->n; p++) {
    double position = span_ms > 0 ? (double)(p->at_ms - t->at[0].at_ms) / span_ms : 1;
    int x = position >= 0 && position <= 1 ? (int)(position * (double)WIDTH) : WIDTH;
    if (figure > MSG_FIGURE_MISSED) {
      bool known = figure < MSG_FIGURE_WAIT_P50_MS || p->figure[MSG_FIGURE_WAITS] > 0;
      if (known && p->figure[figure] > columns[x])
        columns[x] = p->figure[figure];
    } else if (p->interval_ms > 0) {
      events[x] += p->figure[figure];
      seconds[x] += (double)p->interval_ms / 1000;
      columns[x] = events[x] / seconds[x];
    }
  }
  for (int x = 0; x <= WIDTH; x++)
    highest = columns[x] > highest ? columns[x] : highest;
  return highest;
}

/* Returns the top of an axis whose grid lines are 1, 2 or 5 times a power of ten apart. */
static double axis_top(double highest) {
  double step = highest > 0 && highest < 1 ? 0.001 : 1;
  for (int i = 0; step * (double)GRID_LINES < highest; i++)
    step *= i % 3 == 1 ? 2.5 : 2;
  return step * (double)GRID_LINES;
}

static void write_axes(msg_str *out, const chart *c, const timeline *t, double top) {
  static const char *const ANCHORS[] = {"start", "middle", "end"};
  int64_t from_ms = t->at[0].at_ms, span_ms = t->at[t->n - 1].at_ms - from_ms;
  for (int i = 0; i <= GRID_LINES; i++) {
    int y = TOP + HEIGHT - HEIGHT * i / GRID_LINES;
    msg_str_appendf(out, "<path class='grid' d='M%d %dh%d'/><text x='%d' y='%d' text-anchor='end'>",
                    LEFT, y, WIDTH, LEFT - 6, y + 4);
    c->write_value(out, top * i / (double)GRID_LINES);
    msg_str_append(out, "</text>");
  }
  for (int i = 0; i <= 2; i++) {
    msg_str_appendf(out, "<text x='%d' y='%d' text-anchor='%s'>", LEFT + WIDTH * i / 2,
                    TOP + HEIGHT + 18, ANCHORS[i]);
    msg_html_time(out, from_ms + span_ms * i / 2, span_ms > MSG_HISTORY_KEEP_MS / 2);
    msg_str_append(out, "</text>");
  }
}

static void write_line(msg_str *out, const struct line *line, const double *columns, double top) {
  bool first = true;
  msg_str_appendf(out, "<path class='line %s' d='", line->color);
  for (int x = 0; x <= WIDTH; x++) {
    if (columns[x] < 0)
      continue;
    /* The empty segment makes a single sample visible as a dot. */
    msg_str_appendf(out, first ? "M%d %dh0" : "L%d %d", LEFT + x,
                    TOP + HEIGHT - (int)(columns[x] / top * (double)HEIGHT));
    first = false;
  }
  msg_str_appendf(out, "'><title>%s</title></path>", line->name);
}

static void write_chart(msg_str *out, const chart *c, const timeline *t) {
  double columns[WIDTH + 1], highest = 0;
  int n = 0;
  msg_str_appendf(out, "<figure><figcaption><b>%s</b>", c->title);
  for (; c->lines[n].name; n++) {
    double peak = fill_columns(t, c->lines[n].figure, columns);
    highest = peak > highest ? peak : highest;
    msg_str_appendf(out, "<span class='%s'>%s</span>", c->lines[n].color, c->lines[n].name);
  }
  msg_str_appendf(out, "</figcaption><svg viewBox='0 0 560 190' role='img' aria-label='%s'>",
                  c->title);
  write_axes(out, c, t, axis_top(highest));
  while (n-- > 0) /* The first line is drawn on top, and is the only one drawn if it is all zero. */
    if (fill_columns(t, c->lines[n].figure, columns) > 0 || n == 0)
      write_line(out, &c->lines[n], columns, axis_top(highest));
  msg_str_append(out, "</svg></figure>\n");
}

static void write_totals(msg_str *out, const timeline *t) {
  msg_str_append(out, "<div class='totals'><p><b>");
  msg_html_duration(out, (double)(t->at[t->n - 1].at_ms - t->at[0].at_ms));
  msg_str_append(out, "</b> of history</p>");
  for (const struct line *line = CHARTS[RATES].lines; line->name; line++) {
    double total = 0;
    for (size_t i = 0; i < t->n; i++)
      total += t->at[i].figure[line->figure];
    msg_str_append(out, "<p><b>");
    msg_html_number(out, total);
    msg_str_appendf(out, "</b> %s</p>", line->name);
  }
  msg_str_append(out, "</div>\n");
}

int msg_charts_write(msg_session *s, msg_str *out, msg_err *err) {
  timeline t = {0};
  int rc = msg_history_list(s, 0, add_point, &t, err);
  if (rc == MSG_OK && t.n == 0) {
    msg_str_append(out, "<section>There is no history yet. Record it with "
                        "<code>SELECT msg_monitor(1000)</code>.</section>\n");
  } else if (rc == MSG_OK) {
    write_totals(out, &t);
    msg_str_append(out, "<div class='charts'>");
    for (size_t i = 0; i < sizeof CHARTS / sizeof CHARTS[0]; i++)
      write_chart(out, &CHARTS[i], &t);
    msg_str_append(out, "</div>\n");
  }
  msg_free(t.at);
  return rc;
}
