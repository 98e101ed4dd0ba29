#include "model/cron.h"

#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/str.h"
#include "model/coerce.h"
#include "model/options.h"

#define BLANKS " \t"

enum { MINUTE, HOUR, DAY, MONTH, WEEKDAY };
enum {
  MINUTE_MS = 60000,
  DAY_MINUTES = 24 * 60,
  NAME_LENGTH = 3,
  /* The rarest date, 29 February on a given weekday, recurs within 40 years. */
  SEARCH_DAYS = 41 * 366,
};

static const struct field {
  const char *title;
  unsigned min, max;
  const char *names; /* Three letters for each value from `min` on. */
} FIELDS[MSG_CRON_FIELDS] = {
    {"minute", 0, 59, ""},
    {"hour", 0, 23, ""},
    {"day of the month", 1, 31, ""},
    {"month", 1, 12, "janfebmaraprmayjunjulaugsepoctnovdec"},
    {"weekday", 0, 7, "sunmontuewedthufrisat"},
};

static const struct {
  const char *name, *fields;
} ALIASES[] = {
    {"@hourly", "0 * * * *"},   {"@daily", "0 0 * * *"},   {"@midnight", "0 0 * * *"},
    {"@weekly", "0 0 * * 0"},   {"@monthly", "0 0 1 * *"}, {"@yearly", "0 0 1 1 *"},
    {"@annually", "0 0 1 1 *"},
};

/* --- the next tick ------------------------------------------------------------------------- */

static bool allows(const msg_cron *cron, int field, int64_t value) {
  return (cron->allowed[field] >> (unsigned)value) & 1U;
}

static bool allows_day(const msg_cron *cron, int64_t day) {
  time_t noon = (time_t)(day * DAY_MINUTES + DAY_MINUTES / 2) * 60;
  struct tm date;
  if (!gmtime_r(&noon, &date) || !allows(cron, MONTH, date.tm_mon + 1))
    return false;
  bool by_date = allows(cron, DAY, date.tm_mday), by_weekday = allows(cron, WEEKDAY, date.tm_wday);
  return cron->either_day ? by_date || by_weekday : by_date && by_weekday;
}

static int64_t next_in_calendar(const msg_cron *cron, int64_t after_ms) {
  int64_t first = after_ms / MINUTE_MS + 1, first_day = first / DAY_MINUTES;
  for (int64_t day = first_day; day < first_day + SEARCH_DAYS; day++) {
    if (!allows_day(cron, day))
      continue;
    for (int64_t minute = day == first_day ? first % DAY_MINUTES : 0; minute < DAY_MINUTES;
         minute++)
      if (allows(cron, HOUR, minute / 60) && allows(cron, MINUTE, minute % 60))
        return (day * DAY_MINUTES + minute) * MINUTE_MS;
  }
  return MSG_NEVER;
}

int64_t msg_cron_next(const msg_cron *cron, int64_t origin_ms, int64_t after_ms) {
  if (after_ms >= MSG_TIME_MAX_MS)
    return MSG_NEVER;
  int64_t next_ms = cron->every_ms
                        ? after_ms + cron->every_ms - (after_ms - origin_ms) % cron->every_ms
                        : next_in_calendar(cron, after_ms);
  return next_ms <= MSG_TIME_MAX_MS ? next_ms : MSG_NEVER;
}

bool msg_cron_is_stalled(int64_t planned_ms, int64_t next_ms, int64_t now_ms) {
  return planned_ms > now_ms && planned_ms - now_ms - MSG_CLOCK_SKEW_MS > next_ms - planned_ms;
}

/* --- parsing ------------------------------------------------------------------------------- */

static bool skip(const char **at, char expected) {
  bool found = **at == expected;
  *at += found;
  return found;
}

static bool read_number(const char **at, unsigned min, unsigned max, unsigned *out) {
  const char *start = *at;
  for (*out = 0; **at >= '0' && **at <= '9' && *out <= max; ++*at)
    *out = *out * 10 + (unsigned)(**at - '0');
  return *at > start && *out >= min && *out <= max;
}

static bool read_value(const char **at, const struct field *f, unsigned *out) {
  *out = f->min;
  for (const char *name = f->names; *name; name += NAME_LENGTH, ++*out) {
    if (msg_strncasecmp(*at, name, NAME_LENGTH) == 0) {
      *at += NAME_LENGTH;
      return true;
    }
  }
  return read_number(at, f->min, f->max, out);
}

