/* wait_end.c - measures how soon a wait ends after an interrupt, a close or its timeout. */
#include <pthread.h>
#include <stdio.h>

#include "bench/bench.h"

constexpr int ROUNDS = 30;
constexpr int TIMEOUT_MS = 130;

#define SHARED_NODE "{\"sender_id\": \"shared\"}"

typedef struct waiter {
  sqlite3 *db;
  int rc;
} waiter;

static void *wait_long(void *arg) {
  waiter *w = arg;
  w->rc = sqlite3_exec(w->db, "SELECT msg_await('none', 60000)", NULL, NULL, NULL);
  return NULL;
}

/* Returns the time until the wait has ended and, after a close, until msg_close has returned. */
static double end_wait(bench_opener open, bool closes, int round) {
  pthread_t thread;
  waiter w = {.db = open("bench_wait_end", SHARED_NODE)};
  sqlite3 *other = open("bench_wait_end", SHARED_NODE);
  if (pthread_create(&thread, NULL, wait_long, &w) != 0)
    bench_die("wait", "no thread");
  while (!bench_int(other, "SELECT count(*) FROM msg_cursors WHERE waiters"))
    sqlite3_sleep(1);
  sqlite3_sleep(300 + 3 * round); /* The rounds cover the period of the checks for an interrupt. */
  double began = bench_now();
  if (closes)
    bench_exec(other, "SELECT msg_close()");
  else
    sqlite3_interrupt(w.db);
  pthread_join(thread, NULL);
  double took_ms = (bench_now() - began) * 1e3;
  if (w.rc != (closes ? SQLITE_ERROR : SQLITE_INTERRUPT))
    bench_die("wait", sqlite3_errmsg(w.db));
  bench_close(w.db);
  bench_close(other);
  return took_ms;
}

void bench_wait_end(bench_opener open) {
  double ms[ROUNDS];
  for (int closes = 0; closes < 2; closes++) {
    for (int i = 0; i < ROUNDS; i++)
      ms[i] = end_wait(open, closes, i);
    bench_latency(closes ? "msg_close of a node with a waiter" : "end of a wait after an interrupt",
                  ms, ROUNDS);
  }
  sqlite3 *db = open("bench_wait_end", "{}");
  sqlite3_stmt *wait = bench_prepare(db, "SELECT msg_await('none', ?1)");
  sqlite3_bind_int(wait, 1, TIMEOUT_MS);
  bench_run(wait); /* The first wait subscribes and starts the watch. */
  for (int i = 0; i < ROUNDS; i++) {
    double began = bench_now();
    bench_run(wait);
    ms[i] = (bench_now() - began) * 1e3 - TIMEOUT_MS;
  }
  bench_latency("end of a wait after its timeout", ms, ROUNDS);
  sqlite3_finalize(wait);
  bench_close(db);
}

sqlite3 *bench_open_local(const char *name, const char *options) {
  char sql[100];
  sqlite3 *db = bench_open(name, "NORMAL", false);
  bench_load(db);
  (void)snprintf(sql, sizeof sql, "SELECT msg_open('local', '%s')", options);
  bench_exec(db, sql);
  return db;
}

void bench_local_wait_end(void) {
  bench_wait_end(bench_open_local);
}
