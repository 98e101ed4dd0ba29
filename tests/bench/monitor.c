/* The throughput of send, claim and ack with a monitor that samples every second, against the same
 * work on a queue that was never monitored. */
#include <stdio.h>
#include <stdlib.h>

#include "bench/bench.h"

enum { ROUNDS = 5, DEEP = 1000000, FILL_BATCH = 1000 };
/* A monitor measures a million local messages about every 7 s, which a deep round must include. On
 * MongoDB it does so less often, so the figure leaves out that 2.5 % of a server thread. */
#define ROUND_S      2.1
#define DEEP_ROUND_S 10.0

typedef struct workload {
  sqlite3 *db;
  int batch;
  double seconds;
} workload;

static sqlite3_stmt *prepare_send(sqlite3 *db, const char *topic, int count) {
  sqlite3_stmt *send =
      bench_prepare(db, "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)"
                        " INSERT INTO msg_jobs(topic, value) SELECT ?2, ?3 FROM n");
  sqlite3_bind_int(send, 1, count);
  sqlite3_bind_text(send, 2, topic, -1, SQLITE_STATIC);
  sqlite3_bind_text(send, 3, bench_payload(), -1, SQLITE_STATIC);
  return send;
}

static double throughput(void *arg) {
  const workload *w = arg;
  char take[96];
  snprintf(take, sizeof take, "SELECT msg_ack(json_group_array(id)) FROM msg_claim('orders', %d)",
           w->batch);
  sqlite3_stmt *send = prepare_send(w->db, "orders", w->batch), *ack = bench_prepare(w->db, take);
  double began = bench_now(), messages = 0;
  while (bench_now() - began < w->seconds) {
    bench_run(send);
    if (sqlite3_step(ack) != SQLITE_ROW)
      bench_die("claim and ack", sqlite3_errmsg(w->db));
    messages += sqlite3_column_int(ack, 0);
    sqlite3_reset(ack);
  }
  sqlite3_finalize(send);
  sqlite3_finalize(ack);
  return messages / (bench_now() - began);
}

static double monitored_throughput(void *arg) {
  const workload *w = arg;
  bench_exec(w->db, "SELECT msg_monitor(1000)");
  int64_t started_ms = bench_int(w->db, "SELECT max(time) FROM msg_history");
  double rate = throughput(arg);
  if (bench_int(w->db, "SELECT max(time) FROM msg_history") == started_ms)
    puts("warning: the monitor took no sample during this round");
  bench_exec(w->db, "SELECT msg_monitor(0)");
  return rate;
}

static void compare(sqlite3 *monitored, sqlite3 *plain, int batch, int waiting) {
  char figure[96];
  double seconds = waiting >= DEEP ? DEEP_ROUND_S : ROUND_S;
  snprintf(figure, sizeof figure, "monitored each second: batches of %d, %d waiting", batch,
           waiting);
  bench_pair(figure, monitored_throughput, &(workload){monitored, batch, seconds}, throughput,
             &(workload){plain, batch, seconds}, ROUNDS, "/s");
}

static void fill(sqlite3 *db, int count) {
  sqlite3_stmt *send = prepare_send(db, "backlog", FILL_BATCH);
  for (int i = 0; i < count; i += FILL_BATCH)
    bench_run(send);
  sqlite3_finalize(send);
}

/* $MSG_BENCH_WAITING sets the size of the backlog. */
void bench_monitor(sqlite3 *monitored, sqlite3 *plain) {
  const char *given = getenv("MSG_BENCH_WAITING");
  int waiting = given ? (int)strtol(given, NULL, 10) : DEEP;
  compare(monitored, plain, 1, 0);
  compare(monitored, plain, 100, 0);
  fill(monitored, waiting);
  fill(plain, waiting);
  compare(monitored, plain, 100, waiting);
  bench_close(monitored);
  bench_close(plain);
}

void bench_local_monitor(void) {
  bench_monitor(bench_open("monitored.db", "NORMAL", true),
                bench_open("unmonitored.db", "NORMAL", true));
  remove(bench_path("monitored.db"));
  remove(bench_path("unmonitored.db"));
}
