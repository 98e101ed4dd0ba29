#include "ext/vtab/scan.h"

#include <math.h>
#include <string.h>

#include "base/mem.h"
#include "base/real.h"
#include "ext/connection/state.h"
#include "ext/host/values.h"
#include "model/term.h"

enum {
  BYTES_MAX = 64 << 20, /* Of more rows, the cache keeps only the hashes and the ids. */
  IDS_MAX = 1000,       /* It asks the store for at most this many of those at once. */
  CREDIT_MIN = 16384,   /* Indexed scans go to the store until they have cost this many rows. */
  NEARBY_MS = 4,        /* Each further time of this length counts as the cost of one more scan. */
  RECENT_KEYS = 64,
  /* MongoDB closes a cursor that is idle for ten minutes, so an old source is not continued. */
  CONTINUE_MAX_MS = 60000
};
static constexpr uint32_t NO_ENTRY = UINT32_MAX;

/* These are the rows of one source. Entry i is that of row i. */
typedef struct kept_rows {
  bool is_open;     /* The cache has opened a source for them. */
  void *source;     /* This is NULL after the last row. */
  int64_t began_ms; /* This time is monotonic. */
  size_t read;
  char *rows;
  size_t row_cap, bytes;
  struct entry {
    uint64_t hash;
    msg_oid id;
    uint32_t next; /* This is the next entry of the same bucket. */
  } * entries;
  size_t n, cap;
  uint32_t *buckets; /* With keys, there are n + 1 of these after the last row. */
} kept_rows;

/* The cache has seen the scans of one plan of a statement. */
typedef struct msg_scan_cache {
  const char *plan;     /* Its address identifies the statement. */
  msg_opened *opened;   /* Its `readers` count the cache. */
  int64_t changes;      /* This was the connection's counter of that name at the last scan. */
  size_t scans, credit; /* The store has answered these scans since, at this cost in rows. */
  int64_t fastest_ms;   /* The store has needed at least so long for the first row of a scan. */
  int sources;          /* The cache has opened this many. */
  uint64_t keys, hash;  /* This is the set of their columns, and their hash in the last scan. */
  uint64_t recent[RECENT_KEYS];
  bool repeats; /* That hash was among the recent ones. */
  kept_rows kept;
  int argc;
  struct argument {
    msg_term first; /* These are the values that it had in the first scan. */
    bool varies;
    int column; /* It is an equality on this column, or this is -1. */
  } arguments[];
} cache;

/* --- hashes -------------------------------------------------------------------------------- */

/* An affinity can make SQLite compare a text as a number, so both get the number's hash. */
static uint64_t add_hash(uint64_t hash, msg_value v) {
  if (v.type == MSG_TEXT && strspn(v.p, "0123456789+-.eE \t\n\v\f\r") == v.n) {
    char *end;
    v.r = msg_real_parse(v.p, &end);
    v.type = end[strspn(end, " \t\n\v\f\r")] ? MSG_TEXT : MSG_REAL;
  }
  if (v.type == MSG_INT || v.type == MSG_REAL) /* The sum turns a negative zero into zero. */
    v = (msg_value){.type = MSG_REAL, .r = (v.type == MSG_INT ? (double)v.i : v.r) + 0.0};
  return hash * 31 + msg_value_hash(&v);
}

/* SQLite may compare a real as a text, and rounds all but small whole numbers for that. */
static bool has_hash(const msg_value *v) {
  return v->type != MSG_REAL || (fabs(v->r) < 1e15 && floor(v->r) == v->r);
}

static bool is_key(const struct argument *a) {
  return a->varies && a->column >= 0;
}

/* --- the kept rows ------------------------------------------------------------------------- */

static void *row_at(const msg_scan *s, size_t i) {
  return s->cache->kept.rows + i * s->ops->row_size;
}

static void close_source(const msg_scan *s, void **source) {
  if (*source)
    s->ops->close(*source);
  *source = NULL;
}

static void drop_rows(const msg_scan *s) {
  kept_rows *k = &s->cache->kept;
  for (size_t i = 0; k->rows && i < k->n; i++)
    s->ops->clear(row_at(s, i));
  msg_free(k->rows);
  k->rows = NULL;
}

static void forget(const msg_scan *s) {
  kept_rows *k = &s->cache->kept;
  drop_rows(s);
  close_source(s, &k->source);
  msg_free(k->entries);
  msg_free(k->buckets);
  *k = (kept_rows){};
  s->cache->scans = s->cache->credit = 0;
}

static int read_row(msg_scan *s, void **source, msg_err *err) {
  const int rc = *source ? s->ops->next(*source, s->buffer, err) : MSG_NOTFOUND;
  s->row = rc == MSG_OK ? s->buffer : NULL;
  if (rc == MSG_NOTFOUND)
    close_source(s, source);
  return rc;
}

