#include "ext/vtab/plan.h"

#include "ext/vtab/columns.h"
#include "ext/vtab/scan.h"
#include "ext/vtab/search.h"
#include "ext/vtab/words.h"

const char *const msg_plan_operators[] = {"=", "<>", "<", "<=", ">", ">=", "=null", "<>null"};
const char *const msg_plan_orders[][2] = {
    [MSG_ORDER_ID] = {"by_id", "by_id_desc"},
    [MSG_ORDER_SEQ] = {"oldest", "newest"},
    [MSG_ORDER_TIMESTAMP] = {"by_timestamp", "by_timestamp_desc"},
    [MSG_ORDER_ATTEMPTS] = {"by_attempts", "by_attempts_desc"},
    [MSG_ORDER_DELIVER_AT] = {"by_deliver_at", "by_deliver_at_desc"},
    [MSG_ORDER_DELIVERY] = {"order", NULL},
};

const char *msg_plan_key_name(int column) {
  if (column == MSG_COLUMN_NODE || column == MSG_FIELD_RECIPIENTS)
    return "";
  return column < MSG_COLUMN_COUNT ? msg_column_name(column) : NULL;
}

static bool is_among(int column, unsigned fields) {
  return column < MSG_FIELD_COUNT && (fields >> column & 1);
}

bool msg_plan_is_text(int column) {
  return !is_among(column, MSG_TERM_INTEGERS | MSG_FIELD_BIT(SEQ));
}

/* --- xBestIndex ---------------------------------------------------------------------------- */

struct best {
  msg_connection *c;
  sqlite3_index_info *info;
  const unsigned char *columns;
  int count;
  sqlite3_str *plan;
  int argc;
  bool exact; /* the store applies every term, if its value turns out to have the column's type */
  int text_bounds, literal_bounds;
  double examined, rows;
  bool finds_one, has_rowid;
  unsigned search_kinds;
  int limit, offset; /* constraint index, or -1 */
};

static int column_at(const struct best *b, int position) {
  return position >= 0 && position < b->count ? b->columns[position] : MSG_COLUMN_COUNT;
}

static bool operator_of(unsigned char constraint, enum msg_term_op *op) {
  static const unsigned char CONSTRAINTS[] = {
      SQLITE_INDEX_CONSTRAINT_EQ,     SQLITE_INDEX_CONSTRAINT_NE,       SQLITE_INDEX_CONSTRAINT_LT,
      SQLITE_INDEX_CONSTRAINT_LE,     SQLITE_INDEX_CONSTRAINT_GT,       SQLITE_INDEX_CONSTRAINT_GE,
      SQLITE_INDEX_CONSTRAINT_ISNULL, SQLITE_INDEX_CONSTRAINT_ISNOTNULL};
  for (*op = MSG_TERM_IN; *op <= MSG_TERM_NOT_NULL; (*op)++)
    if (CONSTRAINTS[*op] == constraint)
      return true;
  return false;
}

static bool is_bound(enum msg_term_op op) {
  return op >= MSG_TERM_LT && op <= MSG_TERM_GE;
}

static bool store_compares(int column, enum msg_term_op op) {
  if (column == MSG_COLUMN_PART_OF || column == MSG_COLUMN_WAIT_FOR)
    return op == MSG_TERM_IN;
  if (column == MSG_FIELD_ID || column == MSG_FIELD_SEQ)
    return op == MSG_TERM_IN || is_bound(op);
  return is_among(column, MSG_TERM_TEXTS | MSG_TERM_INTEGERS | MSG_FIELD_BIT(STATE));
}

static bool is_literal(sqlite3_index_info *info, int i) {
  sqlite3_value *v = NULL;
  return sqlite3_vtab_rhs_value(info, i, &v) == SQLITE_OK && v;
}

/* Returns the share of the messages that a term is expected to admit. Most jobs of a large queue
 * are ready or delayed. */
static double selectivity(const struct best *b, int i, int column, enum msg_term_op op, bool list) {
  if (op != MSG_TERM_IN)
    return is_bound(op) ? 0.25 : 0.5;
  switch (column) {
  case MSG_FIELD_ID:
  case MSG_FIELD_KEY:
  case MSG_FIELD_SEQ: return list ? 1e-4 : 1e-6;
  case MSG_FIELD_TOPIC:
  case MSG_FIELD_SENDER: return list ? 0.1 : 0.05;
  case MSG_FIELD_OWNER:
  case MSG_FIELD_GROUP:
  case MSG_COLUMN_PART_OF:
  case MSG_COLUMN_WAIT_FOR: return 1e-3;
  case MSG_FIELD_STATE:
    return msg_table_compares_with(b->info, i, "ready") ||
                   msg_table_compares_with(b->info, i, "delayed")
               ? 0.5
           : is_literal(b->info, i) ? 2e-3
                                    : 0.1;
  default: return list ? 0.4 : 0.2;
  }
}

