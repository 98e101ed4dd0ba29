/* The parsers avoid strtod and strptime, which depend on the host program's locale. */
#include "model/coerce.h"
#include "base/real.h"
#include "base/str.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define SPACES " \t\r\n"
#define DIGITS "0123456789"

static bool ends_with(const char *name, const char *end) {
  size_t n = strlen(name), k = strlen(end);
  return n >= k && strcmp(name + n - k, end) == 0;
}

static bool is_duration(const char *name) {
  return ends_with(name, "_ms") || ends_with(name, "ttl");
}

static bool is_time(const char *name) {
  return ends_with(name, "_at") || ends_with(name, "timestamp");
}

/* --- scanning ------------------------------------------------------------------------------ */

static const char *after_spaces(const char *p) {
  return p + strspn(p, SPACES);
}

static bool skip(const char **p, const char *word) {
  bool found = strncmp(*p, word, strlen(word)) == 0;
  if (found)
    *p += strlen(word);
  return found;
}

/* Reads exactly `count` digits, 1 to 18, as a number of at most `max`. */
static bool read_digits(const char **p, size_t count, int64_t max, int64_t *out) {
  if (count == 0 || count > 18 || strspn(*p, DIGITS) < count)
    return false;
  for (*out = 0; count > 0; count--)
    *out = *out * 10 + (*(*p)++ - '0');
  return *out <= max;
}

/* Reads the digits after a decimal point as billionths. */
static bool read_fraction(const char **p, int64_t *out) {
  size_t count = strspn(*p, DIGITS);
  if (count > 9 || !read_digits(p, count, INT64_MAX, out))
    return false;
  for (; count < 9; count++)
    *out *= 10;
  return true;
}

/* '5000.0' is 5000. '5.000' is refused, because it means 5000 in many countries. */
static bool parse_integer(const char *p, int64_t *out) {
  bool negative = !skip(&p, "+") && skip(&p, "-");
  if (!read_digits(&p, strspn(p, DIGITS), INT64_MAX, out))
    return false;
  if (skip(&p, ".") && (strspn(p, "0") != 3 || *out == 0 || *out > 999))
    p += strspn(p, "0");
  *out = negative ? -*out : *out;
  return !*after_spaces(p);
}

#define NOT_A_DURATION                                                                             \
  "which is not a duration: write numbers with the units ms, s, m, h or d, such as '500ms', "      \
  "'1.5h' or '1h30m'"

/* Returns NULL, or the fault as msg_coerce_duration_fault describes it. A sign or a fraction is the
 * fault only if the rest of the text is a duration. */
static const char *parse_duration(const char *p, int64_t *out) {
  static const struct {
    const char *name;
    int64_t ms;
  } UNITS[] = {{"ms", 1},      {"s", 1000},     {"min", 60000}, {"m", 60000},
               {"h", 3600000}, {"d", 86400000}, {NULL, 0}};
  const char *fault = NULL;
  *out = 0;
  do {
    int64_t whole = 0, billionths = 0;
    size_t unit = 0;
    if (skip(&p, "-") || skip(&p, "+"))
      fault = "but a duration cannot have a sign";
    if (!read_digits(&p, strspn(p, DIGITS), INT64_MAX, &whole) ||
        (skip(&p, ".") && !read_fraction(&p, &billionths)))
      return NOT_A_DURATION;
    p = after_spaces(p);
    while (UNITS[unit].name && !skip(&p, UNITS[unit].name))
      unit++;
    int64_t ms = UNITS[unit].ms;
    if (ms == 0)
      return NOT_A_DURATION;
    if (whole >= (INT64_MAX - *out) / ms)
      return "but a duration cannot be longer than 100 years";
    if (billionths * ms % 1000000000 != 0)
      fault = "but a duration cannot have a fraction of a millisecond";
    *out += whole * ms + billionths * ms / 1000000000;
    p = after_spaces(p);
  } while (*p);
  return fault;
}

/* Reads YYYY-MM-DD or YYYYMMDD as days since 1970. */
static bool read_date(const char **p, int64_t *days) {
  int64_t year = 0, month = 0, day = 0;
  if (!read_digits(p, 4, 9999, &year))
    return false;
  bool leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0), dashes = skip(p, "-");
  const int lengths[] = {31, leap ? 29 : 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
  if (!read_digits(p, 2, 12, &month) || month < 1 || skip(p, "-") != dashes ||
      !read_digits(p, 2, lengths[month - 1], &day) || day < 1)
    return false;
  const int64_t past = year - 1, days_before_1970 = 719162;
  *days = past * 365 + past / 4 - past / 100 + past / 400 - days_before_1970 + day - 1;
  for (int i = 1; i < month; i++)
    *days += lengths[i - 1];
  return true;
}

/* Reads HH[:MM[:SS[.fraction]]], with or without the colons, as milliseconds. */
static bool read_clock(const char **p, int64_t *ms) {
  int64_t parts[3] = {0}, billionths = 0;
  int n = 0;
  do {
    if (!read_digits(p, 2, n == 0 ? 23 : 59, &parts[n]))
      return false;
  } while (++n < 3 && (skip(p, ":") || strspn(*p, DIGITS) > 0));
  if (n == 3 && (skip(p, ".") || skip(p, ",")) && !read_fraction(p, &billionths))
    return false;
  *ms = ((parts[0] * 60 + parts[1]) * 60 + parts[2]) * 1000 + billionths / 1000000;
  return true;
}

