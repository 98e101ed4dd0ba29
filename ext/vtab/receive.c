/* msg_await, msg_claim, msg_request in FROM: messages as rows, the arguments as hidden columns.
 *
 * What a cursor handed out stays with it: the planner may run it again with the same arguments (an
 * inner loop, a subquery), and gets the same rows. An await marks a message seen when its row is
 * stepped to; all at once only if a LIMIT says how many will be. LIMIT never gives more rows than
 * count or max do without it. A claim keeps only the jobs whose id or token the statement has read,
 * unless it uses neither column (transaction/unread.h). Other statements that would drop rows are
 * refused (functions/lost_rows.h). */
#include <string.h>

#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/connection/temp.h"
#include "ext/convert/field.h"
#include "ext/functions/call_check.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"
#include "ext/transaction/unread.h"
#include "ext/vtab/conditions.h"
#include "ext/vtab/receive.h"
#include "ext/vtab/rowids.h"
#include "ext/vtab/search.h"
#include "ext/vtab/time_bounds.h"
#include "model/rpc.h"

enum {
  LIMIT_BIT = 1 << MSG_RECEIVE_ARGS_MAX,
  LATE_BIT = LIMIT_BIT << 1,
  BRIEF_BIT = LATE_BIT << 1,   /* the statement reads none of what a brief claim leaves out */
  ID_BIT = BRIEF_BIT << 1,     /* A claim keeps the jobs whose id the statement reads. */
  TOKEN_BIT = ID_BIT << 1,     /* The same holds for the token. */
  BOUNDS_UNIT = TOKEN_BIT << 1 /* The higher bits count the last arguments, which bound times. */
};

typedef struct receive_cursor {
  sqlite3_vtab_cursor base;
  msg_receive_run *runs; /* owned */
  msg_receive_run *run;  /* the current one */
  size_t at;
  int keys; /* These are ID_BIT and TOKEN_BIT of its plan. */
} receive_cursor;

static const enum msg_field FIELDS[] = {
    MSG_FIELD_ID,         MSG_FIELD_TOPIC,        MSG_FIELD_VALUE,     MSG_FIELD_MSG,
    MSG_FIELD_MAP,        MSG_FIELD_ADDITIONAL,   MSG_FIELD_SENDER,    MSG_FIELD_SENDER_HOST,
    MSG_FIELD_RECIPIENTS, MSG_FIELD_IN_ANSWER_TO, MSG_FIELD_EXCLUSIVE, MSG_FIELD_PRIORITY,
    MSG_FIELD_TIMESTAMP,  MSG_FIELD_DELIVER_AT,   MSG_FIELD_DELETE_AT, MSG_FIELD_KEY,
    MSG_FIELD_GROUP,      MSG_FIELD_TOKEN,        MSG_FIELD_ATTEMPTS,  MSG_FIELD_UNTIL,
};
enum { CLAIM_FIELDS = 3, ALL_FIELDS = sizeof FIELDS / sizeof FIELDS[0] };

static int field_count(const msg_receive_form *f) {
  return f->claims ? ALL_FIELDS : ALL_FIELDS - CLAIM_FIELDS;
}

/* These hidden columns of a claim follow its arguments. */
enum { EVENT_ID, EVENT_TOPIC, CALL_TIMEOUT, RUNS_ALONE, SETTLES_ALONE, IS_LAST_ATTEMPT, EXTRA };
/* These follow the arguments of the other tables. */
enum { CALL_ERROR, EXTRA_UNCLAIMED };

/* Tells whether a column shows a field of the message. */
static bool field_at(const msg_receive_form *f, int column, enum msg_field *out) {
  const int past_arguments = column - field_count(f) - f->arg_count;
  if (column >= 0 && column < field_count(f))
    *out = FIELDS[column];
  else if (f->claims && (past_arguments == EVENT_ID || past_arguments == EVENT_TOPIC))
    *out = past_arguments == EVENT_ID ? MSG_FIELD_EVENT_ID : MSG_FIELD_EVENT_TOPIC;
  else if (past_arguments == (f->claims ? EXTRA : EXTRA_UNCLAIMED))
    *out = MSG_FIELD_EXTRA;
  else
    return false;
  return true;
}

