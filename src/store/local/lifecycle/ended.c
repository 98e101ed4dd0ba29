#include "store/local/lifecycle/ended.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "store/closed_nodes.h"
#include "store/local/db/reading.h"

/* A search ends when it has read READ_MAX participants, has found REMOVED_MAX to remove, or has
 * checked the process of KEPT_MAX that have to stay. */
enum { READ_MAX = 64, REMOVED_MAX = 16, KEPT_MAX = 16 };
enum { SEARCH_PAUSE_MS = 10000 };

#define NODES "SELECT node, process, automatic FROM @.msg_store_node WHERE queue = ?1 AND node "

/* Returns MSG_UNKNOWN for a node that stays without a question to the system. That includes all
 * nodes in memory, which the child of a fork continues although their rows name the parent. */
static enum msg_liveness liveness_of(const msg_local_session *s, sqlite3_stmt *row) {
  const char *node = (const char *)sqlite3_column_text(row, 0);
  const char *process = (const char *)sqlite3_column_text(row, 1);
  if (!s->store->path[0] || !node || !process || !sqlite3_column_int(row, 2))
    return MSG_UNKNOWN;
  if (strcmp(process, msg_process_self()) != 0)
    return msg_process_liveness(process);
  return msg_closed_nodes_have(node, process, true) ? MSG_DEAD : MSG_UNKNOWN;
}