static void release_row(msg_scan *s) {
  if (s->row == s->buffer)
    s->ops->clear(s->buffer);
  s->row = NULL;
}

/* Reads the next row of the cache's source, and keeps it unless one of its keys is NULL. */
static int keep_next(msg_scan *s, msg_err *err) {
  cache *c = s->cache;
  kept_rows *k = &c->kept;
  char hex[MSG_OID_HEX + 1];
  struct entry entry = {};
  const int rc = read_row(s, &k->source, err);
  if (rc != MSG_OK)
    return rc;
  k->read++;
  for (const struct argument *a = c->arguments; a < c->arguments + c->argc; a++) {
    if (!is_key(a))
      continue;
    const msg_value v = s->ops->value(s->row, a->column, hex);
    if (v.type == MSG_NULL)
      return MSG_OK;
    entry.hash = add_hash(entry.hash, v);
  }
  entry.id = *(const msg_oid *)s->row;
  const size_t bytes = k->bytes > BYTES_MAX ? 1 : s->ops->keep(s->buffer);
  if ((k->bytes += bytes) > BYTES_MAX)
    drop_rows(s);
  else if (!bytes || msg_grow(&k->rows, &k->row_cap, k->n + 1, s->ops->row_size) != MSG_OK)
    return msg_err_nomem(err);
  if (k->n == NO_ENTRY || msg_grow(&k->entries, &k->cap, k->n + 1, sizeof entry) != MSG_OK)
    return msg_err_nomem(err);
  if (k->rows)
    s->row = memcpy(row_at(s, k->n), s->buffer, s->ops->row_size);
  k->entries[k->n++] = entry;
  return MSG_OK;
}

/* Reads up to `most` rows in all. After the last one it fills the buckets, keeping the order. */
static int read_ahead(msg_scan *s, size_t most, msg_err *err) {
  kept_rows *k = &s->cache->kept;
  int rc = MSG_OK;
  for (; rc == MSG_OK && k->source && k->read < most; release_row(s))
    rc = keep_next(s, err);
  if (k->source || k->buckets)
    return rc;
  if (!(k->buckets = msg_alloc((k->n + 1) * sizeof *k->buckets)))
    return msg_err_nomem(err);
  memset(k->buckets, 0xFF, (k->n + 1) * sizeof *k->buckets);
  for (uint32_t i = (uint32_t)k->n; i-- > 0;) {
    uint32_t *bucket = &k->buckets[k->entries[i].hash % (k->n + 1)];
    k->entries[i].next = *bucket;
    *bucket = i;
  }
  return MSG_OK;
}

/* Returns the next entry that has the hash of the scan's keys, or NO_ENTRY. */
static size_t next_entry(msg_scan *s) {
  const struct entry *entries = s->cache->kept.entries;
  size_t i = s->next;
  while (i != NO_ENTRY && entries[i].hash != s->cache->hash)
    i = entries[i].next;
  s->next = i == NO_ENTRY ? i : entries[i].next;
  return i;
}