static void add_word(struct best *b, const char *word) {
  sqlite3_str_appendf(b->plan, "%s%s", sqlite3_str_length(b->plan) ? " " : "", word);
}

static void add_argument(struct best *b, int i, const char *word) {
  add_word(b, word);
  b->info->aConstraintUsage[i].argvIndex = ++b->argc;
}

static void add_term(struct best *b, int i, int column, enum msg_term_op op) {
  const unsigned indexed = MSG_FIELD_BIT(ID) | MSG_FIELD_BIT(SEQ) | MSG_FIELD_BIT(TOPIC) |
                           MSG_FIELD_BIT(STATE) | MSG_TERM_OF_CLAIM;
  bool literal = is_literal(b->info, i);
  bool list =
      is_among(column, ~MSG_FIELD_BIT(SEQ)) && op == MSG_TERM_IN && sqlite3_vtab_in(b->info, i, 1);
  add_argument(b, i, msg_column_name(column));
  sqlite3_str_appendall(b->plan, list ? "[]" : msg_plan_operators[op]);
  double share = selectivity(b, i, column, op, list);
  b->rows *= share;
  b->finds_one |= op == MSG_TERM_IN && !list && (column == MSG_FIELD_ID || column == MSG_FIELD_SEQ);
  if (!is_among(column, ~indexed))
    b->examined *= share;
  if (is_bound(op) && msg_plan_is_text(column)) {
    b->text_bounds++;
    b->literal_bounds += literal;
  }
  /* A row value (a, b) < (x, y) arrives as a <= x, and no flag tells, so a closed range is exact
   * only with a literal. SQLite does not report the collation of <>. */
  if (op == MSG_TERM_NE || (!literal && (op == MSG_TERM_LE || op == MSG_TERM_GE)))
    b->exact = false;
}

/* On MongoDB, a rowid alone leads only to the second of its message. A join should therefore not
 * look rows up by it. A list usually comes from a scan of this table, which knows the ids. */
static void add_rowid(struct best *b, int i) {
  const bool is_list = sqlite3_vtab_in(b->info, i, 1);
  add_argument(b, i, is_list ? "rowid[]" : "rowid=");
  b->has_rowid = true;
  b->exact = false;
  b->rows *= is_list ? 1e-4 : 1;
  b->examined *= is_list ? 1e-4 : 1;
}

static int look_at(struct best *b, int i) {
  const struct sqlite3_index_constraint *term = &b->info->aConstraint[i];
  int column = column_at(b, term->iColumn);
  enum msg_term_op op;
  const char *search;
  if (term->op == SQLITE_INDEX_CONSTRAINT_LIMIT || term->op == SQLITE_INDEX_CONSTRAINT_OFFSET) {
    *(term->op == SQLITE_INDEX_CONSTRAINT_LIMIT ? &b->limit : &b->offset) = i;
    b->exact = b->exact && term->usable;
  } else if (column == MSG_COLUMN_NODE && term->op == SQLITE_INDEX_CONSTRAINT_EQ) {
    if (!term->usable)
      return SQLITE_CONSTRAINT;
    add_argument(b, i, "node=");
    b->info->aConstraintUsage[i].omit = 1;
  } else if (term->usable && term->iColumn < 0 && term->op == SQLITE_INDEX_CONSTRAINT_EQ &&
             !b->has_rowid) {
    add_rowid(b, i);
  } else if (term->usable && operator_of(term->op, &op) && store_compares(column, op) &&
             sqlite3_stricmp(sqlite3_vtab_collation(b->info, i), "BINARY") == 0) {
    add_term(b, i, column, op);
  } else if (term->usable && column == MSG_FIELD_VALUE &&
             (search = msg_search_word(b->c, term->op, &b->search_kinds))) {
    add_argument(b, i, search);
    b->exact = false;
  } else {
    const char *name = msg_plan_key_name(column);
    if (name && *name && msg_scan_may_be_key(b->info, i)) {
      add_argument(b, i, name);
      sqlite3_str_appendall(b->plan, MSG_SCAN_KEY);
      b->rows /= 4;
    }
    b->exact = false;
  }
  return SQLITE_OK;
}

