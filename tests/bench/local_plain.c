/* local_plain.c - the local store against a queue of one table and one index. That queue has topics
 * and leases, but no global ids, priorities, expiry, groups or dead letters. */
#include "bench/bench.h"

constexpr int ROUNDS = 9;
constexpr int SINGLES = 1000;
constexpr int BATCHES = 50;
constexpr int BATCH = 100;

static const char SCHEMA[] =
    "CREATE TABLE jobs(id INTEGER PRIMARY KEY, topic TEXT NOT NULL, value,"
    " due INTEGER NOT NULL DEFAULT 0, attempts INTEGER NOT NULL DEFAULT 0);"
    "CREATE INDEX jobs_due ON jobs(topic, due)";
static const char CLAIM[] =
    "UPDATE jobs SET due = unixepoch() + 30, attempts = attempts + 1 WHERE id ="
    " (SELECT id FROM jobs WHERE topic = 'orders' AND due <= unixepoch() ORDER BY due, id LIMIT 1)"
    " RETURNING id, value";

typedef struct queue {
  sqlite3 *db;
  sqlite3_stmt *send, *claim, *ack;
} queue;

static queue open_queue(bool product) {
  queue q = {.db = bench_open(product ? "plain-ours.db" : "plain.db", "NORMAL", product)};
  if (!product)
    bench_exec(q.db, SCHEMA);
  q.send = bench_prepare(q.db, product ? "SELECT msg_enqueue('orders', ?1)"
                                       : "INSERT INTO jobs(topic, value) VALUES('orders', ?1)");
  q.claim = bench_prepare(q.db, product ? "SELECT id, value FROM msg_claim('orders')" : CLAIM);
  q.ack = bench_prepare(q.db, product ? "SELECT msg_ack(?1)" : "DELETE FROM jobs WHERE id = ?1");
  sqlite3_bind_text(q.send, 1, bench_payload(), BENCH_PAYLOAD, SQLITE_STATIC);
  return q;
}

static void close_queue(const queue *q) {
  sqlite3_finalize(q->send);
  sqlite3_finalize(q->claim);
  sqlite3_finalize(q->ack);
  bench_close(q->db);
}

static double send_singly(void *arg) {
  const queue *q = arg;
  double start = bench_now();
  for (int i = 0; i < SINGLES; i++)
    bench_run(q->send);
  return SINGLES / (bench_now() - start);
}

static double send_batches(void *arg) {
  const queue *q = arg;
  double start = bench_now();
  for (int i = 0; i < BATCHES; i++) {
    bench_exec(q->db, "BEGIN IMMEDIATE");
    for (int k = 0; k < BATCH; k++)
      bench_run(q->send);
    bench_exec(q->db, "COMMIT");
  }
  return BATCHES * BATCH / (bench_now() - start);
}

static double claim_and_ack(void *arg) {
  const queue *q = arg;
  double start = bench_now();
  for (int i = 0; i < SINGLES; i++) {
    if (sqlite3_step(q->claim) != SQLITE_ROW)
      bench_die("claim", sqlite3_errmsg(q->db));
    sqlite3_bind_value(q->ack, 1, sqlite3_column_value(q->claim, 0));
    bench_run(q->claim);
    bench_run(q->ack);
  }
  return SINGLES / (bench_now() - start);
}

void bench_local_plain(void) {
  queue ours = open_queue(true), plain = open_queue(false);
  bench_pair("msg_enqueue, NORMAL : one-table queue", send_singly, &ours, send_singly, &plain,
             ROUNDS, "/s");
  if (bench_variants) {
    bench_pair("claim + ack singly, NORMAL : one-table queue", claim_and_ack, &ours, claim_and_ack,
               &plain, ROUNDS, "/s");
    bench_pair("msg_enqueue by 100, NORMAL : one-table queue", send_batches, &ours, send_batches,
               &plain, ROUNDS, "/s");
  }
  close_queue(&ours);
  close_queue(&plain);
}
