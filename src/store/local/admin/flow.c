#include "store/local/admin/flow.h"

#include <string.h>

#include "base/clock.h"
#include "store/local/admin/depth.h"
#include "store/local/lifecycle/cancel.h"
#include "store/local/lifecycle/lease.h"
#include "store/local/lifecycle/move.h"
#include "store/local/lifecycle/sets.h"

/* The counters include expired messages until a sweep removes them. */
static int sweep_expired(msg_local_session *s, msg_err *err) {
  static const char sql[] = "SELECT 1 FROM @.msg_store_message INDEXED BY msg_store_message_expiry"
                            " WHERE delete_at IS NOT NULL AND state <> 6 AND delete_at <= ?1";
  int64_t now_ms = msg_clock_now_ms();
  for (;;) {
    bool expired = false, backlog = false;
    int rc = msg_local_any(s, sql, &expired, err, "i", now_ms);
    if (rc == MSG_OK && expired)
      rc = msg_local_sweep(s, now_ms, true, &backlog, err);
    if (rc != MSG_OK || !expired || s->swept == 0)
      return rc;
  }
}

int msg_local_flow_measure(msg_session *base, const char *topic, const char *sender, msg_usage *out,
                           msg_err *err) {
  static const char sql[] = "SELECT depth, senders, (SELECT p.depth FROM @.msg_store_depth_sender"
                            " AS p WHERE p.topic = t.id AND p.sender = ?3)"
                            " FROM @.msg_store_depth AS t WHERE queue = ?1 AND topic = ?2";
  msg_local_session *s = (msg_local_session *)base;
  sqlite3_stmt *stmt = NULL;
  bool installed = false;
  int triggers = 1;
  sqlite3_db_config(s->db, SQLITE_DBCONFIG_ENABLE_TRIGGER, -1, &triggers);
  if (!triggers)
    return msg_err_set(
        err, MSG_UNSUPPORTED,
        "topic '%s' has a high_water, which needs triggers: turn SQLITE_DBCONFIG_ENABLE_TRIGGER on",
        msg_show(topic).s);
  int rc = msg_local_depth_installed(s, &installed, err);
  if (rc == MSG_OK)
    rc = installed ? sweep_expired(s, err) : MSG_NOTFOUND;
  if (rc == MSG_OK)
    rc = msg_local_first(s, sql, &stmt, err, "ttt", s->queue, topic, sender);
  if (rc == MSG_OK)
    *out = (msg_usage){sqlite3_column_int64(stmt, 0), sqlite3_column_int64(stmt, 1),
                       sqlite3_column_int64(stmt, 2)};
  msg_local_done(s, stmt);
  return rc;
}

typedef struct sender_listing {
  const char *topic;
  msg_sender_fn fn;
  void *arg;
} sender_listing;

