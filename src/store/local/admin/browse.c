/* browse.c - see browse.h.
 *
 * There is no index over all states of a topic, but an index or a table for each kind of stored
 * state. So a browse by topic or by state is a UNION ALL of one arm each; a browse by id, number or
 * key has one arm that says everything. */
#include "store/local/admin/browse.h"

#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/lease.h"

#define NAMES_MAX     100 /* This many topics are bound one by one, and more as a JSON array. */
#define PARAMETER_MAX (NAMES_MAX + MSG_FILTER_TERMS_MAX + 16)

/* ?1 is the queue, ?2 the time of the browse: what is past delete_at is shown as expired, what is
 * past its delay as ready. */
#define ALIVE "(m.delete_at IS NULL OR m.delete_at > ?2)"
#define OTHER                                                                                      \
  "m.state > 2 AND m.state <> 6 AND m.state <> 7 AND m.state <> 8 AND " /* MSG_LOCAL_OTHER */
#define WAITING    MSG_LOCAL_WAITING("m.seq")
#define BIT(s)     (1u << MSG_STATE_##s)
#define ANY        MSG_LOCAL_ANY_STATE
#define AWAITS_SET "m.due >= " MSG_LOCAL_WAIT_OFFSET_SQL

/* Messages whose state a table says are in the arm of that table, with what it says of them. */
#define HELD MSG_LOCAL_HELD("lease")
static const struct table {
  const char *name, *as;
  const char *columns; /* that it has of its own, a space after each */
  const char *rows;    /* which of its rows are of messages */
} READY_TABLE = {"msg_store_ready", "r", "queue topic priority deliver_at seq ", "1"},
  CLAIM_TABLE = {"msg_store_claim", "c", "seq ", "c.lease NOT NULL"};

/* Each row is in one arm. Every arm names the condition of a partial index, or a table. */
static const struct arm {
  unsigned state;
  const char *index, *where; /* of msg_store_message */
  const struct table *table; /* not NULL: instead, unless id or number lead */
} arms[] = {
    {BIT(READY), NULL, "m.state = 1 AND " HELD " IS NULL", &READY_TABLE},
    {BIT(READY), "mortal", "m.state = 2 AND " ALIVE, NULL},
    {BIT(READY), "other", OTHER "m.state BETWEEN 3 AND 3 AND " ALIVE, NULL},
    {BIT(READY), "live", "m.state = 8 AND " ALIVE, NULL},
    {BIT(READY), "other", OTHER "m.state BETWEEN 9 AND 9 AND " ALIVE " AND " WAITING, NULL},
    {BIT(READY), "delayed", "m.state = 4 AND m.due <= ?2 AND " ALIVE, NULL},
    {BIT(DELAYED), "other",
     OTHER "m.state BETWEEN 4 AND 4 AND m.due > ?2 AND NOT " AWAITS_SET " AND " ALIVE, NULL},
    /* MSG_LOCAL_HELD says why this arm must not use it. */
    {BIT(CLAIMED), NULL, "m.state IN (1, 6) AND " MSG_LOCAL_CLAIM("lease", "m.seq") " IS NOT NULL",
     &CLAIM_TABLE},
    {BIT(BLOCKED), "other", OTHER "m.state BETWEEN 5 AND 5 AND " ALIVE, NULL},
    {BIT(BLOCKED), "other", OTHER "m.state BETWEEN 4 AND 4 AND " AWAITS_SET " AND " ALIVE, NULL},
    {BIT(PROCESSED), "other", OTHER "m.state BETWEEN 9 AND 9 AND " ALIVE " AND NOT " WAITING, NULL},
    {BIT(DEAD), "dead", "m.state = 7 AND " ALIVE, NULL},
    {BIT(EXPIRED), "expiry", "m.state <> 6 AND m.delete_at IS NOT NULL AND m.delete_at <= ?2",
     NULL},
};
/* For browses of every state: the life of a row does not matter. */
static const struct arm whole[] = {
    {ANY, NULL, "0", &READY_TABLE},       {ANY, NULL, "0", &CLAIM_TABLE},
    {ANY, "mortal", "m.state = 2", NULL}, {ANY, "dead", "m.state = 7", NULL},
    {ANY, "live", "m.state = 8", NULL},   {ANY, "other", OTHER "1", NULL},
};

/* These are the values of the fields that terms can compare. */
#define CLAIM(column) "(SELECT h." column " FROM @.msg_store_claim AS h WHERE h.seq = $seq)"
#define ATTEMPTS      "coalesce(iif($state IN (1, 6), " CLAIM("attempts") ", NULL), $attempts)"
#define LEASE(column)                                                                              \
  "(SELECT l." column " FROM @.msg_store_claim AS l WHERE l.seq = " CLAIM("lease") ")"
