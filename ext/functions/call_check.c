#include "ext/functions/call_check.h"

#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/host/sql_text.h"

/* Older versions merge even a MATERIALIZED expression into the query, unless it has an OFFSET. */
#define MATERIALIZED_SINCE 3039000

struct tally {
  msg_side_effect effect;
  int written, compiled;
};

typedef struct check {
  const char *sql;
  msg_side_effect_lookup lookup;
  msg_receiver receiver;
  msg_lost_rows rows;
  struct tally *tallies;
  size_t tally_count, tally_cap;
  msg_err refusal;
} check;

static const char *offset_advice(void) {
  return sqlite3_libversion_number() < MATERIALIZED_SINCE ? " LIMIT -1 OFFSET 0" : "";
}

/* --- lost rows ----------------------------------------------------------------------------- */

static int refuse_call(const char *name, enum msg_loss loss, const char *cause, msg_err *err) {
  if (loss == MSG_LOSS_SORTED || loss == MSG_LOSS_DROPPED)
    return msg_err_set(err, MSG_MISUSE,
                       "%s: SQLite would also call it for the rows that %s drops: choose the rows "
                       "first, and call it in the select list of the outermost query, as in SELECT "
                       "%s(...) FROM (SELECT ... %s)",
                       name, cause, name,
                       loss == MSG_LOSS_SORTED ? "ORDER BY ... LIMIT ..." : "WHERE ...");
  return msg_err_set(
      err, MSG_MISUSE,
      loss == MSG_LOSS_DUPLICATE
          ? "%s: inside a transaction, its message would outlive a row that fails as a duplicate: "
            "write INSERT INTO ... SELECT ..., %s(...) instead of VALUES, with WHERE NOT EXISTS "
            "(...) to skip duplicates, or add a RETURNING clause"
          : "%s: it would also send for a row that the statement skips: write INSERT INTO ... "
            "SELECT ..., %s(...) WHERE NOT EXISTS (...) without OR IGNORE or ON CONFLICT, or call "
            "it in RETURNING",
      name, name);
}

static int refuse_scan(msg_receiver r, enum msg_loss loss, const char *cause, msg_err *err) {
  if (!r.key_columns)
    return msg_err_set(
        err, MSG_MISUSE,
        "%s: the messages that %s drops would count as received: select them all, "
        "with LEFT JOIN for other tables and the argument max as the limit, or, to discard the "
        "others, write WITH received AS MATERIALIZED (SELECT * FROM %s(...)%s) SELECT ... FROM "
        "received",
        r.name, cause, r.name, offset_advice());
  if (loss != MSG_LOSS_SORTED)
    return msg_err_set(err, MSG_MISUSE,
                       "msg_claim: the jobs that %s drops would stay leased: select id or token "
                       "too, so that they are given back",
                       cause);
  return msg_err_set(err, MSG_MISUSE,
                     "msg_claim: it could lease more jobs than ORDER BY with LIMIT shows: give the "
                     "number as the claim's count and drop LIMIT, or choose the jobs first, as in "
                     "WHERE id IN (SELECT id FROM msg_jobs WHERE topic = ... AND state = 'ready' "
                     "ORDER BY ... LIMIT ...)");
}

/* --- copied calls -------------------------------------------------------------------------- */

/* SQLite copies a call to each use of its result, and a common table expression to each use of its
 * rows. If the text has no call, they all come from views, whose text we do not see. */
static int count_call(check *k, msg_side_effect effect) {
  const char *name = effect.name;
  size_t i = 0;
  while (i < k->tally_count &&
         (k->tallies[i].effect.name != name || k->tallies[i].effect.is_table != effect.is_table))
    i++;
  if (i == k->tally_count) {
    if (msg_grow(&k->tallies, &k->tally_cap, i + 1, sizeof *k->tallies) != MSG_OK)
      return SQLITE_NOMEM;
    k->tallies[k->tally_count++] = (struct tally){effect, msg_sql_count_calls(k->sql, name), 0};
  }
  if (k->tallies[i].written == 0 || ++k->tallies[i].compiled <= k->tallies[i].written)
    return SQLITE_OK;
  msg_err_set(
      &k->refusal, MSG_MISUSE,
      effect.is_table
          ? "%s: SQLite would claim again wherever the statement uses its rows: keep them first, "
            "as in WITH jobs AS MATERIALIZED (SELECT * FROM %s(...)%s) SELECT ... FROM jobs"
          : "%s: SQLite would call it again wherever the statement uses its result: keep the "
            "results first, as in WITH calls AS MATERIALIZED (SELECT %s(...) AS result FROM ...%s) "
            "SELECT ... FROM calls",
      name, name, offset_advice());
  return SQLITE_ABORT;
}

