/* search.h - msg_contains, LIKE and GLOB on a table's column `value`. They go to the store as a
 * msg_search, and SQLite tests each row that it returns. */
#ifndef MSG_EXT_SEARCH_H
#define MSG_EXT_SEARCH_H

#include "ext/vtab/tables.h"
#include "model/search.h"

#define MSG_SEARCH_WORD "value~" /* In a plan, the word for each such term begins like this. */
enum { MSG_CONSTRAINT_CONTAINS = SQLITE_INDEX_CONSTRAINT_FUNCTION };

/** This xFindFunction makes msg_contains a constraint. */
int msg_search_find_function(sqlite3_vtab *table, int argc, const char *name,
                             void (**function)(sqlite3_context *, int, sqlite3_value **),
                             void **arg);

/** Returns the plan's word for an operator, or NULL if the store cannot search by it. *kinds is 0
 *  at the start of a plan, and keeps what the connection has told for the plan's other terms. */
const char *msg_search_word(msg_connection *c, int op, unsigned *kinds);
/** Adds the term that a plan's word and its value stand for. The search borrows from the value.
 *  Errors: MSG_INVALID for a bad argument of msg_contains; MSG_NOMEM. */
int msg_search_add(msg_connection *c, msg_search *search, const char *word, sqlite3_value *value,
                   msg_err *err);

#endif
