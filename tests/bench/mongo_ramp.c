/* mongo_ramp.c - requests at rising fixed rates, on each layout. plot_ramp.py draws the output.
 *
 * The schedule never waits for an answer, and a latency counts from the scheduled time. It thus
 * includes the wait for a free caller when the system is saturated. */
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "bench/mongo.h"

constexpr int CALLERS = 128;
constexpr int ANSWERERS = 16;
constexpr int FIRST_RATE = 100;
constexpr int STEPS = 6;

static sqlite3 *open_node(const char *layout, const char *name) {
  char database[40], options[80];
  snprintf(database, sizeof database, "bench_ramp_%s", layout);
  snprintf(options, sizeof options, "{\"layout\": \"%s\", \"sender_id\": \"%s\"}", layout, name);
  return mongo_node(database, options);
}

static void *answer(void *db) {
  sqlite3_stmt *reply =
      bench_prepare(db, "SELECT msg_reply(id, value) FROM msg_await('ask', 600000, 1)");
  for (;;)
    bench_run(reply);
  return NULL;
}

/* The argument is the layout. */
int bench_role_mongo_ramp_answerer(int argc, char **argv) {
  (void)argc;
  for (int i = 0; i < ANSWERERS; i++) {
    pthread_t thread;
    sqlite3 *db = open_node(argv[0], "answerer");
    bench_exec(db, "SELECT msg_listen('ask')");
    if (pthread_create(&thread, NULL, answer, db) != 0)
      return 1;
  }
  puts("ready");
  fflush(stdout);
  return pause();
}

typedef struct step {
  sqlite3_stmt **requests; /* Each caller has its own. */
  int rate;
  double start, end;
  double *latency_ms;
  atomic_int callers, scheduled, answered, failed;
} step;

static void *call(void *arg) {
  step *s = arg;
  sqlite3_stmt *request = s->requests[s->callers++];
  for (;;) {
    double due = s->start + (double)s->scheduled++ / s->rate, now = bench_now();
    if (due >= s->end || now >= s->end)
      return NULL;
    if (due > now)
      usleep((useconds_t)((due - now) * 1e6));
    if (sqlite3_step(request) == SQLITE_ROW && sqlite3_column_type(request, 0) != SQLITE_NULL)
      s->latency_ms[s->answered++] = (bench_now() - due) * 1e3;
    else
      s->failed++;
    sqlite3_reset(request);
  }
}

static void run_step(const char *layout, sqlite3_stmt **requests, int rate) {
  pthread_t threads[CALLERS];
  double seconds = mongo_seconds() / STEPS, start = bench_now();
  double *ms = calloc((size_t)(rate * seconds) + 2, sizeof *ms);
  if (!ms)
    bench_die("ramp", "out of memory");
  step s = {
      .requests = requests, .rate = rate, .start = start, .end = start + seconds, .latency_ms = ms};
  for (int i = 0; i < CALLERS; i++)
    if (pthread_create(&threads[i], NULL, call, &s) != 0)
      bench_die("ramp", "cannot start a thread");
  for (int i = 0; i < CALLERS; i++)
    pthread_join(threads[i], NULL);
  int n = s.answered;
  if (n == 0)
    bench_die("ramp", "no request was answered");
  double throughput = n / (bench_now() - start);
  double p50 = bench_median(ms, n); /* This also sorts them. */
  printf("ramp %-8s %9d %10.0f %8.1f %8.1f %8.1f %6d\n", layout, rate, throughput, p50,
         ms[n * 95L / 100], ms[n * 99L / 100], (int)s.failed);
  fflush(stdout);
  free(ms);
}

static void ramp(const char *layout) {
  sqlite3_stmt *requests[CALLERS];
  char ready[8];
  int fd, pid = bench_spawn(&fd, "mongo-ramp-answerer", layout, NULL);
  if (read(fd, ready, sizeof ready) <= 0)
    bench_die("ramp", "the answerer did not start");
  for (int i = 0; i < CALLERS; i++) {
    requests[i] =
        bench_prepare(open_node(layout, "caller"), "SELECT msg_request('ask', ?1, 10000)");
    sqlite3_bind_text(requests[i], 1, bench_payload(), -1, SQLITE_STATIC);
    bench_run(requests[i]); /* Indexes and streams are set up before the clock runs. */
  }
  for (int i = 0; i < STEPS; i++)
    run_step(layout, requests, FIRST_RATE << i);
  for (int i = 0; i < CALLERS; i++) {
    sqlite3 *db = sqlite3_db_handle(requests[i]);
    sqlite3_finalize(requests[i]);
    bench_close(db);
  }
  bench_stop(pid);
  close(fd);
}

void bench_mongo_ramp(void) {
  puts("\n     layout   offered/s answered/s   p50 ms   p95 ms   p99 ms failed");
  ramp("standard");
  ramp("dual");
  ramp("multi");
  puts("");
}
