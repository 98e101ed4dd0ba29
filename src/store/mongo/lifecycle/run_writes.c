#include "store/mongo/lifecycle/run_writes.h"

#include "base/clock.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/format/query.h"
#include "store/mongo/format/run_document.h"

enum {
  SHORT_FIELD_BYTES = 1024,
  INSERT_RUNS = 500,      /* One command writes up to so many runs, */
  INSERT_BYTES = 4 << 20, /* and up to about this size. */
  INDEX_CHECK_MS = 60000
};

/* How runs are written. Each refusal by the server moves the attempt's run_refusals one step on. An
 * insert is refused if the claim already has a run, as when its lease ended before a late ack. */
enum { INSERT, REPLACE, REPLACE_SHORT, OMIT };

int msg_mongo_run_fit(msg_mongo_use *u, bool is_divisible, msg_value *value, size_t other_bytes,
                      bool *is_short, msg_err *err) {
  const size_t used = u->attempt.session && !is_divisible ? u->attempt.run_bytes : 0;
  const size_t max = used > (size_t)2 * MSG_MONGO_RUN_BYTES ? SHORT_FIELD_BYTES : MSG_RUN_FIELD_MAX;
  const int rc = msg_run_truncate(value, max, err);
  *is_short = used > (size_t)3 * MSG_MONGO_RUN_BYTES;
  u->attempt.run_bytes += value->n + other_bytes;
  return rc;
}

static int store_runs(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                      const bson_t *const *docs, size_t n, msg_err *err) {
  if (u->attempt.run_refusals == INSERT)
    return msg_mongo_insert(u, s->queue->runs, what, docs, n, NULL, err);
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->queue->runs, what);
  for (size_t i = 0; i < n; i++) {
    msg_auto_bson *filter = MSG_BSON({"_id": Text(msg_mongo_get_text(docs[i], "_id"))});
    msg_mongo_bulk_add(&bulk, filter, docs[i], MSG_MONGO_UPSERT);
  }
  return msg_mongo_bulk_finish(&bulk, err);
}

static int write_once(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                      const msg_mongo_new_run *runs, size_t count, msg_err *err) {
  bson_t *docs[INSERT_RUNS];
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < count;) {
    size_t n = 0, bytes = 0;
    for (; rc == MSG_OK && i < count && n < INSERT_RUNS && bytes < INSERT_BYTES; i++) {
      const msg_mongo_new_run *r = &runs[i];
      if (r->keep_ms <= 0)
        continue;
      docs[n] = bson_new();
      msg_mongo_append_run_id(docs[n], "_id", &r->run.id, r->key);
      const bool is_short = r->is_short || u->attempt.run_refusals == REPLACE_SHORT;
      rc = msg_mongo_run_document(&r->run, r->keep_ms,
                                  is_short ? SHORT_FIELD_BYTES : MSG_RUN_FIELD_MAX, docs[n], err);
      bytes += docs[n++]->len;
    }
    if (rc == MSG_OK && n > 0)
      rc = store_runs(s, u, what, (const bson_t *const *)docs, n, err);
    while (n > 0)
      bson_destroy(docs[--n]);
  }
  return rc;
}

static void warn(const msg_mongo_session *s, const char *problem, const msg_err *cause) {
  msg_err warning;
  msg_err_set(&warning, cause->rc, "%s: %s", problem, cause->text);
  msg_mongo_warn(s->store, MSG_MONGO_WARN_HISTORY, warning.text);
}

/* The check is repeated, because a collection that was dropped would grow without its TTL index. */
int msg_mongo_runs_prepare(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  if (msg_clock_mono_ms() < s->queue->run_indexes_due_ms)
    return MSG_OK;
  msg_err cause = MSG_ERR_INIT;
  int rc = msg_mongo_run_indexes(s, u, &cause);
  if (rc == MSG_UNAVAILABLE) {
    u->attempt.again = true;
    return msg_err_copy(err, rc, &cause);
  }
  if (rc != MSG_OK)
    warn(s, "old runs may never be removed", &cause);
  s->queue->run_indexes_due_ms = msg_clock_mono_ms() + INDEX_CHECK_MS;
  /* The server aborts a transaction that is older than the collection. */
  u->attempt.restarts = true;
  return MSG_OK;
}

/* Handles an error in writing runs, and returns the result of the work so far. An error aborts a
 * transaction, which then starts again. Without one, the ending has happened and cannot fail. */
static int handle_refusal(msg_mongo_session *s, msg_mongo_use *u, const msg_err *cause,
                          msg_err *err) {
  if (u->attempt.session && err)
    *err = *cause;
  if (u->attempt.session &&
      (u->attempt.again || cause->rc == MSG_UNAVAILABLE || cause->rc == MSG_NOMEM))
    return cause->rc;
  u->attempt.run_refusals = cause->rc == MSG_AUTH ? OMIT : u->attempt.run_refusals + 1;
  if (u->attempt.run_refusals == OMIT)
    warn(s, "a run was not recorded", cause);
  u->attempt.again = u->attempt.restarts = u->attempt.session != NULL;
  return u->attempt.session ? cause->rc : MSG_OK;
}

int msg_mongo_runs_write(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                         const msg_mongo_new_run *runs, size_t n, msg_err *err) {
  msg_err cause = MSG_ERR_INIT;
  int rc = MSG_OK;
  while (rc == MSG_OK && u->attempt.run_refusals < OMIT &&
         write_once(s, u, what, runs, n, &cause) != MSG_OK)
    rc = handle_refusal(s, u, &cause, err);
  return rc;
}
