/* calendar.h - dates in UTC. */
#ifndef MSG_BASE_CALENDAR_H
#define MSG_BASE_CALENDAR_H

#include <stdint.h>
#include <time.h>

/** Return the date, weekday and time of day of `seconds` since the epoch. Unlike gmtime, this
 *  covers the same years on every system and ignores the leap seconds of the host's time zone. */
struct tm msg_calendar_utc(int64_t seconds);

#endif
