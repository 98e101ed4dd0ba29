/* sql_text.h - reads the text of the host's SQL, as far as SQLite has no call for that. */
#ifndef MSG_EXT_SQL_TEXT_H
#define MSG_EXT_SQL_TEXT_H

/** Skips white space, comments, byte order marks and empty statements. */
const char *msg_sql_skip_space(const char *sql);
/** Counts how often a function is called in the text, outside of strings and comments. */
int msg_sql_count_calls(const char *sql, const char *function);
/** Tells whether this is a SELECT of expressions alone, which reads no table and has no clause that
 *  could name a result. */
bool msg_sql_selects_only_values(const char *sql);

#endif