/* --- life ---------------------------------------------------------------------------------- */

static char *declaration(const msg_receive_form *f) {
  msg_str sql = MSG_STR_INIT;
  msg_str_append(&sql, "CREATE TABLE x(");
  for (int i = 0; i < field_count(f); i++) {
    msg_field_declare(&sql, FIELDS[i]);
    msg_str_append(&sql, ", ");
  }
  for (int i = 0; i < f->arg_count; i++)
    msg_str_appendf(&sql, "%s%s%s HIDDEN", i ? ", " : "", f->args[i],
                    i == MSG_RECEIVE_WAS_LOST ? " INTEGER" : "");
  msg_str_append(&sql, f->claims ? ", event_id TEXT HIDDEN, event_topic TEXT HIDDEN,"
                                   " call_timeout_ms INTEGER HIDDEN, runs_alone INTEGER HIDDEN,"
                                   " settles_alone INTEGER HIDDEN, is_last_attempt INTEGER HIDDEN"
                                 : ", call_error TEXT HIDDEN");
  msg_str_append(&sql, ", extra TEXT HIDDEN)");
  return msg_str_take(&sql);
}

static int connect(sqlite3 *db, msg_connection *c, const msg_receive_form *form, int argc,
                   const char *const *argv, sqlite3_vtab **out, char **text) {
  msg_err err = MSG_ERR_INIT;
  if (msg_table_no_arguments(argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  char *sql = declaration(form);
  if (!sql)
    return SQLITE_NOMEM;
  int rc = msg_table_connect(db, c, sql, sizeof(msg_receive_table), MSG_TABLE_DIRECT, out);
  msg_free(sql);
  if (rc == SQLITE_OK) {
    ((msg_receive_table *)*out)->form = form;
    ((msg_receive_table *)*out)->in_temp = sqlite3_stricmp(argv[1], "temp") == 0;
  }
  return rc;
}

static int await_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **text) {
  return connect(db, aux, &msg_receive_await, argc, argv, out, text);
}

static int claim_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                         sqlite3_vtab **out, char **text) {
  return connect(db, aux, &msg_receive_claim, argc, argv, out, text);
}

static int request_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                           sqlite3_vtab **out, char **text) {
  return connect(db, aux, &msg_receive_request, argc, argv, out, text);
}

static int answers_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                           sqlite3_vtab **out, char **text) {
  return connect(db, aux, &msg_receive_answers, argc, argv, out, text);
}

/* --- planning ------------------------------------------------------------------------------ */

/* Which constraint gives each argument. False: one depends on a table further in. */
static bool find_arguments(const sqlite3_index_info *info, int first, int count,
                           int given[MSG_RECEIVE_ARGS_MAX], int *limit, bool *all) {
  for (int i = 0; i < info->nConstraint; i++) {
    const struct sqlite3_index_constraint *term = &info->aConstraint[i];
    int arg = term->iColumn - first;
    if (term->op == SQLITE_INDEX_CONSTRAINT_LIMIT) {
      *limit = term->usable ? i : -1;
    } else if (term->op != SQLITE_INDEX_CONSTRAINT_OFFSET && (arg < 0 || arg >= count)) {
      continue; /* for plan_conditions */
    } else if (term->op == SQLITE_INDEX_CONSTRAINT_OFFSET ||
               term->op != SQLITE_INDEX_CONSTRAINT_EQ || arg == MSG_RECEIVE_WAS_LOST) {
      *all = false;
    } else if (!term->usable) {
      return false;
    } else if (given[arg] >= 0) {
      *all = false; /* SQLite compares the second value */
    } else {
      given[arg] = i;
    }
  }
  return true;
}

