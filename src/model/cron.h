/* cron.h - schedule expressions: five-field cron, its @ aliases, and '@every DURATION'. Each may
 * follow 'CRON_TZ=ZONE'. */
#ifndef MSG_MODEL_CRON_H
#define MSG_MODEL_CRON_H

#include <stdint.h>

#include "base/err.h"
#include "model/zone.h"

enum { MSG_CRON_FIELDS = 5, MSG_CRON_TEXT_MAX = 512, MSG_CRON_EVERY_MIN_MS = 100 };
enum { MSG_CRON_ZONE_MAX = 127 };

typedef struct msg_cron {
  char zone[MSG_CRON_ZONE_MAX + 1]; /* A path that stays within the zone folder, or "" for UTC. */
  int64_t every_ms; /* The interval of @every, which uses no later member; otherwise 0. */
  uint64_t allowed[MSG_CRON_FIELDS]; /* Each field has one bit for each value. */
  bool either_day;    /* It is enough that the day of the month or the weekday matches. */
  bool wildcard_hour; /* A local time that occurs twice has two ticks. */
} msg_cron;

/** Errors: MSG_INVALID, also for a date that does not exist. The zone is not looked up. */
int msg_cron_parse(const char *text, msg_cron *out, msg_err *err);

/** Return the first tick after `after_ms`, or MSG_NEVER if there is none before the year 10000.
 *  `zone` is the one that `cron` names. Intervals count from `origin_ms`, where
 *  0 <= origin_ms <= after_ms. */
int64_t msg_cron_next(const msg_cron *cron, const msg_zone *zone, int64_t origin_ms,
                      int64_t after_ms);

/** Return whether the clock went back, after `next_ms` was computed at `planned_ms`, by more
 *  than the wait for that tick. A smaller step is waited out, so that it repeats no tick. */
bool msg_cron_is_stalled(int64_t planned_ms, int64_t next_ms, int64_t now_ms);

#endif
