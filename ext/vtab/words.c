#include "ext/vtab/words.h"

#include <string.h>

#include "base/str.h"
#include "ext/host/values.h"
#include "ext/vtab/tables.h"
#include "model/message.h"
#include "model/run.h"

static const char *state_word(int i) {
  return i < MSG_STATE_COUNT ? msg_state_name((enum msg_state)i) : NULL;
}

static const char *outcome_word(int i) {
  return msg_outcome_name((enum msg_outcome)(MSG_OUTCOME_DONE + i));
}

const msg_words msg_state_words = {"state", state_word, outcome_word};
const msg_words msg_outcome_words = {"outcome", outcome_word, state_word};

/* --- values -------------------------------------------------------------------------------- */

static int refuse(const msg_words *words, const msg_value *v, msg_err *err) {
  msg_str valid = MSG_STR_INIT;
  for (int i = 0; words->word(i); i++)
    msg_str_appendf(&valid, "%s'%s'",
                    i == 0               ? ""
                    : words->word(i + 1) ? ", "
                                         : " or ",
                    words->word(i));
  const bool is_text = v->type == MSG_TEXT;
  const char *quote = is_text ? "'" : "";
  const int rc =
      valid.nomem ? msg_err_nomem(err)
                  : msg_err_set(err, MSG_INVALID,
                                "column %s is compared with %s%s%s, but it is always %s: use one "
                                "of these words, or write +%s to compare it with other values",
                                words->column, quote,
                                is_text               ? msg_show(v->p).s
                                : v->type == MSG_BLOB ? "a blob"
                                                      : "a number",
                                quote, valid.s, words->column);
  msg_str_clear(&valid);
  return rc;
}

static bool is_among(const char *(*word)(int i), const msg_value *v, bool ignores_case) {
  for (int i = 0; word && v->type == MSG_TEXT && word(i); i++)
    if (v->n == strlen(word(i)) && (ignores_case ? sqlite3_stricmp : strcmp)(v->p, word(i)) == 0)
      return true;
  return false;
}

static int check_value(const msg_words *words, sqlite3_value *value, bool ignores_case,
                       msg_err *err) {
  msg_value v;
  const int rc = msg_value_read(value, &v, err);
  if (rc != MSG_OK || v.type == MSG_NULL || is_among(words->word, &v, ignores_case) ||
      is_among(words->related, &v, ignores_case))
    return rc;
  return refuse(words, &v, err);
}

static int check_argument(const msg_words *words, sqlite3_value *argument, bool is_list,
                          bool ignores_case, msg_err *err) {
  if (!argument || !is_list)
    return argument && sqlite3_value_frombind(argument)
               ? check_value(words, argument, ignores_case, err)
               : MSG_OK;
  sqlite3_value *v = NULL;
  int step = sqlite3_vtab_in_first(argument, &v);
  for (; step == SQLITE_OK && v; step = sqlite3_vtab_in_next(argument, &v)) {
    const int rc = check_value(words, v, ignores_case, err);
    if (rc != MSG_OK)
      return rc;
  }
  return msg_table_list_end(step, err);
}

int msg_words_check(const msg_words *words, sqlite3_value *argument, bool is_list, msg_err *err) {
  return check_argument(words, argument, is_list, false, err);
}

/* --- plans --------------------------------------------------------------------------------- */

/* A word of a plan is MSG_WORDS_CHECK, followed by those of these two that apply. */
static const char NOCASE[] = "_nocase", LIST[] = "[]";

static bool is_equality(int op) {
  return op == SQLITE_INDEX_CONSTRAINT_EQ || op == SQLITE_INDEX_CONSTRAINT_NE ||
         op == SQLITE_INDEX_CONSTRAINT_IS || op == SQLITE_INDEX_CONSTRAINT_ISNOT;
}

static int plan_checks(const msg_words *words, sqlite3_vtab *table, sqlite3_index_info *info,
                       int column, sqlite3_str *plan) {
  int argc = 0;
  for (int i = 0; i < info->nConstraint; i++)
    argc += info->aConstraintUsage[i].argvIndex > 0;
  for (int i = 0; i < info->nConstraint; i++) {
    const struct sqlite3_index_constraint *term = &info->aConstraint[i];
    if (term->iColumn != column || !is_equality(term->op))
      continue;
    const char *collation = sqlite3_vtab_collation(info, i);
    const bool ignores_case = sqlite3_stricmp(collation, "NOCASE") == 0;
    if (!ignores_case && sqlite3_stricmp(collation, "BINARY") != 0)
      continue;
    sqlite3_value *literal = NULL;
    msg_err err = MSG_ERR_INIT;
    if (sqlite3_vtab_rhs_value(info, i, &literal) == SQLITE_OK && literal) {
      if (check_value(words, literal, ignores_case, &err) != MSG_OK)
        return msg_vtab_error(table, &err);
    } else if (term->usable && !info->aConstraintUsage[i].argvIndex) {
      info->aConstraintUsage[i].argvIndex = ++argc;
      sqlite3_str_appendf(plan, "%s" MSG_WORDS_CHECK "%s%s", sqlite3_str_length(plan) ? " " : "",
                          ignores_case ? NOCASE : "", sqlite3_vtab_in(info, i, 1) ? LIST : "");
    }
  }
  return SQLITE_OK;
}

int msg_words_end_plan(const msg_words *words, sqlite3_vtab *table, sqlite3_index_info *info,
                       int column, sqlite3_str *plan) {
  const int rc = plan_checks(words, table, info, column, plan);
  if (rc == SQLITE_OK)
    return msg_table_set_plan(info, plan);
  sqlite3_free(sqlite3_str_finish(plan));
  return rc;
}

static bool skip(const char **text, const char *prefix) {
  const bool has_prefix = strncmp(*text, prefix, strlen(prefix)) == 0;
  *text += has_prefix ? strlen(prefix) : 0;
  return has_prefix;
}

int msg_words_check_plan(const msg_words *words, const char *plan, sqlite3_value ***argv,
                         msg_err *err) {
  int rc = MSG_OK;
  while (rc == MSG_OK && plan && (plan = strstr(plan, MSG_WORDS_CHECK))) {
    plan += strlen(MSG_WORDS_CHECK);
    const bool ignores_case = skip(&plan, NOCASE);
    rc = check_argument(words, *(*argv)++, skip(&plan, LIST), ignores_case, err);
  }
  return rc;
}
