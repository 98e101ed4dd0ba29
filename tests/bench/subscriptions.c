/* subscriptions.c - what durable subscriptions cost a publisher. */
#include <stdio.h>
#include <stdlib.h>

#include "bench/bench.h"

enum { ROUNDS = 15 };
static const double ROUND_S = 0.15;

static const char BROADCAST[] = "SELECT msg_send('order.placed', ?1)";
static const char BY_HAND[] = "SELECT msg_send('order.placed', ?1), msg_enqueue('billing', ?1),"
                              " msg_enqueue('shipping', ?1), msg_enqueue('audit', ?1)";

typedef struct sender {
  sqlite3 *db;
  const char *sql;
  int per_commit;
} sender;

static sender open_sender(bench_opener open, const char *sql, int per_commit) {
  static int opened;
  char name[40];
  (void)snprintf(name, sizeof name, "bench_subscriptions_%d", opened++);
  return (sender){open(name, "{}"), sql, per_commit};
}

static double sends_per_s(void *arg) {
  const sender *s = arg;
  sqlite3_stmt *send = bench_prepare(s->db, s->sql);
  sqlite3_bind_text(send, 1, bench_payload(), BENCH_PAYLOAD, SQLITE_STATIC);
  int sent = 0;
  const double start = bench_now();
  for (; bench_now() - start < ROUND_S; sent += s->per_commit) {
    bench_exec(s->db, "BEGIN");
    for (int i = 0; i < s->per_commit; i++)
      bench_run(send);
    bench_exec(s->db, "COMMIT");
  }
  sqlite3_finalize(send);
  return sent / (bench_now() - start);
}

static void compare(const char *what, sender ours, sender baseline) {
  char figure[100];
  (void)snprintf(figure, sizeof figure, "%s, %d per commit", what, ours.per_commit);
  bench_pair(figure, sends_per_s, &ours, sends_per_s, &baseline, ROUNDS, "/s");
  bench_close(ours.db);
  bench_close(baseline.db);
}

/* $MSG_BENCH_BASELINE may name the msg.so of another build to compare with. */
static void compare_builds(const char *what, bench_opener open, const char *sql, int per_commit) {
  const char *own = bench_library, *other = getenv("MSG_BENCH_BASELINE");
  if (!other)
    return;
  bench_library = other;
  sender baseline = open_sender(open, sql, per_commit);
  bench_library = own;
  compare(what, open_sender(open, sql, per_commit), baseline);
}

void bench_subscriptions(bench_opener open) {
  for (int per_commit = 1; per_commit <= 100; per_commit *= 100) {
    compare_builds("enqueue against another build", open, "SELECT msg_enqueue('t', ?1)",
                   per_commit);
    compare_builds("broadcast against another build", open, BROADCAST, per_commit);
    sender publisher = open_sender(open, BROADCAST, per_commit);
    bench_exec(publisher.db,
               "INSERT INTO msg_subscriptions(name, topic) VALUES"
               " ('billing', 'order.*'), ('shipping', 'order.placed'), ('audit', '*')");
    compare("3 subscriptions against 4 sends", publisher, open_sender(open, BY_HAND, per_commit));
  }
}

void bench_local_subscriptions(void) {
  bench_subscriptions(bench_open_local);
}
