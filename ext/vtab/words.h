/* words.h - refuses a comparison of a column such as `state` with a value that it never has.
 *
 * The check covers =, <>, IS and IS NOT with a literal or a bound parameter, and every value of an
 * IN. It leaves other values alone, because a join may compare the column with an application's own
 * words. SQLite does not show a table NOT IN, nor where the values of an IN come from. */
#ifndef MSG_EXT_VTAB_WORDS_H
#define MSG_EXT_VTAB_WORDS_H

#include "ext/connection/connection.h"

typedef struct msg_words {
  const char *column;
  const char *(*word)(int i); /* Returns the valid word i, or NULL after the last one. */
  /* A view may unite the column with one that has these words, so they pass too. It may be NULL. */
  const char *(*related)(int i);
} msg_words;

extern const msg_words msg_state_words, msg_outcome_words;

/* Each word that msg_words_end_plan adds to a plan begins with this text. */
#define MSG_WORDS_CHECK "check"

/** xBestIndex calls this in place of msg_table_set_plan, for the column with the number
 *  `column`. It checks the literals. Each other value that is not yet an argument of xFilter
 *  becomes the next one, and gets a word in `plan`. Returns an SQLite code. */
int msg_words_end_plan(const msg_words *words, sqlite3_vtab *table, sqlite3_index_info *info,
                       int column, sqlite3_str *plan);

/** Checks the arguments that msg_words_end_plan has added to `plan`, and moves *argv past them.
 *  Errors: MSG_INVALID, MSG_NOMEM, MSG_BACKEND. */
int msg_words_check_plan(const msg_words *words, const char *plan, sqlite3_value ***argv,
                         msg_err *err);

/** Checks an argument that the table has asked for itself, which may be a whole IN list. */
int msg_words_check(const msg_words *words, sqlite3_value *argument, bool is_list, msg_err *err);

#endif
