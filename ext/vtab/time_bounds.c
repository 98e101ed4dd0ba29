#include "ext/vtab/time_bounds.h"

#include "base/str.h"

enum { ADDED_MAX = 255 }; /* Their count has to fit into the number of a plan. */

bool msg_is_bound(int op) {
  return op == SQLITE_INDEX_CONSTRAINT_LT || op == SQLITE_INDEX_CONSTRAINT_LE ||
         op == SQLITE_INDEX_CONSTRAINT_GT || op == SQLITE_INDEX_CONSTRAINT_GE;
}

int msg_time_bounds_plan(sqlite3_index_info *info, uint64_t times) {
  int argc = 0, added = 0;
  for (int i = 0; i < info->nConstraint; i++)
    argc += info->aConstraintUsage[i].argvIndex > 0;
  for (int i = 0; i < info->nConstraint && added < ADDED_MAX; i++) {
    const struct sqlite3_index_constraint *term = &info->aConstraint[i];
    bool is_time = (unsigned)term->iColumn < 64 && (times >> (unsigned)term->iColumn & 1U);
    if (is_time && term->usable && msg_is_bound(term->op) && !info->aConstraintUsage[i].argvIndex)
      info->aConstraintUsage[i].argvIndex = argc + ++added;
  }
  return added;
}

int msg_time_bounds_check(sqlite3_value **bounds, int count, msg_err *err) {
  for (int i = 0; i < count; i++) {
    const int type = sqlite3_value_numeric_type(bounds[i]);
    if (type == SQLITE_BLOB)
      return msg_err_set(err, MSG_INVALID,
                         "a time column is compared with a blob, but times are milliseconds since "
                         "1970: give a number");
    if (type != SQLITE_TEXT) {
      const double bound = sqlite3_value_double(bounds[i]);
      if (bound >= 2.4e6 && bound <= 2.6e6)
        return msg_err_set(
            err, MSG_INVALID,
            "a time column is compared with %lld, which looks like a Julian day, but "
            "times are milliseconds since 1970: write 1000 * unixepoch('now', '-1 day')",
            (long long)bound);
      if (bound >= 1e9 && bound <= 1e11)
        return msg_err_set(
            err, MSG_INVALID,
            "a time column is compared with %lld, which looks like seconds, but times are "
            "milliseconds since 1970: multiply it, as in 1000 * unixepoch('now', '-1 day')",
            (long long)bound);
      continue;
    }
    const char *text = (const char *)sqlite3_value_text(bounds[i]);
    if (!text)
      return msg_err_nomem(err);
    return msg_err_set(err, MSG_INVALID,
                       "a time column is compared with the text '%s', but times are milliseconds "
                       "since 1970: convert the date, as in 1000 * unixepoch('now', '-1 day') or "
                       "1000 * unixepoch('2030-01-31')",
                       msg_show(text).s);
  }
  return MSG_OK;
}
