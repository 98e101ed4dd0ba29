#include "store/local/outbox/destinations.h"

#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "store/local/db/schema.h"

#define NAME  "msg_store_destination"
#define TABLE "@." NAME

static const char CREATE[] =
    "CREATE TABLE IF NOT EXISTS " TABLE "(destination TEXT PRIMARY KEY, queue_id INTEGER)";
/* Recording a destination again moves it to the end. */
static const char LIST[] = "SELECT destination, queue_id FROM " TABLE " ORDER BY rowid";
/* Each former address of a queue costs every commit a lookup. The latest three stay even without
 * rows, because other processes may use them, and an offline node cannot record the id again. */
#define FORGET                                                                                     \
  "DELETE FROM " TABLE " WHERE queue_id = ?2 AND +rowid < (SELECT rowid FROM " TABLE               \
  " WHERE queue_id = ?2 ORDER BY rowid DESC LIMIT 1 OFFSET 2)"
static const char FORGET_UNUSED[] = FORGET " AND NOT EXISTS (SELECT 1 FROM @.msg_store_outbox"
                                           " WHERE destination = " NAME ".destination)";

static int prepare(sqlite3 *db, const char *schema, const char *sql, sqlite3_stmt **out) {
  char *quoted = msg_schema_quote(schema);
  int code = quoted ? msg_schema_prepare(db, quoted, sql, 0, out) : SQLITE_NOMEM;
  msg_free(quoted);
  return code;
}

/* Returns SQLITE_ERROR if the table is missing. A statement would write that to the error log. */
static int find_table(sqlite3 *db, const char *schema, const char *name) {
  return sqlite3_table_column_metadata(db, schema, name, NULL, NULL, NULL, NULL, NULL, NULL);
}

typedef int (*record_fn)(void *arg, const char *name, int64_t queue_id);

/* A table that the authorizer forbids counts as empty, so that the outbox still works. */
static int each_record(sqlite3 *db, const char *schema, record_fn fn, void *arg) {
  sqlite3_stmt *stmt = NULL;
  int code = find_table(db, schema, NAME);
  if (code == SQLITE_ERROR)
    return SQLITE_OK;
  if (code == SQLITE_OK)
    code = prepare(db, schema, LIST, &stmt);
  while (code == SQLITE_OK && (code = sqlite3_step(stmt)) == SQLITE_ROW) {
    const bool is_null = sqlite3_column_type(stmt, 0) == SQLITE_NULL;
    const char *name = is_null ? "" : (const char *)sqlite3_column_text(stmt, 0);
    code = name ? fn(arg, name, sqlite3_column_int64(stmt, 1)) : SQLITE_NOMEM;
  }
  sqlite3_finalize(stmt);
  return code == SQLITE_DONE || code == SQLITE_AUTH ? SQLITE_OK : code;
}

/* ---- a node's address ---- */

struct comparison {
  sqlite3 *db;
  const char *schema;
  const msg_address *address;
  msg_outbox_scope *scope;
  msg_texts *aliases;
  sqlite3_stmt *has_rows;
};

/* A former address counts only while it has rows. */
static int add_alias(struct comparison *c, const char *name, enum msg_ownership ownership) {
  static const char SQL[] = "SELECT 1 FROM @.msg_store_outbox WHERE destination = ?1";
  int code = c->has_rows ? SQLITE_OK : prepare(c->db, c->schema, SQL, &c->has_rows);
  if (code == SQLITE_OK)
    code = sqlite3_bind_text(c->has_rows, 1, name, -1, SQLITE_STATIC);
  if (code == SQLITE_OK)
    code = sqlite3_step(c->has_rows);
  sqlite3_reset(c->has_rows);
  if (code != SQLITE_ROW)
    return code == SQLITE_DONE ? SQLITE_OK : code;
  if (ownership == MSG_ROWS_UNDECIDED) {
    c->scope->is_undecided = true;
    return SQLITE_OK;
  }
  c->scope->aliases += msg_hash_text(MSG_HASH_INIT, name);
  return msg_texts_add(c->aliases, name) == MSG_OK ? SQLITE_OK : SQLITE_NOMEM;
}

/* The last record of a queue tells an offline node its layout, so a node that the server has
 * accepted records itself again after a node of another layout. */
static int compare_record(void *arg, const char *name, int64_t queue_id) {
  struct comparison *c = arg;
  const int64_t own_id = *c->address->queue_id;
  if (strcmp(name, c->address->name) == 0) {
    c->scope->is_recorded = own_id <= 0 || own_id == queue_id;
    return SQLITE_OK;
  }
  if (own_id > 0 && queue_id && (msg_destination_compare(name, c->address->name) & MSG_SAME_HOSTS))
    c->scope->is_recorded = false;
  const enum msg_ownership ownership = msg_destination_ownership(c->address, name, queue_id);
  return c->aliases && ownership != MSG_ROWS_FOREIGN ? add_alias(c, name, ownership) : SQLITE_OK;
}

