/* dispatch.c - one thread that sends singly: dispatch = concurrent against the default. Each
 * measurement ends with msg_flush, so the deferred writes count. */
#include <stdio.h>

#include "bench/bench.h"
#ifdef MSG_HAVE_MONGODB
#include "bench/mongo.h"
#endif

enum { ROUNDS = 5, STORED_SENDS = 200, CONCURRENT_SENDS = 10000 };

#define CONCURRENT "{\"dispatch\": \"concurrent\", \"sender_id\": \"concurrent\"}"

typedef struct sender {
  sqlite3 *db;
  const char *function;
  int count;
} sender;

static double rate(void *arg) {
  const sender *s = arg;
  char sql[64];
  (void)snprintf(sql, sizeof sql, "SELECT %s('orders', ?1)", s->function);
  sqlite3_stmt *send = bench_prepare(s->db, sql);
  sqlite3_bind_text(send, 1, bench_payload(), BENCH_PAYLOAD, SQLITE_STATIC);
  double start = bench_now();
  for (int i = 0; i < s->count; i++)
    bench_run(send);
  if (bench_int(s->db, "SELECT msg_flush()") != 0)
    bench_die("dispatch", "messages were not stored");
  double seconds = bench_now() - start;
  sqlite3_finalize(send);
  return s->count / seconds;
}

static void compare(sqlite3 *concurrent, sqlite3 *stored, const char *durability) {
  static const char *const FUNCTIONS[] = {"msg_enqueue", "msg_send"};
  for (int i = 0; i < 2; i++) {
    char figure[96];
    (void)snprintf(figure, sizeof figure, "%s singly, %s, concurrent : stored", FUNCTIONS[i],
                   durability);
    sender ours = {concurrent, FUNCTIONS[i], CONCURRENT_SENDS};
    sender baseline = {stored, FUNCTIONS[i], STORED_SENDS};
    bench_pair(figure, rate, &ours, rate, &baseline, ROUNDS, "/s");
  }
  bench_close(concurrent);
  bench_close(stored);
}

void bench_local_dispatch(void) {
  sqlite3 *concurrent = bench_open("concurrent.db", "FULL", true);
  bench_exec(concurrent, "SELECT msg_open('local', '" CONCURRENT "')");
  compare(concurrent, bench_open("stored.db", "FULL", true), "synchronous=FULL");
}

#ifdef MSG_HAVE_MONGODB
void bench_mongo_dispatch(void) {
  compare(mongo_node("bench_concurrent", CONCURRENT), mongo_node("bench_stored", NULL), "majority");
}
#endif
