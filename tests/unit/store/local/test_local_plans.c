/* Every statement of the store, whatever statistics there are. The statements are read out of
 * msg.so, so that none is forgotten; test_local_read.c checks those built at run time. */
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "store/local/db/schema.h"
#include "store/local/outbox/table.h"
#include "support/cmocka_compat.h"
#include "support/local_plans.h"

static char *load(size_t *n) {
  FILE *f = fopen(MSG_SO_PATH, "rb");
  assert_non_null(f);
  assert_int_equal(fseek(f, 0, SEEK_END), 0);
  *n = (size_t)ftell(f);
  rewind(f);
  char *bytes = malloc(*n + 1);
  assert_non_null(bytes);
  assert_int_equal(fread(bytes, 1, *n, f), *n);
  bytes[*n] = '\0';
  fclose(f);
  return bytes;
}

static int begins(const char *text, const char *const *with) {
  for (; *with; with++)
    if (strncmp(text, *with, strlen(*with)) == 0)
      return 1;
  return 0;
}

/* Of a text that names a table of the store: to be checked, or known to be no whole statement. */
static int is_statement(const char *text) {
  static const char *const first[] = {"SELECT ", "INSERT ", "UPDATE ", "DELETE ", "WITH ", NULL};
  static const char *const unfinished[] = {
      "SELECT tbl,",                                           /* SQLite's */
      "INSERT INTO @.msg_store(version, store_id) VALUES(%d,", /* schema.c */
      "UPDATE @.msg_store SET version = %d", NULL};
  if (!begins(text, first) || begins(text, unfinished))
    return 0;
  const char *end = text + strlen(text);
  return strcmp(end - 1, "(") != 0 && strcmp(end - 5, " AS m") != 0; /* find.c goes on */
}

/* A part of one must not look like something else. */
static void check_rest(const char *text) {
  static const char *const known[] = {
      "CREATE ", "DROP TRIGGER ", "EXPLAIN ", "INSERT INTO @.msg_store(version",
      "UPDATE @.msg_store SET version = %d",
      " UNION ALL SELECT seq, writer", /* This adds an alias to a scan of the outbox. */
      /* parts of those of find.c and history.c */
      "m.state ", " FROM @.msg_store_message AS w", " FROM @.msg_store_message AS m",
      " AND m.seq IN (", " AND r.topic IN (", "coalesce(iif($state ", "(SELECT l.",
      "(((SELECT h.lease ", " FROM @.msg_store_run ", ", CASE WHEN m.state = 6 ",
      ", coalesce(CASE WHEN m.state = 6 ", NULL};
  if (strstr(text, "@.msg_store") && !begins(text, known))
    fail_msg("what is this? %s", text);
}

static void every_statement_goes_one_way(void **state) {
  (void)state;
  size_t n, found = 0;
  char *bytes = load(&n);
  for (size_t i = 0; i < n; i += strlen(bytes + i) + 1) {
    for (const char *at = bytes + i; (at = strstr(at, "CREATE TABLE IF NOT EXISTS ")); at++)
      if (strstr(at, "msg_store_"))
        local_plans_add_table(at);
    for (const char *at = bytes + i;
         (at = strstr(at, "CREATE INDEX IF NOT EXISTS @.msg_store_dependency_")); at++)
      local_plans_add_table(at);
    const char *index = strstr(bytes + i, "CREATE INDEX IF NOT EXISTS @.msg_store_message_");
    if (index)
      local_plans_add_table(index);
  }
  local_plans_add_table(msg_local_outbox_index_sql);
  for (size_t i = 0, len; i < n; i += len + 1) {
    const char *text = bytes + i;
    len = strlen(text);
    const char *end = text + len;
    while (end > text && (isprint((unsigned char)end[-1])))
      end--;
    if (!strstr(end, "msg_store_") && !strstr(end, "@.msg_store"))
      continue;
    if (is_statement(end)) {
      char *sql = msg_schema_expand("main", end);
      local_plans_check(sql);
      msg_free(sql);
      found++;
    } else {
      check_rest(end);
    }
  }
  free(bytes);
  local_plans_close();
  if (found < 120)
    fail_msg("only %zu statements", found);
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(every_statement_goes_one_way)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