/* Reads one element of a list: an asterisk, a value or a range, each with an optional step. */
static bool read_range(const char **at, const struct field *f, uint64_t *allowed) {
  unsigned from = f->min, to = f->max, step = 1;
  if (!skip(at, '*')) {
    if (!read_value(at, f, &from))
      return false;
    if (**at != '/')
      to = from;
    if (skip(at, '-') && !read_value(at, f, &to))
      return false;
  }
  if (f == &FIELDS[WEEKDAY] && from > 0 && to == 0)
    to = f->max; /* Sunday ends a range such as fri-sun. */
  if (from > to || (skip(at, '/') && !read_number(at, 1, f->max - f->min + 1, &step)))
    return false;
  for (unsigned value = from; value <= to; value += step)
    *allowed |= UINT64_C(1) << (value % 64);
  return true;
}

static int unknown_form(const char *text, msg_err *err) {
  return msg_err_set(
      err, MSG_INVALID,
      "'%s' is not a schedule: give five fields (minute, hour, day, month, weekday), @hourly, "
      "@daily, @weekly, @monthly, @yearly, or an interval such as '@every 30s'",
      msg_show(text).s);
}

static int parse_fields(const char *text, msg_cron *out, msg_err *err) {
  const char *starts[MSG_CRON_FIELDS], *at = text;
  for (int i = 0; i < MSG_CRON_FIELDS; i++) {
    starts[i] = at + strspn(at, BLANKS);
    at = starts[i] + strcspn(starts[i], BLANKS);
  }
  if (*at || !*starts[WEEKDAY])
    return unknown_form(text, err);
  for (int i = 0; i < MSG_CRON_FIELDS; i++) {
    at = starts[i];
    bool valid = read_range(&at, &FIELDS[i], &out->allowed[i]);
    while (valid && skip(&at, ','))
      valid = read_range(&at, &FIELDS[i], &out->allowed[i]);
    if (!valid || strcspn(at, BLANKS) > 0)
      return msg_err_set(
          err, MSG_INVALID,
          "the %s in '%s' is not valid: give * or values from %u to %u, as in 5, 1-5, 1,3 or */2",
          FIELDS[i].title, msg_show(text).s, FIELDS[i].min, FIELDS[i].max);
  }
  out->allowed[WEEKDAY] |= out->allowed[WEEKDAY] >> 7U; /* Both 0 and 7 are Sunday. */
  out->either_day = *starts[DAY] != '*' && *starts[WEEKDAY] != '*';
  if (next_in_calendar(out, 0) == MSG_NEVER)
    return msg_err_set(err, MSG_INVALID, "'%s' would never run: choose a day that the month has",
                       msg_show(text).s);
  return MSG_OK;
}

static int parse_interval(const char *text, msg_cron *out, msg_err *err) {
  msg_value interval = msg_value_text(text), unitless = interval;
  msg_coerce_int("interval_ms", &interval);
  msg_coerce_int("number", &unitless);
  if (interval.type != MSG_INT || unitless.type == MSG_INT || strpbrk(text, "\r\n") ||
      interval.i < MSG_CRON_EVERY_MIN_MS || interval.i > MSG_DURATION_MAX_MS)
    return msg_err_set(
        err, MSG_INVALID,
        "'@every %s' is not valid: give %d ms to 100 years with a unit, such as 30s or 1h30m",
        msg_show(text).s, MSG_CRON_EVERY_MIN_MS);
  out->every_ms = interval.i;
  return MSG_OK;
}

int msg_cron_parse(const char *text, msg_cron *out, msg_err *err) {
  char trimmed[MSG_CRON_TEXT_MAX + 1] = "";
  if (strlen(text) > MSG_CRON_TEXT_MAX)
    return msg_err_set(err, MSG_INVALID, "'%s' is longer than %d bytes: use ranges and steps",
                       msg_show(text).s, MSG_CRON_TEXT_MAX);
  text += strspn(text, BLANKS);
  size_t length = strlen(text);
  while (length > 0 && strchr(BLANKS, text[length - 1]))
    length--;
  memcpy(trimmed, text, length);

  *out = (msg_cron){0};
  size_t word = strcspn(trimmed, BLANKS);
  if (word == strlen("@every") && msg_strncasecmp(trimmed, "@every", word) == 0)
    return parse_interval(trimmed + word + strspn(trimmed + word, BLANKS), out, err);
  for (size_t i = 0; i < sizeof ALIASES / sizeof ALIASES[0]; i++)
    if (msg_strcasecmp(trimmed, ALIASES[i].name) == 0)
      return parse_fields(ALIASES[i].fields, out, err);
  return parse_fields(trimmed, out, err);
}
