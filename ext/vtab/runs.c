/* msg_runs: the history of the current node's queue. Rows can be read and deleted. */
#include <string.h>

#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/host/values.h"
#include "ext/vtab/search.h"
#include "ext/vtab/time_bounds.h"
#include "ext/vtab/words.h"

enum column {
  ID,
  TOPIC,
  VALUE,
  ATTEMPT,
  NODE,
  SENT_AT,
  STARTED_AT,
  FINISHED_AT,
  OUTCOME,
  RESULT,
  ERROR,
  DETAIL,
  RUN_KEY /* The job's id, followed by the store's key of the run. */
};

static const char SCHEMA[] =
    "CREATE TABLE x(id TEXT, topic TEXT, value, attempt INTEGER, node TEXT, sent_at INTEGER,"
    " started_at INTEGER, finished_at INTEGER, outcome TEXT, result, error TEXT, detail TEXT,"
    " run_key TEXT HIDDEN PRIMARY KEY NOT NULL) WITHOUT ROWID";

typedef struct cursor {
  sqlite3_vtab_cursor base;
  msg_opened *opened; /* Its `readers` keep it open while there is a listing. */
  msg_runs *runs;     /* NULL at the end. */
  msg_run run;
  bool is_writer;        /* It has joined a writing statement. */
  msg_run_filter filter; /* This borrows from `id` and `arguments`. */
  msg_oid id;
  sqlite3_value **arguments; /* These are owned copies of the arguments of xFilter. */
  int argument_count;
  unsigned outcomes; /* These bits are still to be listed. MSG_OUTCOME_NONE means all. */
} cursor;

static int runs_connect(sqlite3 *db, void *aux, int argc, const char *const *argv,
                        sqlite3_vtab **out, char **text) {
  msg_err err = MSG_ERR_INIT;
  if (msg_table_no_arguments(argc, argv, &err) != MSG_OK)
    return msg_table_refuse(text, &err);
  return msg_table_connect(db, aux, SCHEMA, sizeof(msg_table), 0, out);
}

/* --- planning ------------------------------------------------------------------------------ */

/* The conditions that go to the store, in the order of their arguments. SQLite checks them again,
 * so the store may return more rows. A plan has one bit for each that it uses. Its highest bits
 * tell which columns the statement reads. */
enum condition { BY_ID, BY_TOPIC, BY_OUTCOME, FROM, TO, AT, CONDITIONS };
enum {
  NEWEST_FIRST = 1 << CONDITIONS,
  OUTCOME_LIST = NEWEST_FIRST << 1,
  USED_SHIFT = CONDITIONS + 2
};

static enum condition condition_of(sqlite3_index_info *info, int i) {
  const struct sqlite3_index_constraint *c = &info->aConstraint[i];
  bool equals = c->op == SQLITE_INDEX_CONSTRAINT_EQ;
  if (!c->usable)
    return CONDITIONS;
  if (equals && (c->iColumn == ID || c->iColumn == TOPIC || c->iColumn == OUTCOME) &&
      sqlite3_stricmp(sqlite3_vtab_collation(info, i), "BINARY") == 0)
    return c->iColumn == ID ? BY_ID : c->iColumn == TOPIC ? BY_TOPIC : BY_OUTCOME;
  if (c->iColumn != FINISHED_AT)
    return CONDITIONS;
  if (c->op == SQLITE_INDEX_CONSTRAINT_GT || c->op == SQLITE_INDEX_CONSTRAINT_GE)
    return FROM;
  if (c->op == SQLITE_INDEX_CONSTRAINT_LT || c->op == SQLITE_INDEX_CONSTRAINT_LE)
    return TO;
  return equals ? AT : CONDITIONS;
}

