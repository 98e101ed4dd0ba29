#include "store/local/db/signal.h"

#include "base/notify.h"
#include "store/local/db/lifetimes.h"
#include "store/local/db/local.h"

void msg_local_committed(msg_session *session) {
  msg_local_session *s = (msg_local_session *)session;
  if (s->signal_due && s->store->path[0])
    msg_notify_signal(s->store->path, &s->store->id);
  s->signal_due = false;
}

static bool is_uncommitted(const msg_local_session *s) {
  return sqlite3_txn_state(s->db, s->schema_raw) == SQLITE_TXN_WRITE;
}

int msg_local_signal_after_write(msg_local_session *s, bool *follows, msg_err *err) {
  if (!s->signal_due || s->owns_transaction ||
      (!s->store->path[0] && !msg_local_lifetimes_pending(s)))
    return MSG_OK;
  if (!is_uncommitted(s)) {
    msg_local_committed(&s->base);
    return MSG_OK;
  }
  if (s->own || !s->host->follow_commit)
    return MSG_OK;
  int rc = s->host->follow_commit(s->host->arg, err);
  *follows = rc == MSG_OK;
  return is_uncommitted(s) ? MSG_OK : rc; /* A refused marker must not fail the write. */
}
