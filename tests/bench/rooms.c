/* rooms.c - what an await costs in a chat with 1,000 rooms, against a chat with one. */
#include <stdio.h>

#include "bench/bench.h"

constexpr int ROOMS = 1000;
constexpr int AWAITS = 64;
constexpr int ROUNDS = 7;

#define NUMBERS "WITH RECURSIVE n(i) AS (VALUES(0) UNION ALL SELECT i + 1 FROM n LIMIT %d) "

typedef struct chat {
  sqlite3 *sender, *listener;
  const char *await;
  int rooms;
} chat;

static void send_some(const chat *c, int count) {
  char sql[300];
  (void)snprintf(sql, sizeof sql,
                 NUMBERS
                 "INSERT INTO msg_messages(topic, value, ttl_ms)"
                 " SELECT 'room.' || ((i + (SELECT random() & 65535)) %% %d), i, '1h' FROM n",
                 count, c->rooms);
  bench_exec(c->sender, sql);
}

/* The listener has read 1,000 broadcasts, which are still alive. */
static chat open_chat(bench_opener open, int rooms, bool by_pattern) {
  char name[40], sql[200];
  (void)snprintf(name, sizeof name, "bench_rooms_%d_%d", rooms, by_pattern);
  chat c = {open(name, "{}"), open(name, "{}"),
            by_pattern ? "SELECT 1 WHERE msg_await('room.*', 0) NOT NULL"
                       : "SELECT 1 WHERE msg_await(NULL, 0) NOT NULL",
            rooms};
  (void)snprintf(sql, sizeof sql, NUMBERS "SELECT msg_listen('room.' || i) FROM n", rooms);
  bench_exec(c.listener, by_pattern ? "SELECT msg_listen('room.*')" : sql);
  send_some(&c, ROOMS);
  for (int64_t read = 0; read < ROOMS;)
    read += bench_int(c.listener, "SELECT count(*) FROM msg_await(NULL, 1000, 1000)");
  return c;
}

/* Times the awaits alone. They do not wait, so each one queries the store. */
static double await_us(void *arg) {
  const chat *c = arg;
  sqlite3_stmt *await = bench_prepare(c->listener, c->await);
  double seconds = 0;
  for (int i = 0; i < AWAITS; i++) {
    send_some(c, 1);
    double start = bench_now();
    if (bench_run(await) != 1)
      bench_die("rooms", "a broadcast did not arrive");
    seconds += bench_now() - start;
  }
  sqlite3_finalize(await);
  return seconds * 1e6 / AWAITS;
}

static void compare(const char *figure, bench_opener open, bool by_pattern) {
  chat chats[] = {open_chat(open, ROOMS, by_pattern), open_chat(open, 1, by_pattern)};
  bench_pair(figure, await_us, &chats[0], await_us, &chats[1], ROUNDS, "us");
  for (int i = 0; i < 2; i++) {
    bench_close(chats[i].sender);
    bench_close(chats[i].listener);
  }
}

void bench_rooms(bench_opener open) {
  compare("await by pattern, 1,000 read topics against 1", open, true);
  compare("await, 1,000 subscriptions against 1", open, false);
}

void bench_local_rooms(void) {
  bench_rooms(bench_open_local);
}
