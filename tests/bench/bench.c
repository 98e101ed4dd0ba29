/* bench.c - `make bench`: every figure beside its floor. `bench NAME...` runs some: a store, or a
 * name of the table below. The MongoDB part starts three nodes, unless $MSG_TEST_MONGODB_URI has
 * some; they end with it. */
#include "bench/bench.h"
#include "bench/flow.h"

#include "bench/bare.h"
#include "support/sigterm.h"

#include <fcntl.h>
#include <malloc.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static char directory[256];
static const char *self;
bool bench_variants;

void bench_die(const char *what, const char *why) {
  fprintf(stderr, "bench: %s: %s\n", what, why);
  exit(1);
}

static void die(const char *what, sqlite3 *db) {
  bench_die(what, db ? sqlite3_errmsg(db) : "failed");
}

double bench_now(void) {
  struct timespec t;
  clock_gettime(CLOCK_MONOTONIC, &t);
  return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

double bench_cpu(void) {
  struct rusage u;
  getrusage(RUSAGE_SELF, &u);
  return (double)(u.ru_utime.tv_sec + u.ru_stime.tv_sec) +
         (double)(u.ru_utime.tv_usec + u.ru_stime.tv_usec) / 1e6;
}

int64_t bench_epoch_ms(void) {
  struct timespec t;
  clock_gettime(CLOCK_REALTIME, &t);
  return (int64_t)t.tv_sec * 1000 + t.tv_nsec / 1000000;
}

const char *bench_path(const char *name) {
  static char path[512];
  if (name[0] == '/')
    return name;
  snprintf(path, sizeof path, "%s/%s", directory, name);
  return path;
}

void bench_exec(sqlite3 *db, const char *sql) {
  if (sqlite3_exec(db, sql, NULL, NULL, NULL) != SQLITE_OK)
    die(sql, db);
}

const char *bench_library = MSG_SO_PATH;

void bench_load(sqlite3 *db) {
  char *text = NULL;
  sqlite3_enable_load_extension(db, 1);
  if (sqlite3_load_extension(db, bench_library, NULL, &text) != SQLITE_OK)
    die(text ? text : "load", db);
}

sqlite3 *bench_open(const char *name, const char *synchronous, bool product) {
  sqlite3 *db = NULL;
  char sql[96];
  if (sqlite3_open(bench_path(name), &db) != SQLITE_OK)
    die(name, db);
  snprintf(sql, sizeof sql, "PRAGMA journal_mode = wal; PRAGMA synchronous = %s", synchronous);
  bench_exec(db, sql);
  sqlite3_busy_timeout(db, 5000);
  if (!product)
    return db;
  bench_load(db);
  bench_exec(db, "SELECT msg_open('local')");
  return db;
}

void bench_close(sqlite3 *db) {
  if (sqlite3_close(db) != SQLITE_OK)
    die("close", db);
}

void bench_make(const char *name) {
  bench_close(bench_open(name, "NORMAL", true));
}

void bench_make_bare(const char *name) {
  bench_make(name);
  sqlite3 *db = bench_open(name, "NORMAL", false);
  bench_exec(db, BARE_SHAPE);
  bench_close(db);
}

sqlite3_stmt *bench_prepare(sqlite3 *db, const char *sql) {
  sqlite3_stmt *stmt = NULL;
  if (sqlite3_prepare_v3(db, sql, -1, SQLITE_PREPARE_PERSISTENT, &stmt, NULL) != SQLITE_OK)
    die(sql, db);
  return stmt;
}

int bench_run(sqlite3_stmt *stmt) {
  int rc, rows = 0;
  while ((rc = sqlite3_step(stmt)) == SQLITE_ROW)
    rows++;
  if (rc != SQLITE_DONE)
    die(sqlite3_sql(stmt), sqlite3_db_handle(stmt));
  sqlite3_reset(stmt);
  return rows;
}

int64_t bench_int(sqlite3 *db, const char *sql) {
  sqlite3_stmt *stmt = bench_prepare(db, sql);
  if (sqlite3_step(stmt) != SQLITE_ROW)
    die(sql, db);
  int64_t i = sqlite3_column_int64(stmt, 0);
  sqlite3_finalize(stmt);
  return i;
}

const char *bench_id(void) {
  static char id[25];
  static unsigned next;
  snprintf(id, sizeof id, "%08x%08x%08x", (unsigned)time(NULL), 0xbe9c4000u, next++);
  return id;
}

const char *bench_payload(void) {
  static char payload[BENCH_PAYLOAD + 1];
  if (!payload[0])
    memset(payload, 'x', BENCH_PAYLOAD);
  return payload;
}

int bench_spawn(int *fd, const char *role, const char *a, const char *b) {
  int ends[2];
  if (pipe(ends) != 0)
    die("pipe", NULL);
  int pid = fork();
  if (pid < 0)
    die("fork", NULL);
  if (pid == 0) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    dup2(ends[1], 1);
    close(ends[0]);
    close(ends[1]);
    execl(self, self, "--role", role, a, b, (char *)NULL);
    _exit(127);
  }
  close(ends[1]);
  *fd = ends[0];
  return pid;
}

