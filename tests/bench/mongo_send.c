/* mongo_send.c - sending: ten thousand by one INSERT, and singly from one or 16 threads. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "bench/mongo.h"

constexpr int BULK = 10000;
constexpr int BATCH = 1000;
constexpr int THREADS = 16;
constexpr int SINGLES = 100;

/* ---- one INSERT, end to end ---- */

/* argv DATABASE OPTIONS: tells when each ten thousand were there. */
int bench_role_mongo_receiver(int argc, char **argv) {
  (void)argc;
  sqlite3 *db = mongo_node(argv[0], argv[1]);
  sqlite3_stmt *await = bench_prepare(db, "SELECT id FROM msg_await('bulk', 1000, 1000)");
  bench_exec(db, "SELECT msg_listen('bulk')");
  puts("ready");
  fflush(stdout);
  for (int got = 0;;) {
    got += bench_run(await);
    if (got < BULK)
      continue;
    bench_exec(db, "SELECT id FROM msg_messages WHERE topic = 'none'"); /* Writes the receipts. */
    puts("received");
    fflush(stdout);
    got -= BULK;
  }
}

typedef struct bulk {
  sqlite3_stmt *insert;
  FILE *receiver; /* NULL: none */
  bool received;  /* The floor also reads its messages from a stream, and marks them. */
  bare b;
} bulk;

/* Until the receiver has marked all. */
static void until_marked(bare *b) {
  bson_t *filter = BCON_NEW("processed_by", "[", "]");
  bson_error_t error;
  while (mongoc_collection_count_documents(b->messages, filter, NULL, NULL, NULL, &error) > 0)
    usleep(50000);
  bson_destroy(filter);
}

static double insert_select(void *arg) {
  bulk *k = arg;
  char line[64] = "";
  double t = bench_now();
  bench_run(k->insert);
  if (bench_int(sqlite3_db_handle(k->insert), "SELECT msg_flush(60000)") != 0)
    bench_die("outbox", "messages were not delivered");
  double sent = bench_now() - t;
  if (!k->receiver) {
    bare_clear(&k->b);
    return BULK / sent;
  }
  if (!fgets(line, sizeof line, k->receiver))
    bench_die("receiver", "gone");
  until_marked(&k->b);
  double rate = BULK / (bench_now() - t);
  bare_clear(&k->b);
  return rate;
}

static void receive_batch(bare *b, mongoc_change_stream_t *stream) {
  bson_t ids = BSON_INITIALIZER, *mark = BCON_NEW("$addToSet", "{", "processed_by", "bare", "}");
  for (int i = 0; i < BATCH; i++) {
    bson_t doc;
    bson_iter_t it;
    char key[12];
    bare_next(stream, &doc);
    snprintf(key, sizeof key, "%d", i);
    if (bson_iter_init_find(&it, &doc, "_id"))
      BSON_APPEND_OID(&ids, key, bson_iter_oid(&it));
  }
  bare_write(b, &ids, mark);
  bson_destroy(mark);
  bson_destroy(&ids);
}

static double bare_bulk(bulk *k, bool transactions) {
  bson_t *inserts = BCON_NEW("operationType", "insert");
  mongoc_change_stream_t *stream = k->received ? bare_watch(&k->b, inserts) : NULL;
  double t = bench_now();
  for (int i = 0; i < BULK; i += BATCH) {
    if (transactions)
      bare_begin(&k->b);
    bare_insert(&k->b, BATCH, BATCH);
    if (transactions)
      bare_commit(&k->b);
  }
  for (int i = 0; stream && i < BULK; i += BATCH)
    receive_batch(&k->b, stream);
  double rate = BULK / (bench_now() - t);
  mongoc_change_stream_destroy(stream);
  bson_destroy(inserts);
  bare_clear(&k->b);
  return rate;
}

static double insert_many(void *arg) {
  return bare_bulk(arg, false);
}

static double insert_in_transactions(void *arg) {
  return bare_bulk(arg, true);
}

static int start_receiver(bulk *k, const char *database, const char *options) {
  char line[64];
  int fd, pid = bench_spawn(&fd, "mongo-receiver", database, options);
  k->receiver = fdopen(fd, "r");
  if (!k->receiver || !fgets(line, sizeof line, k->receiver))
    bench_die("receiver", "did not start");
  return pid;
}

