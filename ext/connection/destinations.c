#include "ext/connection/destinations.h"

#include <string.h>

#include "ext/connection/state.h"
#include "ext/host/errors.h"

/* Unlike <>, the two comparisons use the index, so the rows of `except` are never read. */
static char *new_query(const msg_connection *c, const char *except) {
  sqlite3_str *sql = sqlite3_str_new(c->db);
  const char *schema;
  sqlite3_str_appendall(sql, "SELECT destination, count(*), min(created_at)"
                             " FROM (SELECT '' AS destination, 0 AS created_at WHERE 0");
  for (int i = 0; (schema = msg_connection_schema(c, i)) != NULL; i++)
    if (sqlite3_table_column_metadata(c->db, schema, "msg_store_outbox", NULL, NULL, NULL, NULL,
                                      NULL, NULL) == SQLITE_OK)
      sqlite3_str_appendf(sql,
                          " UNION ALL SELECT destination, created_at FROM \"%w\".msg_store_outbox"
                          " WHERE destination < %Q OR destination > %Q",
                          schema, except, except);
  sqlite3_str_appendall(sql, ") GROUP BY 1");
  return sqlite3_str_finish(sql);
}

int msg_connection_destinations(msg_connection *c, const msg_channel *own, msg_destination_fn fn,
                                void *arg, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  char *sql = new_query(c, own ? own->destination : "");
  int rc = MSG_OK, code = sql ? sqlite3_prepare_v2(c->db, sql, -1, &stmt, NULL) : SQLITE_NOMEM;
  while (rc == MSG_OK && stmt && (code = sqlite3_step(stmt)) == SQLITE_ROW) {
    msg_destination found = {.name = (const char *)sqlite3_column_text(stmt, 0),
                             .rows = sqlite3_column_int64(stmt, 1),
                             .oldest_ms = sqlite3_column_int64(stmt, 2),
                             .channel = c->txn.channels};
    while (found.name && found.channel && strcmp(found.channel->destination, found.name) != 0)
      found.channel = found.channel->next;
    rc = found.name ? fn(arg, &found, err) : msg_err_nomem(err);
  }
  if (code == SQLITE_NOMEM || code == SQLITE_INTERRUPT)
    rc = msg_sqlite_fail(c->db, code, "outbox", err);
  sqlite3_finalize(stmt);
  sqlite3_free(sql);
  return rc;
}
