/* local_match.c - subscriptions by content. N senders publish 100,000 broadcasts in batches, and
 * each of N receivers matches one in N. The baseline gives each receiver a topic of its own. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "bench/bench.h"

constexpr int MESSAGES = 100000;
constexpr int BATCH = 1000;
constexpr int NODES_MAX = 10;

typedef struct node {
  sqlite3 *db;
  pthread_t thread;
  int index, nodes;
  bool by_content;
  double delay_sum, delay_max;
} node;

typedef struct figures {
  double published, delivered, mean_ms, max_ms;
} figures;

/* A value holds its number, the time of its batch and its receiver. */
static void *publish(void *arg) {
  const node *self = arg;
  sqlite3_stmt *send = bench_prepare(
      self->db, "WITH RECURSIVE n(i) AS (VALUES(?1) UNION ALL SELECT i + 1 FROM n LIMIT ?2)"
                " INSERT INTO msg_messages(topic, ttl, value) SELECT iif(?3, 't', 't' || (i % ?4)),"
                " 3600000, printf('%06d %016d to=%d;%s', i, ?5, i % ?4, substr(?6, 30)) FROM n");
  sqlite3_bind_int(send, 2, BATCH);
  sqlite3_bind_int(send, 3, self->by_content);
  sqlite3_bind_int(send, 4, self->nodes);
  sqlite3_bind_text(send, 6, bench_payload(), -1, SQLITE_STATIC);
  for (int first = self->index * BATCH; first < MESSAGES; first += self->nodes * BATCH) {
    sqlite3_bind_int(send, 1, first);
    sqlite3_bind_int64(send, 5, (int64_t)(bench_now() * 1e6));
    bench_run(send);
  }
  sqlite3_finalize(send);
  return NULL;
}

static void *receive(void *arg) {
  node *self = arg;
  bool seen[MESSAGES] = {0};
  sqlite3_stmt *await =
      bench_prepare(self->db, "SELECT value FROM msg_await(NULL, 60000, 1000) LIMIT 1000");
  for (int left = MESSAGES / self->nodes; left > 0;) {
    int before = left;
    for (; sqlite3_step(await) == SQLITE_ROW; left--) {
      char *rest;
      long number = strtol((const char *)sqlite3_column_text(await, 0), &rest, 10);
      if (number % self->nodes != self->index || seen[number])
        bench_die("match", "a message arrived twice or at the wrong receiver");
      seen[number] = true;
      double delay = bench_now() - strtod(rest, NULL) / 1e6;
      self->delay_sum += delay;
      self->delay_max = delay > self->delay_max ? delay : self->delay_max;
    }
    if (sqlite3_reset(await) != SQLITE_OK)
      bench_die("match", sqlite3_errmsg(self->db));
    if (left == before)
      bench_die("match", "a message was lost");
  }
  sqlite3_finalize(await);
  return NULL;
}

static node open_node(int index, int nodes, bool by_content) {
  sqlite3 *db = bench_open("match.db", "NORMAL", true);
  sqlite3_busy_timeout(db, 60000);
  bench_exec(db, "SELECT msg_config('window_size', 1000)");
  return (node){.db = db, .index = index, .nodes = nodes, .by_content = by_content};
}

static figures measure(int nodes, bool by_content) {
  node senders[NODES_MAX], receivers[NODES_MAX];
  for (int i = 0; i < nodes; i++) {
    senders[i] = open_node(i, nodes, by_content);
    receivers[i] = open_node(i, nodes, by_content);
    char *sql = sqlite3_mprintf(by_content ? "SELECT msg_listen('t', '{\"match\":\"to=0*%d;\"}')"
                                           : "SELECT msg_listen('t%d')",
                                i);
    bench_exec(receivers[i].db, sql);
    sqlite3_free(sql);
  }
  double start = bench_now();
  for (int i = 0; i < nodes; i++)
    if (pthread_create(&receivers[i].thread, NULL, receive, &receivers[i]) != 0 ||
        pthread_create(&senders[i].thread, NULL, publish, &senders[i]) != 0)
      bench_die("match", "a thread did not start");
  for (int i = 0; i < nodes; i++)
    pthread_join(senders[i].thread, NULL);
  figures f = {.published = MESSAGES / (bench_now() - start)};
  for (int i = 0; i < nodes; i++)
    pthread_join(receivers[i].thread, NULL);
  f.delivered = MESSAGES / (bench_now() - start);
  for (int i = 0; i < nodes; i++) {
    f.mean_ms += 1e3 * receivers[i].delay_sum / MESSAGES;
    if (1e3 * receivers[i].delay_max > f.max_ms)
      f.max_ms = 1e3 * receivers[i].delay_max;
    bench_close(senders[i].db);
    bench_close(receivers[i].db);
  }
  remove(bench_path("match.db"));
  return f;
}

static const char *title(int nodes, const char *figure) {
  static char text[80];
  snprintf(text, sizeof text, "match, %d to %d: %s (floor: by topic)", nodes, nodes, figure);
  return text;
}

void bench_local_match(void) {
  static const int NODES[] = {1, 2, 5, NODES_MAX};
  for (size_t i = 0; i < sizeof NODES / sizeof *NODES; i++) {
    int n = NODES[i];
    figures base = measure(n, false), ours = measure(n, true);
    bench_ratio(title(n, "published"), ours.published, base.published, "/s");
    bench_ratio(title(n, "delivered"), ours.delivered, base.delivered, "/s");
    bench_ratio(title(n, "mean delay"), ours.mean_ms, base.mean_ms, "ms");
    bench_ratio(title(n, "maximum delay"), ours.max_ms, base.max_ms, "ms");
  }
}
