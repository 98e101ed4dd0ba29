/* flow.c - the cost of a high_water at two depths, and quiet senders beside a flooding one. */
#include "bench/flow.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

constexpr int BATCH = 500;
constexpr int QUIET = 9;
constexpr int HIGH_WATER = 500;
constexpr int SECONDS = 4;

static void insert_jobs(sqlite3 *db, int count) {
  char *sql =
      sqlite3_mprintf("WITH RECURSIVE n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n"
                      " WHERE i < %d) INSERT INTO msg_jobs(topic, value) SELECT 't', %Q FROM n",
                      BATCH, bench_payload());
  for (int sent = 0; sent < count; sent += BATCH)
    bench_exec(db, sql);
  sqlite3_free(sql);
}

static sqlite3 *limit(sqlite3 *db, int high_water, const char *on_full, bool fair) {
  char *sql = sqlite3_mprintf("INSERT INTO msg_policies(topic, high_water, on_full, fair, wait_ms)"
                              " VALUES('t', %d, %Q, %d, 500)",
                              high_water, on_full, fair);
  bench_exec(db, sql);
  sqlite3_free(sql);
  return db;
}

static double send_us(void *db) {
  double start = bench_now();
  insert_jobs(db, 4 * BATCH);
  return (bench_now() - start) * 1e6 / (4 * BATCH);
}

static void compare(const char *figure, sqlite3 *ours, sqlite3 *baseline) {
  bench_pair(figure, send_us, ours, send_us, baseline, 5, "us");
  bench_close(ours);
  bench_close(baseline);
}

/* A thread that runs one statement at a fixed pace, and skips the turns that it misses. */
typedef struct actor {
  sqlite3 *db;
  const char *sql;
  double period_s;
  int done;
  pthread_t thread;
} actor;

static void *act(void *arg) {
  actor *a = arg;
  const double end = bench_now() + SECONDS;
  while (bench_now() < end) {
    double next = bench_now() + a->period_s;
    if (sqlite3_exec(a->db, a->sql, NULL, NULL, NULL) == SQLITE_OK)
      a->done++;
    else if (!strstr(sqlite3_errmsg(a->db), "msg: FULL"))
      bench_die(a->sql, sqlite3_errmsg(a->db));
    int pause_ms = (int)((next - bench_now()) * 1000);
    if (pause_ms > 0)
      sqlite3_sleep(pause_ms);
  }
  return NULL;
}

/* Returns the quiet senders' rate. They offer 45 messages a second, and the worker takes 100. */
static double quiet_rate(sqlite3 *(*open)(const char *), bool floods, int64_t *deepest) {
  const char *name = floods ? "flow_flood" : "flow_quiet";
  actor actors[QUIET + 2], *worker = &actors[QUIET], *flooder = &actors[QUIET + 1];
  sqlite3 *db = limit(open(name), HIGH_WATER, "wait", true);
  const int n = QUIET + 1 + floods;
  int sent = 0;
  for (int i = 0; i < n; i++)
    actors[i] = (actor){.db = open(name), .sql = "SELECT msg_enqueue('t', 1)", .period_s = 0.2};
  worker->sql = "SELECT msg_ack(json_group_array(id)) FROM msg_claim('t', 20)";
  if (floods) {
    flooder->period_s = 0;
    insert_jobs(flooder->db, HIGH_WATER);
  }
  for (int i = 0; i < n; i++)
    if (pthread_create(&actors[i].thread, NULL, act, &actors[i]) != 0)
      bench_die("flow", "cannot start a thread");
  for (const double end = bench_now() + SECONDS; bench_now() < end; sqlite3_sleep(70)) {
    int64_t depth = bench_int(db, "SELECT total(depth) FROM msg_topics");
    *deepest = depth > *deepest ? depth : *deepest;
  }
  for (int i = 0; i < n; i++) {
    pthread_join(actors[i].thread, NULL);
    sent += i < QUIET ? actors[i].done : 0;
    bench_close(actors[i].db);
  }
  bench_close(db);
  return (double)sent / SECONDS;
}

void bench_flow(sqlite3 *(*open)(const char *name), int deep) {
  compare("send in batches: with a high_water against without",
          limit(open("flow_limited"), deep, "reject", false), open("flow_free"));

  char figure[96];
  sqlite3 *large = open("flow_large"), *small = open("flow_small");
  insert_jobs(large, deep);
  insert_jobs(small, 1000);
  snprintf(figure, sizeof figure, "send to a capped topic: depth %d against 1000", deep);
  compare(figure, limit(large, deep, "drop_oldest", false),
          limit(small, 1000, "drop_oldest", false));

  int64_t deepest = 0;
  double alone = quiet_rate(open, false, &deepest), flooded = quiet_rate(open, true, &deepest);
  bench_ratio("fair: nine quiet senders, with a flood against without", flooded, alone, "/s");
  bench_ratio("fair: the greatest depth against high_water", (double)deepest, HIGH_WATER, "");
}

static sqlite3 *open_file(const char *name) {
  return bench_open(name, "NORMAL", true);
}

void bench_local_flow(void) {
  bench_flow(open_file, 1000000);
}

void bench_local_tenants(void) {
  bench_tenants(open_file);
}
