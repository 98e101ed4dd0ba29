/* mongo_claim.c - exclusive messages: claim a hundred and acknowledge, and claims with a million
 * waiting. The floor of the first: find, then mark and delete in a transaction each. */
#include <stdio.h>
#include <stdlib.h>

#include "bench/mongo.h"

constexpr int HUNDREDS = 20;
constexpr int COUNT = 100;
constexpr int SINGLES = 200;

/* ---- claim 100 + ack ---- */

typedef struct side {
  bare b;
  sqlite3 *db; /* NULL: bare */
  sqlite3_stmt *claim, *ack;
  int count; /* The number of jobs in one claim. */
} side;

/* Acknowledged jobs stay until their lease ends. This ends it now, and returns the seconds that
 * the extension then needs to remove them. */
static double remove_acked(side *s) {
  bson_t all = BSON_INITIALIZER, ids = BSON_INITIALIZER;
  bson_t *age =
      BCON_NEW("$set", "{", "sq.until", BCON_DATE_TIME(1), "sq.at", BCON_DATE_TIME(1), "}");
  bson_t *one = BCON_NEW("limit", BCON_INT64(1));
  bare_find(&s->b, &all, NULL, &ids);
  bare_write(&s->b, &ids, age);
  double start = bench_now();
  do {
    bench_run(s->claim);
    bson_reinit(&ids);
  } while (bare_find(&s->b, &all, one, &ids) > 0);
  bson_destroy(one);
  bson_destroy(age);
  bson_destroy(&ids);
  return bench_now() - start;
}

static double claim_and_ack(void *arg) {
  side *s = arg;
  static char ids[COUNT * 40];
  char acked[16];
  bare_fill(&s->b, HUNDREDS * s->count);
  double t = bench_now();
  for (int i = 0; i < HUNDREDS; i++) {
    if (!mongo_text(s->claim, ids, sizeof ids))
      bench_die("claim", "nothing there");
    sqlite3_bind_text(s->ack, 1, ids, -1, SQLITE_STATIC);
    if (!mongo_text(s->ack, acked, sizeof acked) || atoi(acked) != s->count)
      bench_die("ack", "too few");
  }
  double seconds = bench_now() - t;
  return HUNDREDS * s->count / (seconds + remove_acked(s));
}

static bson_t *ready_jobs(void) {
  return BCON_NEW("topic", "jobs", "recipients", BCON_NULL, "exclusive", BCON_BOOL(true),
                  "processed_by", "{", "$in", "[", BCON_NULL, "[", "]", "]", "}");
}

static void work(bare *b) {
  bson_t ids = BSON_INITIALIZER;
  bson_t *filter = ready_jobs();
  bson_t *opts = BCON_NEW("sort", "{", "priority", BCON_INT32(1), "timestamp", BCON_INT32(1), "_id",
                          BCON_INT32(1), "}", "limit", BCON_INT64(COUNT), "hint", "sq_claim");
  bson_t *mark = BCON_NEW("$addToSet", "{", "processed_by", "bare", "}");
  if (bare_find(b, filter, opts, &ids) != COUNT)
    bench_die("find", "too few");
  bare_write(b, &ids, mark);
  bare_write(b, &ids, NULL);
  bson_destroy(mark);
  bson_destroy(opts);
  bson_destroy(filter);
  bson_destroy(&ids);
}

static double bare_claim_and_ack(void *arg) {
  side *s = arg;
  bare_fill(&s->b, HUNDREDS * COUNT);
  double t = bench_now();
  for (int i = 0; i < HUNDREDS; i++)
    work(&s->b);
  return HUNDREDS * COUNT / (bench_now() - t);
}

static double with_msg_work(void *arg) {
  side *s = arg;
  bare_fill(&s->b, SINGLES);
  double t = bench_now();
  if (bench_int(s->db, "SELECT msg_work('jobs', 'SELECT 1', json_object('idle_ms', 0))") != SINGLES)
    bench_die("msg_work", "some jobs were not done");
  double seconds = bench_now() - t;
  return SINGLES / (seconds + remove_acked(s));
}

/* The baseline of msg_work takes one findAndModify and one delete for each job. */
static double bare_singly(void *arg) {
  bare *b = &((side *)arg)->b;
  bson_t *filter = ready_jobs();
  bson_t *claim =
      BCON_NEW("findAndModify", "msg", "query", BCON_DOCUMENT(filter), "sort", "{", "priority",
               BCON_INT32(1), "timestamp", BCON_INT32(1), "_id", BCON_INT32(1), "}", "hint",
               "sq_claim", "update", "{", "$addToSet", "{", "processed_by", "bare", "}", "}");
  bare_fill(b, SINGLES);
  double t = bench_now();
  for (int i = 0; i < SINGLES; i++) {
    bson_t reply;
    bson_iter_t it, id;
    bson_error_t error;
    bare_check(mongoc_collection_write_command_with_opts(b->messages, claim, NULL, &reply, &error),
               "claim", &error);
    if (!bson_iter_init(&it, &reply) || !bson_iter_find_descendant(&it, "value._id", &id))
      bench_die("claim", "no job is ready");
    bson_t *job = BCON_NEW("_id", BCON_OID(bson_iter_oid(&id)));
    bare_check(mongoc_collection_delete_one(b->messages, job, NULL, NULL, &error), "delete",
               &error);
    bson_destroy(job);
    bson_destroy(&reply);
  }
  bson_destroy(claim);
  bson_destroy(filter);
  return SINGLES / (bench_now() - t);
}

