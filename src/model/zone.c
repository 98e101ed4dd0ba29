/* A TZif file lists transitions, and ends with a POSIX TZ string for the time after the last. */
#include "model/zone.h"

#include <string.h>

#include "base/calendar.h"
#include "base/clock.h"
#include "base/err.h"
#include "base/mem.h"

enum { HOUR_S = 3600, DAY_S = 24 * HOUR_S, HEADER_SIZE = 44, TYPE_SIZE = 6, FOOTER_MAX = 255 };
/* These are the counts of a header, in their order. */
enum { UT_FLAGS, STANDARD_FLAGS, LEAPS, TIMES, TYPES, NAME_BYTES, COUNTS };

/* A change of the offset that recurs each year. */
typedef struct rule {
  char form; /* 'M' is a weekday of a month, 'J' a day that ignores 29 February, and 0 any day. */
  int month, week, day;
  int time_s;   /* The local time before the change. It may lie up to a week outside of the day. */
  int offset_s; /* The offset after the change. */
} rule;

struct msg_zone {
  bool has_rules;
  rule rules[2]; /* Daylight saving time starts with the first and ends with the second. */
  size_t count;
  struct transition {
    int64_t at_ms, offset_ms;
  } transitions[]; /* They ascend, and the first is at INT64_MIN. */
};

/* --- offsets ------------------------------------------------------------------------------- */

static int64_t rule_day(const rule *r, int64_t year) {
  if (r->form == 'J')
    return r->day < 60 ? msg_calendar_month_start(year, 1) + r->day - 1
                       : msg_calendar_month_start(year, 3) + r->day - 60;
  if (r->form != 'M')
    return msg_calendar_month_start(year, 1) + r->day;
  int64_t first = msg_calendar_month_start(year, r->month), weekday = msg_calendar_weekday(first);
  int64_t day = first + (r->day - weekday + 7) % 7 + 7 * (r->week - 1);
  /* Week 5 is the last one. */
  return day < msg_calendar_month_start(year, r->month + 1) ? day : day - 7;
}

/* A change can fall into a neighbouring year. Of two simultaneous changes the later year's counts,
 * which is how a file states daylight saving time all year. */
static int64_t offset_by_rules(const rule rules[2], int64_t at_ms, int64_t *until_ms) {
  const int64_t mean_year_ms = INT64_C(31556952000);
  int64_t about = 1970 + at_ms / mean_year_ms, latest_ms = INT64_MIN, offset_s = 0;
  for (int64_t year = about - 3; year <= about + 2; year++) {
    for (int i = 0; i < 2; i++) {
      int64_t local_s = rule_day(&rules[i], year) * DAY_S + rules[i].time_s;
      int64_t change_ms = (local_s - rules[1 - i].offset_s) * 1000;
      if (change_ms > at_ms && change_ms < *until_ms)
        *until_ms = change_ms;
      if (change_ms <= at_ms && change_ms >= latest_ms) {
        latest_ms = change_ms;
        offset_s = rules[i].offset_s;
      }
    }
  }
  return offset_s * 1000;
}

int64_t msg_zone_offset_ms(const msg_zone *zone, int64_t at_ms, int64_t *until_ms) {
  *until_ms = MSG_NEVER;
  if (!zone)
    return 0;
  const struct transition *last = &zone->transitions[zone->count - 1];
  if (zone->has_rules && last->at_ms <= at_ms)
    return offset_by_rules(zone->rules, at_ms, until_ms);
  for (; last->at_ms > at_ms; last--)
    *until_ms = last->at_ms;
  return last->offset_ms;
}

/* --- the footer ---------------------------------------------------------------------------- */

static bool skip(const char **at, char expected) {
  bool found = **at == expected;
  *at += found;
  return found;
}

static bool read_number(const char **at, int min, int max, int *out) {
  const char *start = *at;
  for (*out = 0; **at >= '0' && **at <= '9' && *out <= max; ++*at)
    *out = *out * 10 + (**at - '0');
  return *at > start && *out >= min && *out <= max;
}

/* Reads [+|-]hh[:mm[:ss]]. */
static bool read_time(const char **at, int max_hours, int *out_s) {
  int sign = !skip(at, '+') && skip(at, '-') ? -1 : 1, hours = 0, minutes = 0, seconds = 0;
  bool valid = read_number(at, 0, max_hours, &hours) &&
               (!skip(at, ':') || read_number(at, 0, 59, &minutes)) &&
               (!skip(at, ':') || read_number(at, 0, 59, &seconds));
  *out_s = sign * (hours * HOUR_S + minutes * 60 + seconds);
  return valid;
}

/* Skips an abbreviation such as CET or <+0530>. */
static bool skip_name(const char **at) {
  bool quoted = skip(at, '<');
  size_t length = strcspn(*at, quoted ? ">" : "+-,0123456789");
  *at += length;
  return length > 0 && (!quoted || skip(at, '>'));
}

static bool read_rule(const char **at, rule *r) {
  if (!skip(at, ','))
    return false;
  r->form = (char)(skip(at, 'M') ? 'M' : skip(at, 'J') ? 'J' : 0);
  r->time_s = 2 * HOUR_S;
  bool valid = r->form == 'M' ? read_number(at, 1, 12, &r->month) && skip(at, '.') &&
                                    read_number(at, 1, 5, &r->week) && skip(at, '.') &&
                                    read_number(at, 0, 6, &r->day)
                              : read_number(at, r->form == 'J', 365, &r->day);
  return valid && (!skip(at, '/') || read_time(at, 167, &r->time_s));
}

