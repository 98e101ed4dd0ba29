/* scan_cache.h - the latest scan of a cursor. SQLite repeats a scan for each outer row of a join or
 * a correlated subquery, so the cache keeps the rows of the first repetition for the later ones. */
#ifndef MSG_EXT_SCAN_CACHE_H
#define MSG_EXT_SCAN_CACHE_H

#include "ext/connection/connection.h"
#include "model/filter.h"

/* A zeroed cache is empty. A cache may be moved by assignment. */
typedef struct msg_scan_cache {
  msg_opened *opened; /* Its `readers` count the cache. This is NULL if the cache is empty. */
  msg_filter filter;  /* The cache also owns the texts of the filter's search. */
  int64_t changes;    /* This was the connection's counter of that name when `find` began. */
  int64_t began_ms;   /* This time is monotonic. */
  msg_find *find;     /* It gives the rows that follow `rows`, and is NULL after the last one. */
  bool keeps_rows, is_too_large;
  msg_list rows;
  size_t bytes, next;
  msg_message unkept; /* This is the current row if it is not in `rows`. */
} msg_scan_cache;

/** Starts again at the first kept row if that answers the filter. Otherwise it returns false, and
 *  the caller uses msg_scan_cache_find. */
bool msg_scan_cache_rewind(msg_scan_cache *s, const msg_connection *c, const msg_opened *o,
                           const msg_filter *f);
/** Starts a scan of the store. It may take over *f, which the caller clears in any case. */
int msg_scan_cache_find(msg_scan_cache *s, const msg_connection *c, msg_opened *o,
                        const msg_call *call, msg_filter *f, msg_err *err);
/** Lends the next row until the next call on the cache. Errors: MSG_NOTFOUND after the last row. */
int msg_scan_cache_next(msg_scan_cache *s, msg_message *out, msg_err *err);
/** Ends the current scan. If its rows are kept, a repetition can still read the remaining ones. */
void msg_scan_cache_stop(msg_scan_cache *s);
void msg_scan_cache_clear(msg_scan_cache *s);

#endif