static bool is_brief(const sqlite3_index_info *info, const msg_receive_form *form) {
  for (int i = 0; i < field_count(form); i++) {
    switch (FIELDS[i]) {
    case MSG_FIELD_SENDER_HOST:
    case MSG_FIELD_IN_ANSWER_TO:
    case MSG_FIELD_MAP:
    case MSG_FIELD_ADDITIONAL:
      if (info->colUsed & UINT64_C(1) << i)
        return false;
      break;
    default: break;
    }
  }
  /* The map tells whether a job is a call. */
  return form->claims &&
         !(info->colUsed & UINT64_C(1) << (ALL_FIELDS + form->arg_count + CALL_TIMEOUT));
}

static int key_bit(enum msg_field field) {
  return field == MSG_FIELD_ID ? ID_BIT : field == MSG_FIELD_TOKEN ? TOKEN_BIT : 0;
}

/* Returns the bits of the columns whose reading shows that a job has passed the conditions. If one
 * of those compares the id, as in a join, the token shows that better. */
static int plan_keys(const sqlite3_index_info *info, const msg_receive_form *form) {
  int bits = 0;
  for (int i = 0; form->claims && i < ALL_FIELDS; i++)
    bits |= info->colUsed & UINT64_C(1) << i ? key_bit(FIELDS[i]) : 0;
  for (int i = 0; (bits & TOKEN_BIT) && i < info->nConstraint; i++) {
    const struct sqlite3_index_constraint *term = &info->aConstraint[i];
    enum msg_field field;
    if (term->op != SQLITE_INDEX_CONSTRAINT_LIMIT && term->op != SQLITE_INDEX_CONSTRAINT_OFFSET &&
        field_at(form, term->iColumn, &field) && field == MSG_FIELD_ID)
      return TOKEN_BIT;
  }
  return bits;
}

/* Passes a claim's terms on the message's columns to xFilter. Clears *all if any term is left. */
static int plan_conditions(const msg_receive_table *t, sqlite3_index_info *info, int *argc,
                           bool *all) {
  sqlite3_str *plan = sqlite3_str_new(NULL);
  for (int i = 0; i < info->nConstraint; i++) {
    int column = info->aConstraint[i].iColumn, op = info->aConstraint[i].op;
    int arg = column - field_count(t->form);
    enum msg_field field;
    if (op == SQLITE_INDEX_CONSTRAINT_LIMIT || op == SQLITE_INDEX_CONSTRAINT_OFFSET ||
        (arg >= 0 && arg < t->form->arg_count))
      continue;
    if (!t->form->claims || !field_at(t->form, column, &field) ||
        !msg_conditions_plan(info, i, field, plan, argc))
      *all = false;
  }
  int rc = sqlite3_str_errcode(plan);
  info->idxStr = sqlite3_str_finish(plan);
  info->needToFreeIdxStr = 1;
  return rc;
}

static uint64_t time_columns(const msg_receive_form *form) {
  uint64_t columns = 0;
  for (int i = 0; i < field_count(form); i++)
    columns |= (uint64_t)(MSG_TERM_TIMES >> FIELDS[i] & 1) << i;
  return columns;
}

/* So dear that any other order of the tables is taken; if there is none, xFilter says why. */
static int best_of_none(sqlite3_index_info *info) {
  info->idxNum = LATE_BIT;
  info->estimatedRows = 1000000;
  info->estimatedCost = 1e60;
  return SQLITE_OK;
}

/* SQLite turns a surplus argument into such a term, which would drop what the call receives. */
static bool compares_call_error(const sqlite3_index_info *info, const msg_receive_form *form) {
  for (int i = 0; i < info->nConstraint; i++)
    if (info->aConstraint[i].op == SQLITE_INDEX_CONSTRAINT_EQ &&
        info->aConstraint[i].iColumn == field_count(form) + form->arg_count)
      return true;
  return false;
}

