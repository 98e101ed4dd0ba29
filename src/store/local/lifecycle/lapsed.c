#include "store/local/lifecycle/lapsed.h"

#include "store/local/db/reading.h"
#include "store/local/lifecycle/lease.h"

#define KEEP_MS INT64_C(86400000)

const char msg_local_lapsed_sql[] =
    "CREATE TABLE IF NOT EXISTS @.msg_store_lapsed(until INTEGER NOT NULL, seq INTEGER NOT NULL,"
    " owner TEXT, token TEXT, since INTEGER, max_attempts INTEGER, attempts INTEGER,"
    " deliver_at INTEGER, redriven INTEGER, PRIMARY KEY(until, seq), UNIQUE(seq)) WITHOUT ROWID";

/* Returns MSG_NOTFOUND if no lease has lapsed in this file yet. */
static int find_table(msg_local_session *s, msg_err *err) {
  static const char sql[] = "SELECT 1 FROM @.sqlite_schema WHERE name = 'msg_store_lapsed'";
  bool exists;
  int rc = msg_local_has_row(s, sql, &exists, err);
  return rc == MSG_OK && !exists ? MSG_NOTFOUND : rc;
}

static int remember(msg_local_session *s, const msg_local_item *item, int64_t now_ms,
                    msg_err *err) {
  static const char sql_prune[] = "DELETE FROM @.msg_store_lapsed WHERE until < ?1";
  static const char sql_add[] =
      "INSERT OR REPLACE INTO @.msg_store_lapsed(until, seq, owner, token, since, max_attempts,"
      " attempts, deliver_at, redriven) SELECT ?1, ?2, owner, token, since, attempts, ?4, ?5,"
      " (SELECT redriven FROM @.msg_store_message WHERE seq = ?2)"
      " FROM @.msg_store_claim WHERE seq = ?3";
  int rc = msg_local_create_table(s, "msg_store_lapsed", msg_local_lapsed_sql, err);
  if (rc != MSG_OK || (rc = find_table(s, err)) != MSG_OK)
    return rc;
  rc = msg_local_exec(s, sql_prune, NULL, err, "i", now_ms - KEEP_MS);
  if (rc != MSG_OK)
    return rc;
  return msg_local_exec(s, sql_add, NULL, err, "iiiii", msg_local_lease_end_ms(item->lease),
                        item->seq, item->lease, (int64_t)item->attempts, item->deliver_at_ms);
}

int msg_local_item_lapse(msg_local_session *s, msg_local_item *item, int64_t now_ms, msg_err *err) {
  int rc = remember(s, item, now_ms, err);
  /* The job must return even if the host's authorizer refuses the table. */
  if (rc != MSG_OK && rc != MSG_AUTH && rc != MSG_NOTFOUND)
    return rc;
  return msg_local_item_free(s, item, now_ms, err);
}

int msg_local_lapsed_last(msg_local_session *s, const msg_message *job, bool *out, msg_err *err) {
  static const char sql[] = "SELECT 1 FROM @.msg_store_lapsed WHERE seq = ?1 AND attempts = ?2";
  bool exists = false;
  *out = false;
  int rc = job->attempts > 0 ? msg_local_has_table(s, "msg_store_lapsed", &exists, err) : MSG_OK;
  if (rc == MSG_OK && exists)
    rc = msg_local_any(s, sql, out, err, "ii", job->seq, (int64_t)job->attempts);
  return rc == MSG_AUTH ? MSG_OK : rc;
}

int msg_local_lapsed_forget(msg_local_session *s, int64_t seq, msg_err *err) {
  static const char sql[] =
      "UPDATE @.msg_store_lapsed SET owner = NULL, token = NULL WHERE seq = ?1";
  int rc = find_table(s, err);
  if (rc != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  return msg_local_exec(s, sql, NULL, err, "i", seq);
}

/* Makes the lease of the remembered claim. Returns MSG_NOTFOUND if there is no such claim. */
static int lease_again(msg_local_session *s, const msg_actor *actor, const msg_settle_item *named,
                       int64_t now_ms, int64_t end_ms, msg_local_lease *lease, msg_err *err) {
  static const char sql[] =
      "SELECT owner, token, since, max_attempts FROM @.msg_store_lapsed WHERE seq = ?1"
      " AND (attempts, deliver_at, redriven) IS (SELECT attempts, deliver_at, redriven"
      "  FROM @.msg_store_message WHERE seq = ?1 AND coalesce(delete_at > ?2, 1))"
      " AND +until <= ?2 AND (token = ?3 OR (?3 IS NULL AND owner = ?4))";
  sqlite3_stmt *stmt = NULL;
  msg_settings settings = *actor->settings;
  msg_actor owner = *actor;
  int rc =
      msg_local_bound(s, sql, &stmt, err, "iitt", lease->first, now_ms, named->token, actor->node);
  if (rc != MSG_OK || (rc = msg_local_row(s, stmt, err)) != MSG_OK || end_ms == 0)
    goto done;
  const char *token = (const char *)sqlite3_column_text(stmt, 1);
  owner.node = (const char *)sqlite3_column_text(stmt, 0);
  owner.settings = &settings;
  lease->since_ms = sqlite3_column_int64(stmt, 2);
  if (sqlite3_column_type(stmt, 3) == SQLITE_INTEGER)
    settings.max_attempts = sqlite3_column_int64(stmt, 3);
  rc = token && owner.node ? msg_local_lease_new(s, &owner, token, end_ms, lease, err)
                           : msg_err_nomem(err);
done:
  msg_local_done(s, stmt);
  return rc;
}

int msg_local_lapsed_restore(msg_local_session *s, const msg_actor *actor,
                             const msg_settle_item *named, int64_t now_ms, int64_t end_ms,
                             msg_err *err) {
  static const char sql_claim[] =
      "INSERT INTO @.msg_store_claim(seq, lease, attempts) VALUES(?1, ?2, ?3)";
  static const char sql_state[] = "UPDATE @.msg_store_message SET state = 6 WHERE seq = ?1";
  static const char sql_delete[] = "DELETE FROM @.msg_store_lapsed WHERE seq = ?1";
  msg_local_item item;
  int rc = find_table(s, err);
  if (rc != MSG_OK || (rc = msg_local_item_find(s, &named->id, &item, err)) != MSG_OK)
    return rc;
  if (item.state != MSG_LOCAL_READY && item.state != MSG_LOCAL_MORTAL &&
      item.state != MSG_LOCAL_ADDRESSED)
    return MSG_NOTFOUND;
  msg_local_lease lease = {.messages = 1, .first = item.seq, .last = item.seq};
  rc = lease_again(s, actor, named, now_ms, end_ms, &lease, err);
  if (rc != MSG_OK || end_ms == 0 ||
      (rc = msg_local_exec(s, sql_delete, NULL, err, "i", item.seq)) != MSG_OK)
    return rc;
  rc = msg_local_exec(s, sql_claim, NULL, err, "iii", item.seq, lease.number,
                      (int64_t)item.attempts);
  if (rc != MSG_OK)
    return rc;
  if (item.state == MSG_LOCAL_READY)
    return msg_local_ready_remove(s, &item, err);
  rc = msg_local_exec(s, sql_state, NULL, err, "i", item.seq);
  return rc == MSG_OK ? msg_local_lanes_drop(s, item.seq, err) : rc;
}
