/* The other half of plan.c: the words of a plan, and what xFilter gets with them, as a filter. */
#include <math.h>
#include <string.h>

#include "base/mem.h"
#include "ext/connection/nested.h"
#include "ext/host/values.h"
#include "ext/vtab/columns.h"
#include "ext/vtab/plan.h"
#include "ext/vtab/scan.h"
#include "ext/vtab/search.h"
#include "ext/vtab/time_bounds.h"
#include "ext/vtab/words.h"

struct scan {
  msg_connection *c;
  msg_filter *f;
  bool literal_bounds;
  bool exact; /* every term so far */
  int64_t limit;
  msg_plan_facts *facts;
};

/* --- xFilter: values ----------------------------------------------------------------------- */

/* The functions of this section add a value to a term, unless no row can compare true with it.
 * They return MSG_NOTFOUND if only SQLite can tell, for example because affinities decide. */

/* SQLite compares an integer with a real by their exact values. */
static int add_real(msg_term *t, double r) {
  if (fabs(r) >= 9e18 || (floor(r) != r && t->op == MSG_TERM_NE))
    return MSG_NOTFOUND;
  if (floor(r) != r && t->op == MSG_TERM_IN)
    return MSG_OK;
  bool rounds_up = t->op == MSG_TERM_LT || t->op == MSG_TERM_GE;
  return msg_term_add(t, msg_value_int((int64_t)(rounds_up ? ceil(r) : floor(r))));
}

static int add_value(msg_term *t, sqlite3_value *v) {
  int type = sqlite3_value_type(v);
  if (type == SQLITE_NULL)
    return MSG_OK;
  if (!msg_plan_is_text((int)t->field))
    return type == SQLITE_INTEGER ? msg_term_add(t, msg_value_int(sqlite3_value_int64(v)))
           : type == SQLITE_FLOAT ? add_real(t, sqlite3_value_double(v))
                                  : MSG_NOTFOUND;
  if (type != SQLITE_TEXT)
    return MSG_NOTFOUND;
  const char *text = (const char *)sqlite3_value_text(v);
  if (!text)
    return MSG_NOMEM;
  if (strlen(text) == (size_t)sqlite3_value_bytes(v))
    return msg_term_add(t, msg_value_text(text));
  /* Neither names nor ids hold NUL, so text that does equals none of them. */
  return t->op == MSG_TERM_IN ? MSG_OK : MSG_NOTFOUND;
}

static int add_list(msg_term *t, sqlite3_value *list, msg_err *err) {
  sqlite3_value *v = NULL;
  int rc = sqlite3_vtab_in_first(list, &v);
  for (; rc == SQLITE_OK && v; rc = sqlite3_vtab_in_next(list, &v)) {
    int added = add_value(t, v);
    if (added != MSG_OK)
      return added;
  }
  return msg_table_list_end(rc, err);
}

/* --- xFilter: narrowing the filter --------------------------------------------------------- */

/* The functions of this section return MSG_NOTFOUND if the filter admits more than the term. */

static void narrow_states(msg_filter *f, unsigned states) {
  f->states = f->states ? f->states & states : states;
  f->none = f->none || f->states == 0;
}

static int state_term(msg_filter *f, msg_term *t) {
  unsigned states = 0;
  msg_term_sort(t);
  for (enum msg_state state = 0; state < MSG_STATE_COUNT; state++)
    if (msg_term_admits(t, msg_value_text(msg_state_name(state))))
      states |= 1U << state;
  narrow_states(f, states);
  return MSG_OK;
}

/* Bytes of lower-case hex at the start of text, the form in which ids are shown. */
static size_t hex_length(const char *text) {
  return strspn(text, "0123456789abcdef");
}