static int receive_best_index(sqlite3_vtab *table, sqlite3_index_info *info) {
  const msg_receive_form *form = ((msg_receive_table *)table)->form;
  int given[MSG_RECEIVE_ARGS_MAX] = {-1, -1, -1, -1, -1, -1, -1, -1, -1, -1};
  int limit = -1, argc = 0;
  bool all = info->nOrderBy == 0;
  if (!form->claims && compares_call_error(info, form)) {
    msg_err err = MSG_ERR_INIT;
    msg_err_set(&err, MSG_INVALID,
                "%s has too many arguments, or a condition on call_error: give at most %d, and "
                "only select that column",
                form->name, form->arg_count);
    return msg_vtab_error(table, &err);
  }
  if (!find_arguments(info, field_count(form), form->arg_count, given, &limit, &all))
    return best_of_none(info);
  /* SQLite would test any other term on these after the claim, and drop the leased jobs. */
  for (int i = MSG_RECEIVE_RENEW; i < form->arg_count; i++) {
    if (i == MSG_RECEIVE_WAS_LOST || given[i] >= 0 ||
        !(info->colUsed & UINT64_C(1) << (ALL_FIELDS + i)))
      continue;
    msg_err err = MSG_ERR_INIT;
    msg_err_set(&err, MSG_INVALID, "msg_claim: %s is an argument: write WHERE %s = 1",
                form->args[i], form->args[i]);
    return msg_vtab_error(table, &err);
  }
  for (int i = 0; i < MSG_RECEIVE_ARGS_MAX; i++) {
    if (given[i] < 0)
      continue;
    info->idxNum |= 1 << i;
    info->aConstraintUsage[given[i]].argvIndex = ++argc;
    info->aConstraintUsage[given[i]].omit = 1;
  }
  int rc = plan_conditions((msg_receive_table *)table, info, &argc, &all);
  if (rc != SQLITE_OK)
    return rc;
  if (all && limit >= 0) {
    info->idxNum |= LIMIT_BIT;
    info->aConstraintUsage[limit].argvIndex = ++argc;
    info->aConstraintUsage[limit].omit = 1;
  }
  info->idxNum += BOUNDS_UNIT * msg_time_bounds_plan(info, time_columns(form));
  if (is_brief(info, form))
    info->idxNum |= BRIEF_BIT;
  info->idxNum |= plan_keys(info, form);
  info->estimatedRows = 10;
  info->estimatedCost = 1000;
  return SQLITE_OK;
}

/* --- runs ---------------------------------------------------------------------------------- */

static void run_free(msg_receive_run *r) {
  for (int i = 0; i < MSG_RECEIVE_ARGS_MAX; i++)
    sqlite3_value_free(r->args[i]);
  msg_list_clear(&r->rows);
  msg_free(r->is_read);
  msg_free(r);
}

static int run_new(int bits, int argc, sqlite3_value **argv, msg_receive_run **out) {
  msg_receive_run *r = msg_zalloc(sizeof *r);
  if (!r)
    return MSG_NOMEM;
  r->limit = bits & LIMIT_BIT ? sqlite3_value_int64(argv[argc - 1]) : -1;
  r->brief = (bits & BRIEF_BIT) != 0;
  for (int i = 0; i < MSG_RECEIVE_ARGS_MAX; i++) {
    if (!(bits & 1 << i))
      continue;
    sqlite3_value *v = *argv++;
    if (sqlite3_value_type(v) == SQLITE_NULL)
      continue;
    r->args[i] = sqlite3_value_dup(v);
    if (!r->args[i]) {
      run_free(r);
      return MSG_NOMEM;
    }
  }
  *out = r;
  return MSG_OK;
}

/* Text in UTF-8, as it was read once, whatever the encoding of the database. */
static const void *bytes_of(sqlite3_value *v) {
  return sqlite3_value_type(v) == SQLITE_TEXT ? sqlite3_value_text(v) : sqlite3_value_blob(v);
}

static bool same_value(sqlite3_value *a, sqlite3_value *b) {
  if (!a || !b)
    return a == b;
  int type = sqlite3_value_type(a);
  if (type != sqlite3_value_type(b))
    return false;
  if (type == SQLITE_INTEGER)
    return sqlite3_value_int64(a) == sqlite3_value_int64(b);
  if (type == SQLITE_FLOAT) {
    double x = sqlite3_value_double(a), y = sqlite3_value_double(b);
    return memcmp(&x, &y, sizeof x) == 0;
  }
  const void *p = bytes_of(a), *q = bytes_of(b);
  int n = sqlite3_value_bytes(a);
  return n == sqlite3_value_bytes(b) && (n == 0 || (p && q && memcmp(p, q, (size_t)n) == 0));
}