/* The word for the ORDER BY, NULL if the store has no such order. */
static const char *order_word(const struct best *b) {
  static const struct {
    int n, fields[3];
  } KEYS[] = {
      [MSG_ORDER_ID] = {1, {MSG_FIELD_ID}},
      [MSG_ORDER_SEQ] = {1, {MSG_FIELD_SEQ}},
      [MSG_ORDER_TIMESTAMP] = {2, {MSG_FIELD_TIMESTAMP, MSG_FIELD_SEQ}},
      [MSG_ORDER_ATTEMPTS] = {2, {MSG_FIELD_ATTEMPTS, MSG_FIELD_SEQ}},
      [MSG_ORDER_DELIVER_AT] = {2, {MSG_FIELD_DELIVER_AT, MSG_FIELD_SEQ}},
      [MSG_ORDER_DELIVERY] = {3, {MSG_FIELD_PRIORITY, MSG_FIELD_DELIVER_AT, MSG_FIELD_SEQ}},
  };
  const struct sqlite3_index_orderby *by = b->info->aOrderBy;
  int n = b->info->nOrderBy;
  for (int order = MSG_ORDER_ID; order <= MSG_ORDER_DELIVERY; order++) {
    bool fits = n <= KEYS[order].n;
    for (int i = 0; fits && i < n; i++) {
      int column = column_at(b, by[i].iColumn);
      fits = column == KEYS[order].fields[i] && by[i].desc == by[0].desc;
    }
    /* SQLite also asks for an order to group by, and without a limit it sorts this one faster. */
    if (fits && (order != MSG_ORDER_ATTEMPTS || (b->limit >= 0 && b->exact)))
      return msg_plan_orders[order][by[0].desc != 0];
  }
  return NULL;
}

/* SQLite applies LIMIT and OFFSET by itself, so the store only stops after their sum. A limit that
 * turns out not to be exact may be dropped. */
static void add_limit(struct best *b) {
  if (b->limit < 0 || !b->exact)
    return;
  add_argument(b, b->limit, "limit");
  if (b->offset >= 0)
    add_argument(b, b->offset, "offset");
}

static unsigned fields_of(int column) {
  switch (column) {
  case MSG_COLUMN_EXTRA: return MSG_FIELDS_ALL; /* No projection can name the unknown fields. */
  case MSG_COLUMN_EVENT_ID:
  case MSG_COLUMN_EVENT_TOPIC: return MSG_FIELD_BIT(KEY) | MSG_FIELD_BIT(EXCLUSIVE);
  case MSG_COLUMN_DELETE_AFTER_MS:
    return MSG_FIELD_BIT(DELETE_AFTER_PROCESSING) | MSG_FIELD_BIT(DELETE_AFTER_PROCESSING_TIME);
  case MSG_COLUMN_TTL_MS: return MSG_FIELD_BIT(TTL);
  case MSG_COLUMN_RECIPIENT: return MSG_FIELD_BIT(RECIPIENTS);
  case MSG_COLUMN_NODE: return 0;
  default: return column < MSG_FIELD_COUNT ? 1U << column : MSG_FIELDS_OTHER;
  }
}

/* Lists the fields that the statement reads, unless it reads all. */
static void add_fields(struct best *b) {
  unsigned used = 0;
  for (int i = 0; i < b->count; i++)
    if (b->info->colUsed >> (i < 63 ? i : 63) & 1)
      used |= fields_of(b->columns[i]);
  if ((used & MSG_FIELDS_ALL) == MSG_FIELDS_ALL)
    return;
  add_word(b, "fields(");
  for (int field = 0; field <= MSG_COLUMN_OPTIONS; field++)
    if (used >> field & 1)
      sqlite3_str_appendf(b->plan, "%s%s", msg_column_name(field), used >> field > 1 ? "," : "");
  sqlite3_str_appendall(b->plan, ")");
}

int msg_plan_best(sqlite3_vtab *table, sqlite3_index_info *info, const unsigned char *columns,
                  int count) {
  struct best b = {.c = ((msg_table *)table)->c,
                   .info = info,
                   .columns = columns,
                   .count = count,
                   .plan = sqlite3_str_new(NULL),
                   .exact = true,
                   .examined = MSG_TABLE_ROWS,
                   .rows = MSG_TABLE_ROWS,
                   .limit = -1,
                   .offset = -1};
  for (int i = 0; i < info->nConstraint; i++) {
    int rc = look_at(&b, i);
    if (rc != SQLITE_OK) {
      sqlite3_free(sqlite3_str_finish(b.plan));
      return rc;
    }
  }
  const char *order = info->nOrderBy > 0 ? order_word(&b) : NULL;
  if (info->nOrderBy == 0 || order)
    add_limit(&b);
  if (order) {
    add_word(&b, order);
    info->orderByConsumed = 1;
  }
  add_fields(&b);
  info->idxNum = b.text_bounds && b.text_bounds == b.literal_bounds ? MSG_PLAN_LITERAL_BOUNDS : 0;
  msg_table_estimate(info, b.examined, b.rows);
  if (!b.finds_one && info->estimatedRows < 10) /* A join with msg_claim must claim first. */
    info->estimatedRows = 10;
  int state = 0;
  while (columns[state] != MSG_FIELD_STATE)
    state++;
  return msg_words_end_plan(&msg_state_words, table, info, state, b.plan);
}