int msg_local_node_has_ended(msg_local_session *s, const char *node, bool *ended, msg_err *err) {
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_first(s, NODES "= ?2", &stmt, err, "tt", s->queue, node);
  *ended = rc == MSG_OK && liveness_of(s, stmt) == MSG_DEAD;
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int add_unless_claiming(msg_local_session *s, const char *node, msg_texts *nodes,
                               msg_err *err) {
  static const char sql[] =
      "SELECT 1 FROM @.msg_store_claim WHERE seq >= ?2 AND seq < 0 AND owner = ?1";
  int64_t claims = 0;
  int rc = msg_local_number(s, sql, &claims, err, "ti", node, INT64_MIN);
  if (rc == MSG_OK && !claims && msg_texts_add(nodes, node) != MSG_OK)
    rc = msg_err_nomem(err);
  return rc;
}

/* Reads downward from the session's position, and then from the last name. The cost of a search
 * does not depend on the number of participants, of which an older version may have left many. */
static int find_ended(msg_local_session *s, msg_texts *nodes, struct msg_local_search *next,
                      msg_err *err) {
  static const char sql[] = "SELECT * FROM (" NODES "< ?2 ORDER BY node DESC LIMIT ?3) UNION ALL "
                            "SELECT * FROM (" NODES ">= ?2 ORDER BY node DESC LIMIT ?3)";
  sqlite3_stmt *stmt = NULL;
  int rc =
      msg_local_bound(s, sql, &stmt, err, "tti", s->queue, s->search.position, (int64_t)READ_MAX);
  size_t known = 0;
  for (int i = 0; rc == MSG_OK && i < READ_MAX && (rc = msg_local_row(s, stmt, err)) == MSG_OK;
       i++) {
    const enum msg_liveness state = liveness_of(s, stmt);
    const char *node = (const char *)sqlite3_column_text(stmt, 0);
    snprintf(next->position, sizeof next->position, "%s", node ? node : "");
    if (state == MSG_DEAD)
      rc = add_unless_claiming(s, node, nodes, err);
    known += state != MSG_UNKNOWN;
    if (nodes->n == REMOVED_MAX || known - nodes->n == KEPT_MAX)
      break;
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* A named node may have taken over an id since the search. The participant goes last, so that a
 * failure leaves no listener without one. */
static int remove_nodes(msg_local_session *s, void *arg, msg_err *err) {
  static const char sql[] = "DELETE FROM @.msg_store_node WHERE queue = ?1 AND node = ?2";
  const msg_texts *nodes = arg;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < nodes->n; i++) {
    bool ended;
    rc = msg_local_node_has_ended(s, nodes->at[i], &ended, err);
    if (ended && (rc = msg_local_forget_node(s, nodes->at[i], err)) == MSG_OK)
      rc = msg_local_exec(s, sql, NULL, err, "tt", s->queue, nodes->at[i]);
  }
  return rc;
}

/* The host's busy handler must not wait for this write either. */
static int try_remove_nodes(msg_local_session *s, void *nodes, msg_err *err) {
  const bool tries_only = s->tries_only, try_failed = s->try_failed;
  s->tries_only = true;
  int rc = msg_local_try_write(s, "sweep", true, remove_nodes, nodes, err);
  s->tries_only = tries_only;
  s->try_failed = try_failed;
  return rc;
}

static int search(msg_local_session *s, int64_t now_ms, msg_local_work remove, msg_err *err) {
  struct msg_local_search next = {.at_ms = now_ms, .closed_nodes = msg_closed_nodes_count()};
  msg_texts nodes = {0};
  int rc = find_ended(s, &nodes, &next, err);
  if (rc == MSG_OK && nodes.n > 0)
    rc = remove(s, &nodes, err);
  next.repeats = rc == MSG_OK && nodes.n > 0;
  if (rc != MSG_BUSY)
    s->search = next;
  msg_texts_clear(&nodes);
  return rc == MSG_AUTH ? MSG_OK : rc;
}

int msg_local_ended_remove(msg_local_session *s, const char *node, msg_err *err) {
  snprintf(s->search.position, sizeof s->search.position, "%s", node);
  return search(s, msg_clock_now_ms(), remove_nodes, err);
}

static bool is_due(const struct msg_local_search *last, int64_t now_ms) {
  return last->repeats || last->closed_nodes != msg_closed_nodes_count() || now_ms < last->at_ms ||
         now_ms - last->at_ms >= SEARCH_PAUSE_MS;
}

static int choose_position(msg_local_session *s, msg_err *err) {
  static const char sql[] = NODES
      "NOT NULL LIMIT 1 OFFSET"
      " (SELECT (random() & 0xffffff) % max(count(*), 1) FROM @.msg_store_node WHERE queue = ?1)";
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_first(s, sql, &stmt, err, "t", s->queue);
  if (rc == MSG_OK) {
    const char *node = (const char *)sqlite3_column_text(stmt, 0);
    snprintf(s->search.position, sizeof s->search.position, "%s", node ? node : "");
  }
  msg_local_done(s, stmt);
  return rc == MSG_NOTFOUND || rc == MSG_AUTH ? MSG_OK : rc;
}

/* A connection for each request never lives until a second search, and has to stay cheap. The first
 * searches of all sessions therefore share one pause, and each begins at a random node. */
static int search_first(msg_local_session *s, int64_t now_ms, msg_err *err) {
  static _Atomic int64_t at_ms; /* This is 0 while the searches are finding nodes. */
  static atomic_uint closed_nodes;
  if (!is_due(&(struct msg_local_search){.at_ms = at_ms, .closed_nodes = closed_nodes}, now_ms)) {
    s->search = (struct msg_local_search){.at_ms = now_ms, .closed_nodes = closed_nodes};
    return MSG_OK;
  }
  int rc = choose_position(s, err);
  if (rc == MSG_OK && (rc = search(s, now_ms, try_remove_nodes, err)) == MSG_OK) {
    at_ms = s->search.repeats ? 0 : now_ms;
    closed_nodes = s->search.closed_nodes;
  }
  return rc;
}

int msg_local_ended_sweep(msg_local_session *s, int64_t now_ms, msg_err *err) {
  int rc = MSG_OK;
  if (!s->search.at_ms)
    rc = search_first(s, now_ms, err);
  else if (is_due(&s->search, now_ms))
    rc = search(s, now_ms, try_remove_nodes, err);
  return rc == MSG_BUSY ? MSG_OK : rc;
}