void bench_wait(int pid) {
  int status = 0;
  if (waitpid(pid, &status, 0) != pid || status != 0)
    die("child", NULL);
}

void bench_stop(int pid) {
  kill(pid, SIGTERM);
  waitpid(pid, NULL, 0);
}

void bench_ratio(const char *figure, double ours, double floor, const char *unit) {
  if (floor > 0)
    printf("%-64s %12.6g %12.6g %-6s %7.2f\n", figure, ours, floor, unit, ours / floor);
  else
    printf("%-64s %12.6g %12.6g %s\n", figure, ours, floor, unit);
  fflush(stdout);
}

static int compare(const void *a, const void *b) {
  double x = *(const double *)a, y = *(const double *)b;
  return (x > y) - (x < y);
}

double bench_median(double *at, int n) {
  qsort(at, (size_t)n, sizeof *at, compare);
  return n % 2 ? at[n / 2] : (at[n / 2 - 1] + at[n / 2]) / 2;
}

void bench_latency(const char *figure, double *ms, int n) {
  char name[100];
  snprintf(name, sizeof name, "%s, p50", figure);
  bench_ratio(name, bench_median(ms, n), 0, "ms");
  snprintf(name, sizeof name, "%s, max", figure);
  bench_ratio(name, ms[n - 1], 0, "ms");
}

void bench_pair(const char *figure, bench_work ours, void *a, bench_work bare, void *b, int rounds,
                const char *unit) {
  double floor[32], measured[32];
  ours(a);
  bare(b);
  for (int i = 0; i < rounds; i++) {
    double x = i % 2 ? 0 : ours(a); /* each is as often first */
    floor[i] = bare(b);
    measured[i] = i % 2 ? ours(a) : x;
  }
  bench_ratio(figure, bench_median(measured, rounds), bench_median(floor, rounds), unit);
}

/* ---- which ---- */

#ifdef MSG_HAVE_MONGODB
#define MONGO(f) f
enum { HAVE_MONGODB = 1 };
#else
#define MONGO(f) NULL
enum { HAVE_MONGODB = 0 };
#endif