int msg_local_destinations_read(sqlite3 *db, const char *schema, const msg_address *address,
                                msg_outbox_scope *scope, msg_texts *aliases) {
  struct comparison c = {db, schema, address, scope, aliases, NULL};
  *scope = (msg_outbox_scope){0};
  int code = each_record(db, schema, compare_record, &c);
  sqlite3_finalize(c.has_rows);
  return code;
}

static int run(sqlite3 *db, const char *schema, const char *sql, const msg_address *address) {
  sqlite3_stmt *stmt = NULL;
  int code = prepare(db, schema, sql, &stmt);
  if (code == SQLITE_OK && address) {
    sqlite3_bind_int64(stmt, 2, *address->queue_id);
    code = sqlite3_bind_text(stmt, 1, address->name, -1, SQLITE_STATIC);
  }
  while (code == SQLITE_OK || code == SQLITE_ROW) /* PRAGMA count_changes makes it return a row. */
    code = sqlite3_step(stmt);
  sqlite3_finalize(stmt);
  return code == SQLITE_DONE ? SQLITE_OK : code;
}

int msg_local_destinations_record(sqlite3 *db, const char *schema, const msg_address *address) {
  const sqlite3_int64 host_rowid = sqlite3_last_insert_rowid(db);
  int code = run(db, schema, CREATE, NULL);
  /* An authorizer can make SQLite ignore the CREATE. */
  if (code == SQLITE_OK && find_table(db, schema, NAME) == SQLITE_ERROR)
    return SQLITE_AUTH;
  if (code == SQLITE_OK)
    code =
        run(db, schema,
            "INSERT OR REPLACE INTO " TABLE " VALUES (?1, CASE WHEN ?2 > 0 THEN ?2 END)", address);
  if (code == SQLITE_OK) {
    const bool lacks_outbox = find_table(db, schema, "msg_store_outbox") == SQLITE_ERROR;
    code = run(db, schema, lacks_outbox ? FORGET : FORGET_UNUSED, address);
  }
  sqlite3_set_last_insert_rowid(db, host_rowid);
  return code;
}

bool msg_local_destinations_allowed(sqlite3 *db, const char *schema) {
  sqlite3_stmt *stmt = NULL;
  int code = prepare(db, schema, CREATE, &stmt);
  sqlite3_finalize(stmt);
  return code == SQLITE_OK;
}

/* ---- what the file remembers ---- */

struct recall {
  const char *name;
  msg_local_memory *memory;
  int rank;
};

/* The best record has been accepted by its server, has the same hosts, and is the last. */
static int recall_record(void *arg, const char *name, int64_t queue_id) {
  struct recall *r = arg;
  const unsigned same = r->name ? msg_destination_compare(name, r->name) : 0;
  const int rank = 2 * (queue_id != 0) + ((same & MSG_SAME_HOSTS) != 0);
  r->memory->is_remote = true;
  sqlite3_snprintf((int)sizeof r->memory->cluster, r->memory->cluster, "%.*s",
                   (int)strcspn(name, "#"), name);
  if (!same || rank < r->rank)
    return SQLITE_OK;
  msg_destination_layout(name, r->memory->layout, sizeof r->memory->layout);
  r->memory->is_accepted = queue_id != 0 && (same & MSG_SAME_HOSTS);
  r->rank = rank;
  return SQLITE_OK;
}

/* A schema tool may have dropped some of these. */
static bool has_local_tables(sqlite3 *db, const char *schema) {
  return find_table(db, schema, "msg_store") == SQLITE_OK ||
         find_table(db, schema, "msg_store_message") == SQLITE_OK;
}

/* A release without this table has left only an outbox in the file of a queue on MongoDB. */
int msg_local_destinations_recall(sqlite3 *db, const char *schema, const char *name,
                                  msg_local_memory *out) {
  *out = (msg_local_memory){0};
  out->is_remote = find_table(db, schema, NAME) == SQLITE_ERROR &&
                   find_table(db, schema, "msg_store_outbox") == SQLITE_OK &&
                   !has_local_tables(db, schema);
  return each_record(db, schema, recall_record, &(struct recall){name, out, 0});
}

bool msg_local_destinations_ruled_out(sqlite3 *db, const char *schema) {
  return has_local_tables(db, schema) && find_table(db, schema, NAME) == SQLITE_ERROR;
}
