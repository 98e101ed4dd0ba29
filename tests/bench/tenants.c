/* tenants.c - the cost of fair_groups with few and many tenants, and a job behind a backlog. */
#include "bench/flow.h"

constexpr int JOBS = 20000;
constexpr int BACKLOG = 100000;
constexpr int BATCH = 500;
constexpr int TURNS = 30;
constexpr int ROUNDS = 9;

static sqlite3 *fill(sqlite3 *db, int jobs, int tenants, bool fair) {
  if (fair)
    bench_exec(db, "INSERT INTO msg_policies(topic, fair_groups) VALUES ('t', 1)");
  for (int sent = 0; sent < jobs; sent += BATCH) {
    char *sql = sqlite3_mprintf(
        "WITH RECURSIVE n(i) AS (VALUES(%d) UNION ALL SELECT i + 1 FROM n LIMIT %d)"
        " INSERT INTO msg_jobs(topic, value, \"group\") SELECT 't', %Q, 'g' || (i %% %d) FROM n",
        sent, BATCH, bench_payload(), tenants);
    bench_exec(db, sql);
    sqlite3_free(sql);
  }
  return db;
}

static double turn_us(void *db) {
  sqlite3_stmt *turn = bench_prepare(db, "SELECT msg_ack(msg_claim('t') ->> 'id')");
  double start = bench_now();
  for (int i = 0; i < TURNS; i++)
    bench_run(turn);
  double elapsed = bench_now() - start;
  sqlite3_finalize(turn);
  return elapsed * 1e6 / TURNS;
}

/* Returns the number of jobs that are claimed before that of a second tenant. */
static int jobs_before_newcomer(sqlite3 *db) {
  int before = 0;
  bench_exec(db, "INSERT INTO msg_jobs(topic, value, \"group\") VALUES ('t', 'new', 'new')");
  sqlite3_sleep(2); /* Within one millisecond, the order of sending would decide. */
  while (bench_int(db, "SELECT msg_ack(id, token) AND value <> 'new' FROM msg_claim('t')"))
    before++;
  return before;
}

void bench_tenants(sqlite3 *(*open)(const char *name)) {
  sqlite3 *few = fill(open("tenants_few"), JOBS, 10, true);
  sqlite3 *db = fill(open("tenants_many"), JOBS, 10000, true);
  bench_pair("fair_groups: claim and ack, 10,000 tenants against 10", turn_us, db, turn_us, few,
             ROUNDS, "us");
  bench_close(db);
  db = fill(open("tenants_plain"), JOBS, 10, false);
  bench_pair("fair_groups: claim and ack, with the policy against without", turn_us, few, turn_us,
             db, ROUNDS, "us");
  bench_close(db);
  bench_close(few);
  db = fill(open("tenants_backlog"), BACKLOG, 1, true);
  bench_ratio("fair_groups: rounds that a job waits behind 100,000", jobs_before_newcomer(db), 1,
              "");
  bench_close(db);
}
