/* The aggregate msg_sparkline(x [, width]). */
#include <math.h>

#include "base/mem.h"
#include "base/str.h"
#include "ext/host/values.h"
#include "ext/monitor/monitor.h"

enum { WIDTH_DEFAULT = 80, WIDTH_MAX = 10000, LEVELS = 8 };

typedef struct sparkline {
  double *values; /* NAN stands for NULL. */
  size_t n, cap, width;
} sparkline;

static int add_value(sparkline *line, int argc, sqlite3_value **argv, msg_err *err) {
  int type = sqlite3_value_numeric_type(argv[0]);
  double value = type == SQLITE_NULL ? (double)NAN : sqlite3_value_double(argv[0]);
  int64_t width = argc > 1 ? sqlite3_value_int64(argv[1]) : WIDTH_DEFAULT;
  if (type == SQLITE_TEXT || type == SQLITE_BLOB || __builtin_isinf(value))
    return msg_err_set(err, MSG_INVALID, "msg_sparkline: value %zu must be a finite number or NULL",
                       line->n + 1);
  if (width < 1 || width > WIDTH_MAX)
    return msg_err_set(err, MSG_INVALID, "msg_sparkline: width must be from 1 to %d", WIDTH_MAX);
  if (msg_grow(&line->values, &line->cap, line->n + 1, sizeof value) != MSG_OK)
    return msg_err_nomem(err);
  line->width = (size_t)width;
  line->values[line->n++] = value / 2; /* The difference of two halves cannot overflow. */
  return MSG_OK;
}

static void step(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  sparkline *line = sqlite3_aggregate_context(ctx, sizeof *line);
  msg_err err = MSG_ERR_INIT;
  if (!line)
    sqlite3_result_error_nomem(ctx);
  else if (add_value(line, argc, argv, &err) != MSG_OK)
    msg_result_error(ctx, &err);
}

static double peak(const double *values, size_t from, size_t to) {
  double highest = (double)NAN;
  for (size_t i = from; i < to; i++)
    if (__builtin_isnan(highest) || values[i] > highest)
      highest = values[i];
  return highest;
}

static void finish(sqlite3_context *ctx) {
  static const char *const BARS[LEVELS] = {"▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"};
  sparkline *line = sqlite3_aggregate_context(ctx, 0);
  msg_str text = MSG_STR_INIT;
  if (!line || line->n == 0)
    return;
  double high = peak(line->values, 0, line->n), low = high;
  for (size_t i = 0; i < line->n; i++)
    low = line->values[i] < low ? line->values[i] : low;
  size_t width = line->n < line->width ? line->n : line->width;
  for (size_t i = 0; i < width; i++) {
    double value = peak(line->values, i * line->n / width, (i + 1) * line->n / width);
    int level = value > low ? (int)((value - low) / (high - low) * (double)LEVELS) : 0;
    msg_str_append(&text, __builtin_isnan(value) ? " " : BARS[level < LEVELS ? level : LEVELS - 1]);
  }
  if (text.nomem)
    sqlite3_result_error_nomem(ctx);
  else
    sqlite3_result_text64(ctx, text.s, text.n, SQLITE_TRANSIENT, SQLITE_UTF8);
  msg_str_clear(&text);
  msg_free(line->values);
}

int msg_sparkline_register(msg_connection *c) {
  int rc = msg_connection_add_help(
      c, (msg_help){"function", "msg_sparkline", "msg_sparkline(x [, width])",
                    "Aggregates a column of numbers into a line of bars.", .innocuous = true});
  for (int argc = 1; rc == SQLITE_OK && argc <= 2; argc++)
    rc = sqlite3_create_function_v2(msg_connection_db(c), "msg_sparkline", argc,
                                    SQLITE_UTF8 | SQLITE_INNOCUOUS, NULL, NULL, step, finish, NULL);
  return rc;
}
