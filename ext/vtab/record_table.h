/* record_table.h - writable tables whose rows are the records of one kind. The first column is the
 * record's name, and the last is the hidden `node`. The engine writes the changes, so they commit
 * and roll back like sends. */
#ifndef MSG_EXT_RECORD_TABLE_H
#define MSG_EXT_RECORD_TABLE_H

#include "ext/vtab/snapshot.h"

/* The row of an INSERT or UPDATE. */
typedef struct msg_record_row {
  msg_connection *c;
  msg_node *node;
  const msg_call *call;
  const char *name;
  sqlite3_value **columns;
  const char *old_body; /* The record that is updated or replaced, or NULL. */
  unsigned kept;        /* Bit i is set if column i keeps its value. */
  bool updates;
  bool renames;
} msg_record_row;

/** Tells whether the statement gives the column a value, which may be NULL. */
static inline bool msg_record_row_gives(const msg_record_row *row, int column) {
  return !(row->kept >> column & 1U);
}

typedef struct msg_record_table_def {
  msg_snapshot_def snapshot; /* It is first, has `has_node`, and loads by msg_record_table_load. */
  const char *kind;
  const char *key_column; /* Names the first column in errors. */
  size_t max_rows;
  const char *too_many; /* Continues the error "a queue has at most N". */
  /** Fill all columns but the first and the last. */
  void (*show)(const char *body, msg_rows *rows, msg_value *row);
  /** Unless this is NULL, it validates the columns that make up the record's name, and allocates
   *  that name. In an UPDATE, row->name is still the old one. */
  int (*make_name)(const msg_record_row *row, char **name, msg_err *err);
  /** Validate the row and its name, and allocate the body to store. */
  int (*encode)(const msg_record_row *row, char **body, msg_err *err);
  /** Unless this is NULL, it tells whether an INSERT of `body` replaces the row that has its name,
   *  instead of conflicting with it. */
  bool (*gives_way)(const char *old_body, const char *body);
} msg_record_table_def;

int msg_record_table_load(msg_table *table, msg_rows *rows, msg_err *err);
/** Gather the rows without a statement, for the report. */
int msg_record_table_read(msg_connection *c, const msg_record_table_def *def, msg_rows *rows,
                          msg_err *err);
/** `def` is static. Returns an SQLite code. */
int msg_record_table_register(msg_connection *c, const msg_record_table_def *def);

extern const msg_record_table_def msg_schedules_table;

#endif