static int advance(msg_scan *s, msg_err *err) {
  cache *c = s->cache;
  int rc = MSG_OK;
  release_row(s);
  if (!s->is_cached) {
    rc = read_row(s, &s->source, err);
    c->credit += c->repeats;
  } else if (!c->keys && s->next >= c->kept.n) { /* Without keys, rows are read on demand. */
    rc = keep_next(s, err);
    s->next++;
  } else {
    const size_t i = c->keys ? next_entry(s) : s->next++;
    s->row = i == NO_ENTRY ? NULL : row_at(s, i);
  }
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* --- the arguments ------------------------------------------------------------------------- */

bool msg_scan_may_be_key(sqlite3_index_info *info, int i) {
  sqlite3_value *literal = NULL;
  sqlite3_vtab_rhs_value(info, i, &literal);
  return info->aConstraint[i].usable && info->aConstraint[i].op == SQLITE_INDEX_CONSTRAINT_EQ &&
         !literal && !sqlite3_vtab_in(info, i, -1) &&
         sqlite3_stricmp(sqlite3_vtab_collation(info, i), "BINARY") == 0;
}

static int column_of(const msg_scan_ops *ops, const char *word, size_t n) {
  if (n < 2 || !strchr("=" MSG_SCAN_KEY, word[n - 1]))
    return -1;
  const char *name;
  for (int column = 0; (name = ops->name(column)); column++)
    if (strncmp(name, word, n - 1) == 0 && name[n - 1] == '\0')
      return column;
  return -1;
}

/* Notes the values of the first scan, and compares those of later ones with them. */
static int compare(struct argument *a, sqlite3_value *argument, bool is_first, msg_err *err) {
  sqlite3_value *v = NULL;
  int step = sqlite3_vtab_in_first(argument, &v), rc = MSG_OK;
  const bool is_list = step != SQLITE_ERROR && step != SQLITE_MISUSE;
  size_t n = 0;
  for (v = is_list ? v : argument; rc == MSG_OK && v; n++) {
    msg_value value;
    if ((rc = msg_value_read(v, &value, err)) == MSG_OK && is_first)
      rc = msg_term_add(&a->first, value) == MSG_OK ? MSG_OK : msg_err_nomem(err);
    a->varies |= rc != MSG_OK || n >= a->first.n || !msg_value_same(&value, &a->first.values[n]);
    if (!is_list || (step = sqlite3_vtab_in_next(argument, &v)) != SQLITE_OK)
      v = NULL;
  }
  a->varies |= n != a->first.n;
  a->column = is_list ? -1 : a->column;
  return rc == MSG_OK && is_list ? msg_table_list_end(step, err) : rc;
}

static void free_cache(msg_scan *s) {
  if (!s->cache)
    return;
  forget(s);
  for (int i = 0; i < s->cache->argc; i++)
    msg_term_clear(&s->cache->arguments[i].first);
  s->cache->opened->readers--;
  msg_free(s->cache);
  s->cache = NULL;
}

/* Makes sure that the cache has only rows that are right for this scan. */
static int note_scan(const msg_scan_request *r, msg_err *err) {
  msg_scan *s = r->scan;
  const int64_t changes = ((msg_table *)s->base.pVtab)->c->changes;
  const bool is_first = !s->cache || s->cache->opened != r->opened;
  if (is_first) {
    free_cache(s);
    if (!(s->cache = msg_zalloc(sizeof(cache) + (size_t)r->argc * sizeof(struct argument))))
      return msg_err_nomem(err);
    *s->cache = (cache){r->plan, r->opened, .argc = r->argc};
    r->opened->readers++;
  }
  cache *c = s->cache;
  if (c->changes != changes ||
      (c->kept.source && msg_clock_mono_ms() - c->kept.began_ms > CONTINUE_MAX_MS))
    forget(s);
  c->changes = changes;
  int rc = MSG_OK;
  const char *word = r->plan;
  for (int i = 0; rc == MSG_OK && i < c->argc; i++) {
    struct argument *a = &c->arguments[i];
    if (is_first) {
      const size_t n = strcspn(word, " ");
      a->column = column_of(s->ops, word, n);
      word += n + (word[n] == ' ');
    }
    if (!a->varies && (rc = compare(a, r->argv[i], is_first, err)) == MSG_OK && a->varies &&
        c->kept.is_open)
      forget(s);
    c->keys |= is_key(a) ? UINT64_C(1) << a->column : 0;
  }
  return rc;
}

/* --- scans --------------------------------------------------------------------------------- */

static int open_kept(msg_scan_request *r, msg_err *err) {
  cache *c = r->scan->cache;
  sqlite3_value **argv = msg_zalloc((size_t)c->argc * sizeof(sqlite3_value *));
  if (!argv)
    return msg_err_nomem(err);
  for (int i = 0; i < c->argc; i++)
    argv[i] = c->arguments[i].varies ? NULL : r->argv[i];
  c->sources += c->sources < 24;
  c->kept.began_ms = msg_clock_mono_ms();
  const int rc = r->scan->ops->open(r, c->keys ? argv : r->argv, &c->kept.source, err);
  c->kept.is_open = rc == MSG_OK;
  c->changes = ((msg_table *)r->scan->base.pVtab)->c->changes; /* Opening may settle jobs. */
  msg_free(argv);
  return rc;
}

/* Sets `is_cached` if the cache has an answer. If an index serves the scans, it reads only as many
 * rows as they have cost so far, because a large queue may not be worth reading. It waits twice as
 * long before each further source, in case the statement keeps changing the queue. */
static int look_up(msg_scan_request *r, msg_err *err) {
  msg_scan *s = r->scan;
  cache *c = s->cache;
  const size_t cost = c->keys ? s->ops->cost(r, c->keys) : MSG_SCAN_UNINDEXED;
  const bool is_indexed = cost != MSG_SCAN_UNINDEXED;
  /* Such a scan gains nothing from the cache if it loses its other terms, or has only ids. */
  const bool needs_exact_rows = is_indexed || !c->keys;
  c->hash = 0;
  for (int i = 0; i < c->argc; i++) {
    msg_value v;
    if (is_key(&c->arguments[i])) {
      const int rc = msg_value_read(r->argv[i], &v, err);
      if (rc != MSG_OK || !has_hash(&v))
        return rc;
      c->hash = add_hash(c->hash, v);
    } else if (c->arguments[i].varies && needs_exact_rows) {
      return MSG_OK;
    }
  }
  c->repeats = cost > 0 && c->recent[c->hash % RECENT_KEYS] == c->hash;
  c->recent[c->hash % RECENT_KEYS] = c->hash;
  c->credit += is_indexed ? cost * (size_t)(1 + c->fastest_ms / NEARBY_MS) : 0;
  const bool waits = c->scans < 1U << c->sources || (is_indexed && c->credit < CREDIT_MIN);
  if (c->kept.is_open ? needs_exact_rows && c->kept.bytes > BYTES_MAX : waits)
    return MSG_OK;
  int rc = c->kept.is_open ? MSG_OK : open_kept(r, err);
  if (rc == MSG_OK && c->keys)
    rc = read_ahead(s, is_indexed ? c->credit : SIZE_MAX, err);
  s->is_cached = rc == MSG_OK && (!c->keys || c->kept.buckets);
  s->next = c->kept.buckets ? c->kept.buckets[c->hash % (c->kept.n + 1)] : 0;
  return rc;
}

/* If the cache has dropped its rows, the store finds them by their ids. */
static int ask_store(msg_scan_request *r, msg_err *err) {
  msg_scan *s = r->scan;
  cache *c = s->cache;
  msg_oid *ids = s->is_cached ? msg_alloc(IDS_MAX * sizeof *ids) : NULL;
  size_t n = 0;
  for (size_t i; ids && n < IDS_MAX && (i = next_entry(s)) != NO_ENTRY;)
    ids[n++] = c->kept.entries[i].id;
  r->ids = ids;
  r->id_count = n < IDS_MAX ? n : 0;
  s->is_cached = false;
  const int64_t began_ms = msg_clock_mono_ms();
  int rc = ids && n == 0 ? MSG_OK : s->ops->open(r, r->argv, &s->source, err);
  msg_free(ids);
  if (rc == MSG_OK && s->source) {
    rc = advance(s, err);
    const int64_t ms = msg_clock_mono_ms() - began_ms;
    c->fastest_ms = c->scans++ == 0 || ms < c->fastest_ms ? ms : c->fastest_ms;
  }
  return rc;
}

int msg_scan_begin(msg_scan_request *r, msg_err *err) {
  msg_scan *s = r->scan;
  int rc = note_scan(r, err);
  if (rc != MSG_OK || (rc = look_up(r, err)) != MSG_OK)
    return rc;
  return s->is_cached && s->cache->kept.bytes <= BYTES_MAX ? advance(s, err) : ask_store(r, err);
}

static void end(msg_scan *s) {
  release_row(s);
  close_source(s, &s->source);
  s->is_cached = false;
  ((msg_table *)s->base.pVtab)->newest = NULL;
}

void msg_scan_reset(msg_scan *s, const char *plan) {
  end(s);
  if (s->cache && s->cache->plan != plan)
    free_cache(s);
  s->has_scanned = true;
}

/* --- the cursor ---------------------------------------------------------------------------- */

int msg_scan_open(sqlite3_vtab *table, const msg_scan_ops *ops, size_t size,
                  sqlite3_vtab_cursor **out) {
  msg_table *t = (msg_table *)table;
  msg_scan *s = msg_zalloc(size + ops->row_size);
  if (!s)
    return SQLITE_NOMEM;
  *s = (msg_scan){.ops = ops, .is_writer = msg_statement_join(t->c), .buffer = (char *)s + size};
  t->newest = s;
  *out = &s->base;
  return SQLITE_OK;
}

/* SQLite may reopen a cursor for each run of a subquery, and opens the new one just before it
 * closes the old one. The newest cursor can also be another statement's, which then drops the cache
 * because its plan has another address. A cursor passes on only a cache that it has checked in that
 * way, so the cache cannot return to a later run of its statement. */
int msg_scan_close(sqlite3_vtab_cursor *cursor) {
  msg_scan *s = (msg_scan *)cursor, *newest = ((msg_table *)cursor->pVtab)->newest;
  end(s);
  if (s->is_writer)
    msg_statement_leave(((msg_table *)cursor->pVtab)->c);
  if (newest && s->has_scanned)
    newest->cache = s->cache;
  else
    free_cache(s);
  msg_free(s);
  return SQLITE_OK;
}

int msg_scan_next(sqlite3_vtab_cursor *cursor) {
  msg_err err = MSG_ERR_INIT;
  msg_connection *c = ((msg_table *)cursor->pVtab)->c;
  int rc = msg_connection_forked(c) ? msg_connection_check_fork(c, &err) : MSG_OK;
  if (rc == MSG_OK)
    rc = advance((msg_scan *)cursor, &err);
  return rc == MSG_OK ? SQLITE_OK : msg_vtab_error(cursor->pVtab, &err);
}

int msg_scan_eof(sqlite3_vtab_cursor *cursor) {
  return !((msg_scan *)cursor)->row;
}