static void open_side(side *s, const char *database, const char *options, int count) {
  bare_open(&s->b, database, "jobs", true, options);
  s->db = mongo_node(database, options);
  s->claim =
      bench_prepare(s->db, "SELECT json_group_array(id) FROM msg_claim('jobs', ?1, 3600000)");
  s->ack = bench_prepare(s->db, "SELECT msg_ack(?1)");
  s->count = count;
  sqlite3_bind_int(s->claim, 1, count);
}

static void close_side(side *s) {
  sqlite3_finalize(s->claim);
  sqlite3_finalize(s->ack);
  bench_close(s->db);
  bare_drop(&s->b);
  bare_close(&s->b);
}

static void compare(const char *figure, const char *options, bench_work turn,
                    bench_work bare_turn) {
  side ours, floor;
  bare_open(&floor.b, "bench_claim_bare", "jobs", true, options);
  open_side(&ours, "bench_claim", options, COUNT);
  const mongo_way ways[] = {{turn, &ours}, {bare_turn, &floor}};
  mongo_sustained(figure, ways, 2);
  close_side(&ours);
  bare_close(&floor.b);
}

static void compare_history(const char *figure, int count) {
  side with, without;
  open_side(&with, "bench_history", NULL, count);
  open_side(&without, "bench_no_history", NULL, count);
  bench_exec(with.db, "INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')");
  const mongo_way ways[] = {{claim_and_ack, &with}, {claim_and_ack, &without}};
  mongo_sustained(figure, ways, 2);
  close_side(&with);
  close_side(&without);
}

void bench_mongo_history(void) {
  compare_history("claim 1 + ack + removal: history on against off", 1);
  compare_history("claim 100 + ack + removal: history on against off", COUNT);
}

void bench_mongo_claim(void) {
  compare("msg_work", NULL, with_msg_work, bare_singly);
  compare("msg_claim and msg_ack in batches of 100", NULL, claim_and_ack, bare_claim_and_ack);
  if (bench_variants)
    compare("The same with lean indexes", MONGO_LEAN, claim_and_ack, bare_claim_and_ack);
}

/* ---- a million waiting ---- */

enum { ROUNDS = 7, DEEP = 1000000, SHALLOW = 1000, CLAIMS = 30 };

/* They are filled in before the indexes: a third of the time. */
static void fill_deep(bare *b) {
  bson_t indexes = BSON_INITIALIZER, reply;
  bson_error_t error;
  const bson_t *doc;
  mongoc_cursor_t *cursor = mongoc_collection_find_indexes_with_opts(b->messages, NULL);
  for (int n = 0; mongoc_cursor_next(cursor, &doc);) {
    bson_t one = BSON_INITIALIZER;
    char key[12];
    bson_iter_t it;
    if (bson_iter_init_find(&it, doc, "name") && !strcmp(bson_iter_utf8(&it, NULL), "_id_"))
      continue;
    snprintf(key, sizeof key, "%d", n++);
    bson_copy_to_excluding_noinit(doc, &one, "v", "ns", (char *)NULL);
    BSON_APPEND_DOCUMENT(&indexes, key, &one);
    bson_destroy(&one);
  }
  mongoc_cursor_destroy(cursor);
  bson_t *drop = BCON_NEW("dropIndexes", "msg", "index", "*");
  bson_t *create = BCON_NEW("createIndexes", "msg", "indexes", BCON_ARRAY(&indexes));
  bare_check(mongoc_client_command_simple(b->client, b->database, drop, NULL, NULL, &error), "drop",
             &error);
  bare_fill(b, DEEP);
  bare_check(mongoc_client_command_simple(b->client, b->database, create, NULL, &reply, &error),
             "create", &error);
  bson_destroy(&reply);
  bson_destroy(create);
  bson_destroy(drop);
  bson_destroy(&indexes);
}

static double median_claim(void *arg) {
  side *s = arg;
  double at[CLAIMS];
  static char ids[COUNT * 40];
  for (int i = 0; i < CLAIMS; i++) {
    double t = bench_now();
    if (!mongo_text(s->claim, ids, sizeof ids))
      bench_die("claim", "nothing there");
    at[i] = (bench_now() - t) * 1e3;
  }
  return bench_median(at, CLAIMS);
}

static double median_shallow_claim(void *arg) {
  side *s = arg;
  bare_fill(&s->b, CLAIMS * 10);
  return median_claim(arg);
}

void bench_mongo_depth(void) {
  side deep, shallow;
  open_side(&shallow, "bench_shallow", NULL, 10);
  open_side(&deep, "bench_deep", NULL, 10);
  bare_fill(&shallow.b, SHALLOW);
  fill_deep(&deep.b);
  bench_pair("claim of 10: 1,000,000 against 1,000 waiting", median_claim, &deep,
             median_shallow_claim, &shallow, ROUNDS, "ms");
  close_side(&shallow);
  close_side(&deep);
}