static msg_receive_run *find_run(const receive_cursor *c, const msg_receive_run *like) {
  msg_receive_run *r = c->runs;
  for (; r; r = r->next) {
    bool same = r->limit == like->limit && r->brief == like->brief;
    for (int i = 0; same && i < MSG_RECEIVE_ARGS_MAX; i++)
      same = same_value(r->args[i], like->args[i]);
    if (same)
      break;
  }
  return r;
}

/* --- cursors ------------------------------------------------------------------------------- */

static int receive_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  const msg_receive_table *t = (const msg_receive_table *)table;
  receive_cursor *c = msg_zalloc(sizeof *c);
  if (!c)
    return SQLITE_NOMEM;
  if (t->form->claims && t->table.c->claims.cursors++ == 0)
    t->table.c->claims.has_read = false;
  *out = &c->base;
  return SQLITE_OK;
}

static int receive_close(sqlite3_vtab_cursor *cursor) {
  receive_cursor *c = (receive_cursor *)cursor;
  msg_receive_table *t = (msg_receive_table *)cursor->pVtab;
  t->table.c->claims.cursors -= t->form->claims;
  while (c->runs) {
    msg_receive_run *r = c->runs;
    c->runs = r->next;
    if (r->read_count > 0) {
      msg_frame frame = msg_frame_enter(t->table.c);
      const msg_list jobs = {.at = r->rows.at, .n = r->read_count};
      msg_unread_release(t->table.c, &(msg_leased){r->node_serial, &jobs, r->is_read});
      msg_frame_leave(&frame);
    }
    run_free(r);
  }
  msg_free(c);
  return SQLITE_OK;
}

/* Begins to follow which of a claim's new rows the statement reads. If it uses neither id nor
 * token, we cannot tell, and they all count as read. */
static int follow_reads(msg_connection *c, msg_receive_run *r, bool uses_key, msg_err *err) {
  if (msg_grow(&r->is_read, &r->read_cap, r->rows.n, sizeof *r->is_read) != MSG_OK)
    return msg_err_nomem(err);
  c->claims.has_read |= !uses_key && r->rows.n > 0;
  while (r->read_count < r->rows.n)
    r->is_read[r->read_count++] = !uses_key;
  return MSG_OK;
}

/* Drivers discard the rows of a statement that fails, so this must not fail once any cursor has
 * given out a claim. */
static int end_claim_scan(msg_receive_table *t) {
  if (t->table.c->claims.has_read)
    return SQLITE_OK;
  msg_err err = MSG_ERR_INIT;
  msg_err_set(&err, MSG_INVALID,
              "msg_claim: the statement has rejected all the jobs that it leased, so they were "
              "given back: use a condition that is tested before leasing, such as a plain "
              "msg_contains(value, '{\"kind\": \"bill\"}') or id IN (SELECT id FROM msg_jobs WHERE "
              "... LIMIT 1000)");
  return msg_vtab_error(&t->table.base, &err);
}

/* Fetches the rows of a run, unless it has them already. In a join the values of the conditions
 * change from call to call, and all calls share the claim's count. */
static int start(msg_receive_table *t, msg_receive_run *r, const char *plan, sqlite3_value **argv,
                 msg_err *err) {
  msg_conditions conditions;
  int rc = msg_conditions_compile(t->table.c, plan, argv, &conditions, err);
  if (rc == MSG_OK && (!r->started || r->conditions != conditions.hash)) {
    r->selector = (msg_selector){conditions.n > 0 ? msg_conditions_test : NULL, &conditions,
                                 &conditions.search};
    r->conditions = conditions.hash;
    rc = t->form->start(t, r, err);
    r->selector = (msg_selector){0};
    r->started = true;
  }
  msg_conditions_clear(&conditions);
  return rc == MSG_TIMEOUT ? MSG_OK : rc;
}

