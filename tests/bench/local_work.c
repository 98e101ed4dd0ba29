/* local_work.c - msg_work against bare SQL and a loop in C, and its memory over a million jobs. */
#include <stdio.h>
#include <string.h>

#include "bench/bare.h"
#include "bench/bench.h"

constexpr int ROUNDS = 9;
constexpr int BATCH = 100;
constexpr int SINGLES = 400;
constexpr int JOBS = 4000;
constexpr int MANY_JOBS = 1000000;
constexpr int WARM_JOBS = 100000;

#define HANDLER "INSERT INTO done VALUES (:id, :value)"

static sqlite3 *open_filled(const char *name, int jobs) {
  bench_make(name);
  sqlite3 *db = bench_open(name, "NORMAL", true);
  char *sql = sqlite3_mprintf(
      "CREATE TABLE done(id, value); WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1"
      " FROM n WHERE i < %d) INSERT INTO msg_jobs(topic, value) SELECT 'orders', %Q FROM n",
      jobs, bench_payload());
  bench_exec(db, sql);
  sqlite3_free(sql);
  return db;
}

static void work(sqlite3 *db, const char *handler, int jobs) {
  char *sql = sqlite3_mprintf("SELECT msg_work('orders', %Q, json_object('max', %d, 'idle_ms', 0))",
                              handler, jobs);
  if (bench_int(db, sql) != jobs)
    bench_die("msg_work", "some jobs were not done");
  sqlite3_free(sql);
}

static double few_with_msg_work(void *db) {
  double start = bench_now();
  work(db, HANDLER, SINGLES);
  return SINGLES / (bench_now() - start);
}

/* Commits a claim, and then commits the handler's row together with the removal of the job. */
static double singly_in_bare_sql(void *db) {
  double start = bench_now();
  sqlite3_stmt *claim = bench_prepare(db, BARE_CLAIM), *ack = bench_prepare(db, BARE_ACK);
  sqlite3_stmt *handler = bench_prepare(db, HANDLER);
  int64_t lease = bench_epoch_ms();
  sqlite3_bind_text(claim, 1, "orders", -1, SQLITE_STATIC);
  sqlite3_bind_int64(claim, 2, lease);
  sqlite3_bind_int(claim, 3, 1);
  sqlite3_bind_int64(ack, 2, lease);
  for (int i = 0; i < SINGLES; i++) {
    if (sqlite3_step(claim) != SQLITE_ROW)
      bench_die("claim", sqlite3_errmsg(db));
    sqlite3_bind_value(handler, 1, sqlite3_column_value(claim, 0));
    sqlite3_bind_value(handler, 2, sqlite3_column_value(claim, 1));
    sqlite3_bind_value(ack, 1, sqlite3_column_value(claim, 0));
    bench_run(claim);
    bench_exec(db, "BEGIN IMMEDIATE");
    bench_run(handler);
    bench_run(ack);
    if (sqlite3_changes(db) != 1)
      bench_die("ack", "the job was not removed");
    bench_exec(db, "COMMIT");
  }
  sqlite3_finalize(claim);
  sqlite3_finalize(handler);
  sqlite3_finalize(ack);
  return SINGLES / (bench_now() - start);
}

static void compare_singly(void) {
  bench_close(open_filled("work-singly.db", (ROUNDS + 1) * SINGLES));
  bench_close(open_filled("work-bare.db", (ROUNDS + 1) * SINGLES));
  sqlite3 *ours = bench_open("work-singly.db", "FULL", true);
  sqlite3 *bare = bench_open("work-bare.db", "FULL", false);
  bench_exec(bare, BARE_SHAPE);
  bench_pair("msg_work, FULL", few_with_msg_work, ours, singly_in_bare_sql, bare, ROUNDS, "/s");
  bench_close(ours);
  bench_close(bare);
}

static double with_msg_work(void *db) {
  double start = bench_now();
  work(db, HANDLER, JOBS);
  return JOBS / (bench_now() - start);
}

/* Claims a batch, then writes and acknowledges it in one transaction. Unlike msg_work, it sets no
 * savepoints, so it could not undo a single job. */
static double with_a_loop(void *db) {
  static char ids[BATCH][25], values[BATCH][BENCH_PAYLOAD], list[BATCH * 27 + 2];
  double start = bench_now();
  sqlite3_stmt *claim = bench_prepare(db, "SELECT id, value FROM msg_claim('orders', ?)");
  sqlite3_stmt *handler = bench_prepare(db, HANDLER), *ack = bench_prepare(db, "SELECT msg_ack(?)");
  sqlite3_bind_int(claim, 1, BATCH);
  for (int done = 0; done < JOBS; done += BATCH) {
    for (int i = 0; i < BATCH; i++) {
      if (sqlite3_step(claim) != SQLITE_ROW)
        bench_die("msg_claim", sqlite3_errmsg(db));
      memcpy(ids[i], sqlite3_column_text(claim, 0), sizeof ids[i]);
      memcpy(values[i], sqlite3_column_text(claim, 1), sizeof values[i]);
    }
    sqlite3_reset(claim);
    bench_exec(db, "BEGIN IMMEDIATE");
    int length = 0;
    for (int i = 0; i < BATCH; i++) {
      sqlite3_bind_text(handler, 1, ids[i], -1, SQLITE_STATIC);
      sqlite3_bind_text(handler, 2, values[i], BENCH_PAYLOAD, SQLITE_STATIC);
      bench_run(handler);
      length += snprintf(list + length, 28, "%c\"%.24s\"", i ? ',' : '[', ids[i]);
    }
    list[length++] = ']';
    sqlite3_bind_text(ack, 1, list, length, SQLITE_STATIC);
    bench_run(ack);
    bench_exec(db, "COMMIT");
  }
  sqlite3_finalize(claim);
  sqlite3_finalize(handler);
  sqlite3_finalize(ack);
  return JOBS / (bench_now() - start);
}

struct memory {
  int jobs;
  double warm_mib, last_mib;
};

/* Samples from inside the handler, because the end of the call could free what has piled up. */
static void sample(sqlite3_context *ctx, int argc, sqlite3_value **argv) {
  (void)argc, (void)argv;
  struct memory *m = sqlite3_user_data(ctx);
  if (++m->jobs == WARM_JOBS)
    m->warm_mib = bench_resident_mib();
  else if (m->jobs == MANY_JOBS)
    m->last_mib = bench_resident_mib();
}

void bench_local_work(void) {
  compare_singly();
  sqlite3 *ours = open_filled("work.db", (ROUNDS + 1) * JOBS);
  sqlite3 *loop = open_filled("work-loop.db", (ROUNDS + 1) * JOBS);
  bench_pair("msg_work, NORMAL : a loop of msg_claim", with_msg_work, ours, with_a_loop, loop,
             ROUNDS, "/s");
  bench_close(ours);
  bench_close(loop);
  if (!bench_variants)
    return;

  /* Each job enqueues another, so that the file stays small. */
  struct memory m = {0};
  sqlite3 *db = open_filled("work-memory.db", BATCH);
  sqlite3_create_function(db, "sample", 0, SQLITE_UTF8, &m, sample, NULL, NULL);
  work(db, "SELECT sample(), msg_enqueue(:topic, :value)", MANY_JOBS);
  bench_ratio("msg_work, memory at job 1,000,000 (floor: 100,000)", m.last_mib, m.warm_mib, "MiB");
  bench_close(db);
}
