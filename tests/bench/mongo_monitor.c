/* The benchmark of monitor.c on MongoDB. */
#include "bench/mongo.h"

void bench_mongo_monitor(void) {
  bench_monitor(mongo_node("monitored", MONGO_LEAN), mongo_node("unmonitored", MONGO_LEAN));
}
