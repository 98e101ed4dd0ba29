/* mongo_outbox.c - a row, an enqueue and a COMMIT: the outbox against direct sending, and the
 * offline setting against the local store. */
#include <pthread.h>
#include <stdio.h>

#include "bench/mongo.h"

enum { COMMITS = 100, ROUNDS = 7, THREADS = 16 };

#define DIRECT "{\"outbox\": false}"

typedef struct shop {
  sqlite3 *db;
  int locked; /* transactions that could not begin within the busy timeout */
} shop;

/* Without options the messages go to the local store. */
static shop open_shop(const char *file, const char *options) {
  sqlite3 *db = bench_open(file, "FULL", !options);
  if (options)
    mongo_open(db, "bench_outbox", options);
  bench_exec(db, "CREATE TABLE IF NOT EXISTS orders(item)");
  return (shop){.db = db};
}

static void *place_orders(void *arg) {
  shop *s = arg;
  sqlite3_stmt *insert = bench_prepare(s->db, "INSERT INTO orders VALUES (msg_enqueue('o', ?1))");
  sqlite3_bind_text(insert, 1, bench_payload(), -1, SQLITE_STATIC);
  for (int i = 0; i < COMMITS; i++) {
    if (sqlite3_exec(s->db, "BEGIN IMMEDIATE", NULL, NULL, NULL) == SQLITE_BUSY) {
      s->locked++;
      continue;
    }
    bench_run(insert);
    bench_exec(s->db, "COMMIT");
  }
  sqlite3_finalize(insert);
  return NULL;
}

static double us_per_commit(void *arg) {
  const shop *s = arg;
  double start = bench_now();
  place_orders(arg);
  double us = (bench_now() - start) * 1e6 / COMMITS;
  if (bench_int(s->db, "SELECT msg_flush(60000)") != 0)
    bench_die("outbox", "messages were not delivered");
  return us;
}

static void compare(const char *figure, shop ours, shop baseline, double target) {
  bench_pair(figure, us_per_commit, &ours, us_per_commit, &baseline, ROUNDS, "us", BENCH_AT_MOST,
             target);
  bench_close(ours.db);
  bench_close(baseline.db);
}

static double rate_of_threads(const char *file, const char *options, int *locked) {
  shop shops[THREADS];
  pthread_t threads[THREADS];
  for (int i = 0; i < THREADS; i++)
    shops[i] = open_shop(file, options);
  double start = bench_now();
  for (int i = 0; i < THREADS; i++)
    if (pthread_create(&threads[i], NULL, place_orders, &shops[i]) != 0)
      bench_die("threads", "cannot start one");
  for (int i = 0; i < THREADS; i++)
    pthread_join(threads[i], NULL);
  double seconds = bench_now() - start;
  for (int i = 0; i < THREADS; i++) {
    *locked += shops[i].locked;
    bench_close(shops[i].db);
  }
  return (THREADS * COMMITS - *locked) / seconds;
}

void bench_mongo_outbox(void) {
  compare("row + enqueue + COMMIT, outbox : direct", open_shop("outbox.db", "{}"),
          open_shop("direct.db", DIRECT), 1.5);
  compare("row + enqueue + COMMIT, offline : local", open_shop("offline.db", "{\"offline\": true}"),
          open_shop("embedded.db", NULL), 1.25);
  int locked = 0, locked_direct = 0;
  double rate = rate_of_threads("outbox16.db", "{}", &locked);
  double rate_direct = rate_of_threads("direct16.db", DIRECT, &locked_direct);
  bench_ratio("the same, 16 threads, outbox : direct", rate, rate_direct, "/s", BENCH_AT_LEAST, 1);
  bench_absolute("\"database is locked\" among these 1,600", locked, locked_direct, "",
                 BENCH_AT_MOST, 0.5);
}