/* --- statements ---------------------------------------------------------------------------- */

static int check_instruction(void *arg, const msg_instruction *in) {
  check *k = arg;
  msg_side_effect effect =
      msg_instruction_is(in, "Function") ? k->lookup(in->p4) : (msg_side_effect){};
  if (msg_instruction_is_on(in, "VOpen", k->receiver.table))
    effect = (msg_side_effect){k->receiver.name, .is_table = true};
  /* Each branch of UNION ALL, of an upsert's RETURNING and of a window rightly has its own copy of
   * a call, but not of a claim. These instructions end such a branch. */
  for (struct tally *t = k->tallies; t && t < k->tallies + k->tally_count; t++)
    if (!t->effect.is_table && msg_instruction_is(in, "ResultRow Yield Insert VUpdate AggValue"))
      t->compiled = 0;
  const int rc = msg_lost_rows_add(&k->rows, in, effect);
  const bool counts = effect.is_table ? k->receiver.key_columns != 0 : effect.name != NULL;
  return rc == SQLITE_OK && counts && !in->is_in_trigger ? count_call(k, effect) : rc;
}

/* The verdict is false for a statement that is safe only if its failure causes a rollback. */
static int check_statement(msg_connection *c, sqlite3_stmt *running, msg_side_effect_lookup lookup,
                           msg_receiver receiver, msg_err *err) {
  const bool *verdict = msg_verdict_find(c, running, receiver.table);
  const bool failure_rolls_back = c->handlers > 0 || sqlite3_get_autocommit(c->db);
  if (verdict && (*verdict || failure_rolls_back))
    return MSG_OK;
  check k = {sqlite3_sql(running), lookup, receiver, .refusal = MSG_ERR_INIT};
  k.rows.key_columns = receiver.key_columns;
  msg_program program = {0};
  if (msg_sql_selects_only_values(k.sql)) /* This spares each send of a script an EXPLAIN. */
    return msg_verdict_add(c, running, receiver.table, 0, true, err);
  int code = msg_program_visit(c->db, running, &program, check_instruction, &k);
  if (code == SQLITE_OK)
    code = msg_lost_rows_finish(&k.rows);
  msg_free(k.rows.program);
  msg_free(k.tallies);
  const enum msg_loss loss = k.rows.loss;
  if (k.refusal.rc != MSG_OK)
    return msg_err_set(err, k.refusal.rc, "%s", k.refusal.text);
  if (code == SQLITE_NOMEM)
    return msg_err_nomem(err);
  if (code == SQLITE_INTERRUPT)
    return msg_sqlite_fail(c->db, code, "nested statement", err);
  if (loss == MSG_LOSS_NONE || (loss == MSG_LOSS_DUPLICATE && failure_rolls_back))
    return msg_verdict_add(c, running, receiver.table, program.schemas, !loss, err);
  const char *cause =
      loss == MSG_LOSS_SORTED ? "ORDER BY with LIMIT" : "a condition, join or OFFSET";
  return k.rows.effect.is_table ? refuse_scan(receiver, loss, cause, err)
                                : refuse_call(k.rows.effect.name, loss, cause, err);
}

int msg_call_check(msg_connection *c, msg_side_effect_lookup lookup, msg_receiver receiver,
                   msg_err *err) {
  int rc = MSG_OK;
  for (sqlite3_stmt *s = sqlite3_next_stmt(c->db, NULL); s && rc == MSG_OK;
       s = sqlite3_next_stmt(c->db, s))
    if (sqlite3_stmt_busy(s) && sqlite3_sql(s))
      rc = check_statement(c, s, lookup, receiver, err);
  return rc;
}
