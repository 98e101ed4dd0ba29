/* Runs the benchmarks of peers.py and node.sh, and reports them. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "bench/bench.h"

int bench_role_peers(int argc, char **argv) {
  (void)argc;
  const char *python = BENCH_BUILD "/venv/bin/python";
  execl(python, python, "-B", BENCH_PEERS, argv[0], argv[1], (char *)NULL);
  bench_die(python, "it cannot be started: run make bench, which creates it");
}

int bench_role_node(int argc, char **argv) {
  (void)argc;
  execl(BENCH_NODE, BENCH_NODE, MSG_SO_PATH, argv[0], argv[1], (char *)NULL);
  bench_die(BENCH_NODE, "it cannot be started");
}

static void report(const char *role, char *line) {
  enum { FIGURE, OURS, BASELINE, UNIT, FIELDS };
  char *field[FIELDS];
  for (int i = 0; i < FIELDS; i++)
    if (!(field[i] = strsep(&line, "\t\n")))
      bench_die(role, "a line has too few fields");
  bench_ratio(field[FIGURE], strtod(field[OURS], NULL), strtod(field[BASELINE], NULL), field[UNIT]);
}

static void run_role(const char *role, const char *name) {
  char line[256];
  int fd, pid = bench_spawn(&fd, role, name, bench_path(""));
  FILE *figures = fdopen(fd, "r");
  if (!figures)
    bench_die(role, "its output cannot be read");
  while (fgets(line, sizeof line, figures))
    report(role, line);
  (void)fclose(figures);
  bench_wait(pid);
}

static void run(const char *name) {
  run_role("peers", name);
}

void bench_python_idle(void) {
  run("idle");
}

void bench_python_request(void) {
  run("request");
}

void bench_python_enqueue(void) {
  run("enqueue");
}

void bench_python_worker(void) {
  run("worker");
}

void bench_python_fairness(void) {
  run("fairness");
}

void bench_python_tasks(void) {
  run("tasks");
}

void bench_mongo_tasks(void) {
  run("mongo_tasks");
}

void bench_python_waiting(void) {
  run("waiting");
}

void bench_mongo_waiting(void) {
  run("mongo_waiting");
}

void bench_python_bus(void) {
  run("bus");
}

void bench_mongo_bus(void) {
  run("mongo_bus");
}

void bench_mongo_scale(void) {
  run("mongo_scale");
}

void bench_mongo_scale_kinds(void) {
  run("mongo_scale_kinds");
}

void bench_sharded_scale(void) {
  run("sharded_scale");
}

void bench_mongo_serve(void) {
  run("mongo_serve");
}

void bench_local_queries(void) {
  run("local_queries");
}

void bench_mongo_queries(void) {
  run("mongo_queries");
}

void bench_node_waiting(void) {
  run_role("node", "waiting");
}

void bench_mongo_node_waiting(void) {
  run_role("node", "mongo_waiting");
}

void bench_mongo_agenda(void) {
  run_role("node", "agenda");
}
