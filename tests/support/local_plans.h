/* local_plans.h - how SQLite would run the statements of the local store, whatever an ANALYZE has
 * found in its tables. */
#ifndef MSG_TESTS_LOCAL_PLANS_H
#define MSG_TESTS_LOCAL_PLANS_H

/** Fails unless `sql` goes the same way without statistics, with those of tables with one row each,
 *  and with those of tables with a million rows that are all alike; and unless that way is by an
 *  index, without a sort or a temporary table, but for what local_plans.c names.
 *  It also fails if new bindings would make SQLite compile the statement again.
 *  `sql` is one statement as msg_schema_expand gives it for the schema "main". */
void local_plans_check(const char *sql);
/** Once, at the end of what used it. */
void local_plans_close(void);
/** Adds a table that the store creates on demand. Call this before the first check. */
void local_plans_add_table(const char *create);

#endif