static int runs_best_index(sqlite3_vtab *table, sqlite3_index_info *info) {
  static const struct {
    const char *word;
    double share;
  } TERMS[CONDITIONS] = {{"id=", 1e-6},           {"topic=", 0.05},        {"outcome=", 0.01},
                         {"finished_at>=", 0.25}, {"finished_at<=", 0.25}, {"finished_at=", 1e-4}};
  sqlite3_str *words = sqlite3_str_new(NULL);
  double rows = MSG_TABLE_ROWS;
  unsigned plan = 0, kinds = 0;
  int arguments = 0;
  for (enum condition wanted = BY_ID; wanted < CONDITIONS; wanted++) {
    int i = 0;
    while (i < info->nConstraint && condition_of(info, i) != wanted)
      i++;
    if (i == info->nConstraint)
      continue;
    plan |= 1U << wanted;
    /* The whole list is needed at once, so that a wrong word fails before the first row. */
    if (wanted == BY_OUTCOME && sqlite3_vtab_in(info, i, 1))
      plan |= OUTCOME_LIST;
    info->aConstraintUsage[i].argvIndex = ++arguments;
    sqlite3_str_appendf(words, "%s%s", arguments > 1 ? " " : "", TERMS[wanted].word);
    bool admits_most = wanted == BY_OUTCOME && msg_table_compares_with(info, i, "done");
    rows *= admits_most ? 0.9 : TERMS[wanted].share;
  }
  for (int i = 0; i < info->nConstraint; i++) {
    const struct sqlite3_index_constraint *term = &info->aConstraint[i];
    const char *search;
    if (!term->usable || term->iColumn != VALUE ||
        !(search = msg_search_word(((msg_table *)table)->c, term->op, &kinds)))
      continue;
    info->aConstraintUsage[i].argvIndex = ++arguments;
    sqlite3_str_appendf(words, "%s%s", arguments > 1 ? " " : "", search);
  }
  info->orderByConsumed = !(plan & OUTCOME_LIST) && info->nOrderBy == 1 &&
                          info->aOrderBy[0].iColumn == FINISHED_AT && info->aOrderBy[0].desc;
  if (info->orderByConsumed) {
    plan |= NEWEST_FIRST;
    sqlite3_str_appendall(words, arguments ? " newest" : "newest");
  }
  info->idxNum = (int)(plan | (info->colUsed & ((1U << RUN_KEY) - 1)) << USED_SHIFT);
  msg_table_estimate(info, rows, rows);
  const int rc = msg_words_end_plan(&msg_outcome_words, table, info, OUTCOME, words);
  msg_time_bounds_plan(info, 1U << SENT_AT | 1U << STARTED_AT | 1U << FINISHED_AT);
  return rc;
}

static int read_outcomes(sqlite3_value *arg, bool is_list, unsigned *out, msg_err *err) {
  *out = 0;
  if (msg_words_check(&msg_outcome_words, arg, is_list, err) != MSG_OK)
    return err->rc;
  sqlite3_value *v = arg;
  int step = is_list ? sqlite3_vtab_in_first(arg, &v) : SQLITE_OK;
  for (; step == SQLITE_OK; step = is_list ? sqlite3_vtab_in_next(arg, &v) : SQLITE_DONE) {
    msg_value word;
    if (msg_value_read(v, &word, err) != MSG_OK)
      return err->rc;
    const enum msg_outcome outcome = msg_outcome_parse(word.type == MSG_TEXT ? word.p : NULL);
    *out |= outcome == MSG_OUTCOME_NONE ? 0 : 1U << outcome;
  }
  return msg_table_list_end(step, err);
}

/* Errors: MSG_NOTFOUND if no row can meet the condition. */
static int narrow(msg_run_filter *filter, msg_oid *id, enum condition condition, sqlite3_value *arg,
                  msg_err *err) {
  msg_value v;
  int rc = msg_value_read(arg, &v, err);
  if (rc != MSG_OK)
    return rc;
  if (v.type == MSG_NULL)
    return MSG_NOTFOUND;
  if (condition == BY_ID) {
    filter->id = id;
    return v.type == MSG_TEXT && msg_oid_parse(v.p, id) ? MSG_OK : MSG_NOTFOUND;
  }
  if (condition == BY_TOPIC) {
    filter->topic = v.type == MSG_TEXT ? v.p : NULL;
    return filter->topic && msg_topic_check(v.p, NULL) != MSG_OK ? MSG_NOTFOUND : MSG_OK;
  }
  if (condition != AT && (rc = msg_time_bounds_check(&arg, 1, err)) != MSG_OK)
    return rc;
  int type = sqlite3_value_numeric_type(arg);
  if (type != SQLITE_INTEGER && type != SQLITE_FLOAT)
    return MSG_OK;
  int64_t ms = sqlite3_value_int64(arg); /* Rounding a real loses no row: times are integers. */
  if (condition != TO && ms > filter->from_ms)
    filter->from_ms = ms;
  if (condition != FROM && ms < filter->to_ms)
    filter->to_ms = ms;
  return filter->from_ms <= filter->to_ms ? MSG_OK : MSG_NOTFOUND;
}

/* --- reading ------------------------------------------------------------------------------- */

static void close_listing(cursor *c) {
  if (!c->runs)
    return;
  c->runs->ops->close(c->runs);
  c->runs = NULL;
  c->opened->readers--;
}

static void stop(cursor *c) {
  close_listing(c);
  while (c->argument_count > 0)
    sqlite3_value_free(c->arguments[--c->argument_count]);
  msg_free(c->arguments);
  c->arguments = NULL;
}

