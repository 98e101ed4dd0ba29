/* time_bounds.h - refuses <, <=, > and >= between a time column and a value that is not
 * milliseconds.
 *
 * Seconds are less than every time, and SQLite sorts every number before any text or blob, so
 * such a comparison matches all rows or none. Converting the text would be no remedy, because
 * SQLite also tests terms that we never see. */
#ifndef MSG_EXT_VTAB_TIME_BOUNDS_H
#define MSG_EXT_VTAB_TIME_BOUNDS_H

#include <stdint.h>

#include "base/err.h"
#include "ext/host/sqlite.h"

/** Call this at the end of xBestIndex. Bit i of `times` is set if column i is a time. Each bound on
 *  such a column that is not yet an argument of xFilter becomes one, after all the others.
 *  Returns their number. */
int msg_time_bounds_plan(sqlite3_index_info *info, uint64_t times);

/** Tells whether this SQLITE_INDEX_CONSTRAINT_* is <, <=, > or >=. */
bool msg_is_bound(int op);

/** Checks values that xFilter has received as bounds on times. A number in text becomes a number.
 *  Errors: MSG_INVALID, MSG_NOMEM. */
int msg_time_bounds_check(sqlite3_value **bounds, int count, msg_err *err);

#endif