static const char *const FIELDS[MSG_FIELD_COUNT] = {
    [MSG_FIELD_TOPIC] = "$topic",
    [MSG_FIELD_SENDER] = "$sender",
    [MSG_FIELD_KEY] = "$key",
    [MSG_FIELD_GROUP] = "$grp",
    [MSG_FIELD_REASON] = "$reason",
    [MSG_FIELD_EXCLUSIVE] = "$exclusive",
    [MSG_FIELD_PRIORITY] = "$priority",
    [MSG_FIELD_TIMESTAMP] = "$timestamp",
    [MSG_FIELD_DELIVER_AT] = "$deliver_at",
    [MSG_FIELD_DELETE_AT] = "nullif($delete_at, 0)",
    [MSG_FIELD_ATTEMPTS] = ATTEMPTS,
    [MSG_FIELD_OWNER] = LEASE("owner"),
    [MSG_FIELD_SINCE] = LEASE("since"),
    [MSG_FIELD_UNTIL] = MSG_LOCAL_LEASE_END(CLAIM("lease")),
};

/* Each arm selects the keys of the order after the seq. */
static const struct {
  const char *columns, *by[2]; /* The second clause is for a descending order. */
} ORDERS[] = {
    [MSG_ORDER_ANY] = {"NULL", {NULL, NULL}},
    [MSG_ORDER_ID] = {"$id", {"2", "2 DESC"}},
    [MSG_ORDER_SEQ] = {"NULL", {"1", "1 DESC"}},
    [MSG_ORDER_TIMESTAMP] = {"$timestamp", {"2, 1", "2 DESC, 1 DESC"}},
    [MSG_ORDER_ATTEMPTS] = {ATTEMPTS, {"2, 1", "2 DESC, 1 DESC"}},
    [MSG_ORDER_DELIVER_AT] = {"$deliver_at", {"2, 1", "2 DESC, 1 DESC"}},
    [MSG_ORDER_DELIVERY] = {"$priority, $deliver_at", {"2, 3, 1", "2 DESC, 3 DESC, 1 DESC"}},
};

/* This finds the topics that have ready jobs by skipping through their table. */
#define NEXT_TOPIC(after)                                                                          \
  "(SELECT min(topic) FROM @.msg_store_ready WHERE queue = ?1 AND topic > " after ")"
#define READY_TOPICS                                                                               \
  "WITH RECURSIVE topics(t) AS (SELECT '' UNION ALL SELECT " NEXT_TOPIC(                           \
      "t") " FROM topics WHERE t NOT NULL) SELECT t FROM topics"

/* ---- the text of the statement ---- */

struct parameter {
  const char *text; /* NULL: number */
  int64_t number;
};

struct text {
  const msg_filter *filter;
  bool has_rows; /* The statement selects the rows, and not only their numbers. */
  bool may_wait; /* The current arm can have jobs whose deliver_at is raised while they wait. */
  msg_str sql;
  msg_str terms; /* what every arm repeats; "$column" for a column of the message */
  msg_str sets;  /* These terms select by part_of and wait_for, and then lead the only arm. */
  struct parameter at[PARAMETER_MAX];
  int n;
  msg_texts lists; /* These JSON arrays are parameters. */
  char id_lo[MSG_OID_HEX + 1], id_hi[MSG_OID_HEX + 1];
};

static void put(struct text *t, const char *sql) {
  msg_str_append(&t->sql, sql);
}

static int add_text(struct text *t, const char *s) {
  t->at[t->n].text = s;
  return ++t->n;
}

static int add_number(struct text *t, int64_t number) {
  t->at[t->n].number = number;
  return ++t->n;
}

static void term_range(struct text *t, const char *column, const msg_range *r) {
  if (r->lo == r->hi) {
    msg_str_appendf(&t->terms, " AND $%s = ?%d", column, add_number(t, r->lo));
    return;
  }
  if (r->lo != INT64_MIN)
    msg_str_appendf(&t->terms, " AND $%s >= ?%d", column, add_number(t, r->lo));
  if (r->hi != INT64_MAX)
    msg_str_appendf(&t->terms, " AND $%s <= ?%d", column, add_number(t, r->hi));
}

