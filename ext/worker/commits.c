#include "ext/worker/commits.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/mem.h"
#include "ext/connection/wal.h"

#define KIND "worker"
#define NAME "commits"

/* The commits after `from`, up to `to`. */
typedef struct range {
  int64_t from, to;
} range;

/* PRAGMA data_version only tells that something has changed, and not how many commits it took. */
int64_t msg_worker_last_commit(msg_connection *c, const msg_opened *o) {
  msg_wal_index wal;
  return msg_wal_read_index(msg_connection_db(c), o->schema, &wal) ? wal.last_commit : -1;
}

static int read_range(msg_session *session, range *out, msg_err *err) {
  char *body = NULL, *rest = NULL;
  int64_t version = 0;
  *out = (range){-1, -1};
  int rc = session->ops->records.get(session, KIND, NAME, &body, &version, err);
  if (body) {
    out->from = strtoll(body, &rest, 10);
    out->to = strtoll(rest, NULL, 10);
  }
  msg_free(body);
  return rc;
}

int msg_worker_record_commit(msg_connection *c, const msg_opened *o, msg_err *err) {
  range known;
  int64_t last = msg_worker_last_commit(c, o);
  if (last < 0)
    return MSG_OK;
  int rc = read_range(o->session, &known, err);
  if (rc != MSG_OK || known.to == last + 1)
    return rc;
  char body[48];
  (void)snprintf(body, sizeof body, "%lld %lld", (long long)(known.to == last ? known.from : last),
                 (long long)last + 1);
  msg_named_record record = {KIND, NAME, body, MSG_RECORD_ANY_QUIETLY};
  return o->session->ops->records.put(o->session, &record, err);
}

/* The numbers start again when the last connection closes, so a range can lie in the future. */
bool msg_worker_made_commits(msg_connection *c, const msg_opened *o, int64_t from, int64_t to) {
  range known;
  msg_err ignored = MSG_ERR_INIT;
  return from >= 0 && from < to && read_range(o->session, &known, &ignored) == MSG_OK &&
         known.from <= from && to <= known.to && known.to <= msg_worker_last_commit(c, o);
}
