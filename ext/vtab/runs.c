/* msg_runs: the history of the current node's queue. Rows can be read and deleted. */
#include <string.h>

#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/host/values.h"
#include "ext/vtab/scan.h"
#include "ext/vtab/search.h"
#include "ext/vtab/time_bounds.h"
#include "ext/vtab/words.h"

/* The column run_key has the job's id, followed by the store's key of the run. */
static const char SCHEMA[] =
    "CREATE TABLE x(id TEXT, topic TEXT, value, attempt INTEGER, node TEXT, sent_at INTEGER,"
    " started_at INTEGER, finished_at INTEGER, outcome TEXT, result, error TEXT, detail TEXT,"
    " run_key TEXT HIDDEN PRIMARY KEY NOT NULL) WITHOUT ROWID";

/* This is a source of scan.h. */
typedef struct listing {
  msg_table *table;
  msg_opened *opened;
  msg_runs *runs;
  msg_run_filter filter; /* This borrows from `id` and `arguments`. */
  msg_oid id;
  unsigned outcomes; /* These bits are still to be listed. MSG_OUTCOME_NONE means all. */
  int argument_count;
  sqlite3_value *arguments[]; /* These are owned copies of the arguments of xFilter. */
} listing;

typedef struct row {
  msg_run run;
  char *texts; /* Unless this is NULL, it has the texts of the run, which otherwise borrows them. */
} row;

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
  if (equals &&
      (c->iColumn == MSG_RUN_ID || c->iColumn == MSG_RUN_TOPIC || c->iColumn == MSG_RUN_OUTCOME) &&
      sqlite3_stricmp(sqlite3_vtab_collation(info, i), "BINARY") == 0)
    return c->iColumn == MSG_RUN_ID ? BY_ID : c->iColumn == MSG_RUN_TOPIC ? BY_TOPIC : BY_OUTCOME;
  if (c->iColumn != MSG_RUN_FINISHED_AT)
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
    if (!term->usable || term->iColumn != MSG_RUN_VALUE ||
        !(search = msg_search_word(((msg_table *)table)->c, term->op, &kinds)))
      continue;
    info->aConstraintUsage[i].argvIndex = ++arguments;
    sqlite3_str_appendf(words, "%s%s", arguments > 1 ? " " : "", search);
  }
  for (int i = 0; i < info->nConstraint; i++) {
    const char *name = msg_run_member_name(info->aConstraint[i].iColumn);
    if (!name || info->aConstraintUsage[i].argvIndex || !msg_scan_may_be_key(info, i))
      continue;
    info->aConstraintUsage[i].argvIndex = ++arguments;
    sqlite3_str_appendf(words, "%s%s" MSG_SCAN_KEY, arguments > 1 ? " " : "", name);
  }
  info->orderByConsumed = !(plan & OUTCOME_LIST) && info->nOrderBy == 1 &&
                          info->aOrderBy[0].iColumn == MSG_RUN_FINISHED_AT &&
                          info->aOrderBy[0].desc;
  if (info->orderByConsumed) {
    plan |= NEWEST_FIRST;
    sqlite3_str_appendall(words, arguments ? " newest" : "newest");
  }
  info->idxNum = (int)(plan | (info->colUsed & ((1U << MSG_RUN_KEY) - 1)) << USED_SHIFT);
  msg_table_estimate(info, rows, rows);
  const int rc = msg_words_end_plan(&msg_outcome_words, table, info, MSG_RUN_OUTCOME, words);
  msg_time_bounds_plan(info,
                       MSG_RUN_BIT(SENT_AT) | MSG_RUN_BIT(STARTED_AT) | MSG_RUN_BIT(FINISHED_AT));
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
    filter->id = v.type == MSG_TEXT ? id : NULL; /* An id of digits can equal a number. */
    return !filter->id || msg_oid_parse(v.p, id) ? MSG_OK : MSG_NOTFOUND;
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

static void close_runs(listing *l) {
  if (l->runs)
    l->runs->ops->close(l->runs);
  l->runs = NULL;
}

static void close_listing(void *source) {
  listing *l = source;
  close_runs(l);
  while (l->argument_count > 0)
    sqlite3_value_free(l->arguments[--l->argument_count]);
  msg_free(l);
}

