#include "ext/connection/destinations.h"

#include <string.h>

#include "ext/connection/files.h"
#include "ext/connection/state.h"
#include "ext/host/errors.h"

/* Unlike <>, the two comparisons use the index, so the rows of `except` are never read. The last
 * column is the recorded id, 0 for a record without one, and NULL without a record. */
static char *new_query(const msg_connection *c, const char *except) {
  sqlite3_str *sql = sqlite3_str_new(c->db);
  const char *schema;
  sqlite3_str_appendall(sql, "SELECT destination, count(created_at), min(created_at), max(id) FROM"
                             " (SELECT '' AS destination, 0 AS created_at, 0 AS id WHERE 0");
  for (int i = 0; (schema = msg_connection_schema(c, i)) != NULL; i++) {
    if (!msg_files_has_table(c->db, schema, "msg_store_outbox"))
      continue;
    sqlite3_str_appendf(sql,
                        " UNION ALL SELECT destination, created_at, NULL FROM"
                        " \"%w\".msg_store_outbox WHERE destination < %Q OR destination > %Q",
                        schema, except, except);
    if (msg_files_has_table(c->db, schema, "msg_store_destination"))
      sqlite3_str_appendf(sql,
                          " UNION ALL SELECT destination, NULL, ifnull(queue_id, 0) FROM"
                          " \"%w\".msg_store_destination",
                          schema);
  }
  sqlite3_str_appendall(sql, ") GROUP BY 1 HAVING count(created_at) > 0");
  return sqlite3_str_finish(sql);
}

static bool delivers(const msg_channel *channel, const char *name, sqlite3_stmt *row) {
  if (sqlite3_column_type(row, 3) == SQLITE_NULL)
    return strcmp(channel->address.name, name) == 0;
  return msg_destination_ownership(&channel->address, name, sqlite3_column_int64(row, 3)) ==
         MSG_ROWS_OWN;
}

int msg_connection_destinations(msg_connection *c, const msg_channel *own, msg_destination_fn fn,
                                void *arg, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  char *sql = new_query(c, own ? own->address.name : "");
  int rc = MSG_OK, code = sql ? sqlite3_prepare_v2(c->db, sql, -1, &stmt, NULL) : SQLITE_NOMEM;
  while (rc == MSG_OK && stmt && (code = sqlite3_step(stmt)) == SQLITE_ROW) {
    msg_destination found = {.name = (const char *)sqlite3_column_text(stmt, 0),
                             .rows = sqlite3_column_int64(stmt, 1),
                             .oldest_ms = sqlite3_column_int64(stmt, 2),
                             .channel = c->txn.channels};
    if (found.name && own && delivers(own, found.name, stmt))
      continue;
    while (found.name && found.channel && !delivers(found.channel, found.name, stmt))
      found.channel = found.channel->next;
    rc = found.name ? fn(arg, &found, err) : msg_err_nomem(err);
  }
  if (code == SQLITE_NOMEM || code == SQLITE_INTERRUPT)
    rc = msg_sqlite_fail(c->db, code, "outbox", err);
  sqlite3_finalize(stmt);
  sqlite3_free(sql);
  return rc;
}
