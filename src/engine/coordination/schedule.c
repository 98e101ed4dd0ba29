#include "engine/coordination/schedule.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/hash.h"
#include "base/mem.h"
#include "base/str.h"
#include "engine/coordination/zone_file.h"
#include "engine/outbox/record.h"
#include "model/options.h"

static const char HEX[] = "0123456789abcdef";
/* The stored first line has at most 24 bytes, so a later tick leaves no room for planned_ms. */
static const int64_t YEAR_2286_MS = 10000000000000;

static const char PAUSED[] = " p";

/* Releases up to 0.8.0 paused a schedule with such a tick. */
static bool is_beyond_100_years(int64_t tick_ms) {
  return tick_ms > msg_clock_now_ms() + MSG_DURATION_MAX_MS;
}

static int check_chosen_tick(bool paused, int64_t tick_ms, int64_t now_ms, msg_err *err) {
  if (is_beyond_100_years(tick_ms))
    return msg_err_set(err, MSG_INVALID,
                       "next_at is more than 100 years ahead: to pause the schedule, set paused "
                       "to 1 instead");
  /* The user may have read the present from this machine's clock or from the store's. */
  if (paused && tick_ms > now_ms + MSG_CLOCK_SKEW_MS &&
      tick_ms > msg_clock_now_ms() + MSG_CLOCK_SKEW_MS)
    return msg_err_set(err, MSG_INVALID,
                       "it is paused, so next_at cannot be in the future: set paused to 0 to "
                       "resume it, or next_at to datetime('now') to run it once");
  return MSG_OK;
}

/* A program that declares its schedules at each start neither postpones nor loses a tick, and no
 * change loses a run by hand that a paused schedule still owes. */
static bool keeps_tick(const msg_schedule *schedule, const msg_schedule *previous) {
  if (previous->paused)
    return previous->next_ms != MSG_NEVER;
  return !schedule->paused && strcmp(previous->expression, schedule->expression) == 0;
}

int msg_schedule_plan(msg_schedule *schedule, const char *name, const char *expression,
                      const msg_schedule *previous, int64_t first_ms, int64_t now_ms,
                      msg_err *err) {
  msg_zone *zone = NULL;
  const bool is_chosen = first_ms != MSG_NEVER && !(previous && first_ms == previous->next_ms);
  int rc = msg_cron_parse(expression, &schedule->cron, err);
  if (rc == MSG_OK && is_chosen)
    rc = check_chosen_tick(schedule->paused, first_ms, now_ms, err);
  if (rc != MSG_OK || (rc = msg_zone_file_load(&schedule->cron, &zone, err)) != MSG_OK)
    return rc;
  snprintf(schedule->expression, sizeof schedule->expression, "%s", expression);
  if (is_chosen) {
    /* The old receipt may already cover the chosen time. */
    schedule->series = msg_oid_new();
    schedule->next_ms = first_ms;
    schedule->planned_ms = 0;
  } else if (previous && keeps_tick(schedule, previous)) {
    schedule->series = previous->series;
    schedule->next_ms = previous->next_ms;
    schedule->planned_ms = previous->planned_ms;
  } else {
    /* Nodes that create the schedule at the same time must agree on its receipt. */
    char hex[MSG_OID_HEX + 1];
    snprintf(hex, sizeof hex, "%024llx", (unsigned long long)msg_hash_text(MSG_HASH_INIT, name));
    msg_oid_parse(hex, &schedule->series);
    bool stalled = previous && msg_cron_is_stalled(previous->planned_ms, previous->next_ms, now_ms);
    if (previous) /* The receipt of a stalled schedule covers the coming ticks. */
      schedule->series = stalled ? msg_oid_new() : previous->series;
    msg_schedule_advance(schedule, zone, now_ms, now_ms);
  }
  msg_free(zone);
  return MSG_OK;
}

void msg_schedule_advance(msg_schedule *schedule, const msg_zone *zone, int64_t origin_ms,
                          int64_t after_ms) {
  schedule->next_ms =
      schedule->paused ? MSG_NEVER : msg_cron_next(&schedule->cron, zone, origin_ms, after_ms);
  schedule->planned_ms = after_ms;
}