static const struct {
  const char *store, *name;
  void (*run)(void); /* NULL: built without */
} benches[] = {{"python", "python_idle", bench_python_idle},
               {"python", "python_request", bench_python_request},
               {"python", "python_enqueue", bench_python_enqueue},
               {"python", "python_worker", bench_python_worker},
               {"python", "python_fairness", bench_python_fairness},
               {"python", "python_tasks", bench_python_tasks},
               {"python", "python_waiting", bench_python_waiting},
               {"python", "python_bus", bench_python_bus},
               {"node", "node_waiting", bench_node_waiting},
               {"local", "local_send", bench_local_send},
               {"local", "local_plain", bench_local_plain},
               {"local", "local_dispatch", bench_local_dispatch},
               {"local", "local_claim", bench_local_claim},
               {"local", "local_work", bench_local_work},
               {"local", "local_depth", bench_local_depth},
               {"local", "local_queries", bench_local_queries},
               {"local", "local_history", bench_local_history},
               {"local", "local_flow", bench_local_flow},
               {"local", "local_tenants", bench_local_tenants},
               {"local", "local_await", bench_local_await},
               {"local", "local_rooms", bench_local_rooms},
               {"local", "local_subscriptions", bench_local_subscriptions},
               {"local", "local_wait", bench_local_wait},
               {"local", "local_wait_end", bench_local_wait_end},
               {"local", "local_match", bench_local_match},
               {"local", "local_monitor", bench_local_monitor},
               {"mongo", "mongo_request", MONGO(bench_mongo_request)},
               {"mongo", "mongo_callers", MONGO(bench_mongo_callers)},
               {"mongo", "mongo_ramp", MONGO(bench_mongo_ramp)},
               {"mongo", "mongo_send", MONGO(bench_mongo_send)},
               {"mongo", "mongo_threads", MONGO(bench_mongo_threads)},
               {"mongo", "mongo_outbox", MONGO(bench_mongo_outbox)},
               {"mongo", "mongo_dispatch", MONGO(bench_mongo_dispatch)},
               {"mongo", "mongo_claim", MONGO(bench_mongo_claim)},
               {"mongo", "mongo_history", MONGO(bench_mongo_history)},
               {"mongo", "mongo_tasks", MONGO(bench_mongo_tasks)},
               {"mongo", "mongo_waiting", MONGO(bench_mongo_waiting)},
               {"mongo", "mongo_node_waiting", MONGO(bench_mongo_node_waiting)},
               {"mongo", "mongo_agenda", MONGO(bench_mongo_agenda)},
               {"mongo", "mongo_bus", MONGO(bench_mongo_bus)},
               {"mongo", "mongo_scale", MONGO(bench_mongo_scale)},
               {"mongo", "mongo_scale_kinds", MONGO(bench_mongo_scale_kinds)},
               {"mongo", "mongo_queries", MONGO(bench_mongo_queries)},
               {"mongo", "mongo_serve", MONGO(bench_mongo_serve)},
               {"mongo", "mongo_calls", MONGO(bench_mongo_calls)},
               {"mongo", "mongo_flow", MONGO(bench_mongo_flow)},
               {"mongo", "mongo_tenants", MONGO(bench_mongo_tenants)},
               {"mongo", "mongo_rooms", MONGO(bench_mongo_rooms)},
               {"mongo", "mongo_subscriptions", MONGO(bench_mongo_subscriptions)},
               {"mongo", "mongo_idle", MONGO(bench_mongo_idle)},
               {"mongo", "mongo_wait_end", MONGO(bench_mongo_wait_end)},
               {"mongo", "mongo_topics", MONGO(bench_mongo_topics)},
               {"mongo", "mongo_history_depth", MONGO(bench_mongo_history_depth)},
               {"mongo", "mongo_monitor", MONGO(bench_mongo_monitor)},
               {"mongo", "mongo_depth", MONGO(bench_mongo_depth)},
               {"sharded", "sharded_wake", MONGO(bench_sharded_wake)},
               {"sharded", "sharded_scale", MONGO(bench_sharded_scale)}};