static int list_senders(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql_tracked[] =
      "SELECT ?2, sender, depth FROM @.msg_store_depth_sender WHERE topic = " MSG_LOCAL_TRACKED;
  static const char sql_all[] =
      "SELECT topic, sender, count(*) FROM @.msg_store_message AS m NOT INDEXED"
      " WHERE queue = ?1 AND state <> 7 AND (state = 6 OR delete_at IS NULL OR delete_at > ?2)"
      " AND (state <> 9 OR " MSG_LOCAL_WAITING("m.seq") ") GROUP BY 1, 2 ORDER BY 1, 2";
  const sender_listing *l = arg;
  sqlite3_stmt *stmt = NULL;
  int rc = l->topic ? msg_local_bound(s, sql_tracked, &stmt, err, "tt", s->queue, l->topic)
                    : msg_local_bound(s, sql_all, &stmt, err, "ti", s->queue, msg_clock_now_ms());
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *topic = (const char *)sqlite3_column_text(stmt, 0);
    const char *sender = (const char *)sqlite3_column_text(stmt, 1);
    rc = topic && sender ? l->fn(l->arg, topic, sender, sqlite3_column_int64(stmt, 2), err)
                         : msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_flow_senders(msg_session *base, const char *topic, msg_sender_fn fn, void *arg,
                           msg_err *err) {
  sender_listing l = {topic, fn, arg};
  return msg_local_read((msg_local_session *)base, "count", list_senders, &l, err);
}

typedef struct claim_count {
  const char *const *topics;
  size_t n;
  int64_t *counts, now_ms;
} claim_count;

static int count_claims(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql[] = "SELECT (SELECT topic FROM @.msg_store_message"
                            " WHERE seq = c.seq AND +queue = ?1)"
                            " FROM @.msg_store_claim AS c WHERE c.lease >= ?2";
  claim_count *c = arg;
  sqlite3_stmt *stmt = NULL;
  memset(c->counts, 0, c->n * sizeof *c->counts);
  int rc = msg_local_bound(s, sql, &stmt, err, "ti", s->queue, msg_local_lease_after(c->now_ms));
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    msg_value topic;
    rc = msg_local_value(sqlite3_column_value(stmt, 0), &topic, err);
    if (rc != MSG_OK || topic.type != MSG_TEXT)
      continue;
    size_t i = msg_texts_search(c->topics, c->n, topic.p);
    if (i < c->n)
      c->counts[i]++;
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_flow_claimed(msg_session *base, const char *const *topics, size_t n, int64_t *counts,
                           msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  claim_count c = {topics, n, counts, msg_clock_now_ms()};
  bool backlog = false;
  memset(counts, 0, n * sizeof *counts); /* A file without our tables is not read. */
  /* The sweep ends the leases of processes that have died. */
  int rc = msg_local_sweep(s, c.now_ms, true, &backlog, err);
  return rc == MSG_OK ? msg_local_read(s, "claim", count_claims, &c, err) : rc;
}

/* clang-format off */
#define NO_MEMBER " AND (SELECT part_of FROM @.msg_store_dependency WHERE seq = d.seq) IS NULL"
#define OLDEST(index, condition, spared) \
  "SELECT " MSG_LOCAL_MESSAGE("id", "d.seq") " FROM @.msg_store_depth_message AS d" \
  " INDEXED BY sqlite_autoindex_msg_store_depth_message_" index \
  " WHERE topic = " MSG_LOCAL_TRACKED " AND " condition \
  " AND " MSG_LOCAL_CLAIM("lease", "d.seq") " IS NULL" spared " ORDER BY seq"
/* clang-format on */

int msg_local_flow_oldest(msg_session *base, const char *topic, const char *sender, msg_oid *ids,
                          size_t *n, msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  static const char *const SQL[2][2] = {
      {OLDEST("1", "?3 IS NULL", ""), OLDEST("2", "sender = ?3", "")},
      {OLDEST("1", "?3 IS NULL", NO_MEMBER), OLDEST("2", "sender = ?3", NO_MEMBER)}};
  sqlite3_stmt *stmt = NULL;
  size_t found = 0;
  bool has_sets;
  int rc = msg_local_sets_exist(s, &has_sets, err);
  if (rc == MSG_OK)
    rc = msg_local_bound(s, SQL[has_sets][sender != NULL], &stmt, err, "ttt", s->queue, topic,
                         sender);
  while (rc == MSG_OK && found < *n && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *hex = (const char *)sqlite3_column_text(stmt, 0);
    found += hex && msg_oid_parse(hex, &ids[found]);
  }
  msg_local_done(s, stmt);
  *n = found;
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_flow_drop(msg_session *base, const char *topic, const msg_oid *ids, size_t n,
                        int64_t keep_ms, int64_t *dropped, msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  (void)topic;
  *dropped = 0;
  for (size_t i = 0; i < n; i++) {
    msg_local_item item;
    int rc = msg_local_item_find(s, &ids[i], &item, err);
    if (rc == MSG_OK && item.state != MSG_LOCAL_CLAIMED && item.state != MSG_LOCAL_DEAD) {
      rc = msg_local_item_cancel(s, &item, MSG_RUN_DROPPED, keep_ms, msg_clock_now_ms(), err);
      *dropped += rc == MSG_OK;
    }
    if (rc != MSG_OK && rc != MSG_NOTFOUND)
      return rc;
  }
  return MSG_OK;
}