/* Takes over `items`, in which a comma precedes each JSON value. */
static void term_list(struct text *t, const char *column, msg_str *items) {
  msg_str_append(items, "]");
  if (!items->nomem)
    items->s[0] = '[';
  const char *kept = items->nomem ? NULL : msg_texts_keep(&t->lists, items->s);
  t->terms.nomem = t->terms.nomem || !kept;
  msg_str_appendf(&t->terms, " AND %s IN (SELECT value FROM json_each(?%d))", column,
                  add_text(t, kept));
  msg_str_clear(items);
}

static void add_item(msg_str *items, msg_value v) {
  msg_str_append(items, ",");
  if (v.type == MSG_TEXT)
    msg_str_append_json(items, v.p);
  else
    msg_str_appendf(items, "%lld", (long long)v.i);
}

static void term_topics(struct text *t, const msg_filter *f) {
  msg_str items = MSG_STR_INIT;
  for (size_t i = 0; i < f->topic_count; i++) {
    if (f->topic_count > NAMES_MAX)
      add_item(&items, msg_value_text(f->topics[i]));
    else
      msg_str_appendf(&t->terms, "%s?%d", i ? ", " : " AND $topic IN (", add_text(t, f->topics[i]));
  }
  if (f->topic_count > NAMES_MAX)
    term_list(t, "$topic", &items);
  else if (f->topic_count)
    msg_str_append(&t->terms, ")");
}

static void term_ids(struct text *t, const msg_filter *f) {
  char hex[MSG_OID_HEX + 1];
  msg_str items = MSG_STR_INIT;
  for (size_t i = 0; i < f->id_count; i++) {
    msg_oid_hex(&f->ids[i], hex);
    add_item(&items, msg_value_text(hex));
  }
  if (f->id_count)
    term_list(t, "m.id", &items);
}

static void term_field(struct text *t, const msg_term *term) {
  static const char *const OPERATORS[] = {"=", "<>", "<", "<=", ">", ">=", "IS NULL", "NOT NULL"};
  const msg_value *v = term->values;
  if (term->n > 1) {
    msg_str items = MSG_STR_INIT;
    for (size_t i = 0; i < term->n; i++)
      add_item(&items, v[i]);
    term_list(t, FIELDS[term->field], &items);
    return;
  }
  msg_str_appendf(&t->terms, " AND %s %s", FIELDS[term->field], OPERATORS[term->op]);
  if (term->n)
    msg_str_appendf(&t->terms, " ?%d",
                    v->type == MSG_TEXT ? add_text(t, v->p) : add_number(t, v->i));
}

static void term_id_range(struct text *t, const msg_filter *f) {
  if (f->has_id_lo) {
    msg_oid_hex(&f->id_lo, t->id_lo);
    msg_str_appendf(&t->terms, " AND m.id >= ?%d", add_text(t, t->id_lo));
  }
  if (f->has_id_hi) {
    msg_oid_hex(&f->id_hi, t->id_hi);
    msg_str_appendf(&t->terms, " AND m.id <= ?%d", add_text(t, t->id_hi));
  }
}

static void term_set(struct text *t, const char *column, const char *index, const char *name) {
  if (name)
    msg_str_appendf(&t->sets,
                    " AND m.seq IN (SELECT seq FROM @.msg_store_dependency INDEXED BY"
                    " msg_store_dependency_%s WHERE queue = ?1 AND %s = ?%d)",
                    index, column, add_text(t, name));
}

static void build_terms(struct text *t, const msg_filter *f) {
  term_ids(t, f);
  term_id_range(t, f);
  term_set(t, "part_of", "member", f->part_of);
  term_set(t, "wait_for", "waiter", f->wait_for);
  term_topics(t, f);
  term_range(t, "seq", &f->seq);
  for (size_t i = 0; i < f->term_count; i++)
    term_field(t, &f->terms[i]);
}

/* A column of the message, in an arm whose rows are of the table; NULL: of messages. */
static void put_column(struct text *t, const struct table *table, const char *name, size_t n) {
  msg_str key = MSG_STR_INIT;
  msg_str_appendf(&key, "%.*s ", (int)n, name);
  bool own = !table || (!key.nomem && strstr(table->columns, key.s));
  t->sql.nomem = t->sql.nomem || key.nomem;
  msg_str_clear(&key);
  if (!table && t->may_wait && strncmp(name, "deliver_at", n) == 0) {
    put(t, "(m.deliver_at % " MSG_LOCAL_WAIT_OFFSET_SQL ")");
  } else if (own) {
    msg_str_appendf(&t->sql, "%s.%.*s", table ? table->as : "m", (int)n, name);
  } else {
    msg_str_appendf(&t->sql, "(SELECT w.%.*s", (int)n, name);
    put(t, " FROM @.msg_store_message AS w WHERE w.seq = ");
    msg_str_appendf(&t->sql, "%s.seq)", table->as);
  }
}