static bool parse_time(const char *p, int64_t *out) {
  int64_t days = 0, clock_ms = 0, offset_ms = 0;
  if (!read_date(&p, &days))
    return false;
  if (*after_spaces(p) && (!strchr("Tt ", *p++) || !read_clock(&p, &clock_ms)))
    return false;
  p = after_spaces(p);
  bool west = *p == '-', utc = skip(&p, "Z") || skip(&p, "z") || skip(&p, "UTC");
  if (!utc && (skip(&p, "+") || skip(&p, "-")) && !read_clock(&p, &offset_ms))
    return false;
  *out = days * 86400000 + clock_ms + (west ? offset_ms : -offset_ms);
  return !*after_spaces(p);
}

/* --- converting ---------------------------------------------------------------------------- */

void msg_coerce_int(const char *name, msg_value *v) {
  int64_t number = 0;
  if (v->type == MSG_REAL && v->r >= -0x1p63 && v->r < 0x1p63 && (double)(int64_t)v->r == v->r)
    *v = msg_value_int((int64_t)v->r);
  if (v->type != MSG_TEXT || strlen(v->p) != v->n)
    return;
  const char *text = after_spaces(v->p);
  if ((is_time(name) && parse_time(text, &number)) || parse_integer(text, &number) ||
      (is_duration(name) && parse_duration(text, &number) == NULL))
    *v = msg_value_int(number);
}

const char *msg_coerce_duration_fault(const char *name, const msg_value *v) {
  int64_t ms = 0;
  if (v->type != MSG_TEXT || v->json || !is_duration(name))
    return NULL;
  return strlen(v->p) == v->n ? parse_duration(after_spaces(v->p), &ms) : NOT_A_DURATION;
}

const char *msg_coerce_hint(const char *name, const msg_value *v) {
  if (v->type != MSG_TEXT || v->json || !is_time(name))
    return "";
  return "; as text, write a time like '2030-01-31 08:00:00' or '2030-01-31T09:00+01:00'";
}

/* Reads the whole part of a number. A spreadsheet gives the time of day as a fraction. */
static bool read_whole_part(const msg_value *v, int64_t *out) {
  if (v->type == MSG_INT || v->type == MSG_REAL) {
    *out = v->type == MSG_INT ? v->i : v->r > 0 && v->r < 0x1p63 ? (int64_t)v->r : 0;
    return true;
  }
  if (v->type != MSG_TEXT || parse_time(after_spaces(v->p), out))
    return false;
  const char *p = after_spaces(v->p);
  skip(&p, "+");
  if (!read_digits(&p, strspn(p, DIGITS), INT64_MAX, out))
    return false;
  if (skip(&p, ".") || skip(&p, ","))
    p += strspn(p, DIGITS);
  return !*after_spaces(p);
}

/* As milliseconds, all of these numbers are times before March 1973. */
static const char *mistaken_unit(int64_t number) {
  char digits[MSG_DIGITS_SIZE];
  int64_t ms = 0;
  if (number >= 20000 && number <= 80000) /* the years 1954 to 2119 */
    return "a spreadsheet's date number: export the date as text, such as '2030-01-31 08:00:00'";
  if (number >= INT64_C(1000000000) && number < INT64_C(100000000000)) /* 2001 to 5138 */
    return "seconds: multiply it by 1000, or give a time such as datetime('now', '+1 hour')";
  if (snprintf(digits, sizeof digits, "%" PRId64, number) == 8 && parse_time(digits, &ms))
    return "a date written as YYYYMMDD: give the date as text, such as '2030-01-31'";
  return NULL;
}

int msg_coerce_check_unit(const char *name, const msg_value *given, msg_err *err) {
  int64_t number = 0;
  if (!(ends_with(name, "deliver_at") || ends_with(name, "next_at")) ||
      !read_whole_part(given, &number))
    return MSG_OK;
  const char *unit = mistaken_unit(number);
  if (!unit)
    return MSG_OK;
  return msg_err_set(err, MSG_INVALID, "%s is %" PRId64 ", which looks like %s", name, number,
                     unit);
}

void msg_coerce_bool(msg_value *v) {
  if (v->type == MSG_TEXT && v->n == 4 && msg_strcasecmp(v->p, "true") == 0)
    *v = msg_value_int(1);
  if (v->type == MSG_TEXT && v->n == 5 && msg_strcasecmp(v->p, "false") == 0)
    *v = msg_value_int(0);
  msg_coerce_int("", v);
}

int msg_coerce_flag(const char *option, const msg_value *v, bool *out, msg_err *err) {
  msg_value flag = *v;
  msg_coerce_bool(&flag);
  if (flag.type != MSG_INT || (flag.i != 0 && flag.i != 1))
    return msg_err_set(err, MSG_INVALID, "option '%s' takes true or false, not %s", option,
                       v->json ? "JSON" : msg_type_name(v->type));
  *out = flag.i == 1;
  return MSG_OK;
}

void msg_coerce_text(msg_value *v, char digits[MSG_DIGITS_SIZE]) {
  /* A larger real has lost digits, so two different keys could become the same text. */
  if (v->type == MSG_REAL && v->r > -0x1p53 && v->r < 0x1p53)
    msg_coerce_int("", v);
  if (v->type != MSG_INT)
    return;
  (void)snprintf(digits, MSG_DIGITS_SIZE, "%" PRId64, v->i);
  *v = msg_value_text(digits);
}

bool msg_coerce_is_unset(const msg_value *v) {
  return v->type == MSG_NULL || (v->type == MSG_TEXT && v->n == 0);
}