/* Reads a string such as CET-1CEST,M3.5.0,M10.5.0/3, whose offsets count westwards. */
static bool read_tz_string(const char *at, msg_zone *zone) {
  int standard_s = 0;
  if (!skip_name(&at) || !read_time(&at, 24, &standard_s))
    return false;
  zone->transitions[zone->count - 1].offset_ms = -standard_s * 1000;
  if (!*at)
    return true;
  int daylight_s = standard_s - HOUR_S;
  if (!skip_name(&at) || (*at != ',' && !read_time(&at, 24, &daylight_s)))
    return false;
  zone->has_rules = true;
  zone->rules[0].offset_s = -daylight_s;
  zone->rules[1].offset_s = -standard_s;
  return read_rule(&at, &zone->rules[0]) && read_rule(&at, &zone->rules[1]) && !*at;
}

/* An empty footer leaves the offset of the last transition in force. */
static bool read_footer(const uint8_t *at, size_t size, msg_zone *zone) {
  char text[FOOTER_MAX + 1] = "";
  const uint8_t *end = size >= 2 && *at == '\n' ? memchr(at + 1, '\n', size - 1) : NULL;
  if (!end || end - at - 1 > FOOTER_MAX)
    return false;
  memcpy(text, at + 1, (size_t)(end - at - 1));
  return end == at + 1 || read_tz_string(text, zone);
}

/* --- the binary data ----------------------------------------------------------------------- */

/* A header with its data. */
typedef struct block {
  size_t width; /* The number of bytes in a time. */
  size_t counts[COUNTS];
  const uint8_t *times, *type_numbers, *types, *leaps, *end;
} block;

/* Reads a big-endian number in two's complement. */
static int64_t read_signed(const uint8_t *at, size_t width) {
  int64_t value = *at < 128 ? *at : *at - 256;
  for (size_t i = 1; i < width; i++)
    value = value * 256 + at[i];
  return value;
}

static bool read_block(const uint8_t *at, const uint8_t *end, size_t width, block *b) {
  const size_t sizes[COUNTS] = {1, 1, width + 4, width + 1, TYPE_SIZE, 1};
  if (end - at < HEADER_SIZE || memcmp(at, "TZif", 4) != 0)
    return false;
  b->width = width;
  b->times = b->end = at + HEADER_SIZE;
  for (int i = 0; i < COUNTS; i++) {
    b->counts[i] = (size_t)read_signed(b->times - 4 * (COUNTS - i), 4);
    if (b->counts[i] > (size_t)(end - b->end) / sizes[i])
      return false;
    b->end += b->counts[i] * sizes[i];
  }
  b->type_numbers = b->times + b->counts[TIMES] * width;
  b->types = b->type_numbers + b->counts[TIMES];
  b->leaps = b->types + b->counts[TYPES] * TYPE_SIZE + b->counts[NAME_BYTES];
  return true;
}

static bool add_transition(msg_zone *zone, const block *b, int64_t at_ms, size_t type) {
  if (type >= b->counts[TYPES])
    return false;
  int64_t offset_ms = read_signed(b->types + type * TYPE_SIZE, 4) * 1000;
  zone->transitions[zone->count++] = (struct transition){at_ms, offset_ms};
  return offset_ms >= -MSG_ZONE_OFFSET_MAX_MS && offset_ms <= MSG_ZONE_OFFSET_MAX_MS;
}

static bool read_transitions(const block *b, msg_zone *zone) {
  const int64_t limit_s = INT64_MAX / 2000; /* Some files begin with the time -2^59. */
  const uint8_t *leap = b->leaps, *leaps_end = leap + b->counts[LEAPS] * (b->width + 4);
  int64_t leap_seconds = 0;
  if (!add_transition(zone, b, INT64_MIN, 0))
    return false;
  for (size_t i = 0; i < b->counts[TIMES]; i++) {
    int64_t at_s = read_signed(b->times + i * b->width, b->width);
    /* A file that lists leap seconds counts them in its times, and our clocks do not. */
    for (; leap < leaps_end && read_signed(leap, b->width) <= at_s; leap += b->width + 4)
      leap_seconds = read_signed(leap + b->width, 4);
    at_s = at_s < -limit_s ? -limit_s : at_s > limit_s ? limit_s : at_s;
    int64_t at_ms = (at_s - leap_seconds) * 1000;
    if (at_ms < zone->transitions[i].at_ms || !add_transition(zone, b, at_ms, b->type_numbers[i]))
      return false;
  }
  return true;
}

int msg_zone_parse(const uint8_t *bytes, size_t size, msg_zone **out) {
  const uint8_t *end = bytes + size;
  block b;
  if (!read_block(bytes, end, 4, &b))
    return MSG_INVALID;
  /* From version 2 on, a second block with 64-bit times and a footer replace the first block. */
  bool version_1 = bytes[4] == 0;
  if (!version_1 && !read_block(b.end, end, 8, &b))
    return MSG_INVALID;
  msg_zone *zone = msg_zalloc(sizeof *zone + (b.counts[TIMES] + 1) * sizeof zone->transitions[0]);
  if (!zone)
    return MSG_NOMEM;
  if (!read_transitions(&b, zone) ||
      (!version_1 && !read_footer(b.end, (size_t)(end - b.end), zone))) {
    msg_free(zone);
    return MSG_INVALID;
  }
  *out = zone;
  return MSG_OK;
}
