/* A plan has one line for each term: "FIELD OPERATOR COLLATION", the first two as numbers. */
#include "ext/vtab/conditions.h"

#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "ext/host/values.h"
#include "ext/vtab/search.h"
#include "ext/vtab/time_bounds.h"
#include "model/term.h"

enum { OP_IN = 0 }; /* Not one of SQLite's operator codes. */
/* A longer IN list is left to SQLite, because every test builds the list again. */
enum { LIST_MAX = 1000 };

static const char BINARY[] = " \"BINARY\"\n"; /* A line of a plan ends so for that collation. */

struct msg_condition {
  enum msg_field field;
  sqlite3_stmt *test; /* ?1 is the field's value; the other parameters stay bound. */
  msg_value *texts;   /* Without a statement, the field must equal one of these. */
  size_t n;
};

/* NULL for an operator that is left to SQLite. */
static const char *operator_sql(int op) {
  switch (op) {
  case OP_IN: return "IN";
  case SQLITE_INDEX_CONSTRAINT_EQ: return "=";
  case SQLITE_INDEX_CONSTRAINT_NE: return "<>";
  case SQLITE_INDEX_CONSTRAINT_LT: return "<";
  case SQLITE_INDEX_CONSTRAINT_LE: return "<=";
  case SQLITE_INDEX_CONSTRAINT_GT: return ">";
  case SQLITE_INDEX_CONSTRAINT_GE: return ">=";
  case SQLITE_INDEX_CONSTRAINT_IS: return "IS";
  case SQLITE_INDEX_CONSTRAINT_ISNOT: return "IS NOT";
  case SQLITE_INDEX_CONSTRAINT_ISNULL: return "IS NULL";
  case SQLITE_INDEX_CONSTRAINT_ISNOTNULL: return "IS NOT NULL";
  case SQLITE_INDEX_CONSTRAINT_LIKE: return "LIKE";
  case SQLITE_INDEX_CONSTRAINT_GLOB: return "GLOB";
  case SQLITE_INDEX_CONSTRAINT_REGEXP: return "REGEXP";
  case MSG_CONSTRAINT_CONTAINS: return "msg_contains";
  default: return NULL;
  }
}

static bool has_operand(int op) {
  return op != SQLITE_INDEX_CONSTRAINT_ISNULL && op != SQLITE_INDEX_CONSTRAINT_ISNOTNULL;
}

bool msg_conditions_plan(sqlite3_index_info *info, int i, enum msg_field field, sqlite3_str *plan,
                         int *argc) {
  int op = info->aConstraint[i].op;
  bool of_lease = field == MSG_FIELD_TOKEN || field == MSG_FIELD_UNTIL;
  if (!info->aConstraint[i].usable || of_lease || !operator_sql(op))
    return false;
  const char *collation = sqlite3_vtab_collation(info, i);
  if (strchr(collation, '\n'))
    return false;
  if (sqlite3_vtab_in(info, i, 1))
    op = OP_IN;
  if (has_operand(op))
    info->aConstraintUsage[i].argvIndex = ++*argc;
  sqlite3_str_appendf(plan, "%d %d \"%w\"\n", (int)field, op, collation);
  return true;
}

/* --- compiling ----------------------------------------------------------------------------- */

/* One line of a plan with copies of its values, of which only IN has several. */
struct term {
  enum msg_field field;
  int op;
  const char *collation; /* quoted, up to the end of the line */
  msg_value *values;
  size_t n, cap;
  bool numeric; /* One of the values is a number. */
};

static int read_values(struct term *t, sqlite3_value *operand, uint64_t *hash) {
  sqlite3_value *next = operand;
  int rc = t->op == OP_IN ? sqlite3_vtab_in_first(operand, &next) : SQLITE_OK;
  while (rc == SQLITE_OK) {
    msg_value v;
    if (msg_value_read(next, &v, NULL) != MSG_OK ||
        msg_grow(&t->values, &t->cap, t->n + 1, sizeof v) != MSG_OK ||
        msg_value_copy(&t->values[t->n++], &v) != MSG_OK)
      return SQLITE_NOMEM;
    t->numeric = t->numeric || v.type == MSG_INT || v.type == MSG_REAL;
    *hash = msg_hash_bytes(*hash, &v.type, sizeof v.type);
    *hash = msg_hash_bytes(*hash, &v.i, sizeof v.i);
    *hash = msg_hash_bytes(*hash, &v.r, sizeof v.r);
    *hash = msg_hash_bytes(*hash, v.p, v.n);
    rc = t->op == OP_IN ? sqlite3_vtab_in_next(operand, &next) : SQLITE_DONE;
  }
  return rc == SQLITE_DONE ? SQLITE_OK : rc;
}

/* The CAST gives the field's value the affinity of a column of that type. */
static void append_comparison(sqlite3_str *sql, const struct term *t, const char *type) {
  if (t->op == MSG_CONSTRAINT_CONTAINS) {
    sqlite3_str_appendf(sql, "%s(?1, ?2)", operator_sql(t->op));
    return;
  }
  sqlite3_str_appendf(sql, type[0] ? "CAST(?1 AS %s)" : "?1", type);
  sqlite3_str_appendf(sql, " COLLATE %.*s %s", (int)strcspn(t->collation, "\n"), t->collation,
                      operator_sql(t->op));
  if (!has_operand(t->op))
    return;
  sqlite3_str_appendall(sql, " (");
  for (size_t i = 0; i < t->n; i++)
    sqlite3_str_appendf(sql, "%s?%d", i ? "," : "", (int)i + 2);
  sqlite3_str_appendall(sql, ")");
}