static void put_terms(struct text *t, const struct table *table, const char *terms) {
  static const char letters[] = "abcdefghijklmnopqrstuvwxyz_";
  for (const char *at; (at = strchr(terms, '$'));) {
    size_t n = strspn(at + 1, letters);
    msg_str_appendn(&t->sql, terms, (size_t)(at - terms));
    put_column(t, table, at + 1, n);
    terms = at + 1 + n;
  }
  msg_str_append(&t->sql, terms);
}

/* The rest of an arm. `where`: of its rows. */
static void put_where(struct text *t, const struct table *table, const char *where) {
  put(t, " WHERE ");
  put_terms(t, table, "$queue");
  put(t, " = ?1 AND (");
  put(t, where);
  put(t, ")");
  if (t->filter->jobs && !table) /* The two tables hold only unfinished jobs. */
    put(t, " AND (m.state = 1 OR (m.exclusive AND (m.state IN (6, 7) OR " ALIVE ")))");
  if (t->terms.n)
    put_terms(t, table, t->terms.s);
  if (t->sets.n)
    put(t, t->sets.s);
}

static void put_result(struct text *t, const struct table *table) {
  put_terms(t, table, "SELECT $seq AS seq, ");
  put_terms(t, table, ORDERS[t->filter->order].columns);
}

static void put_order(struct text *t) {
  const msg_filter *f = t->filter;
  if (f->order != MSG_ORDER_ANY)
    msg_str_appendf(&t->sql, " ORDER BY %s", ORDERS[f->order].by[f->descending]);
  if (f->limit >= 0)
    msg_str_appendf(&t->sql, " LIMIT %lld", (long long)f->limit);
}

/* index: the end of its name; NULL: by number, if that can be. */
static void put_select(struct text *t, const char *index, const char *where) {
  t->may_wait = !index || (strcmp(index, "mortal") != 0 && strcmp(index, "live") != 0);
  if (t->has_rows) /* Here too, the seq comes first, and then the id if that gives the order. */
    msg_local_select_row(&t->sql, t->filter->unused);
  else
    put_result(t, NULL);
  put(t, " FROM @.msg_store_message AS m");
  if (index)
    msg_str_appendf(&t->sql, " INDEXED BY msg_store_message_%s", index);
  else
    msg_str_append(&t->sql, " NOT INDEXED");
  put_where(t, NULL, where);
}

static bool wants_next(const msg_filter *f) {
  return f->order == MSG_ORDER_DELIVERY && f->limit >= 0;
}

/* With a list of topics and its own LIMIT, an arm reads only the first jobs of each topic. */
static void put_table(struct text *t, const struct table *table) {
  bool limited = table == &READY_TABLE && wants_next(t->filter) && t->filter->topic_count != 1;
  put(t, limited ? "SELECT * FROM (" : "");
  put_result(t, table);
  put(t, " FROM @.");
  msg_str_appendf(&t->sql, "%s AS %s", table->name, table->as);
  put_where(t, table, table->rows);
  if (!limited)
    return;
  put(t, t->filter->topic_count ? "" : " AND r.topic IN (" READY_TOPICS ")");
  put_order(t);
  put(t, ")");
}

static void put_union(struct text *t, const struct arm *a, size_t n, unsigned states) {
  for (size_t i = 0; i < n; i++) {
    if (!(a[i].state & states))
      continue;
    if (t->sql.n)
      put(t, " UNION ALL ");
    if (a[i].table)
      put_table(t, a[i].table);
    else
      put_select(t, a[i].index, a[i].where);
  }
}

/* Another index leads, so the states are one condition. The CASE keeps SQLite from their indexes,
 * and unlike a unary plus it stops at the first arm that is true. */
static void put_together(struct text *t, const char *index, unsigned states) {
  msg_str any = MSG_STR_INIT;
  for (size_t i = 0; i < sizeof arms / sizeof *arms; i++)
    if (arms[i].state & states)
      msg_str_appendf(&any, "%s(%s)", any.n ? " OR " : "CASE WHEN ", arms[i].where);
  msg_str_append(&any, " THEN 1 END");
  t->sql.nomem = t->sql.nomem || any.nomem;
  put_select(t, index, any.nomem ? "0" : any.s);
  msg_str_clear(&any);
}

