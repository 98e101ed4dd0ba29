#include "base/calendar.h"

enum { DAY_S = 86400, ERA_DAYS = 146097 }; /* The calendar repeats after an era of 400 years. */

static int64_t floor_mod(int64_t a, int64_t b) {
  return (a % b + b) % b;
}

/* Years are counted from 1 March here, so that a leap day is the last day of its year. */
struct tm msg_calendar_utc(int64_t seconds) {
  int second = (int)floor_mod(seconds, DAY_S);
  int64_t days = (seconds - second) / DAY_S + 719468; /* The day 0 is 1 March of the year 0. */
  int of_era = (int)floor_mod(days, ERA_DAYS), era = (int)((days - of_era) / ERA_DAYS);
  int year = (of_era - of_era / 1460 + of_era / 36524 - of_era / (ERA_DAYS - 1)) / 365;
  int of_year = of_era - (365 * year + year / 4 - year / 100), month = (5 * of_year + 2) / 153;
  return (struct tm){.tm_year = era * 400 + year + (month >= 10) - 1900,
                     .tm_mon = (month + 2) % 12,
                     .tm_mday = of_year - (153 * month + 2) / 5 + 1,
                     .tm_wday = (of_era + 3) % 7,
                     .tm_hour = second / 3600,
                     .tm_min = second / 60 % 60,
                     .tm_sec = second % 60};
}
