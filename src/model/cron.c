#include "model/cron.h"

#include <string.h>

#include "base/calendar.h"
#include "base/clock.h"
#include "base/str.h"
#include "model/coerce.h"
#include "model/options.h"

#define BLANKS          " \t"
#define ZONE_CHARACTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789/_+-."

enum { MINUTE, HOUR, DAY, MONTH, WEEKDAY };
enum {
  MINUTE_MS = 60000,
  DAY_MINUTES = 24 * 60,
  NAME_LENGTH = 3,
  /* Bit 0 of the day of the month stands for L. */
  LAST_DAY = 0,
  /* Bit 7 * N + D of the weekday stands for D#N, and with this N for DL. */
  LAST_WEEK = 6,
};
/* The rarest date, 29 February on a given weekday, recurs within 40 years. */
static const int64_t SEARCH_MS = INT64_C(41) * 366 * DAY_MINUTES * MINUTE_MS;

static const struct field {
  const char *title;
  unsigned min, max;
  const char *names; /* Three letters for each value from `min` on. */
  const char *examples;
} FIELDS[MSG_CRON_FIELDS] = {
    {"minute", 0, 59, "", "5, 1-5, 1,3 or */2"},
    {"hour", 0, 23, "", "5, 1-5, 1,3 or */2"},
    {"day of the month", 1, 31, "", "5, 1-5, 1,3, */2 or L"},
    {"month", 1, 12, "janfebmaraprmayjunjulaugsepoctnovdec", "5, 1-5, 1,3 or */2"},
    {"weekday", 0, 7, "sunmontuewedthufrisat", "5, 1-5, 1,3, */2, mon#2 or friL"},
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

static struct tm date_of(int64_t day) {
  return msg_calendar_utc(day * DAY_MINUTES * 60);
}

static bool allows_day(const msg_cron *cron, int64_t day) {
  struct tm date = date_of(day);
  if (!allows(cron, MONTH, date.tm_mon + 1))
    return false;
  bool by_date = allows(cron, DAY, date.tm_mday) ||
                 (allows(cron, DAY, LAST_DAY) && date_of(day + 1).tm_mon != date.tm_mon);
  bool by_weekday = allows(cron, WEEKDAY, date.tm_wday) ||
                    allows(cron, WEEKDAY, 7 * ((date.tm_mday + 6) / 7) + date.tm_wday) ||
                    (allows(cron, WEEKDAY, 7 * LAST_WEEK + date.tm_wday) &&
                     date_of(day + 7).tm_mon != date.tm_mon);
  return cron->either_day ? by_date || by_weekday : by_date && by_weekday;
}

/* Returns the first local time with from_ms <= time < until_ms that matches, or MSG_NEVER. */
static int64_t first_match(const msg_cron *cron, int64_t from_ms, int64_t until_ms) {
  int64_t minute = msg_floor_div(from_ms + MINUTE_MS - 1, MINUTE_MS);
  for (int64_t day = msg_floor_div(minute, DAY_MINUTES); minute * MINUTE_MS < until_ms; day++) {
    int64_t midnight = day * DAY_MINUTES;
    if (!allows_day(cron, day))
      minute = midnight + DAY_MINUTES;
    for (; minute < midnight + DAY_MINUTES && minute * MINUTE_MS < until_ms; minute++)
      if (allows(cron, HOUR, (minute - midnight) / 60) &&
          allows(cron, MINUTE, (minute - midnight) % 60))
        return minute * MINUTE_MS;
  }
  return MSG_NEVER;
}

/* Searches one period of constant offset after another. The search begins before `after_ms` to
 * learn which local times the clock has shown already. */
static int64_t next_in_calendar(const msg_cron *cron, const msg_zone *zone, int64_t after_ms) {
  int64_t start_ms = after_ms - 2 * MSG_ZONE_OFFSET_MAX_MS, end_ms, limit_ms = after_ms + SEARCH_MS;
  int64_t shown_ms = INT64_MIN; /* Earlier periods have covered the local times before this one. */
  for (; start_ms < limit_ms; start_ms = end_ms) {
    int64_t offset_ms = msg_zone_offset_ms(zone, start_ms, &end_ms);
    if (end_ms > limit_ms)
      end_ms = limit_ms;
    int64_t from_ms = (start_ms > after_ms ? start_ms : after_ms + 1) + offset_ms;
    bool skipped = from_ms > shown_ms && start_ms > after_ms;
    bool repeated = from_ms < shown_ms;
    if (skipped || (repeated && !cron->wildcard_hour))
      from_ms = shown_ms;
    int64_t local_ms = first_match(cron, from_ms, end_ms + offset_ms);
    if (local_ms != MSG_NEVER) /* A skipped time runs when the period starts. */
      return local_ms - offset_ms > start_ms ? local_ms - offset_ms : start_ms;
    if (end_ms + offset_ms > shown_ms)
      shown_ms = end_ms + offset_ms;
  }
  return MSG_NEVER;
}

int64_t msg_cron_next(const msg_cron *cron, const msg_zone *zone, int64_t origin_ms,
                      int64_t after_ms) {
  if (after_ms >= MSG_TIME_MAX_MS)
    return MSG_NEVER;
  int64_t next_ms = cron->every_ms
                        ? after_ms + cron->every_ms - (after_ms - origin_ms) % cron->every_ms
                        : next_in_calendar(cron, zone, after_ms);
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

/* Reads L as a day of the month, or a weekday with #N or L. Any other text stays unread. */
static bool read_relative_day(const char **at, const struct field *f, uint64_t *allowed) {
  const char *end = *at;
  unsigned weekday = 0, week = LAST_WEEK;
  bool is_weekday = f == &FIELDS[WEEKDAY];
  if (is_weekday ? !read_value(&end, f, &weekday) : f != &FIELDS[DAY])
    return false;
  if (!skip(&end, 'L') && !skip(&end, 'l') &&
      !(is_weekday && skip(&end, '#') && read_number(&end, 1, 5, &week)))
    return false;
  *allowed |= UINT64_C(1) << (is_weekday ? 7 * week + weekday % 7 : LAST_DAY);
  *at = end;
  return true;
}

/* Reads one element of a list: an asterisk, a value or a range, each with an optional step. */
static bool read_range(const char **at, const struct field *f, uint64_t *allowed) {
  unsigned from = f->min, to = f->max, step = 1;
  if (read_relative_day(at, f, allowed))
    return true;
  bool is_day = f == &FIELDS[DAY] || f == &FIELDS[WEEKDAY];
  if (!skip(at, '*') && !(is_day && skip(at, '?'))) {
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
    *allowed |= UINT64_C(1) << (value % (f == &FIELDS[WEEKDAY] ? 7 : 64)); /* 7 is Sunday too. */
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
  if (*at)
    return msg_err_set(
        err, MSG_INVALID,
        "'%s' has six or more fields, but there is none for seconds or years: give five fields "
        "(minute, hour, day, month, weekday), or an interval such as '@every 30s'",
        msg_show(text).s);
  if (!*starts[WEEKDAY])
    return unknown_form(text, err);
  for (int i = 0; i < MSG_CRON_FIELDS; i++) {
    at = starts[i];
    bool valid = read_range(&at, &FIELDS[i], &out->allowed[i]);
    while (valid && skip(&at, ','))
      valid = read_range(&at, &FIELDS[i], &out->allowed[i]);
    if (!valid || strcspn(at, BLANKS) > 0)
      return msg_err_set(
          err, MSG_INVALID, "the %s in '%s' is not valid: give * or values from %u to %u, as in %s",
          FIELDS[i].title, msg_show(text).s, FIELDS[i].min, FIELDS[i].max, FIELDS[i].examples);
  }
  out->either_day = !strchr("*?", *starts[DAY]) && !strchr("*?", *starts[WEEKDAY]);
  out->wildcard_hour = *starts[HOUR] == '*' || out->allowed[HOUR] == (UINT64_C(1) << 24U) - 1;
  if (first_match(out, 0, SEARCH_MS) == MSG_NEVER)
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

/* Reads the prefix CRON_TZ=ZONE or TZ=ZONE, if there is one, and the blanks after it. */
static int parse_zone(const char **at, msg_cron *out, msg_err *err) {
  if (msg_strncasecmp(*at, "CRON_TZ=", strlen("CRON_TZ=")) != 0 &&
      msg_strncasecmp(*at, "TZ=", strlen("TZ=")) != 0)
    return MSG_OK;
  const char *name = strchr(*at, '=') + 1;
  size_t length = strcspn(name, BLANKS);
  memcpy(out->zone, name, length < MSG_CRON_ZONE_MAX ? length : MSG_CRON_ZONE_MAX);
  /* The file localtime is a link to each machine's own zone, on which the nodes may not agree. */
  if (length == 0 || strspn(out->zone, ZONE_CHARACTERS) < length || strchr("/.", *name) ||
      strstr(out->zone, "..") || strcmp(out->zone, "localtime") == 0)
    return msg_err_set(err, MSG_INVALID,
                       "'%s' is not the name of a time zone: give one as in "
                       "'CRON_TZ=Europe/Berlin 30 6 * * *'",
                       msg_show(out->zone).s);
  *at = name + length + strspn(name + length, BLANKS);
  return MSG_OK;
}

int msg_cron_parse(const char *text, msg_cron *out, msg_err *err) {
  char trimmed[MSG_CRON_TEXT_MAX + 1];
  if (strlen(text) > MSG_CRON_TEXT_MAX)
    return msg_err_set(err, MSG_INVALID, "'%s' is longer than %d bytes: use ranges and steps",
                       msg_show(text).s, MSG_CRON_TEXT_MAX);
  text += strspn(text, BLANKS);
  size_t length = strlen(text);
  while (length > 0 && strchr(BLANKS, text[length - 1]))
    length--;
  memcpy(trimmed, text, length);
  trimmed[length] = '\0';

  *out = (msg_cron){0};
  text = trimmed;
  int rc = parse_zone(&text, out, err);
  if (rc != MSG_OK)
    return rc;
  size_t word = strcspn(text, BLANKS);
  if (word == strlen("@every") && msg_strncasecmp(text, "@every", word) == 0)
    return parse_interval(text + word + strspn(text + word, BLANKS), out, err);
  for (size_t i = 0; i < sizeof ALIASES / sizeof ALIASES[0]; i++)
    if (msg_strcasecmp(text, ALIASES[i].name) == 0)
      return parse_fields(ALIASES[i].fields, out, err);
  return parse_fields(text, out, err);
}