static int runs_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  cursor *c = msg_zalloc(sizeof *c);
  if (!c)
    return SQLITE_NOMEM;
  c->is_writer = msg_statement_join(((msg_table *)table)->c);
  *out = &c->base;
  return SQLITE_OK;
}

static int runs_close(sqlite3_vtab_cursor *base) {
  stop((cursor *)base);
  if (((cursor *)base)->is_writer)
    msg_statement_leave(((msg_table *)base->pVtab)->c);
  msg_free(base);
  return SQLITE_OK;
}

static int end_or_fail(cursor *c, msg_err *err) {
  stop(c);
  return err->rc == MSG_NOTFOUND ? SQLITE_OK : msg_vtab_error(c->base.pVtab, err);
}

/* A store lists one outcome at a time. */
static int open_listing(cursor *c, msg_err *err) {
  msg_table *table = (msg_table *)c->base.pVtab;
  msg_call call;
  while (!(c->outcomes >> c->filter.outcome & 1))
    c->filter.outcome++;
  c->outcomes &= ~(1U << c->filter.outcome);
  msg_frame frame = msg_frame_enter(table->c);
  int rc = msg_table_call(table, NULL, MSG_CALL_READ, &c->opened, &call, err);
  if (rc == MSG_OK &&
      (rc = call.session->ops->history.find(call.session, &c->filter, &c->runs, err)) == MSG_OK)
    c->opened->readers++;
  msg_frame_leave(&frame);
  return rc;
}

static int advance(cursor *c, msg_err *err) {
  int rc = c->runs ? c->runs->ops->next(c->runs, &c->run, err) : MSG_NOTFOUND;
  while (rc == MSG_NOTFOUND && c->outcomes) {
    close_listing(c);
    if ((rc = open_listing(c, err)) == MSG_OK)
      rc = c->runs->ops->next(c->runs, &c->run, err);
  }
  return rc;
}

static int runs_next(sqlite3_vtab_cursor *base) {
  cursor *c = (cursor *)base;
  msg_err err = MSG_ERR_INIT;
  if (msg_connection_check_fork(((msg_table *)base->pVtab)->c, &err) != MSG_OK)
    return msg_vtab_error(base->pVtab, &err);
  err.rc = advance(c, &err);
  return err.rc == MSG_OK ? SQLITE_OK : end_or_fail(c, &err);
}

/* The listings of later outcomes need the arguments after xFilter has returned. */
static int copy_arguments(cursor *c, int argc, sqlite3_value **argv, msg_err *err) {
  if (!(c->arguments = msg_zalloc(((size_t)argc + 1) * sizeof(sqlite3_value *))))
    return msg_err_nomem(err);
  for (; c->argument_count < argc; c->argument_count++)
    if (!(c->arguments[c->argument_count] = sqlite3_value_dup(argv[c->argument_count])))
      return msg_err_nomem(err);
  return MSG_OK;
}

static int read_filter(cursor *c, unsigned plan, const char *words, int argc, sqlite3_value **argv,
                       msg_err *err) {
  msg_run_filter *filter = &c->filter;
  *filter = (msg_run_filter)MSG_RUN_FILTER_INIT;
  filter->newest_first = plan & NEWEST_FIRST;
  unsigned unused = ~plan >> USED_SHIFT;
  filter->omits_value = unused >> VALUE & 1;
  filter->omits_result = unused >> RESULT & 1;
  filter->omits_error = unused >> ERROR & 1;
  filter->omits_detail = unused >> DETAIL & 1;
  c->outcomes = 1U << MSG_OUTCOME_NONE;
  int rc = copy_arguments(c, argc, argv, err), used = 0;
  for (enum condition condition = BY_ID; rc == MSG_OK && condition < CONDITIONS; condition++) {
    if (!(plan & 1U << condition))
      continue;
    /* In SQLite 3.53.4, sqlite3_value_numeric_type crashes on a copied text. */
    sqlite3_value *arg = (condition == BY_TOPIC ? c->arguments : argv)[used++];
    rc = condition == BY_OUTCOME ? read_outcomes(arg, plan & OUTCOME_LIST, &c->outcomes, err)
                                 : narrow(filter, &c->id, condition, arg, err);
  }
  for (const char *word = words; rc == MSG_OK && word && (word = strstr(word, MSG_SEARCH_WORD));
       word++)
    rc = msg_search_add(((msg_table *)c->base.pVtab)->c, &filter->search, word,
                        c->arguments[used++], err);
  sqlite3_value **rest = argv + used;
  if (rc == MSG_OK)
    rc = msg_words_check_plan(&msg_outcome_words, words, &rest, err);
  return rc == MSG_OK ? msg_time_bounds_check(rest, argc - (int)(rest - argv), err) : rc;
}