/* A store lists one outcome at a time. */
static int open_runs(listing *l, msg_err *err) {
  msg_call call;
  while (!(l->outcomes >> l->filter.outcome & 1))
    l->filter.outcome++;
  l->outcomes &= ~(1U << l->filter.outcome);
  msg_frame frame = msg_frame_enter(l->table->c);
  int rc = msg_connection_call(l->table->c, l->opened, MSG_CALL_READ, &call, err);
  if (rc == MSG_OK)
    rc = call.session->ops->history.find(call.session, &l->filter, &l->runs, err);
  msg_frame_leave(&frame);
  return rc;
}

static int next_run(void *source, void *out, msg_err *err) {
  listing *l = source;
  row *r = out;
  r->texts = NULL;
  int rc = l->runs ? l->runs->ops->next(l->runs, &r->run, err) : MSG_NOTFOUND;
  while (rc == MSG_NOTFOUND && l->outcomes) {
    close_runs(l);
    if ((rc = open_runs(l, err)) == MSG_OK)
      rc = l->runs->ops->next(l->runs, &r->run, err);
  }
  return rc;
}

static size_t length_of(const char *text) {
  return text ? strlen(text) : 0;
}

/* Copies the texts and blobs of a run into one allocation, with a NUL after each. */
static size_t keep_run(void *out) {
  row *r = out;
  msg_run *run = &r->run;
  const struct part {
    const char **bytes;
    size_t size;
  } parts[] = {{(const char **)&run->value.p, run->value.n},
               {(const char **)&run->result.p, run->result.n},
               {&run->key, length_of(run->key)},
               {&run->topic, length_of(run->topic)},
               {&run->node, length_of(run->node)},
               {&run->error, length_of(run->error)},
               {&run->detail, length_of(run->detail)}};
  const struct part *end = parts + sizeof parts / sizeof *parts;
  size_t total = 0;
  for (const struct part *p = parts; p < end; p++)
    total += p->size + 1;
  char *next = r->texts = msg_zalloc(total);
  if (!next)
    return 0;
  for (const struct part *p = parts; p < end; p++) {
    if (*p->bytes)
      *p->bytes = memcpy(next, *p->bytes, p->size);
    next += p->size + 1;
  }
  return sizeof *r + total;
}

static void clear_run(void *r) {
  msg_free(((row *)r)->texts);
}

static int read_condition(listing *l, unsigned plan, enum condition condition, sqlite3_value *arg,
                          sqlite3_value *copy, msg_err *err) {
  if (condition == BY_OUTCOME)
    return read_outcomes(arg, plan & OUTCOME_LIST, &l->outcomes, err);
  /* Only the topic is borrowed. In SQLite 3.53.4, sqlite3_value_numeric_type crashes on a copy. */
  return narrow(&l->filter, &l->id, condition, condition == BY_TOPIC ? copy : arg, err);
}

/* The arguments come in the order of runs_best_index: conditions, searches, the cache's keys, and
 * then the words and times that are only checked. A null pointer stands for any value. */
static int read_filter(listing *l, const msg_scan_request *r, sqlite3_value **argv, msg_err *err) {
  const unsigned plan = (unsigned)r->number;
  l->filter.newest_first = plan & NEWEST_FIRST;
  l->filter.unused = ~plan >> USED_SHIFT;
  /* The listings of later outcomes need the arguments after xFilter has returned. */
  for (int i = 0; i < r->argc; i++)
    if (argv[i] && !(l->arguments[i] = sqlite3_value_dup(argv[i])))
      return msg_err_nomem(err);
  int rc = MSG_OK, at = 0;
  for (enum condition condition = BY_ID; rc == MSG_OK && condition < CONDITIONS; condition++) {
    if (!(plan & 1U << condition))
      continue;
    if (argv[at])
      rc = read_condition(l, plan, condition, argv[at], l->arguments[at], err);
    at++;
  }
  for (const char *w = r->plan; rc == MSG_OK && (w = strstr(w, MSG_SEARCH_WORD)); w++, at++)
    if (argv[at])
      rc = msg_search_add(l->table->c, &l->filter.search, w, l->arguments[at], err);
  for (const char *w = r->plan; (w = strstr(w, MSG_SCAN_KEY)); w++)
    at++;
  sqlite3_value **checked = argv + at;
  if (rc == MSG_OK)
    rc = msg_words_check_plan(&msg_outcome_words, r->plan, &checked, err);
  for (; rc == MSG_OK && checked < argv + r->argc; checked++)
    if (*checked)
      rc = msg_time_bounds_check(checked, 1, err);
  if (r->id_count == 1 && !l->filter.id) { /* The cache has found the only id that can match. */
    l->id = *r->ids;
    l->filter.id = &l->id;
  }
  return rc;
}

