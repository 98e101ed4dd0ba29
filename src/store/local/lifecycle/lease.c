/* lease.c - see lease.h. */
#include "store/local/lifecycle/lease.h"

#include <string.h>

#include "base/clock.h"
#include "store/local/db/reading.h"
#include "store/local/db/signal.h"
#include "store/local/lifecycle/holder.h"

#define BITS       MSG_LOCAL_LEASE_BITS
#define MASK       ((INT64_C(1) << BITS) - 1)
#define END_MAX_MS (INT64_MAX >> BITS)

/* ---- numbers ---- */

int64_t msg_local_lease_end_ms(int64_t number) {
  return (number & INT64_MAX) >> BITS;
}

int64_t msg_local_lease_end_for(int64_t end_ms) {
  return end_ms < END_MAX_MS ? end_ms : END_MAX_MS - 1;
}

int64_t msg_local_lease_after(int64_t at_ms) {
  if (at_ms < 0)
    return INT64_MIN;
  return at_ms < END_MAX_MS ? INT64_MIN | (at_ms + 1) << BITS : 0;
}

/* No two leases have the same first message: mostly it is free. */
static int64_t first_number(int64_t end_ms, int64_t first) {
  return INT64_MIN | msg_local_lease_end_for(end_ms) << BITS | (first & MASK);
}

/* ---- making ---- */

#define INTO                                                                                       \
  "INSERT INTO @.msg_store_claim(seq, owner, token, holder, since, messages, first, last,"         \
  " attempts) "

/* Another lease may have the number. */
#define IF_FREE " ON CONFLICT(seq) DO NOTHING"

/* The number that was made, behind the last that was tried. */
static int made(int rc, int64_t count, int64_t *number, msg_err *err) {
  if (rc == MSG_OK && count == 0)
    return msg_err_set(err, MSG_CORRUPT,
                       "no number for a lease: see the leases of msg_store_claim, whose seq "
                       "is negative, and whether other rows of it name them");
  --*number;
  return rc;
}

/* Waiters learn of a lease by their slow poll, unless it may end before that. */
static void signal_if_short(msg_local_session *s, int64_t end_ms) {
  s->signal_due |= end_ms - msg_clock_now_ms() < MSG_LOCAL_SLOW_POLL_MS;
}

int msg_local_lease_new(msg_local_session *s, const msg_actor *actor, const char *token,
                        int64_t end_ms, msg_local_lease *lease, msg_err *err) {
  static const char sql[] = INTO "VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)" IF_FREE;
  int64_t *number = &lease->number, count = 0;
  int rc = msg_local_holder_add(s, actor->process, err);
  signal_if_short(s, end_ms);
  *number = first_number(end_ms, lease->first);
  for (int64_t end = *number + MASK; rc == MSG_OK && count == 0 && *number < end; ++*number)
    rc = msg_local_exec(s, sql, &count, err, "itttiiiii", *number, actor->node, token,
                        actor->process, lease->since_ms, lease->messages, lease->first, lease->last,
                        actor->settings->max_attempts);
  return made(rc, count, number, err);
}

int msg_local_lease_copy(msg_local_session *s, int64_t from, int64_t end_ms, int64_t seq,
                         int64_t *number, msg_err *err) {
  static const char sql[] = INTO "SELECT ?2, owner, token, holder, since, 1, ?3, ?3, attempts"
                                 " FROM @.msg_store_claim WHERE seq = ?1" IF_FREE;
  int64_t count = 0;
  int rc = MSG_OK;
  signal_if_short(s, end_ms);
  *number = first_number(end_ms, seq);
  for (int64_t end = *number + MASK; rc == MSG_OK && count == 0 && *number < end; ++*number)
    rc = msg_local_exec(s, sql, &count, err, "iii", from, *number, seq);
  return made(rc, count, number, err);
}

int msg_local_lease_joined(msg_local_session *s, int64_t number, int64_t seq, msg_err *err) {
  static const char sql[] = "UPDATE @.msg_store_claim SET messages = messages + 1,"
                            " first = min(first, ?2), last = max(last, ?2) WHERE seq = ?1";
  return msg_local_exec(s, sql, NULL, err, "ii", number, seq);
}

int msg_local_lease_left(msg_local_session *s, int64_t number, int64_t messages, msg_err *err) {
  static const char sql_last[] = "DELETE FROM @.msg_store_claim WHERE seq = ?1 AND messages <= ?2";
  static const char sql_some[] =
      "UPDATE @.msg_store_claim SET messages = messages - ?2 WHERE seq = ?1";
  int64_t gone = 0;
  int rc = msg_local_exec(s, sql_last, &gone, err, "ii", number, messages);
  return rc == MSG_OK && gone == 0 ? msg_local_exec(s, sql_some, NULL, err, "ii", number, messages)
                                   : rc;
}

int msg_local_lease_max_attempts(msg_local_session *s, int64_t number, const msg_actor *releaser,
                                 int64_t *out, msg_err *err) {
  static const char sql[] = "SELECT owner = ?2, attempts FROM @.msg_store_claim WHERE seq = ?1";
  sqlite3_stmt *stmt = NULL;
  *out = INT64_MAX;
  int rc = msg_local_first(s, sql, &stmt, err, "it", number, releaser ? releaser->node : NULL);
  if (rc == MSG_OK) {
    if (releaser && sqlite3_column_int(stmt, 0))
      *out = releaser->settings->max_attempts;
    else if (sqlite3_column_type(stmt, 1) == SQLITE_INTEGER)
      *out = sqlite3_column_int64(stmt, 1);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_lease_show(msg_local_session *s, int64_t number, msg_message *m, msg_err *err) {
  static const char sql[] = "SELECT owner, token, since FROM @.msg_store_claim WHERE seq = ?1";
  sqlite3_stmt *stmt = NULL;
  bool nomem = false;
  int rc = msg_local_first(s, sql, &stmt, err, "i", number);
  if (rc == MSG_OK) {
    const char *token = (const char *)sqlite3_column_text(stmt, 1);
    m->owner = msg_local_column_dup(stmt, 0, &nomem);
    if (token && strlen(token) <= MSG_OID_HEX)
      memcpy(m->token, token, strlen(token) + 1);
    m->since_ms = sqlite3_column_int64(stmt, 2);
    m->until_ms = msg_local_lease_end_ms(number);
    if (nomem)
      rc = msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}
