#include "store/local/lifecycle/holder.h"

#include <limits.h>

#include "base/process.h"
#include "store/local/db/connect.h"
#include "store/local/db/reading.h"

enum { HOLDERS_MANY = 64 };

/* Rows without a lease are deleted when there are many, because nobody can tell whether a process
 * of an earlier boot or of another container has ended. */
int msg_local_holder_add(msg_local_session *s, const char *process, msg_err *err) {
  static const char sql_put[] =
      "INSERT INTO @.msg_store_holder(process) VALUES(?1) ON CONFLICT(process) DO NOTHING";
  static const char sql_trim[] =
      "DELETE FROM @.msg_store_holder WHERE process <> ?1"
      " AND (SELECT count(*) FROM @.msg_store_holder) > ?2"
      " AND process NOT IN (SELECT holder FROM @.msg_store_claim WHERE holder NOT NULL)";
  int64_t is_new = 0;
  s->store->claim_busy_timeout_ms = s->busy_timeout_ms;
  /* The host cannot be asked for its locking mode at exit, so the first claim asks. */
  if (!atomic_exchange(&s->store->has_claimed, true))
    s->store->host_is_exclusive = !s->own && msg_local_refusal(s->db, s->schema_raw, false);
  int rc = msg_local_exec(s, sql_put, &is_new, err, "t", process);
  if (rc != MSG_OK || is_new == 0)
    return rc;
  return msg_local_exec(s, sql_trim, NULL, err, "ti", process, (int64_t)HOLDERS_MANY);
}

/* ---- leaving ---- */

static int count_leases(msg_local_session *s, void *count, msg_err *err) {
  static const char sql[] = "SELECT count(*) FROM @.msg_store_claim WHERE holder = ?1";
  return msg_local_number(s, sql, count, err, "t", msg_process_self());
}

/* Another thread may have opened the file and claimed while this one waited for the write lock. */
static int delete_holder(msg_local_session *s, void *closing_sessions, msg_err *err) {
  if (s->store->host_sessions > *(const int *)closing_sessions) {
    s->store->has_claimed = true; /* The last of those sessions deletes the row. */
    return MSG_OK;
  }
  return msg_local_exec(s, "DELETE FROM @.msg_store_holder WHERE process = ?1", NULL, err, "t",
                        msg_process_self());
}

/* Most processes leave without a lease, and then write nothing. */
static void keep_leases(msg_local_session *s, int closing_sessions) {
  msg_err err = MSG_ERR_INIT;
  int64_t leases = 0;
  int rc = msg_local_read(s, "close", count_leases, &leases, &err);
  if (rc == MSG_OK && leases > 0)
    rc = msg_local_write(s, "close", true, delete_holder, &closing_sessions, &err);
  if (rc != MSG_OK)
    sqlite3_log(SQLITE_WARNING, "msg: any leases of this process will end with it: %s", err.text);
}

static void keep_leases_by_new_connection(msg_local_store *store, int closing_sessions) {
  if (!store->has_claimed || !msg_file_is(store->path, &store->id))
    return;
  msg_settings settings = {.busy_timeout_ms = store->claim_busy_timeout_ms};
  msg_session *own = NULL;
  if (msg_local_session_open(&store->base, NULL, "", &settings, &own, NULL) != MSG_OK)
    return;
  keep_leases((msg_local_session *)own, closing_sessions);
  msg_local_session_close(own);
}

void msg_local_holder_session_opened(msg_local_store *store) {
  store->host_sessions++;
}

void msg_local_holder_session_closed(msg_local_store *store) {
  if (--store->host_sessions == 0)
    keep_leases_by_new_connection(store, 0);
}

void msg_local_keep_leases(msg_session *lent) {
  msg_local_session *s = (msg_local_session *)lent;
  if (s->store->host_sessions == 1 && atomic_exchange(&s->store->has_claimed, false))
    keep_leases(s, 1);
}

void msg_local_keep_leases_at_exit(msg_store *store) {
  msg_local_store *local = (msg_local_store *)store;
  if (!local->host_is_exclusive)
    keep_leases_by_new_connection(local, INT_MAX);
}