static const struct {
  const char *name;
  bench_role run;
} roles[] = {{"peers", bench_role_peers},
             {"node", bench_role_node},
             {"waiter", bench_role_waiter},
             {"bare-waiter", bench_role_bare_waiter},
             {"idle", bench_role_idle},
             {"bare-idle", bench_role_bare_idle},
             {"memory", bench_role_memory},
             {"mongo-answerer", MONGO(bench_role_mongo_answerer)},
             {"mongo-bare-answerer", MONGO(bench_role_mongo_bare_answerer)},
             {"mongo-ramp-answerer", MONGO(bench_role_mongo_ramp_answerer)},
             {"mongo-committer", MONGO(bench_role_mongo_committer)},
             {"mongo-receiver", MONGO(bench_role_mongo_receiver)},
             {"mongo-topics", MONGO(bench_role_mongo_topics)},
             {"mongo-bare-topics", MONGO(bench_role_mongo_bare_topics)},
             {"sharded-waiter", MONGO(bench_role_sharded_waiter)}};

static int play(int argc, char **argv) {
  for (size_t i = 0; i < sizeof roles / sizeof *roles; i++)
    if (!strcmp(argv[2], roles[i].name) && roles[i].run)
      return roles[i].run(argc - 3, argv + 3);
  return 127;
}

/* A run without arguments measures what docs/operations/speed.md shows. */
static bool is_default(const char *name) {
  static const char *const NAMES[] = {
      "python_tasks", "python_waiting", "python_bus",    "local_send",    "local_plain",
      "local_claim",  "local_work",     "local_history", "mongo_agenda",  "mongo_send",
      "mongo_claim",  "mongo_bus",      "mongo_scale",   "local_queries", "mongo_queries"};
  for (size_t i = 0; i < sizeof NAMES / sizeof *NAMES; i++)
    if (!strcmp(name, NAMES[i]))
      return true;
  return false;
}

static bool is_wanted(size_t bench, int argc, char **argv) {
  for (int i = 1; i < argc; i++)
    if (!strcmp(argv[i], benches[bench].name) || !strcmp(argv[i], benches[bench].store) ||
        !strcmp(argv[i], "all"))
      return true;
  return argc < 2 && is_default(benches[bench].name);
}

/* The first argument that names none. */
static const char *unknown(int argc, char **argv) {
  for (int i = 1; i < argc; i++) {
    char *alone[] = {argv[0], argv[i]};
    size_t n = sizeof benches / sizeof *benches, bench = 0;
    while (bench < n && !is_wanted(bench, 2, alone))
      bench++;
    if (bench == n)
      return argv[i];
  }
  return NULL;
}

static int refuse(const char *name) {
  fprintf(stderr, "no bench '%s': there are all, python, node, local, mongo, sharded", name);
  for (size_t i = 0; i < sizeof benches / sizeof *benches; i++)
    fprintf(stderr, ", %s", benches[i].name);
  fputs("\n", stderr);
  return 2;
}

static bool any_wanted(const char *store, int argc, char **argv) {
  for (size_t i = 0; i < sizeof benches / sizeof *benches; i++)
    if (!strcmp(benches[i].store, store) && is_wanted(i, argc, argv))
      return true;
  return false;
}

static void run(const char *store, int argc, char **argv) {
  for (size_t i = 0; i < sizeof benches / sizeof *benches; i++)
    if (!strcmp(benches[i].store, store) && is_wanted(i, argc, argv)) {
      double start = bench_now();
      benches[i].run();
      printf("(%s took %.0f s)\n", benches[i].name, bench_now() - start);
      fflush(stdout);
    }
}

/* ---- the servers ---- */

static void leave_out(const char *store, const char *why, int argc, char **argv) {
  printf("left out, %s:", why);
  for (size_t i = 0; i < sizeof benches / sizeof *benches; i++)
    if (!strcmp(benches[i].store, store) && is_wanted(i, argc, argv))
      printf(" %s", benches[i].name);
  puts("");
}

/* Starts three nodes on the disk, as a user's are, or a sharded cluster. The servers end with this
 * process. Their URI goes into the environment, and the result is false if there are none. */