static int too_late(const msg_receive_table *t, msg_err *err) {
  return msg_err_set(err, MSG_INVALID,
                     "%s: an argument comes from a table that is joined later: name that table "
                     "before it in FROM",
                     t->form->name);
}

static int select_run(receive_cursor *c, int bits, const char *plan, int argc, sqlite3_value **argv,
                      msg_err *err) {
  msg_receive_run *r = NULL;
  if (run_new(bits, argc, argv, &r) != MSG_OK)
    return msg_err_nomem(err);
  c->run = find_run(c, r);
  if (c->run) {
    run_free(r);
  } else {
    r->next = c->runs;
    c->runs = c->run = r;
  }
  for (int i = 0; i < MSG_RECEIVE_ARGS_MAX; i++)
    if (bits & 1 << i)
      argv++; /* The values of the conditions follow the arguments. */
  return start((msg_receive_table *)c->base.pVtab, c->run, plan, argv, err);
}

/* A statement may drop answers to its own request, because no other statement expects them. */
static int check_statement(const msg_receive_table *t, msg_err *err) {
  msg_receiver receiver = {.table = &t->table.base, .name = t->form->name};
  if (t->form == &msg_receive_request)
    return MSG_OK;
  for (int i = 0; t->form->claims && i < ALL_FIELDS; i++)
    receiver.key_columns |= (uint64_t)(key_bit(FIELDS[i]) != 0) << i;
  return msg_call_check(t->table.c, msg_function_side_effect, receiver, err);
}

static int receive_filter(sqlite3_vtab_cursor *cursor, int bits, const char *plan, int argc,
                          sqlite3_value **argv) {
  receive_cursor *c = (receive_cursor *)cursor;
  msg_receive_table *t = (msg_receive_table *)cursor->pVtab;
  msg_frame frame = msg_frame_enter(t->table.c);
  msg_err err = MSG_ERR_INIT;
  bool created = false;
  c->run = NULL;
  c->at = 0;
  c->keys = bits & (ID_BIT | TOKEN_BIT);
  int bounds = bits / BOUNDS_UNIT;
  argc -= bounds;
  int rc = bits & LATE_BIT ? too_late(t, &err) : msg_time_bounds_check(argv + argc, bounds, &err);
  if (rc == MSG_OK)
    rc = msg_temp_tables_make(t->table.c, &created, &err);
  if (rc == MSG_OK && !created && !c->runs)
    rc = check_statement(t, &err);
  if (rc == MSG_OK && !created)
    rc = select_run(c, bits, plan, argc, argv, &err);
  if (rc == MSG_OK && !created && t->form->claims)
    rc = follow_reads(t->table.c, c->run, c->keys != 0, &err);
  int code = msg_table_leave(cursor->pVtab, &frame, rc, &err);
  return created ? SQLITE_SCHEMA : code; /* Compiled again, the statement uses the table in temp. */
}

static int receive_next(sqlite3_vtab_cursor *cursor) {
  receive_cursor *c = (receive_cursor *)cursor;
  msg_receive_table *t = (msg_receive_table *)cursor->pVtab;
  msg_receive_run *r = c->run;
  msg_err err = MSG_ERR_INIT;
  c->at++;
  if (c->at == r->rows.n && t->form->claims)
    return end_claim_scan(t);
  if (c->at < r->rows.n || r->left == 0)
    return SQLITE_OK;
  msg_frame frame = msg_frame_enter(t->table.c);
  int rc = t->form->more(t, r, &err);
  r->left = rc == MSG_OK ? r->left - 1 : 0;
  /* What was handed out is marked, and must reach the caller: many throw rows away when the
   * statement fails. The next statement reports an outage or a locked file. */
  bool ends = rc == MSG_TIMEOUT || rc == MSG_UNAVAILABLE || rc == MSG_BUSY;
  return msg_table_leave(cursor->pVtab, &frame, ends ? MSG_OK : rc, &err);
}

static int receive_eof(sqlite3_vtab_cursor *cursor) {
  const receive_cursor *c = (const receive_cursor *)cursor;
  return !c->run || c->at >= c->run->rows.n;
}