/* Of two lists of ids, the filter keeps the shorter one. */
static int id_list(msg_filter *f, const msg_term *t) {
  bool is_second = f->id_count > 0;
  if (is_second && f->id_count <= t->n)
    return MSG_NOTFOUND;
  f->id_count = 0;
  for (size_t i = 0; i < t->n; i++) {
    msg_oid id;
    if (hex_length(t->values[i].p) == MSG_OID_HEX && msg_oid_parse(t->values[i].p, &id) &&
        msg_filter_add_id(f, &id) != MSG_OK)
      return MSG_NOMEM;
  }
  f->none = f->none || f->id_count == 0;
  return is_second ? MSG_NOTFOUND : MSG_OK;
}

/* An id compares as its text. Shorter text is less than every id that begins with it. */
static int id_range(msg_filter *f, const msg_term *t) {
  char padded[MSG_OID_HEX + 1] = "000000000000000000000000";
  msg_oid id;
  size_t n = t->values->n;
  if (n > MSG_OID_HEX || hex_length(t->values->p) != n)
    return MSG_NOTFOUND;
  memcpy(padded, t->values->p, n);
  msg_oid_parse(padded, &id);
  msg_filter_cut_ids(f, t->op >= MSG_TERM_GT ? &id : NULL, t->op >= MSG_TERM_GT ? NULL : &id);
  return msg_term_admits(t, msg_value_text(padded)) ? MSG_OK : MSG_NOTFOUND;
}

static int seq_term(msg_filter *f, const msg_term *t) {
  int64_t i = t->values->i;
  if (t->op != MSG_TERM_LT && t->op != MSG_TERM_LE)
    msg_range_cut(&f->seq, i + (t->op == MSG_TERM_GT && i < INT64_MAX), INT64_MAX);
  if (t->op != MSG_TERM_GT && t->op != MSG_TERM_GE)
    msg_range_cut(&f->seq, INT64_MIN, i - (t->op == MSG_TERM_LT && i > INT64_MIN));
  f->none = f->none || f->seq.lo > f->seq.hi;
  return MSG_OK;
}

/* The store may return more than the jobs of the set, so the term is not exact. */
static int set_term(char **set, const msg_term *t) {
  return *set || (*set = msg_strdup(t->values->p)) ? MSG_NOTFOUND : MSG_NOMEM;
}

/* Against a column of numeric affinity, a text that reads as a number is less than any other text.
 * That changes nothing if the bound sorts after the digits. Otherwise a lower bound gives too many
 * rows, and an upper bound would lose some. A file in UTF-16 sorts all but ASCII differently. */
static int check_text_bound(struct scan *s, const msg_term *t, msg_err *err) {
  char encoded[8];
  if (!s->literal_bounds && (unsigned char)t->values->p[0] <= '9') {
    s->exact = false;
    if (t->op <= MSG_TERM_LE)
      return MSG_NOTFOUND;
  }
  if (t->field == MSG_FIELD_ID)
    return MSG_OK;
  int rc = msg_nested_text(s->c, "SELECT hex('a')", encoded, sizeof encoded, err);
  return rc == MSG_OK && strcmp(encoded, "61") != 0 ? MSG_NOTFOUND : rc;
}

static int narrow(struct scan *s, msg_term *t, msg_err *err) {
  msg_filter *f = s->f;
  int rc = MSG_OK;
  if (t->n == 0 && t->op < MSG_TERM_IS_NULL) {
    f->none = true;
    return MSG_OK;
  }
  if (t->n && t->op >= MSG_TERM_LT && t->values->type == MSG_TEXT &&
      (rc = check_text_bound(s, t, err)) != MSG_OK)
    return rc;
  switch ((int)t->field) {
  case MSG_COLUMN_PART_OF: return set_term(&f->part_of, t);
  case MSG_COLUMN_WAIT_FOR: return set_term(&f->wait_for, t);
  case MSG_FIELD_ID: return t->op == MSG_TERM_IN ? id_list(f, t) : id_range(f, t);
  case MSG_FIELD_SEQ: return seq_term(f, t);
  case MSG_FIELD_STATE: return state_term(f, t);
  default: break;
  }
  if (t->field == MSG_FIELD_TOPIC && t->op == MSG_TERM_IN && !f->topics) {
    for (size_t i = 0; rc == MSG_OK && i < t->n; i++)
      rc = msg_filter_add_topic(f, t->values[i].p);
    return rc;
  }
  if (MSG_TERM_OF_CLAIM >> t->field & 1 && t->op != MSG_TERM_IS_NULL)
    narrow_states(f, 1U << MSG_STATE_CLAIMED);
  return f->term_count < MSG_FILTER_TERMS_MAX ? msg_filter_add_term(f, t) : MSG_NOTFOUND;
}