/* Tells whether the ids, a set or a range of seq select the messages. */
static bool is_led(const msg_filter *f) {
  return f->id_count || f->has_id_lo || f->has_id_hi || f->part_of || f->wait_for ||
         f->seq.lo != INT64_MIN || f->seq.hi != INT64_MAX;
}

static void build(struct text *t, const msg_filter *f, bool by_key, bool most_are_wanted) {
  const char *id = f->id_count || f->has_id_lo || f->has_id_hi ? "id" : NULL;
  bool led = is_led(f);
  unsigned states = f->states & ANY ? f->states & ANY : ANY;
  t->filter = f;
  build_terms(t, f);
  /* One pass over the table is the cheapest way to most messages, and needs no sort. */
  if (most_are_wanted) {
    led = true;
    id = f->order == MSG_ORDER_ID ? "id" : NULL;
  }
  t->has_rows = led && !by_key &&
                (f->order == MSG_ORDER_ANY || f->order == (id ? MSG_ORDER_ID : MSG_ORDER_SEQ));
  if (by_key) {
    led = true;
    id = "key";
  }
  if (states == ANY && led)
    put_select(t, id, "1");
  else if (states == ANY)
    put_union(t, whole, sizeof whole / sizeof *whole, states);
  else if (led)
    put_together(t, id, states);
  else
    put_union(t, arms, sizeof arms / sizeof *arms, states);
  put_order(t);
}

static int bind(msg_local_session *s, const struct text *t, sqlite3_stmt *stmt, msg_err *err) {
  int rc = SQLITE_OK;
  for (int i = 0; rc == SQLITE_OK && i < t->n && i < sqlite3_bind_parameter_count(stmt); i++)
    rc = t->at[i].text ? sqlite3_bind_text(stmt, i + 1, t->at[i].text, -1, SQLITE_TRANSIENT)
                       : sqlite3_bind_int64(stmt, i + 1, t->at[i].number);
  return rc == SQLITE_OK ? MSG_OK : msg_local_fail(s, rc, s->what, err);
}

/* Tells whether the filter admits nearly all states, or the ready jobs while those are many. A
 * count needs no rows, so the indexes serve it better. */
static int wants_most(msg_local_session *s, const msg_filter *f, bool *out, msg_err *err) {
  static const char many_are_ready[] =
      "SELECT 1 FROM @.msg_store_ready LIMIT 1 OFFSET 1000 + coalesce("
      "(SELECT max(seq) FROM @.msg_store_message NOT INDEXED) -"
      " (SELECT min(seq) FROM @.msg_store_message NOT INDEXED), 0) / 8";
  if (f->topic_count || is_led(f) || wants_next(f) || (msg_local_only_counts(f) && !f->order) ||
      (f->states && !(f->states & BIT(READY))))
    return MSG_OK;
  *out = !f->states || __builtin_popcount(f->states) >= MSG_STATE_COUNT - 2;
  return *out || (f->limit >= 0 && !f->term_count) ? MSG_OK
                                                   : msg_local_has_row(s, many_are_ready, out, err);
}

int msg_local_browse_open(msg_local_session *s, const msg_filter *filter, int first, int64_t now_ms,
                          sqlite3_stmt **out, bool *has_rows, msg_err *err) {
  /* A file of an earlier release may lack this index. */
  static const char has_index[] =
      "SELECT 1 FROM @.sqlite_schema WHERE name = 'msg_store_message_key'";
  bool by_key = false, most_are_wanted = false;
  int rc = msg_filter_names_keys(filter) && !filter->id_count
               ? msg_local_has_row(s, has_index, &by_key, err)
               : wants_most(s, filter, &most_are_wanted, err);
  if (rc != MSG_OK)
    return rc;
  struct text *t = msg_zalloc(sizeof *t); /* large for a stack that may be a coroutine's */
  sqlite3_stmt *stmt = NULL;
  if (!t)
    return msg_err_nomem(err);
  add_text(t, s->queue);
  add_number(t, now_ms);
  build(t, filter, by_key, most_are_wanted);
  *has_rows = t->has_rows;
  if (first > 0 && !t->has_rows)
    msg_str_appendf(&t->sql, " LIMIT %d", first);
  t->sql.nomem |= t->terms.nomem || t->sets.nomem;
  rc = msg_local_prepare(s, &t->sql, &stmt, err);
  if (rc == MSG_OK)
    rc = bind(s, t, stmt, err);
  msg_str_clear(&t->terms);
  msg_str_clear(&t->sets);
  msg_texts_clear(&t->lists);
  msg_free(t);
  if (rc == MSG_OK)
    *out = stmt;
  else
    sqlite3_finalize(stmt);
  return rc;
}
