/* snapshot.h - tables whose rows are gathered at once: the inspection tables.
 *
 * A cursor reads when it is first run and shows the same rows from then on, however often it is
 * run. In a table with `can_load_one`, a first run that asks for one key reads only that row. */
#ifndef MSG_EXT_SNAPSHOT_H
#define MSG_EXT_SNAPSHOT_H

#include "ext/vtab/row_numbers.h"
#include "ext/vtab/tables.h"
#include "ext/vtab/words.h"

enum { MSG_SNAPSHOT_ARGUMENTS_MAX = 2 };

/* Rows being gathered; the first failure to allocate sticks. */
typedef struct msg_rows {
  int columns;
  msg_value *cells; /* n * columns */
  size_t n, cap;
  bool nomem;
  unsigned unused;        /* Bit i is set if the statement does not read column i. */
  const char *key;        /* If this is not NULL, the statement needs only the row with this key. */
  const char *second_key; /* If `key` is set too, it needs only the row with both keys. */
  int64_t from;           /* Unless this is 0, it needs no row whose first column is less. */
  const char *node;       /* The statement names this node, unless this is NULL. */
  sqlite3_value *arguments[MSG_SNAPSHOT_ARGUMENTS_MAX]; /* One that is not given is NULL. */
} msg_rows;

/** A row of NULLs; NULL when memory is, or was, out. */
msg_value *msg_rows_add(msg_rows *rows);
/** Copy a text into a cell; NULL gives NULL. */
void msg_rows_text(msg_rows *rows, msg_value *cell, const char *text);
/** What a listing callback returns after its row: MSG_OK or MSG_NOMEM. */
int msg_rows_status(const msg_rows *rows);

void msg_rows_clear(msg_rows *rows);

/* One table. */
typedef struct msg_snapshot_def {
  const char *name;
  const char *usage, *summary; /* The struct msg_help explains these. */
  const char *sql; /* CREATE TABLE x(...); with writes: WITHOUT ROWID, the first column the key */
  int columns;
  int (*load)(msg_table *t, msg_rows *rows, msg_err *err);
  /** Deletes the row, whose cells are as the statement read them. It returns MSG_NOTFOUND if the
   *  row is gone or has been replaced. If this and `update` are NULL, the table is read only. */
  int (*remove)(msg_table *t, const msg_value *row, msg_err *err);
  /** UPDATE of `value`, column `changing`, the only one that may be; NULL: none may. */
  int (*update)(msg_table *t, const char *key, sqlite3_value *value, msg_err *err);
  int changing;
  bool innocuous; /* It is read-only and shows only counts, so an untrusted schema may read it. */
  bool can_load_one; /* `load` observes rows->key. The key is the first column, and is text. */
  /* `load` observes rows->from. The first column is an integer, and the first two are unique. */
  bool can_load_from;
  /* The last of the `columns` is the hidden `node`, and `load` observes rows->node. */
  bool has_node;
  int second_key; /* Unless this is 0, `load` observes rows->second_key for that text column. */
  /* This many hidden columns follow the `columns`, and make the table a table-valued function. It
   * is loaded for each run, and `load` observes rows->arguments but not rows->unused. */
  int arguments;
  /* Unless this is NULL, column `words_column` has only these words. Such a table has neither keys
   * for `load`, nor a node or arguments. */
  const msg_words *words;
  int words_column;
} msg_snapshot_def;

/** Tells whether the column that is declared at the start of `sql` is a time, by its name. */
bool msg_snapshot_is_time(const char *sql);

/** def is static. Returns an SQLite code. */
int msg_snapshot_register(msg_connection *c, const msg_snapshot_def *def);
/** Returns the registered table of this name, or NULL. */
const msg_snapshot_def *msg_snapshot_find(const char *name);

/* A table that needs its own writes and transactions begins with this struct. It takes the reading
 * methods from msg_snapshot_module() and replaces xCreate and xConnect. */
typedef struct msg_snapshot_table {
  msg_table table;
  const msg_snapshot_def *def;
  unsigned cursors;
  /* A write gets only a row's key, so the table notes through which named node its open cursors
   * read. That is NULL for the current node. The node may have been closed since. */
  msg_opened *through;
  bool has_read, mixed;    /* `mixed` says that they have read through different nodes. */
  msg_row_numbers numbers; /* They last while a cursor is open. */
  /* These are the rows whose key a writing statement has read, in the order of `scanned_keys`. Each
   * has the further cells MSG_SCANNED_*. */
  msg_rows scanned;
  msg_row_numbers scanned_keys;
} msg_snapshot_table;
sqlite3_module msg_snapshot_module(void);
/** This is the xConnect of a table of `size` bytes that begins with a msg_snapshot_table. */
int msg_snapshot_connect(sqlite3 *db, void *aux, int argc, const char *const *argv, size_t size,
                         sqlite3_vtab **out, char **text);
/** This is its xBestIndex. Bit i of the plan's number says that argument i is given. */
int msg_snapshot_best_index(sqlite3_vtab *table, sqlite3_index_info *info);
/** Registers such a table. The module is static, and its xConnect gets a msg_registration. */
int msg_snapshot_register_module(msg_connection *c, const msg_snapshot_def *def,
                                 const sqlite3_module *module);

/* The first cell has a bit for each column that the statement does not read. */
enum { MSG_SCANNED_UNUSED, MSG_SCANNED_STATEMENT, MSG_SCANNED_CELLS };
/** Finds the row with this key as the running statement has first read it.
 *  Errors: MSG_NOTFOUND, MSG_NOMEM. */
int msg_snapshot_scanned(msg_snapshot_table *t, sqlite3_value *key, const msg_value **row,
                         msg_err *err);
/** This xRowid lets a table with a `second_key` find the rows that a statement deletes: the rowid
 *  of a writing statement is the row's position in `scanned`, counted from 1. */
int msg_snapshot_scanned_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out);

/* ---- the tables, for status.c ---- */
extern const msg_snapshot_def msg_process_tables[]; /* process.c: this process' own */
extern const size_t msg_process_table_count;

#endif
