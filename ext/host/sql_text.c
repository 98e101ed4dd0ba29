#include "ext/host/sql_text.h"

#include <string.h>

#include "base/str.h"

const char *msg_sql_skip_space(const char *sql) {
  for (;;) {
    sql += strspn(sql, " \t\n\f\r;");
    if (strncmp(sql, "\xEF\xBB\xBF", 3) == 0) {
      sql += 3;
    } else if (strncmp(sql, "--", 2) == 0) {
      sql += strcspn(sql, "\n");
    } else if (strncmp(sql, "/*", 2) == 0) {
      const char *end = strstr(sql + 2, "*/");
      sql = end ? end + 2 : sql + strlen(sql);
    } else {
      return sql;
    }
  }
}

static bool is_in_name(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
}

/* Returns the length of the quoted text, the name or the single character at the start. */
static size_t token_length(const char *sql) {
  if (strchr("'\"`[", *sql)) {
    const char *end = strchr(sql + 1, *sql == '[' ? ']' : *sql);
    return end ? (size_t)(end + 1 - sql) : strlen(sql);
  }
  size_t n = 0;
  while (is_in_name(sql[n]))
    n++;
  return n > 0 ? n : 1;
}

static bool is_word(const char *token, size_t length, const char *word) {
  return length == strlen(word) && msg_strncasecmp(token, word, length) == 0;
}

int msg_sql_count_calls(const char *sql, const char *function) {
  int count = 0;
  for (sql = msg_sql_skip_space(sql); *sql;) {
    const size_t n = token_length(sql), quotes = is_in_name(*sql) ? 0 : 1;
    const bool is_name = n > 1 && is_word(sql + quotes, n - 2 * quotes, function);
    sql = msg_sql_skip_space(sql + n);
    count += is_name && *sql == '(';
  }
  return count;
}

bool msg_sql_selects_only_values(const char *sql) {
  static const char *const CLAUSES[] = {"FROM", "IN", "WHERE", "GROUP", "HAVING", "ORDER"};
  sql = msg_sql_skip_space(sql);
  bool is_plain = *sql && is_word(sql, token_length(sql), "SELECT");
  while (is_plain && *sql) {
    const size_t n = token_length(sql);
    for (size_t i = 0; n > 1 && i < sizeof CLAUSES / sizeof *CLAUSES; i++)
      is_plain = is_plain && !is_word(sql, n, CLAUSES[i]);
    sql = msg_sql_skip_space(sql + n);
  }
  return is_plain;
}
