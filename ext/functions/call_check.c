#include "ext/functions/call_check.h"

#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/host/program.h"
#include "ext/host/sql_text.h"

/* Older versions merge even a MATERIALIZED expression into the query, unless it has an OFFSET. */
#define MATERIALIZED_SINCE 3039000

struct sorter {
  int cursor;
  size_t calls_before; /* The program had this many calls when it opened the sorter. */
  bool has_limit;
};

struct tally {
  const char *function;
  int written, compiled;
};

/* The last call of a function, which may be a condition of a loop. */
struct condition {
  const char *function;
  int result;       /* This register holds the call's result. */
  int skip_address; /* The test of that result jumps here. This is 0 before the test. */
  bool is_followed; /* Something else jumps there too, after the test. */
};

typedef struct check {
  const char *sql;
  msg_side_effect_lookup lookup;
  msg_receiver receiver;
  msg_dropped_rows dropped;
  int claim_count;
  size_t calls;
  const char *last_function; /* This is NULL if the last call was to the receiver. */
  bool follows_limit;        /* The previous instruction has counted a limit down. */
  struct condition condition;
  struct sorter *sorters;
  size_t sorter_count, sorter_cap;
  struct tally *tallies;
  size_t tally_count, tally_cap;
  msg_err refusal;
} check;

static const char *offset_advice(void) {
  return sqlite3_libversion_number() < MATERIALIZED_SINCE ? " LIMIT -1 OFFSET 0" : "";
}

/* --- messages that the statement drops ----------------------------------------------------- */

static int refuse_dropping(check *k, const char *cause) {
  const char *name = k->receiver.name;
  if (k->receiver.key_columns)
    msg_err_set(&k->refusal, MSG_MISUSE,
                "%s: the jobs that %s drops would stay leased: select id or token too, so that "
                "they are given back",
                name, cause);
  else
    msg_err_set(&k->refusal, MSG_MISUSE,
                "%s: the messages that %s drops would count as received: select them all, or, to "
                "discard the others, write WITH received AS MATERIALIZED (SELECT * FROM "
                "%s(...)%s) SELECT ... FROM received",
                name, cause, name, offset_advice());
  return SQLITE_ABORT;
}

static int check_dropping(check *k, const msg_instruction *in) {
  bool found = false;
  const int rc = msg_dropped_rows_visit(&k->dropped, &k->receiver, in, &found);
  return found ? refuse_dropping(k, "a condition or join") : rc;
}

/* --- calls under a sort with a limit ------------------------------------------------------- */

static int refuse_sort(check *k) {
  if (!k->last_function && !k->receiver.key_columns)
    return refuse_dropping(k, "ORDER BY with LIMIT");
  if (k->last_function)
    msg_err_set(&k->refusal, MSG_MISUSE,
                "%s: SQLite would call it for more rows than ORDER BY with LIMIT shows: choose the "
                "rows first, as in SELECT %s(...) FROM (SELECT ... ORDER BY ... LIMIT ...)",
                k->last_function, k->last_function);
  else
    msg_err_set(
        &k->refusal, MSG_MISUSE,
        "msg_claim: it could lease more jobs than ORDER BY with LIMIT shows: give the number "
        "as the claim's count and drop LIMIT, or choose the jobs first, as in WHERE id IN "
        "(SELECT id FROM msg_jobs WHERE topic = ... AND state = 'ready' ORDER BY ... LIMIT "
        "...)");
  return SQLITE_ABORT;
}

/* A sorter with a limit is an ephemeral index. Before each insert, IfNotZero counts the limit down,
 * and Last finds the row to drop. Sort then begins the output. */
static int check_sorters(check *k, const msg_instruction *in) {
  const bool sets_limit = k->follows_limit && msg_instruction_is(in, "Last");
  k->follows_limit = msg_instruction_is(in, "IfNotZero");
  if (msg_instruction_is(in, "OpenEphemeral")) {
    if (msg_grow(&k->sorters, &k->sorter_cap, k->sorter_count + 1, sizeof *k->sorters) != MSG_OK)
      return SQLITE_NOMEM;
    k->sorters[k->sorter_count++] = (struct sorter){in->p1, k->calls, false};
  }
  if (!sets_limit && !msg_instruction_is(in, "Sort"))
    return SQLITE_OK;
  for (size_t i = k->sorter_count; i-- > 0;) {
    struct sorter *s = &k->sorters[i];
    if (s->cursor != in->p1)
      continue;
    s->has_limit |= sets_limit;
    return !sets_limit && s->has_limit && k->calls > s->calls_before ? refuse_sort(k) : SQLITE_OK;
  }
  return SQLITE_OK;
}

/* --- copied calls -------------------------------------------------------------------------- */

/* Each branch of UNION ALL, of an upsert's RETURNING and of a window rightly has its own copy of a
 * call. These instructions end such a branch. */
static bool ends_branch(const msg_instruction *in) {
  static const char *const ENDS[] = {"ResultRow", "Yield", "Insert", "VUpdate", "AggValue", NULL};
  return msg_instruction_is_among(in, ENDS);
}

/* SQLite may copy a common table expression to each of its uses. No branch needs its own claim. */
static int count_claim(check *k) {
  if (!k->receiver.key_columns)
    return SQLITE_OK;
  const int written = ++k->claim_count > 1 ? msg_sql_count_calls(k->sql, "msg_claim") : 0;
  if (written == 0 || k->claim_count <= written)
    return SQLITE_OK;
  msg_err_set(&k->refusal, MSG_MISUSE,
              "msg_claim: SQLite would claim again wherever the statement uses its rows: keep "
              "them first, as in WITH jobs AS MATERIALIZED (SELECT * FROM msg_claim(...)%s) "
              "SELECT ... FROM jobs",
              offset_advice());
  return SQLITE_ABORT;
}

