/* plan.h - which part of a WHERE, ORDER BY and LIMIT the store answers.
 *
 * xBestIndex writes the plan as words, one for each value that xFilter gets, in order, then words
 * without a value: "topic=", "state[]" (a whole IN list), "timestamp>=", "limit", "order",
 * "newest", "fields(id,topic)". A word like "value#" is only for a join (scan.h). EXPLAIN QUERY
 * PLAN shows it. The filter may give more rows than asked for, never fewer: SQLite checks every row
 * again. Comparisons whose meaning hangs on a collation or on an affinity that is not known here
 * stay with SQLite. */
#ifndef MSG_EXT_PLAN_H
#define MSG_EXT_PLAN_H

#include "ext/vtab/insert.h"
#include "model/filter.h"

/* ---- for plan.c, plan_filter.c ---- */
/* This bit of a plan's number says that it has bounds on text, and that all are literals. */
enum { MSG_PLAN_LITERAL_BOUNDS = 1 };
extern const char *const msg_plan_operators[MSG_TERM_NOT_NULL + 1];
/* The second index is 1 for a descending order. The word is NULL if the stores lack that order. */
extern const char *const msg_plan_orders[MSG_ORDER_DELIVERY + 1][2];
bool msg_plan_is_text(int column);

/* ---- for the tables ---- */

/** This is msg_scan_ops.name. */
const char *msg_plan_key_name(int column);

/** xBestIndex. `columns` has an enum msg_field or MSG_COLUMN_* for each of `count` columns. */
int msg_plan_best(sqlite3_vtab *table, sqlite3_index_info *info, const unsigned char *columns,
                  int count);

/* What a plan says besides its filter. A zeroed one is empty. */
typedef struct msg_plan_facts {
  const char *node;   /* This is borrowed from argv, and is NULL if the plan names no node. */
  msg_term rowids;    /* Unless this is empty, no other row is wanted. The caller clears it. */
  bool has_rowid;     /* The plan has a term on the rowid. */
  bool has_one_id;    /* It has the term `id =`. */
  unsigned content;   /* It has terms on these fields of the content. */
  bool has_claim;     /* It has a term on the claim. */
  bool is_restricted; /* It has one of the terms that msg_safe_updates demands. */
} msg_plan_facts;

/** xFilter: narrow *f, which is initialised, by the plan's values. A null pointer among them stands
 *  for any value.
 *  Errors: MSG_NOMEM, MSG_BACKEND, and MSG_INVALID for a node that is not text or a comparison
 *  that time_bounds.h or words.h refuses. */
int msg_plan_filter(msg_connection *c, int number, const char *plan, sqlite3_value **argv,
                    msg_filter *f, msg_plan_facts *facts, msg_err *err);

#endif
