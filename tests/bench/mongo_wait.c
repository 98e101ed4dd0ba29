/* mongo_wait.c - measures how soon waits end on MongoDB, and how soon they wake behind a mongos. */
#include <stdio.h>

#include "bench/mongo.h"

#define DATABASE "bench_sharded"

/* A waiter keeps querying for a second after a write, so each round first idles for longer. */
enum { ROUNDS = 10, IDLE_MS = 1500 };

void bench_mongo_wait_end(void) {
  bench_wait_end(mongo_node);
}

void bench_mongo_rooms(void) {
  bench_rooms(mongo_node);
}

/* Runs the statement argv[0] until it is stopped, and prints a line whenever it has a row. */
int bench_role_sharded_waiter(int argc, char **argv) {
  (void)argc;
  sqlite3 *db = mongo_node(DATABASE, NULL);
  sqlite3_stmt *wait = bench_prepare(db, argv[0]);
  bench_exec(db, "SELECT msg_listen('zulu')");
  while (puts("") >= 0 && fflush(stdout) == 0 && bench_run(wait) == 1)
    continue;
  return 1;
}

static void administer(bare *b, const char *json) {
  bson_error_t error;
  bson_t *command = bson_new_from_json((const uint8_t *)json, -1, &error);
  bare_check(command &&
                 mongoc_client_command_simple(b->client, "admin", command, NULL, NULL, &error),
             json, &error);
  bson_destroy(command);
}

/* Times `send` until both it and the other process's `wait` have returned. */
static void wake(const char *figure, const char *wait, const char *send) {
  double ms[ROUNDS];
  int fd, pid = bench_spawn(&fd, "sharded-waiter", wait, NULL);
  FILE *woken = fdopen(fd, "r");
  sqlite3 *db = mongo_node(DATABASE, NULL);
  if (!woken || fgetc(woken) == EOF)
    bench_die(figure, "the waiter did not start");
  for (int i = -1; i < ROUNDS; i++) { /* Round -1 warms up. */
    sqlite3_sleep(IDLE_MS + 5 * i);
    double began = bench_now();
    bench_exec(db, send);
    if (fgetc(woken) == EOF)
      bench_die(figure, "the waiter got nothing");
    ms[i < 0 ? 0 : i] = (bench_now() - began) * 1e3;
  }
  bench_stop(pid);
  (void)fclose(woken);
  bench_close(db);
  bench_latency(figure, ms, ROUNDS);
}

void bench_sharded_wake(void) {
  const char *claim = "SELECT id FROM msg_claim('*', 1, 3600000, 30000)";
  bare b;
  bare_join(&b, DATABASE, NULL);
  administer(&b, "{\"enableSharding\": \"" DATABASE "\", \"primaryShard\": \"left\"}");
  administer(&b, "{\"shardCollection\": \"" DATABASE ".msg\", \"key\": {\"topic\": 1}}");
  administer(&b, "{\"split\": \"" DATABASE ".msg\", \"middle\": {\"topic\": \"t\"}}");
  administer(&b, "{\"moveChunk\": \"" DATABASE ".msg\", \"find\": {\"topic\": \"zulu\"},"
                 " \"to\": \"right\"}");
  wake("enqueue to claim, primary shard", claim, "SELECT msg_enqueue('alpha', 1)");
  wake("enqueue to claim, other shard", claim, "SELECT msg_enqueue('zulu', 1)");
  wake("request and answer", "SELECT msg_reply(id, 1) FROM msg_await('zulu', 30000, 1)",
       "SELECT msg_request('zulu', 1, 30000)");
  /* A keyed send is a transaction, whose commit the router now delays. So is the claim. */
  administer(&b, "{\"configureFailPoint\": \"failCommand\", \"mode\": \"alwaysOn\", \"data\":"
                 " {\"failCommands\": [\"commitTransaction\"], \"blockConnection\": true,"
                 " \"blockTimeMS\": 200}}");
  wake("enqueue to claim, each commit 200 ms late", claim,
       "SELECT msg_enqueue('zulu', 1, json_object('key', hex(randomblob(8))))");
  bare_close(&b);
}
