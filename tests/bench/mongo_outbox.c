/* mongo_outbox.c - a row, an enqueue and a COMMIT: the outbox against direct sending, and the
 * offline setting against the local store. */
#include <netinet/in.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "bench/mongo.h"

constexpr int COMMITS = 100;
constexpr int ROUNDS = 7;
constexpr int THREADS = 16;
constexpr int PROCESSES = 8;

#define DIRECT  "{\"outbox\": false}"
#define OFFLINE "{\"offline\": true}"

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
  double start = bench_now();
  place_orders(arg);
  return (bench_now() - start) * 1e6 / COMMITS;
}

/* The delivery is not timed, but it ends before the other side's turn. */
static double us_per_delivered_commit(void *arg) {
  const shop *s = arg;
  double us = us_per_commit(arg);
  if (bench_int(s->db, "SELECT msg_flush(60000)") != 0)
    bench_die("outbox", "messages were not delivered");
  return us;
}

static void compare(const char *figure, bench_work work, shop ours, shop baseline) {
  bench_pair(figure, work, &ours, work, &baseline, ROUNDS, "us");
  bench_close(ours.db);
  bench_close(baseline.db);
}

/* A port that is bound but does not listen stands for a server that is away. */
static void compare_during_outage(void) {
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  socklen_t size = sizeof address;
  int fd = socket(AF_INET, SOCK_STREAM, 0);
  if (fd < 0 || bind(fd, (struct sockaddr *)&address, size) != 0 ||
      getsockname(fd, (struct sockaddr *)&address, &size) != 0)
    bench_die("outbox", "cannot reserve a port");
  shop away = {.db = bench_open("away.db", "FULL", false)};
  char *sql = sqlite3_mprintf("SELECT msg_open('mongodb://127.0.0.1:%d/away', '" OFFLINE "');"
                              "CREATE TABLE orders(item)",
                              ntohs(address.sin_port));
  bench_load(away.db);
  bench_exec(away.db, sql);
  sqlite3_free(sql);
  compare("row + enqueue + COMMIT, offline, server away : local", us_per_commit, away,
          open_shop("embedded.db", NULL));
  close(fd);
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

/* The arguments are the file and the options. It prints how many transactions it committed. */
int bench_role_mongo_committer(int argc, char **argv) {
  (void)argc;
  shop s = open_shop(argv[0], argv[1]);
  place_orders(&s);
  printf("%d\n", COMMITS - s.locked);
  bench_close(s.db);
  return 0;
}

static double rate_of_processes(const char *file, const char *options) {
  int pids[PROCESSES], fds[PROCESSES];
  long commits = 0;
  bench_close(open_shop(file, options).db);
  double start = bench_now();
  for (int i = 0; i < PROCESSES; i++)
    pids[i] = bench_spawn(&fds[i], "mongo-committer", bench_path(file), options);
  for (int i = 0; i < PROCESSES; i++) {
    char line[16] = "";
    bench_wait(pids[i]);
    if (read(fds[i], line, sizeof line - 1) > 0)
      commits += strtol(line, NULL, 10);
    close(fds[i]);
  }
  return (double)commits / (bench_now() - start);
}

void bench_mongo_outbox(void) {
  compare("row + enqueue + COMMIT, outbox : direct", us_per_delivered_commit,
          open_shop("outbox.db", "{}"), open_shop("direct.db", DIRECT));
  compare("row + enqueue + COMMIT, offline, server up : local", us_per_delivered_commit,
          open_shop("offline.db", OFFLINE), open_shop("embedded.db", NULL));
  compare_during_outage();
  int locked = 0, locked_direct = 0;
  double rate = rate_of_threads("outbox16.db", "{}", &locked);
  double rate_direct = rate_of_threads("direct16.db", DIRECT, &locked_direct);
  bench_ratio("the same, 16 threads, outbox : direct", rate, rate_direct, "/s");
  bench_ratio("\"database is locked\" among these 1,600", locked, locked_direct, "");
  rate = rate_of_processes("outbox8.db", "{}");
  rate_direct = rate_of_processes("direct8.db", DIRECT);
  bench_ratio("row + enqueue + COMMIT, 8 processes, outbox : direct", rate, rate_direct, "/s");
}
