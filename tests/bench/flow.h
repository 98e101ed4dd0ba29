/* flow.h - the benchmarks of flow control, which are the same on both stores. */
#ifndef BENCH_FLOW_H
#define BENCH_FLOW_H

#include "bench/bench.h"

/** `open` returns a new node on the store called `name`. `deep` is the larger depth to compare. */
void bench_flow(sqlite3 *(*open)(const char *name), int deep);
void bench_local_flow(void);
void bench_mongo_flow(void);
void bench_tenants(sqlite3 *(*open)(const char *name));
void bench_local_tenants(void);
void bench_mongo_tenants(void);

#endif