static int open_listing(msg_scan_request *r, sqlite3_value **argv, void **source, msg_err *err) {
  listing *l = msg_zalloc(sizeof *l + (size_t)r->argc * sizeof(sqlite3_value *));
  if (!l)
    return msg_err_nomem(err);
  *l = (listing){(msg_table *)r->scan->base.pVtab, r->opened, .filter = MSG_RUN_FILTER_INIT,
                 .outcomes = 1U << MSG_OUTCOME_NONE, .argument_count = r->argc};
  const int rc = read_filter(l, r, argv, err);
  if (rc == MSG_OK)
    *source = l;
  else
    close_listing(l);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static msg_value value_of(const void *r, int column, char hex[MSG_OID_HEX + 1]) {
  const msg_run *run = r;
  switch ((enum msg_run_member)column) {
  case MSG_RUN_TOPIC: return msg_value_text(run->topic);
  case MSG_RUN_VALUE: return run->value;
  case MSG_RUN_ATTEMPT: return msg_value_int(run->attempt);
  case MSG_RUN_NODE: return msg_value_text(run->node);
  case MSG_RUN_SENT_AT: return msg_value_int(run->sent_ms);
  case MSG_RUN_STARTED_AT: return run->started_ms ? msg_value_int(run->started_ms) : (msg_value){};
  case MSG_RUN_FINISHED_AT: return msg_value_int(run->finished_ms);
  case MSG_RUN_OUTCOME: return msg_value_text(msg_outcome_name(run->outcome));
  case MSG_RUN_RESULT: return run->result;
  case MSG_RUN_ERROR: return msg_value_text(run->error);
  case MSG_RUN_DETAIL: return msg_value_text(run->detail);
  default: msg_oid_hex(&run->id, hex); return msg_value_text(hex);
  }
}

static size_t cost_of_scan(const msg_scan_request *r, uint64_t keys) {
  const uint64_t indexed = MSG_RUN_BIT(TOPIC) | MSG_RUN_BIT(OUTCOME) | MSG_RUN_BIT(FINISHED_AT);
  return r->number & 1 << BY_ID || !(keys & ~indexed) ? MSG_SCAN_INDEXED : MSG_SCAN_UNINDEXED;
}

static int runs_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  static const msg_scan_ops OPS = {sizeof(row),         open_listing, next_run,
                                   close_listing,       keep_run,     clear_run,
                                   msg_run_member_name, value_of,     cost_of_scan};
  return msg_scan_open(table, &OPS, sizeof(msg_scan), out);
}

static int runs_filter(sqlite3_vtab_cursor *cursor, int number, const char *plan, int argc,
                       sqlite3_value **argv) {
  msg_connection *c = ((msg_table *)cursor->pVtab)->c;
  msg_scan_request r = {(msg_scan *)cursor, number, argc, plan, .argv = argv};
  msg_err err = MSG_ERR_INIT;
  msg_scan_reset(r.scan, plan);
  msg_frame frame = msg_frame_enter(c);
  int rc = msg_connection_node(c, NULL, &r.opened, &err);
  if (rc == MSG_OK)
    rc = msg_scan_begin(&r, &err);
  return msg_table_leave(cursor->pVtab, &frame, rc, &err);
}

static int runs_column(sqlite3_vtab_cursor *cursor, sqlite3_context *ctx, int column) {
  const msg_run *run = ((msg_scan *)cursor)->row;
  char hex[MSG_OID_HEX + 1];
  const msg_value v = value_of(run, column, hex);
  char *key = column == MSG_RUN_KEY ? sqlite3_mprintf("%s%s", hex, run->key) : NULL;
  if (column != MSG_RUN_KEY)
    msg_result_value(ctx, &v);
  else if (key)
    sqlite3_result_text(ctx, key, -1, sqlite3_free);
  return column != MSG_RUN_KEY || key ? SQLITE_OK : SQLITE_NOMEM;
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
    .xClose = msg_scan_close,
    .xFilter = runs_filter,
    .xNext = msg_scan_next,
    .xEof = msg_scan_eof,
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
