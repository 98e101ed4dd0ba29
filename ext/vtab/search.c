#include "ext/vtab/search.h"

#include <string.h>

#include "ext/functions/functions.h"
#include "ext/host/values.h"

static const char *const WORDS[] = {[MSG_SEARCH_CONTAINS] = MSG_SEARCH_WORD "contains",
                                    [MSG_SEARCH_LIKE] = MSG_SEARCH_WORD "like",
                                    [MSG_SEARCH_GLOB] = MSG_SEARCH_WORD "glob"};

static void contains(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  msg_invocation in = {.ctx = ctx, .c = sqlite3_user_data(ctx), .argc = argc, .argv = argv};
  msg_err err;
  msg_err_init(&err);
  if (msg_run_contains(&in, &err) != MSG_OK)
    msg_result_error(ctx, &err);
}

int msg_search_find_function(sqlite3_vtab *table, int argc, const char *name,
                             void (**function)(sqlite3_context *, int, sqlite3_value **),
                             void **arg) {
  if (argc != 2 || sqlite3_stricmp(name, "msg_contains") != 0)
    return 0;
  *function = contains;
  *arg = ((msg_table *)table)->c;
  return MSG_CONSTRAINT_CONTAINS;
}

/* Returns a bit for each kind of search whose meaning is known. A host may have replaced like() or
 * glob(), for example by one that ignores accents. */
static unsigned find_known_kinds(msg_connection *c) {
  sqlite3_stmt *list = NULL;
  unsigned kinds = ~0U;
  int step = sqlite3_prepare_v2(msg_connection_db(c), "PRAGMA function_list", -1, &list, NULL);
  while (list && (step = sqlite3_step(list)) == SQLITE_ROW) {
    const char *name = (const char *)sqlite3_column_text(list, 0);
    const bool is_like = sqlite3_stricmp(name, "like") == 0;
    if (!sqlite3_column_int(list, 1) && (is_like || sqlite3_stricmp(name, "glob") == 0))
      kinds &= ~(1U << (is_like ? MSG_SEARCH_LIKE : MSG_SEARCH_GLOB));
  }
  sqlite3_finalize(list);
  return step == SQLITE_DONE ? kinds : 1U << MSG_SEARCH_CONTAINS;
}

const char *msg_search_word(msg_connection *c, int op, unsigned *kinds) {
  if (op != SQLITE_INDEX_CONSTRAINT_LIKE && op != SQLITE_INDEX_CONSTRAINT_GLOB)
    return op == MSG_CONSTRAINT_CONTAINS ? WORDS[MSG_SEARCH_CONTAINS] : NULL;
  const int kind = op == SQLITE_INDEX_CONSTRAINT_LIKE ? MSG_SEARCH_LIKE : MSG_SEARCH_GLOB;
  *kinds = *kinds ? *kinds : find_known_kinds(c);
  return *kinds >> kind & 1 ? WORDS[kind] : NULL;
}

int msg_search_add(msg_connection *c, msg_search *search, const char *word, sqlite3_value *value,
                   msg_err *err) {
  struct msg_search_term term = {MSG_SEARCH_GLOB, NULL};
  while (term.kind > MSG_SEARCH_CONTAINS &&
         strncmp(word, WORDS[term.kind], strlen(WORDS[term.kind])) != 0)
    term.kind--;
  msg_value text = {0};
  const int rc = term.kind == MSG_SEARCH_CONTAINS
                     ? msg_contains_read_object(c, value, &text, &term.text, err)
                     : msg_value_read(value, &text, err);
  if (term.kind != MSG_SEARCH_CONTAINS)
    term.text = text.p;
  if (rc == MSG_OK && text.type == MSG_TEXT && !text.owned && search->n < MSG_SEARCH_TERMS_MAX)
    search->at[search->n++] = term;
  msg_value_clear(&text);
  return rc;
}