static void result_call_timeout(sqlite3_context *ctx, const msg_message *job) {
  if (msg_rpc_is_call(job))
    sqlite3_result_int64(ctx,
                         job->delete_at_ms > job->since_ms ? job->delete_at_ms - job->since_ms : 0);
}

static int receive_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int column) {
  const receive_cursor *c = (const receive_cursor *)cursor;
  const msg_receive_table *t = (const msg_receive_table *)cursor->pVtab;
  int arg = column - field_count(t->form);
  enum msg_field field;
  const bool is_field = field_at(t->form, column, &field);
  if (is_field && (c->keys & key_bit(field)))
    t->table.c->claims.has_read = c->run->is_read[c->at] = true;
  if (is_field)
    msg_result_field(ctx, t->table.c, &c->run->rows.at[c->at], field);
  else if (arg == MSG_RECEIVE_WAS_LOST)
    sqlite3_result_int(ctx, c->run->rows.at[c->at].was_lost);
  else if (arg == t->form->arg_count + CALL_ERROR)
    sqlite3_result_text(ctx, msg_rpc_error(&c->run->rows.at[c->at]), -1, SQLITE_TRANSIENT);
  else if (arg == t->form->arg_count + CALL_TIMEOUT)
    result_call_timeout(ctx, &c->run->rows.at[c->at]);
  else if (arg == t->form->arg_count + RUNS_ALONE)
    sqlite3_result_int(ctx, c->run->rows.at[c->at].runs_alone);
  else if (arg == t->form->arg_count + SETTLES_ALONE)
    sqlite3_result_int(ctx, c->run->rows.at[c->at].settles_alone);
  else if (arg == t->form->arg_count + IS_LAST_ATTEMPT)
    sqlite3_result_int(ctx, c->run->rows.at[c->at].is_last_attempt);
  else if (c->run->args[arg])
    sqlite3_result_value(ctx, c->run->args[arg]);
  return SQLITE_OK;
}

static int receive_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  const receive_cursor *c = (const receive_cursor *)cursor;
  *out = msg_rowid_of(&c->run->rows.at[c->at], c->run->is_local);
  return SQLITE_OK;
}

#define FORM(connect)                                                                              \
  {                                                                                                \
    .xCreate = connect, .xConnect = connect, .xBestIndex = receive_best_index,                     \
    .xDisconnect = msg_table_disconnect, .xDestroy = msg_table_disconnect, .xOpen = receive_open,  \
    .xClose = receive_close, .xFilter = receive_filter, .xNext = receive_next,                     \
    .xEof = receive_eof, .xColumn = receive_column, .xRowid = receive_rowid,                       \
    .xFindFunction = msg_search_find_function                                                      \
  }

static const sqlite3_module AWAIT_MODULE = FORM(await_connect);
static const sqlite3_module CLAIM_MODULE = FORM(claim_connect);
static const sqlite3_module REQUEST_MODULE = FORM(request_connect);
static const sqlite3_module ANSWERS_MODULE = FORM(answers_connect);

int msg_table_receive_register(msg_connection *c) {
  int rc = msg_table_register(
      c, msg_receive_await.name, &AWAIT_MODULE, "SELECT topic, value FROM msg_await('news', '5s')",
      "Waits for broadcasts and direct messages, and returns a row for each.");
  if (rc == SQLITE_OK)
    rc = msg_table_register(
        c, msg_receive_claim.name, &CLAIM_MODULE,
        "SELECT id, token, value FROM msg_claim('mail', 10)",
        "Leases jobs, and returns a row for each. WHERE renew = 1 keeps the leases.");
  if (rc == SQLITE_OK)
    rc = msg_table_register(c, msg_receive_request.name, &REQUEST_MODULE,
                            "SELECT sender, value FROM msg_request('price', 'tea', '5s')",
                            "Sends a request, and returns a row for each answer.");
  if (rc == SQLITE_OK)
    rc = msg_table_register(c, msg_receive_answers.name, &ANSWERS_MODULE,
                            "SELECT sender, value FROM msg_answers(:id, '5s')",
                            "Returns a row for each answer to an earlier send.");
  return rc;
}
