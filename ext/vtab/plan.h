/* plan.h - which part of a WHERE, ORDER BY and LIMIT the store answers.
 *
 * xBestIndex writes the plan as words, one for each value that xFilter gets, in order, then words
 * without a value: "topic=", "state[]" (a whole IN list), "timestamp>=", "limit", "order",
 * "newest", "fields(id,topic)". EXPLAIN QUERY PLAN shows it. The filter may give more rows than
 * asked for, never fewer: SQLite checks every row again. Comparisons whose meaning hangs on a
 * collation or on an affinity that is not known here stay with SQLite. */
#ifndef MSG_EXT_PLAN_H
#define MSG_EXT_PLAN_H

#include "ext/vtab/insert.h"
#include "model/filter.h"

/* A table describes each of its columns by an enum msg_field or an MSG_COLUMN_*. It adds this flag
 * if the column is computed from that field. A computed time must sort like the time itself. */
enum { MSG_PLAN_DERIVED = 0x80 };

/* ---- for plan.c, plan_filter.c ---- */
/* This bit of a plan's number says that it has bounds on text, and that all are literals. */
enum { MSG_PLAN_LITERAL_BOUNDS = 1 };
extern const char *const msg_plan_operators[MSG_TERM_NOT_NULL + 1];
/* The second index is 1 for a descending order. The word is NULL if the stores lack that order. */
extern const char *const msg_plan_orders[MSG_ORDER_DELIVERY + 1][2];
/** Returns the name of a column in a plan, or "" if no plan names it. */
const char *msg_plan_name(int column);
bool msg_plan_is_text(int column);

/* ---- for the tables ---- */

/** xBestIndex. `columns` describes the table's `count` columns. */
int msg_plan_best(sqlite3_index_info *info, const unsigned char *columns, int count);

/** xFilter: narrow *f, which is initialised, by the plan's values. *node: borrowed from argv, NULL
 *  if not named.
 *  Errors: MSG_NOMEM, MSG_INVALID a node that is not text, MSG_BACKEND. */
int msg_plan_filter(msg_connection *c, int number, const char *plan, sqlite3_value **argv,
                    msg_filter *f, const char **node, msg_err *err);

#endif