/* --- xFilter: the words -------------------------------------------------------------------- */

static bool is_word(const char *word, size_t n, const char *text) {
  return text && text[0] == word[0] && strncmp(text, word, n) == 0 && text[n] == '\0';
}

static int column_named(const char *name, size_t n) {
  int column = 0;
  while (column < MSG_COLUMN_COUNT && !is_word(name, n, msg_column_name(column)))
    column++;
  return column;
}

static int node_term(struct scan *s, sqlite3_value *v, msg_err *err) {
  if (sqlite3_value_type(v) != SQLITE_TEXT)
    return msg_err_set(err, MSG_INVALID,
                       "column node takes the sender id of an open node, as text");
  return msg_arg_text(v, "column node", &s->facts->node, err);
}

static int rowid_term(struct scan *s, bool is_list, sqlite3_value *v, msg_err *err) {
  msg_term *t = &s->facts->rowids;
  *t = (msg_term){.field = MSG_FIELD_SEQ, .op = MSG_TERM_IN};
  s->facts->has_rowid = s->facts->is_restricted = true;
  const int rc = is_list ? add_list(t, v, err) : add_value(t, v);
  s->f->none = s->f->none || (rc == MSG_OK && t->n == 0);
  if (rc != MSG_OK)
    msg_term_clear(t);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int search_term(struct scan *s, const char *word, sqlite3_value *v, msg_err *err) {
  s->facts->content |= MSG_FIELD_BIT(VALUE);
  return msg_search_add(s->c, &s->f->search, word, v, err);
}

static void note_term(msg_plan_facts *facts, const msg_term *t, bool is_list) {
  const unsigned restricting = MSG_FIELD_BIT(ID) | MSG_FIELD_BIT(SEQ) | MSG_FIELD_BIT(KEY) |
                               MSG_FIELD_BIT(GROUP) | MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(STATE);
  const bool is_set = t->field >= MSG_FIELD_COUNT;
  facts->is_restricted |= is_set || (restricting >> t->field & 1);
  facts->has_claim |= !is_set && (MSG_TERM_OF_CLAIM >> t->field & 1);
  facts->content |= t->field == MSG_FIELD_TOPIC ? MSG_FIELD_BIT(TOPIC) : 0;
  facts->has_one_id |= t->field == MSG_FIELD_ID && t->op == MSG_TERM_IN && !is_list;
}

/* word: "topic=" and so on. */
static int term(struct scan *s, const char *word, size_t n, sqlite3_value *v, msg_err *err) {
  size_t length = strcspn(word, "=[<>");
  msg_term t = {.field = (enum msg_field)column_named(word, length), .op = MSG_TERM_NOT_NULL};
  while (t.op > MSG_TERM_IN && !is_word(word + length, n - length, msg_plan_operators[t.op]))
    t.op--;
  note_term(s->facts, &t, word[length] == '[');
  bool is_time = t.field < MSG_FIELD_COUNT && (MSG_TERM_TIMES >> t.field & 1);
  bool is_bound = t.op >= MSG_TERM_LT && t.op <= MSG_TERM_GE;
  int rc = is_time && is_bound ? msg_time_bounds_check(&v, 1, err) : MSG_OK;
  if (t.field == MSG_FIELD_STATE && (t.op == MSG_TERM_IN || t.op == MSG_TERM_NE))
    rc = msg_words_check(&msg_state_words, v, word[length] == '[', err);
  if (rc == MSG_OK && t.op < MSG_TERM_IS_NULL)
    rc = word[length] == '[' ? add_list(&t, v, err) : add_value(&t, v);
  if (rc == MSG_OK)
    rc = narrow(s, &t, err);
  msg_term_clear(&t);
  s->exact = s->exact && rc == MSG_OK;
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* If the value may be any, the term still excludes the many messages without a key or a group. */
static int any_value_term(struct scan *s, const char *word, msg_err *err) {
  const unsigned optional =
      MSG_FIELD_BIT(KEY) | MSG_FIELD_BIT(GROUP) | MSG_FIELD_BIT(REASON) | MSG_TERM_OF_CLAIM;
  const int column = column_named(word, strcspn(word, "=[<> "));
  msg_term t = {.field = (enum msg_field)column, .op = MSG_TERM_NOT_NULL};
  s->exact = false;
  return column < MSG_FIELD_COUNT && optional >> column & 1 && narrow(s, &t, err) == MSG_NOMEM
             ? msg_err_nomem(err)
             : MSG_OK;
}

static bool read_order(msg_filter *f, const char *word, size_t n) {
  for (enum msg_order order = MSG_ORDER_ID; order <= MSG_ORDER_DELIVERY; order++) {
    f->descending = is_word(word, n, msg_plan_orders[order][1]);
    if (f->descending || is_word(word, n, msg_plan_orders[order][0])) {
      f->order = order;
      return true;
    }
  }
  return false;
}

static void read_fields(msg_filter *f, const char *list) {
  f->unused = MSG_FIELDS_ALL | MSG_FIELDS_OTHER;
  for (size_t n; (n = strcspn(list, ",)")) > 0; list += n + (list[n] == ','))
    f->unused &= ~(1U << column_named(list, n));
  f->bare = f->unused & MSG_FIELD_BIT(PROCESSED_BY);
}

static void add_offset(struct scan *s, int64_t offset) {
  if (s->limit >= 0 && offset > 0)
    s->limit = offset < INT64_MAX - s->limit ? s->limit + offset : -1;
}

static int read_argument(struct scan *s, const char *word, size_t n, sqlite3_value *v,
                         msg_err *err) {
  if (!v || word[n - 1] == *MSG_SCAN_KEY)
    return any_value_term(s, word, err);
  if (is_word(word, n, "limit"))
    s->limit = sqlite3_value_int64(v);
  else if (is_word(word, n, "offset"))
    add_offset(s, sqlite3_value_int64(v));
  else if (is_word(word, n, "node="))
    return node_term(s, v, err);
  else if (is_word(word, n, "rowid=") || is_word(word, n, "rowid[]"))
    return rowid_term(s, word[n - 1] == ']', v, err);
  else if (strncmp(word, MSG_SEARCH_WORD, strlen(MSG_SEARCH_WORD)) == 0)
    return search_term(s, word, v, err);
  else
    return term(s, word, n, v, err);
  return MSG_OK;
}

int msg_plan_filter(msg_connection *c, int number, const char *plan, sqlite3_value **argv,
                    msg_filter *f, msg_plan_facts *facts, msg_err *err) {
  struct scan s = {.c = c,
                   .f = f,
                   .facts = facts,
                   .literal_bounds = number & MSG_PLAN_LITERAL_BOUNDS,
                   .exact = true,
                   .limit = -1};
  int rc = MSG_OK;
  for (const char *word = plan ? plan : ""; *word && rc == MSG_OK;) {
    size_t n = strcspn(word, " ");
    /* These words come last, and a plan that has them has no limit. */
    if (strncmp(word, MSG_WORDS_CHECK, strlen(MSG_WORDS_CHECK)) == 0)
      return msg_words_check_plan(&msg_state_words, word, &argv, err);
    if (word[n - 1] == ')')
      read_fields(f, word + strlen("fields("));
    else if (!read_order(f, word, n))
      rc = read_argument(&s, word, n, *argv++, err);
    word += n + (word[n] == ' ');
  }
  if (rc == MSG_OK && s.exact && s.limit >= 0)
    f->limit = s.limit;
  return rc;
}