int msg_schedule_encode(const msg_schedule *schedule, char **body, msg_err *err) {
  if (schedule->job.value.n + strlen(schedule->options) > MSG_SCHEDULE_MAX_BYTES)
    return msg_err_set(
        err, MSG_TOOBIG,
        "its value and options exceed %d bytes: send a reference to the data instead",
        MSG_SCHEDULE_MAX_BYTES);
  const msg_record record = {.message = schedule->job};
  size_t size = msg_record_encode(&record, NULL);
  uint8_t *bytes = msg_alloc(size);
  if (!bytes)
    return msg_err_nomem(err);
  msg_record_encode(&record, bytes);
  msg_str text = MSG_STR_INIT;
  msg_str_appendf(&text, "%lld %lld%s\n%s\n%s\n", (long long)schedule->next_ms,
                  schedule->next_ms < YEAR_2286_MS ? (long long)schedule->planned_ms / 1000 : 0,
                  schedule->paused ? PAUSED : "", msg_oid_text(&schedule->series).s,
                  schedule->expression);
  for (size_t i = 0; i < size; i++)
    msg_str_appendn(&text, (char[]){HEX[bytes[i] / 16], HEX[bytes[i] % 16]}, 2);
  msg_str_appendf(&text, "\n%s", schedule->options);
  msg_free(bytes);
  *body = msg_str_take(&text);
  return *body ? MSG_OK : msg_err_nomem(err);
}

msg_schedule msg_schedule_peek(const char *body) {
  char *end = NULL;
  int64_t next_ms = strtoll(body, &end, 10), planned_s = *end == ' ' ? strtoll(end, &end, 10) : 0;
  bool valid = planned_s > 0 && planned_s <= next_ms / 1000;
  bool has_no_tick = is_beyond_100_years(next_ms) && !valid;
  return (msg_schedule){.next_ms = has_no_tick ? MSG_NEVER : next_ms,
                        .planned_ms = valid ? planned_s * 1000 : 0,
                        .paused = has_no_tick || strncmp(end, PAUSED, strlen(PAUSED)) == 0,
                        .options = ""};
}

static bool read_line(const char **at, char *line, size_t size) {
  size_t length = strcspn(*at, "\n");
  if (length >= size || !(*at)[length])
    return false;
  memcpy(line, *at, length);
  line[length] = '\0';
  *at += length + 1;
  return true;
}

static int unreadable(msg_err *err) {
  return msg_err_set(err, MSG_CORRUPT,
                     "it is damaged or needs a newer version of msg: replace it in msg_schedules");
}

int msg_schedule_decode(const char *body, msg_schedule *out, msg_err *err) {
  char next[MSG_OID_HEX + 1], series[MSG_OID_HEX + 1];
  *out = msg_schedule_peek(body);
  if (out->next_ms <= 0 || !read_line(&body, next, sizeof next) ||
      !read_line(&body, series, sizeof series) ||
      !read_line(&body, out->expression, sizeof out->expression) ||
      !msg_oid_parse(series, &out->series) ||
      msg_cron_parse(out->expression, &out->cron, NULL) != MSG_OK)
    return unreadable(err);
  size_t size = strspn(body, HEX) / 2;
  if (body[2 * size] != '\n')
    return unreadable(err);
  uint8_t *bytes = msg_alloc(size);
  if (!bytes)
    return msg_err_nomem(err);
  for (size_t i = 0; i < size; i++)
    bytes[i] =
        (uint8_t)((strchr(HEX, body[2 * i]) - HEX) * 16 + (strchr(HEX, body[2 * i + 1]) - HEX));
  msg_record record;
  int rc = msg_record_decode(bytes, size, &record, err);
  msg_free(bytes);
  if (rc != MSG_OK || record.kind != MSG_RECORD_SEND || record.how.reason) {
    msg_record_clear(&record);
    return rc == MSG_NOMEM ? rc : unreadable(err);
  }
  out->job = record.message;
  out->options = body + 2 * size + 1;
  return MSG_OK;
}