static int count_call(check *k, const char *function) {
  size_t i = 0;
  while (i < k->tally_count && k->tallies[i].function != function)
    i++;
  if (i == k->tally_count) {
    if (msg_grow(&k->tallies, &k->tally_cap, i + 1, sizeof *k->tallies) != MSG_OK)
      return SQLITE_NOMEM;
    k->tallies[k->tally_count++] =
        (struct tally){function, msg_sql_count_calls(k->sql, function), 0};
  }
  /* If the text has no call, they all come from views, whose text we do not see. */
  if (k->tallies[i].written == 0 || ++k->tallies[i].compiled <= k->tallies[i].written)
    return SQLITE_OK;
  msg_err_set(&k->refusal, MSG_MISUSE,
              "%s: SQLite would call it again wherever the statement uses its result: keep the "
              "results first, as in WITH calls AS MATERIALIZED (SELECT %s(...) AS result FROM "
              "...%s) SELECT ... FROM calls",
              function, function, offset_advice());
  return SQLITE_ABORT;
}

/* --- calls before other conditions --------------------------------------------------------- */

/* A row that fails a condition jumps to the instruction that advances the loop. So does a row for
 * which the inner loop of a join finds no partner. */
static int check_conditions(check *k, const msg_instruction *in) {
  static const char *const TESTS[] = {"If", "IfNot", "IsNull", "NotNull", "Eq", "Ne",
                                      "Lt", "Le",    "Gt",     "Ge",      NULL};
  static const char *const SEARCHES[] = {"Rewind", "Last",     "VFilter", "SeekRowid",
                                         "SeekGE", "SeekGT",   "SeekLE",  "SeekLT",
                                         "Filter", "NotFound", NULL};
  static const char *const ADVANCES[] = {"Next", "Prev", "VNext", NULL};
  struct condition *c = &k->condition;
  if (!c->function)
    return SQLITE_OK;
  const bool is_test = msg_instruction_is_among(in, TESTS);
  if (c->skip_address == 0)
    c->skip_address = is_test && (in->p1 == c->result || in->p3 == c->result) ? in->p2 : 0;
  else if (in->p2 == c->skip_address)
    c->is_followed |= is_test || msg_instruction_is_among(in, SEARCHES);
  if (in->address != c->skip_address)
    return SQLITE_OK;
  if (!c->is_followed || !msg_instruction_is_among(in, ADVANCES)) {
    *c = (struct condition){0};
    return SQLITE_OK;
  }
  msg_err_set(&k->refusal, MSG_MISUSE,
              "%s: SQLite would call it in WHERE for rows that a later condition or join drops: "
              "call it in the select list, as in SELECT %s(...) FROM ... WHERE ...",
              c->function, c->function);
  return SQLITE_ABORT;
}

/* --- statements ---------------------------------------------------------------------------- */

static int check_instruction(void *arg, const msg_instruction *in) {
  check *k = arg;
  const char *function = msg_instruction_is(in, "Function") ? k->lookup(in->p4) : NULL;
  int rc = k->receiver.table ? check_dropping(k, in) : SQLITE_OK;
  if (rc != SQLITE_OK)
    return rc;
  if (function || msg_instruction_is_on(in, "VOpen", k->receiver.table)) {
    k->calls++;
    k->last_function = function;
    if (function && !k->condition.is_followed)
      k->condition = (struct condition){function, .result = in->p3};
    return in->is_in_trigger ? SQLITE_OK : function ? count_call(k, function) : count_claim(k);
  }
  for (size_t i = 0; i < k->tally_count && ends_branch(in); i++)
    k->tallies[i].compiled = 0;
  rc = check_conditions(k, in);
  return rc == SQLITE_OK ? check_sorters(k, in) : rc;
}

static int check_statement(msg_connection *c, sqlite3_stmt *running, msg_side_effect_lookup lookup,
                           msg_receiver receiver, msg_err *err) {
  check k = {
      .sql = sqlite3_sql(running), .lookup = lookup, .receiver = receiver, .refusal = MSG_ERR_INIT};
  msg_program program = {0};
  if (msg_sql_selects_only_values(k.sql)) /* This spares each send of a script an EXPLAIN. */
    return msg_verdict_add(c, running, receiver.table, 0, true, err);
  const int code = msg_program_visit(c->db, running, &program, check_instruction, &k);
  msg_dropped_rows_clear(&k.dropped);
  msg_free(k.sorters);
  msg_free(k.tallies);
  if (k.refusal.rc != MSG_OK)
    return msg_err_set(err, k.refusal.rc, "%s", k.refusal.text);
  if (code == SQLITE_NOMEM)
    return msg_err_nomem(err);
  if (code == SQLITE_INTERRUPT)
    return msg_sqlite_fail(c->db, code, "nested statement", err);
  return msg_verdict_add(c, running, receiver.table, program.schemas, true, err);
}

int msg_call_check(msg_connection *c, msg_side_effect_lookup lookup, msg_receiver receiver,
                   msg_err *err) {
  int rc = MSG_OK;
  for (sqlite3_stmt *s = sqlite3_next_stmt(c->db, NULL); s && rc == MSG_OK;
       s = sqlite3_next_stmt(c->db, s))
    if (sqlite3_stmt_busy(s) && sqlite3_sql(s) && !msg_verdict_find(c, s, receiver.table))
      rc = check_statement(c, s, lookup, receiver, err);
  return rc;
}