static void bulk_pair(const char *figure, const char *options, bool received) {
  bulk ours = {0}, floor = {.received = received};
  bare_open(&floor.b, "bench_bulk_bare", "bulk", false, options);
  bare_open(&ours.b, "bench_bulk", "bulk", false, options);
  int pid = received ? start_receiver(&ours, "bench_bulk", options) : 0;
  sqlite3 *db = mongo_open(bench_open("bulk.db", "NORMAL", false), "bench_bulk", options);
  ours.insert = bench_prepare(
      db, "WITH RECURSIVE n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < ?1)"
          " INSERT INTO msg_messages(topic, value, ttl) SELECT 'bulk', ?2, 600000 FROM n");
  sqlite3_bind_int(ours.insert, 1, BULK);
  sqlite3_bind_text(ours.insert, 2, bench_payload(), -1, SQLITE_STATIC);
  const mongo_way ways[] = {
      {insert_select, &ours}, {insert_many, &floor}, {insert_in_transactions, &floor}};
  mongo_sustained(figure, ways, 3);
  if (received) {
    bench_stop(pid);
    fclose(ours.receiver);
  }
  sqlite3_finalize(ours.insert);
  bench_close(db);
  bare_close(&ours.b);
  bare_close(&floor.b);
}

static void compare_bulk(void) {
  const char *full = "{\"write_timeout_ms\": 60000}",
             *lean = "{\"indexes\": \"lean\", \"write_timeout_ms\": 60000}";
  bulk_pair("INSERT of 10,000", full, false);
  bulk_pair("INSERT of 10,000, lean", lean, false);
  bulk_pair("INSERT of 10,000, to another process", full, true);
  bulk_pair("INSERT of 10,000, to another process, lean", lean, true);
}

/* ---- singly ---- */

typedef struct sender {
  sqlite3_stmt *send; /* NULL: bare */
  bare b;
} sender;

static void *send_singly(void *arg) {
  sender *s = arg;
  bson_error_t error;
  for (int i = 0; i < SINGLES; i++) {
    if (s->send) {
      bench_run(s->send);
      continue;
    }
    bson_t doc = BSON_INITIALIZER;
    bare_message(&s->b, NULL, &doc, NULL);
    bare_check(mongoc_collection_insert_one(s->b.messages, &doc, NULL, NULL, &error), "insert",
               &error);
    bson_destroy(&doc);
  }
  return NULL;
}

static double rate(void *arg) {
  sender *senders = arg;
  pthread_t thread[THREADS];
  double t = bench_now();
  for (int i = 0; i < THREADS; i++)
    if (pthread_create(&thread[i], NULL, send_singly, &senders[i]) != 0)
      bench_die("threads", "none");
  for (int i = 0; i < THREADS; i++)
    pthread_join(thread[i], NULL);
  return THREADS * SINGLES / (bench_now() - t);
}

static double rate_alone(void *arg) {
  double t = bench_now();
  send_singly(arg);
  return SINGLES / (bench_now() - t);
}

void bench_mongo_send(void) {
  sqlite3 *db = mongo_node("bench_single", NULL);
  sender ours = {.send = bench_prepare(db, "SELECT msg_send('single', ?1)")}, floor = {0};
  sqlite3_bind_text(ours.send, 1, bench_payload(), -1, SQLITE_STATIC);
  bare_open(&floor.b, "bench_single_bare", "single", false, NULL);
  bench_run(ours.send);
  const mongo_way ways[] = {{rate_alone, &ours}, {rate_alone, &floor}};
  mongo_sustained("msg_send", ways, 2);
  sqlite3_finalize(ours.send);
  bench_close(db);
  /* The server would otherwise remove the expired messages during a later benchmark. */
  bare_join(&ours.b, "bench_single", NULL);
  bare_drop(&ours.b);
  bare_drop(&floor.b);
  bare_close(&ours.b);
  bare_close(&floor.b);
  if (bench_variants)
    compare_bulk();
}

void bench_mongo_threads(void) {
  static sender ours[THREADS], floor[THREADS];
  bare_open(&floor[0].b, "bench_threads_bare", "single", false, NULL);
  for (int i = 1; i < THREADS; i++)
    bare_join(&floor[i].b, "bench_threads_bare", &floor[0].b.like);
  for (int i = 0; i < THREADS; i++) {
    sqlite3 *db = mongo_node("bench_threads", NULL);
    ours[i].send = bench_prepare(db, "SELECT msg_send('single', ?1)");
    sqlite3_bind_text(ours[i].send, 1, bench_payload(), -1, SQLITE_STATIC);
  }
  const mongo_way ways[] = {{rate, ours}, {rate, floor}};
  mongo_sustained("msg_send singly, 16 threads", ways, 2);
  for (int i = 0; i < THREADS; i++) {
    sqlite3 *db = sqlite3_db_handle(ours[i].send);
    sqlite3_finalize(ours[i].send);
    bench_close(db);
    bare_close(&floor[i].b);
  }
}

void bench_mongo_subscriptions(void) {
  bench_subscriptions(mongo_node);
}
