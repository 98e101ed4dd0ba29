/* bench.h - what the benchmarks share: databases, clocks, and the report that sets each figure
 * beside its floor.
 *
 * A floor is the same work in bare SQLite statements on a table of the same columns and indexes
 * (bare.h), or in bare libmongoc calls on the product's own collections and indexes, measured in
 * turn with the product in the same run. */
#ifndef BENCH_H
#define BENCH_H

#include <sqlite3.h>
#include <stdint.h>

#define BENCH_PAYLOAD 256 /* bytes of a message's value */

/* True if the run names its benchmarks. Otherwise each one measures only its rows of
 * docs/operations/speed.md, whose labels it prints. */
extern bool bench_variants;

/* ---- clocks ---- */
double bench_now(void); /* monotonic seconds */
double bench_cpu(void); /* CPU seconds of this process, user and system */
int64_t bench_epoch_ms(void);
double bench_resident_mib(void); /* the memory of this process */

/* ---- databases (a fresh file each; WAL) ---- */
/** Open `name` in the run's directory. product: load msg.so and open the node; else bare. Dies with
 *  a message on failure. */
sqlite3 *bench_open(const char *name, const char *synchronous, bool product);
extern const char *bench_library; /* New connections load this build of the extension. */
void bench_load(sqlite3 *db);     /* msg.so */
/** Make `name` with the product's schema and leave it closed. */
void bench_make(const char *name);
/** The same for a floor: of the shape of bare.h. */
void bench_make_bare(const char *name);
void bench_close(sqlite3 *db);
const char *bench_path(const char *name);
void bench_exec(sqlite3 *db, const char *sql);
sqlite3_stmt *bench_prepare(sqlite3 *db, const char *sql);
/** Step to completion and reset; returns the number of rows. */
int bench_run(sqlite3_stmt *stmt);
int64_t bench_int(sqlite3 *db, const char *sql);
/** The next id for bare rows: 24 hex digits, static. */
const char *bench_id(void);
const char *bench_payload(void);

/* ---- children: this program again, in a role ---- */
typedef int (*bench_role)(int argc, char **argv);
/** Start `bench --role NAME args...`; its standard output is read from *fd. */
int bench_spawn(int *fd, const char *role, const char *a, const char *b);
void bench_wait(int pid);
/** End it by SIGTERM, and wait. */
void bench_stop(int pid);
/** An error ends the run. */
[[noreturn]] void bench_die(const char *what, const char *why);

/* ---- report ---- */
/** One line: figure, ours, floor and ratio. unit e.g. "/s". */
void bench_ratio(const char *figure, double ours, double floor, const char *unit);
double bench_median(double *at, int n);
/** Prints the median and the maximum of `n` times in ms. */
void bench_latency(const char *figure, double *ms, int n);
/** The two in turn, once to warm up and then `rounds` (at most 32) times, each as often first: the
 *  line of their two medians. */
typedef double (*bench_work)(void *arg);
void bench_pair(const char *figure, bench_work ours, void *a, bench_work bare, void *b, int rounds,
                const char *unit);

/* ---- the benchmarks ---- */
void bench_python_idle(void);
void bench_python_request(void);
void bench_python_enqueue(void);
void bench_python_worker(void);
void bench_python_fairness(void);
void bench_python_tasks(void);
void bench_mongo_tasks(void);
void bench_python_waiting(void);
void bench_mongo_waiting(void);
void bench_python_bus(void);
void bench_mongo_bus(void);
void bench_mongo_scale(void);
void bench_mongo_scale_kinds(void);
void bench_sharded_scale(void);
void bench_mongo_serve(void);
void bench_local_queries(void);
void bench_mongo_queries(void);
void bench_node_waiting(void);
void bench_mongo_node_waiting(void);
void bench_mongo_agenda(void);
int bench_role_peers(int argc, char **argv);
int bench_role_node(int argc, char **argv);
void bench_local_send(void);
void bench_local_plain(void);
void bench_local_dispatch(void);
void bench_mongo_dispatch(void);
void bench_local_claim(void);
void bench_local_work(void);
void bench_local_depth(void);
void bench_local_await(void);
void bench_local_wait(void);
/** Opens a node in the file or database `name`, with the options of msg_open. */
typedef sqlite3 *(*bench_opener)(const char *name, const char *options);
void bench_wait_end(bench_opener open);
sqlite3 *bench_open_local(const char *name, const char *options);
void bench_rooms(bench_opener open);
void bench_local_rooms(void);
void bench_mongo_rooms(void);
void bench_subscriptions(bench_opener open);
void bench_local_subscriptions(void);
void bench_mongo_subscriptions(void);
void bench_local_wait_end(void);
void bench_mongo_wait_end(void);
void bench_sharded_wake(void);
void bench_local_match(void);
/** Compares two connections on empty queues, and closes them. */
void bench_monitor(sqlite3 *monitored, sqlite3 *plain);
void bench_local_monitor(void);
void bench_mongo_monitor(void);
/** Compares claims on two connections, of which the first has a million runs. */
void bench_history_depth(sqlite3 *keeping, sqlite3 *plain);
void bench_local_history(void);
void bench_mongo_history_depth(void);
int bench_role_waiter(int argc, char **argv);
int bench_role_bare_waiter(int argc, char **argv);
int bench_role_idle(int argc, char **argv);
int bench_role_bare_idle(int argc, char **argv);
int bench_role_memory(int argc, char **argv);
void bench_mongo_request(void);
void bench_mongo_callers(void);
void bench_mongo_ramp(void);
void bench_mongo_send(void);
void bench_mongo_threads(void);
void bench_mongo_outbox(void);
void bench_mongo_claim(void);
void bench_mongo_history(void);
void bench_mongo_calls(void);
void bench_mongo_idle(void);
void bench_mongo_depth(void);
void bench_mongo_topics(void);
int bench_role_mongo_answerer(int argc, char **argv);
int bench_role_mongo_bare_answerer(int argc, char **argv);
int bench_role_mongo_ramp_answerer(int argc, char **argv);
int bench_role_mongo_receiver(int argc, char **argv);
int bench_role_mongo_committer(int argc, char **argv);
int bench_role_mongo_topics(int argc, char **argv);
int bench_role_mongo_bare_topics(int argc, char **argv);
int bench_role_sharded_waiter(int argc, char **argv);

#endif