static int compile_term(sqlite3 *db, const struct term *t, sqlite3_stmt **out) {
  sqlite3_str *sql = sqlite3_str_new(db);
  sqlite3_str_appendall(sql, "SELECT ");
  append_comparison(sql, t, msg_field_type(t->field));
  /* Text compares as a number with a numeric column or CAST. SQLite does not say whether a number
   * came from one, so a message passes under either reading. */
  if (t->numeric) {
    sqlite3_str_appendall(sql, " OR CAST(?1 AS NUMERIC) = ?1 AND ");
    append_comparison(sql, t, "NUMERIC");
  }
  char *text = sqlite3_str_finish(sql);
  int rc = text ? sqlite3_prepare_v2(db, text, -1, out, NULL) : SQLITE_NOMEM;
  sqlite3_free(text);
  for (size_t i = 0; rc == SQLITE_OK && i < t->n; i++)
    rc = msg_bind_value(*out, (int)i + 2, &t->values[i], SQLITE_TRANSIENT);
  return rc;
}

/* A worker names its topics in such a list, whose statement would cost more than the claim. */
static bool lists_topics(const struct term *t) {
  bool are_texts = true;
  for (size_t i = 0; i < t->n; i++)
    are_texts &= t->values[i].type == MSG_TEXT;
  return are_texts && t->op == OP_IN && t->field == MSG_FIELD_TOPIC &&
         sqlite3_strnicmp(t->collation, BINARY, sizeof BINARY - 1) == 0;
}

static void free_values(msg_value *values, size_t n) {
  for (size_t i = 0; i < n; i++)
    msg_value_clear(&values[i]);
  msg_free(values);
}

int msg_conditions_compile(msg_connection *c, const char *plan, sqlite3_value **argv,
                           msg_conditions *out, msg_err *err) {
  sqlite3 *db = msg_connection_db(c);
  int rc = SQLITE_OK;
  unsigned kinds = 0;
  *out = (msg_conditions){.c = c, .hash = MSG_HASH_INIT};
  for (; rc == SQLITE_OK && plan && *plan; plan += strcspn(plan, "\n") + 1) {
    char *rest;
    struct term t = {.field = (enum msg_field)strtol(plan, &rest, 10)};
    t.op = (int)strtol(rest, &rest, 10);
    t.collation = rest;
    if (msg_grow(&out->at, &out->cap, out->n + 1, sizeof *out->at) != MSG_OK)
      return msg_err_nomem(err);
    bool bounds_time =
        t.field < MSG_FIELD_COUNT && (MSG_TERM_TIMES >> t.field & 1) && msg_is_bound(t.op);
    if (bounds_time && msg_time_bounds_check(argv, 1, err) != MSG_OK)
      return err->rc;
    const char *search = t.field == MSG_FIELD_VALUE ? msg_search_word(c, t.op, &kinds) : NULL;
    if (search && msg_search_add(c, &out->search, search, *argv, err) != MSG_OK)
      return err->rc;
    if (has_operand(t.op))
      rc = read_values(&t, *argv++, &out->hash);
    if (rc == SQLITE_OK && t.n <= LIST_MAX && lists_topics(&t)) {
      out->at[out->n++] = (struct msg_condition){t.field, .texts = t.values, .n = t.n};
      continue;
    }
    if (rc == SQLITE_OK && t.n <= LIST_MAX &&
        (int)t.n < sqlite3_limit(db, SQLITE_LIMIT_VARIABLE_NUMBER, -1)) {
      out->at[out->n] = (struct msg_condition){.field = t.field};
      rc = compile_term(db, &t, &out->at[out->n++].test);
    }
    free_values(t.values, t.n);
  }
  return rc == SQLITE_OK ? MSG_OK : msg_sqlite_fail(db, rc, "msg_claim: WHERE", err);
}

/* --- testing ------------------------------------------------------------------------------- */

static bool has_topic(const struct msg_condition *list, const msg_message *m) {
  const msg_value topic = msg_value_text(m->topic);
  for (size_t i = 0; i < list->n; i++)
    if (msg_value_same(&topic, &list->texts[i]))
      return true;
  return false;
}

int msg_conditions_test(void *conditions, const msg_message *m, bool *passes, msg_err *err) {
  const msg_conditions *all = conditions;
  int rc = MSG_OK;
  *passes = true;
  for (size_t i = 0; rc == MSG_OK && *passes && i < all->n; i++) {
    sqlite3_stmt *test = all->at[i].test;
    if (!test) {
      *passes = has_topic(&all->at[i], m);
      continue;
    }
    msg_value v;
    rc = msg_field_value(all->c, m, all->at[i].field, &v, err);
    if (rc != MSG_OK)
      return rc;
    if (all->at[i].field == MSG_FIELD_ATTEMPTS)
      v.i++; /* The claimed row will count this delivery. */
    int step = msg_bind_value(test, 1, &v, SQLITE_TRANSIENT);
    if (step == SQLITE_OK)
      step = sqlite3_step(test);
    *passes = step == SQLITE_ROW && sqlite3_column_int(test, 0) != 0;
    if (step != SQLITE_ROW)
      rc = msg_sqlite_fail(msg_connection_db(all->c), step, "msg_claim: WHERE", err);
    sqlite3_reset(test);
    msg_value_clear(&v);
  }
  return rc;
}

void msg_conditions_clear(msg_conditions *conditions) {
  for (size_t i = 0; i < conditions->n; i++) {
    sqlite3_finalize(conditions->at[i].test);
    free_values(conditions->at[i].texts, conditions->at[i].n);
  }
  msg_free(conditions->at);
  *conditions = (msg_conditions){0};
}
