#include "store/local/delivery/subscriptions.h"

#include "store/local/db/reading.h"

/* Every write gives its record a random version, so the versions tell whether any has changed. */
static int read_checksum(msg_local_session *s, int64_t *checksum, msg_err *err) {
  static const char sql[] = "SELECT version FROM @.msg_store_record"
                            " WHERE queue = ?1 AND kind = '" MSG_SUBSCRIPTION_KIND "'";
  sqlite3_stmt *stmt = NULL;
  bool exists = false;
  /* Only a statement makes SQLite notice a table that another connection has created. */
  int rc = msg_local_has_row(s, "SELECT 1 FROM @.msg_store WHERE 0", &exists, err);
  if (rc == MSG_OK)
    rc = msg_local_has_table(s, "msg_store_record", &exists, err);
  if (rc != MSG_OK || !exists)
    return rc;
  rc = msg_local_bound(s, sql, &stmt, err, "t", s->queue);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK)
    *checksum ^= sqlite3_column_int64(stmt, 0);
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* Any commit changes the data version, and this transaction's own changes and rollbacks change the
 * generation. A bulk send therefore needs no statement for each broadcast. */
int msg_local_subscriptions_refresh(msg_local_session *s, int64_t now_ms, msg_err *err) {
  struct msg_local_subscriptions *known = &s->subscriptions;
  struct msg_local_subscriptions fresh = {
      .set = known->set, .read_ms = now_ms, .generation = msg_records_generation};
  sqlite3_file_control(s->db, s->schema_raw, SQLITE_FCNTL_DATA_VERSION, &fresh.data_version);
  if (known->read_ms == now_ms && known->data_version == fresh.data_version &&
      known->generation == fresh.generation)
    return MSG_OK;
  int rc = read_checksum(s, &fresh.checksum, err);
  if (rc != MSG_OK)
    return rc;
  if (fresh.checksum != known->checksum) {
    rc = msg_subscriptions_load(&s->base, NULL, &fresh.set, err);
    if (rc != MSG_OK)
      return rc;
    msg_subscriptions_release(known->set);
  }
  *known = fresh;
  return MSG_OK;
}
