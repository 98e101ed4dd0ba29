/* mongo_flow.c - runs the benchmarks of flow.c on MongoDB. */
#include "bench/flow.h"
#include "bench/mongo.h"

static sqlite3 *open_node(const char *name) {
  return mongo_node(name, MONGO_LEAN);
}

void bench_mongo_flow(void) {
  bench_flow(open_node, 20000);
}

void bench_mongo_tenants(void) {
  bench_tenants(open_node);
}
