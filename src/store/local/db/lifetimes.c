#include "store/local/db/lifetimes.h"

#include "base/clock.h"

enum { LONG_FRACTION = 10 };

static unsigned data_version(const msg_local_session *s) {
  unsigned version = 0;
  sqlite3_file_control(s->db, s->schema_raw, SQLITE_FCNTL_DATA_VERSION, &version);
  return version;
}

/* The nodes of one connection write in the same transaction, so they share one record. No rollback
 * is reported, but until the file's next commit a stale record covers only uncommitted rows. */
static msg_local_lifetimes *current(msg_local_session *s) {
  msg_session *first = !s->own && s->host->first_session
                           ? s->host->first_session(s->host->arg, s->base.store)
                           : NULL;
  msg_local_lifetimes *l = first ? &((msg_local_session *)first)->lifetimes : &s->lifetimes;
  if (l->first_seq && l->data_version != data_version(s)) {
    msg_str_clear(&l->fixed_ids);
    l->first_seq = 0;
  }
  return l;
}

static int64_t min(int64_t a, int64_t b) {
  return a < b ? a : b;
}

void msg_local_lifetimes_note(msg_local_session *s, const msg_message *m, bool is_fixed) {
  if (m->delete_at_ms == MSG_NEVER || s->own)
    return;
  msg_local_lifetimes *l = current(s);
  if (is_fixed || s->owns_transaction) {
    if (l->first_seq && m->timestamp_ms >= l->first_sent_ms)
      msg_str_appendf(&l->fixed_ids, "%s\"%s\"", l->fixed_ids.n ? "," : "", msg_oid_text(&m->id).s);
    return;
  }
  if (!l->first_seq)
    *l = (msg_local_lifetimes){data_version(s), INT64_MAX, INT64_MAX, INT64_MAX, MSG_STR_INIT};
  l->first_seq = min(l->first_seq, sqlite3_last_insert_rowid(s->db));
  l->first_sent_ms = min(l->first_sent_ms, m->timestamp_ms);
  l->due_ms = min(l->due_ms, m->delete_at_ms - m->ttl_ms + m->ttl_ms / LONG_FRACTION);
}

bool msg_local_lifetimes_pending(msg_local_session *s) {
  return current(s)->first_seq && sqlite3_txn_state(s->db, s->schema_raw) == SQLITE_TXN_WRITE;
}

bool msg_local_lifetimes_due(msg_local_session *s, int64_t now_ms) {
  return msg_local_lifetimes_pending(s) && now_ms > current(s)->due_ms;
}

/* The timestamp excludes older messages that have got a new seq in this transaction. The lower
 * bound of delete_at excludes those that delete_after_processing has ended early. */
static int restart(msg_local_session *s, const msg_local_lifetimes *l, int64_t now_ms,
                   msg_err *err) {
  static const char sql[] = "UPDATE @.msg_store_message NOT INDEXED SET delete_at = ?1 + ttl"
                            " WHERE seq >= ?2 AND timestamp >= ?3"
                            " AND delete_at >= timestamp + ttl AND delete_at < ?1 + ttl"
                            " AND id NOT IN (SELECT j.value FROM json_each('[' || ?4 || ']') AS j)";
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_stmt(s, sql, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3_bind_int64(stmt, 1, now_ms);
  sqlite3_bind_int64(stmt, 2, l->first_seq);
  sqlite3_bind_int64(stmt, 3, l->first_sent_ms);
  int code = msg_local_bind_text(stmt, 4, l->fixed_ids.s);
  if (code == SQLITE_OK)
    return msg_local_run(s, stmt, err);
  msg_local_done(s, stmt);
  return msg_local_fail(s, code, s->what, err);
}

int msg_local_lifetimes_restart(msg_local_session *s, msg_err *err) {
  const msg_local_lifetimes *l = &s->lifetimes;
  const int64_t now_ms = msg_clock_now_ms();
  if (!l->first_seq || !msg_local_lifetimes_due(s, now_ms))
    return MSG_OK;
  if (l->fixed_ids.nomem)
    return msg_err_nomem(err);
  s->what = "commit";
  int rc = restart(s, l, now_ms, err);
  /* A rollback may have removed the tables, and a host that may only send must still commit. */
  if (rc != MSG_OK && (s->vanished || rc == MSG_AUTH)) {
    s->vanished = false;
    return MSG_OK;
  }
  return rc;
}
