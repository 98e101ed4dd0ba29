/* A claim beside a million runs on MongoDB. mongo_claim.c measures the cost of writing them. */
#include <stdio.h>

#include "bench/mongo.h"

enum { RUNS = 1000000, FILL_BATCH = 10000, DAY_MS = 86400000 };

/* Working off a million jobs would take half an hour, so the runs are inserted directly. */
static void add_runs(bare *b) {
  mongoc_collection_t *runs = mongoc_client_get_collection(b->client, b->database, "sq.runs.msg");
  bson_t *all = BCON_NEW("writeConcern", "{", "w", BCON_INT32(3), "}");
  for (int added = 0; added < RUNS; added += FILL_BATCH) {
    mongoc_bulk_operation_t *bulk = mongoc_collection_create_bulk_operation_with_opts(runs, all);
    int64_t now_ms = bench_epoch_ms();
    for (int i = 0; i < FILL_BATCH; i++) {
      char id[64];
      (void)snprintf(id, sizeof id, "%024x/%024x", added + i + 1, 1);
      bson_t *run = BCON_NEW("_id", BCON_UTF8(id), "topic", "orders", "outcome", "done",
                             "finished_at", BCON_DATE_TIME(now_ms), "delete_at",
                             BCON_DATE_TIME(now_ms + DAY_MS), "value", BCON_UTF8(bench_payload()));
      mongoc_bulk_operation_insert(bulk, run);
      bson_destroy(run);
    }
    bson_error_t error;
    bare_check(mongoc_bulk_operation_execute(bulk, NULL, &error) != 0, "insert runs", &error);
    mongoc_bulk_operation_destroy(bulk);
  }
  bson_destroy(all);
  mongoc_collection_destroy(runs);
}

void bench_mongo_history_depth(void) {
  sqlite3 *keeping = mongo_node("history", NULL), *plain = mongo_node("no_history", NULL);
  bare b;
  bench_exec(keeping,
             "INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d');"
             "SELECT msg_enqueue('orders', 1);"
             "SELECT msg_ack(id) FROM msg_claim('orders')"); /* This creates the indexes. */
  bare_join(&b, "history", NULL);
  add_runs(&b);
  bench_history_depth(keeping, plain);
  bench_close(keeping);
  bench_close(plain);
  bare_drop(&b);
  bare_close(&b);
}