static int runs_filter(sqlite3_vtab_cursor *base, int plan, const char *text, int argc,
                       sqlite3_value **argv) {
  cursor *c = (cursor *)base;
  msg_err err = MSG_ERR_INIT;
  stop(c);
  msg_frame frame = msg_frame_enter(((msg_table *)base->pVtab)->c);
  err.rc = read_filter(c, (unsigned)plan, text, argc, argv, &err);
  msg_frame_leave(&frame);
  return err.rc == MSG_OK ? runs_next(base) : end_or_fail(c, &err);
}

static int runs_eof(sqlite3_vtab_cursor *base) {
  return !((cursor *)base)->runs;
}

static int runs_column(sqlite3_vtab_cursor *base, sqlite3_context *ctx, int column) {
  const msg_run *run = &((cursor *)base)->run;
  char id[MSG_OID_HEX + 1];
  switch ((enum column)column) {
  case ID: msg_result_oid(ctx, &run->id); break;
  case TOPIC: msg_result_text(ctx, run->topic); break;
  case VALUE: msg_result_value(ctx, &run->value); break;
  case ATTEMPT: sqlite3_result_int(ctx, run->attempt); break;
  case NODE: msg_result_text(ctx, run->node); break;
  case SENT_AT: sqlite3_result_int64(ctx, run->sent_ms); break;
  case STARTED_AT:
    if (run->started_ms)
      sqlite3_result_int64(ctx, run->started_ms);
    break;
  case FINISHED_AT: sqlite3_result_int64(ctx, run->finished_ms); break;
  case OUTCOME: msg_result_text(ctx, msg_outcome_name(run->outcome)); break;
  case RESULT: msg_result_value(ctx, &run->result); break;
  case ERROR: msg_result_text(ctx, run->error); break;
  case DETAIL: msg_result_text(ctx, run->detail); break;
  case RUN_KEY: {
    msg_oid_hex(&run->id, id);
    char *key = sqlite3_mprintf("%s%s", id, run->key);
    if (!key)
      return SQLITE_NOMEM;
    sqlite3_result_text(ctx, key, -1, sqlite3_free);
  }
  }
  return SQLITE_OK;
}

/* --- deleting ------------------------------------------------------------------------------ */

static int write_row(sqlite3_vtab *table, int argc, sqlite3_value **argv, msg_err *err) {
  if (argc > 1)
    return msg_err_set(err, MSG_MISUSE,
                       "msg_runs takes no INSERT or UPDATE: a run is written when its attempt "
                       "ends, and DELETE removes it");
  const char *key;
  char hex[MSG_OID_HEX + 1];
  msg_oid id;
  msg_opened *o;
  msg_call call;
  int rc = msg_arg_text(argv[0], "msg_runs: run_key", &key, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3_snprintf(sizeof hex, hex, "%s", key);
  if (!msg_oid_parse(hex, &id))
    return MSG_NOTFOUND;
  rc = msg_table_call((msg_table *)table, NULL, MSG_CALL_WRITE, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  if (o->channel && !sqlite3_get_autocommit(msg_connection_db(((msg_table *)table)->c)))
    return msg_err_set(err, MSG_MISUSE,
                       "on MongoDB, ROLLBACK could not undo a DELETE from msg_runs: run it outside "
                       "a transaction");
  return call.session->ops->history.remove(call.session, &id, key + MSG_OID_HEX, err);
}

static int runs_update(sqlite3_vtab *table, int argc, sqlite3_value **argv, sqlite3_int64 *rowid) {
  return msg_table_update(table, argc, argv, rowid, write_row);
}

static const sqlite3_module MODULE = {
    .xCreate = runs_connect,
    .xConnect = runs_connect,
    .xBestIndex = runs_best_index,
    .xDisconnect = msg_table_disconnect,
    .xDestroy = msg_table_disconnect,
    .xOpen = runs_open,
    .xClose = runs_close,
    .xFilter = runs_filter,
    .xNext = runs_next,
    .xEof = runs_eof,
    .xColumn = runs_column,
    .xUpdate = runs_update,
    .xBegin = msg_table_begin,
    .xFindFunction = msg_search_find_function,
};

int msg_table_runs_register(msg_connection *c) {
  return msg_table_register(
      c, "msg_runs", &MODULE, NULL,
      "Lists the attempts that have ended, for topics whose policy sets keep_ms.");
}
