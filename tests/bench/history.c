/* The rate of claims and acknowledgements with history, against the same work without it, and the
 * time of a claim beside a million runs. */
#include <stdio.h>

#include "bench/bench.h"

enum {
  ROUNDS = 9,
  SINGLES = 2000,
  HUNDREDS = 100,
  CLAIM_ROUNDS = 31,
  RUNS = 1000000,
  FILL_BATCH = 10000
};

typedef struct workload {
  sqlite3 *db;
  int batch, batches;
} workload;

static void enqueue(sqlite3 *db, int count) {
  sqlite3_stmt *send =
      bench_prepare(db, "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)"
                        " INSERT INTO msg_jobs(topic, value) SELECT 'orders', ?2 FROM n");
  sqlite3_bind_int(send, 1, count);
  sqlite3_bind_text(send, 2, bench_payload(), -1, SQLITE_STATIC);
  bench_run(send);
  sqlite3_finalize(send);
}

static double rate(void *arg) {
  const workload *w = arg;
  char take[96];
  (void)snprintf(take, sizeof take,
                 "SELECT msg_ack(json_group_array(id)) FROM msg_claim('orders', %d)", w->batch);
  enqueue(w->db, w->batch * w->batches);
  sqlite3_stmt *ack = bench_prepare(w->db, take);
  double began = bench_now();
  for (int i = 0; i < w->batches; i++) {
    if (sqlite3_step(ack) != SQLITE_ROW || sqlite3_column_int(ack, 0) != w->batch)
      bench_die("claim and ack", sqlite3_errmsg(w->db));
    sqlite3_reset(ack);
  }
  double seconds = bench_now() - began;
  sqlite3_finalize(ack);
  return w->batch * w->batches / seconds;
}

static void compare_rates(sqlite3 *keeping, sqlite3 *plain) {
  bench_exec(keeping, "INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d')");
  bench_pair("Claims with history, NORMAL : without", rate, &(workload){keeping, 1, SINGLES}, rate,
             &(workload){plain, 1, SINGLES}, ROUNDS, "/s");
  bench_pair("The same in batches of 100 : without", rate, &(workload){keeping, 100, HUNDREDS},
             rate, &(workload){plain, 100, HUNDREDS}, ROUNDS, "/s");
  if (bench_int(keeping, "SELECT count(*) FROM msg_runs") == 0)
    bench_die("history", "no run was recorded");
}

static double claim_us(void *db) {
  sqlite3_stmt *claim = bench_prepare(db, "SELECT id, value FROM msg_claim('orders', 10, '1h')");
  double began = bench_now();
  if (bench_run(claim) != 10)
    bench_die("claim", sqlite3_errmsg(db));
  double us = (bench_now() - began) * 1e6;
  sqlite3_finalize(claim);
  return us;
}

void bench_history_depth(sqlite3 *keeping, sqlite3 *plain) {
  enqueue(keeping, 10 * (CLAIM_ROUNDS + 1));
  enqueue(plain, 10 * (CLAIM_ROUNDS + 1));
  bench_pair("claim of 10: 1,000,000 runs against none", claim_us, keeping, claim_us, plain,
             CLAIM_ROUNDS, "us");
}

void bench_local_history(void) {
  sqlite3 *keeping = bench_open("history.db", "NORMAL", true);
  sqlite3 *plain = bench_open("no-history.db", "NORMAL", true);
  compare_rates(keeping, plain);
  if (bench_variants) {
    for (int i = 0; i < RUNS; i += FILL_BATCH)
      rate(&(workload){keeping, FILL_BATCH, 1});
    bench_exec(keeping, "PRAGMA wal_checkpoint(TRUNCATE)");
    bench_exec(plain, "PRAGMA wal_checkpoint(TRUNCATE)");
    bench_history_depth(keeping, plain);
  }
  bench_close(keeping);
  bench_close(plain);
  (void)remove(bench_path("history.db"));
  (void)remove(bench_path("no-history.db"));
}