static bool start_servers(bool sharded, int *pid) {
  int ends[2];
  char uri[512] = "";
  if (pipe(ends) != 0 || (*pid = fork()) < 0)
    die("start servers", NULL);
  if (*pid == 0) {
    prctl(PR_SET_PDEATHSIG, SIGTERM);
    dup2(ends[1], 1);
    close(ends[0]);
    close(ends[1]);
    setenv("MSG_BUILD", BENCH_BUILD, 1);
    execl(BENCH_PYTHON, BENCH_PYTHON, BENCH_MONGOD, "serve", sharded ? "--sharded" : "--nodes=3",
          "--data", directory, (char *)NULL);
    _exit(127);
  }
  close(ends[1]);
  FILE *in = fdopen(ends[0], "r");
  bool up = in && fgets(uri, sizeof uri, in);
  uri[strcspn(uri, "\n")] = 0;
  return up && setenv("MSG_TEST_MONGODB_URI", uri, 1) == 0;
}

static void run_mongo(const char *store, int argc, char **argv) {
  int pid = 0;
  bool sharded = !strcmp(store, "sharded");
  if (!HAVE_MONGODB)
    leave_out(store, "built without libmongoc", argc, argv);
  else if ((!sharded && getenv("MSG_TEST_MONGODB_URI")) || start_servers(sharded, &pid))
    run(store, argc, argv);
  else
    leave_out(store, "no mongod", argc, argv);
  if (pid)
    bench_stop(pid);
}

static void head(const char *where, const char *floor) {
  printf("\nsqlite-msg %s; %d-byte payloads\nbaseline, unless the figure names another: %s\n\n",
         where, BENCH_PAYLOAD, floor);
  printf("%-64s %12s %12s %-6s %7s\n", "figure", "ours", "baseline", "", "ratio");
}

static void run_wanted(int argc, char **argv) {
  if (any_wanted("python", argc, argv)) {
    head("from Python", "none");
    run("python", argc, argv);
  }
  if (any_wanted("node", argc, argv)) {
    head("from Node.js", "none");
    run("node", argc, argv);
  }
  if (any_wanted("local", argc, argv)) {
    head("on SQLite " SQLITE_VERSION, "bare SQL on the extension's columns and indexes");
    run("local", argc, argv);
  }
  if (any_wanted("mongo", argc, argv)) {
    head("on MongoDB, 3 nodes", "bare libmongoc with the same documents and indexes");
    run_mongo("mongo", argc, argv);
  }
  if (any_wanted("sharded", argc, argv)) {
    head("on MongoDB, a mongos and 2 shards", "none");
    run_mongo("sharded", argc, argv);
  }
}

int main(int argc, char **argv) {
  self = "/proc/self/exe";
  sigterm_catch();
  if (argc >= 3 && !strcmp(argv[1], "--role"))
    return play(argc, argv);
  if (unknown(argc, argv))
    return refuse(unknown(argc, argv));
#ifdef M_TRIM_THRESHOLD
  /* Where malloc gives its top back to the system and takes it again with every statement that has
   * a temporary table, which is luck of the layout, the bare claim takes twice as long. */
  mallopt(M_TRIM_THRESHOLD, 64 << 20);
#endif
  const char *root = getenv("BENCH_DIR") ? getenv("BENCH_DIR")
                     : getenv("TMPDIR")  ? getenv("TMPDIR")
                                         : "/tmp";
  snprintf(directory, sizeof directory, "%s/msg-bench-XXXXXX", root);
  if (!mkdtemp(directory))
    die("mkdtemp", NULL);
  bench_variants = argc > 1;
  setenv("BENCH_VARIANTS", bench_variants ? "1" : "0", 1); /* figures.py reads it. */
  double start = bench_now();
  run_wanted(argc, argv);
  printf("\nThe run took %.0f s.\n", bench_now() - start);
  if (!bench_variants)
    puts("These are the figures of docs/operations/speed.md. MSG_BENCH=all measures many more.");
  char command[300];
  snprintf(command, sizeof command, "rm -rf '%s'", directory);
  return system(command) == 0 ? 0 : 1;
}
