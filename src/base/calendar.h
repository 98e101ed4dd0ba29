/* calendar.h - dates in UTC. */
#ifndef MSG_BASE_CALENDAR_H
#define MSG_BASE_CALENDAR_H

#include <stdint.h>
#include <time.h>

/** Return the date, weekday and time of day of `seconds` since the epoch. Unlike gmtime, this
 *  covers the same years on every system and ignores the leap seconds of the host's time zone. */
struct tm msg_calendar_utc(int64_t seconds);

/** Return the days from the epoch to the first day of a month in the year 1 or later. Months count
 *  from 1, and month 13 is January of the next year. */
int64_t msg_calendar_month_start(int64_t year, int month);

/** Return the weekday of a day since the epoch. Sunday is 0. */
int msg_calendar_weekday(int64_t day);

/** Divide by b (> 0) and round down, so that a time before the epoch falls into the right unit. */
int64_t msg_floor_div(int64_t a, int64_t b);

#endif
