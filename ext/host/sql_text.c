#include "ext/host/sql_text.h"

#include <stdbool.h>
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

int msg_sql_count_calls(const char *sql, const char *function) {
  const size_t length = strlen(function);
  int count = 0;
  for (sql = msg_sql_skip_space(sql); *sql;) {
    const size_t n = token_length(sql), quotes = is_in_name(*sql) ? 0 : 1;
    const bool is_name =
        n == length + 2 * quotes && msg_strncasecmp(sql + quotes, function, length) == 0;
    sql = msg_sql_skip_space(sql + n);
    count += is_name && *sql == '(';
  }
  return count;
}
