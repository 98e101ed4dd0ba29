#include "base/calendar.h"

enum { DAY_S = 86400, ERA_DAYS = 146097 }; /* The calendar repeats after an era of 400 years. */

/* The conversions count years from 1 March, so that a leap day is the last day of its year. This is
 * the number of days from 1 March of the year 0 to the epoch. */
enum { EPOCH_DAY = 719468 };

int64_t msg_floor_div(int64_t a, int64_t b) {
  return a / b - (a % b < 0);
}

static int64_t floor_mod(int64_t a, int64_t b) {
  return (a % b + b) % b;
}

int msg_calendar_weekday(int64_t day) {
  return (int)floor_mod(day + 4, 7); /* The epoch was a Thursday. */
}

int64_t msg_calendar_month_start(int64_t year, int month) {
  int64_t y = year - (month <= 2), since_march = (month + 9) % 12;
  return y * 365 + y / 4 - y / 100 + y / 400 + (153 * since_march + 2) / 5 - EPOCH_DAY;
}

struct tm msg_calendar_utc(int64_t seconds) {
  int second = (int)floor_mod(seconds, DAY_S);
  int64_t day = msg_floor_div(seconds, DAY_S);
  int era = (int)msg_floor_div(day + EPOCH_DAY, ERA_DAYS);
  int of_era = (int)floor_mod(day + EPOCH_DAY, ERA_DAYS);
  int year = (of_era - of_era / 1460 + of_era / 36524 - of_era / (ERA_DAYS - 1)) / 365;
  int of_year = of_era - (365 * year + year / 4 - year / 100), month = (5 * of_year + 2) / 153;
  return (struct tm){.tm_year = era * 400 + year + (month >= 10) - 1900,
                     .tm_mon = (month + 2) % 12,
                     .tm_mday = of_year - (153 * month + 2) / 5 + 1,
                     .tm_wday = msg_calendar_weekday(day),
                     .tm_hour = second / 3600,
                     .tm_min = second / 60 % 60,
                     .tm_sec = second % 60};
}
