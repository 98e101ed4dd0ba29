/* The layer next to libmongoc: shared pools, the server's clock, time limits and the log. */
#include "support/cmocka_compat.h"

#include <dirent.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/pool_bounded.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/uri.h"
#include "support/host.h"
#include "support/mongo_connected.h"
#include "support/mongod.h"

enum { HOUR_S = 3600, HOUR_MS = 3600000, PATIENCE_MS = 30000, URI_MAX = 1200 };

static atomic_int wall_error_s, host_log_lines;

#ifndef _WIN32
/* Replaces the C library's function, so that a test can step this process's wall clock. */
/* NOLINTNEXTLINE(readability-inconsistent-declaration-parameter-name) */
int clock_gettime(clockid_t id, struct timespec *out) {
  int rc = (int)syscall(SYS_clock_gettime, id, out);
  if (id == CLOCK_REALTIME)
    out->tv_sec += wall_error_s;
  return rc;
}
#endif

static void assert_true_time(int64_t ms) {
  int64_t true_ms = msg_clock_now_ms() - INT64_C(1000) * wall_error_s;
  assert_true(llabs(ms - true_ms) < PATIENCE_MS);
}

static void uri_of(const char *options, char *out) {
  char database[40];
  (void)snprintf(database, sizeof database, "client_%ld", (long)getpid());
  mongod_database(database, options, out, URI_MAX);
}

/* Different options give different pools. The signature is that of a thread. */
static void *open_store(void *options) {
  char uri[URI_MAX];
  msg_store *store = NULL;
  uri_of(options, uri);
  return mongo_open_connected(uri, &store, NULL) == MSG_OK ? store : NULL;
}

static void close_store(msg_mongo_store *store) {
  store->base.ops->store_close(&store->base);
}

static int open_files(void) {
  int count = 0;
  DIR *dir = opendir("/proc/self/fd");
  while (dir && readdir(dir))
    count++;
  if (dir)
    closedir(dir);
  return count;
}

static void threads_share_pools_that_close_when_idle(void **state) {
  not_on_windows("it counts the sockets in /proc");
  enum { THREADS = 8 };
  pthread_t threads[THREADS];
  msg_mongo_store *stores[THREADS];
  (void)state;
  int before = open_files();
  for (int i = 0; i < THREADS; i++)
    assert_int_equal(pthread_create(&threads[i], NULL, open_store, "appName=idle"), 0);
  for (int i = 0; i < THREADS; i++) {
    pthread_join(threads[i], (void **)&stores[i]);
    assert_non_null(stores[i]);
    assert_ptr_equal(stores[i]->cluster, stores[0]->cluster);
  }
  for (int i = 0; i < THREADS; i++)
    close_store(stores[i]);
  assert_true(open_files() > before);

  /* One more user leaves with a short linger time, which spares this test the usual one. */
  char text[URI_MAX];
  uri_of("appName=idle", text);
  mongoc_uri_t *uri = mongoc_uri_new(text);
  char *key = msg_mongo_uri_pool_key(text, uri);
  msg_mongo_store last = {.generation = msg_fork_generation()};
  assert_int_equal(msg_mongo_cluster_acquire(&last, key, uri, NULL), MSG_OK);
  msg_mongo_cluster_release(last.cluster, 50);
  msg_free(key);
  mongoc_uri_destroy(uri);
  int64_t until_ms = msg_clock_mono_ms() + PATIENCE_MS;
  while (open_files() > before && msg_clock_mono_ms() < until_ms)
    msg_clock_sleep_ms(20);
  assert_int_equal(open_files(), before);
}

static void *connect_store(void *store) {
  return msg_mongo_connect(store, false, NULL) == MSG_OK ? store : NULL;
}

static void a_store_connects_later_from_any_thread(void **state) {
  char uri[URI_MAX];
  msg_store *store = NULL;
  msg_mongo_use use;
  pthread_t other;
  void *result = NULL;
  (void)state;
  uri_of("appName=later", uri);
  assert_int_equal(msg_mongo_open(uri, &store, NULL), MSG_OK);
  assert_int_equal(msg_mongo_take((msg_mongo_store *)store, "test", &use, NULL), MSG_UNAVAILABLE);
  assert_int_equal(pthread_create(&other, NULL, connect_store, store), 0);
  assert_non_null(connect_store(store));
  pthread_join(other, &result);
  assert_non_null(result);
  assert_int_equal(msg_mongo_take((msg_mongo_store *)store, "test", &use, NULL), MSG_OK);
  msg_mongo_give(&use);
  store->ops->store_close(store);
}

static void each_queue_adds_to_the_limit_of_change_streams(void **state) {
  msg_mongo_use uses[MSG_MONGO_CURSORS + 1];
  msg_mongo_store *stores[] = {open_store(NULL), open_store(NULL)};
  (void)state;
  for (int i = 0; i <= MSG_MONGO_CURSORS; i++)
    assert_int_equal(msg_mongo_take_cursor(stores[i % 2], "test", &uses[i], NULL), MSG_OK);
  for (int i = 0; i <= MSG_MONGO_CURSORS; i++)
    msg_mongo_give(&uses[i]);
  close_store(stores[0]);
  close_store(stores[1]);
}

static bool share(const char *a, const char *b) {
  mongoc_uri_t *uri_a = mongoc_uri_new(a), *uri_b = mongoc_uri_new(b);
  char *key_a = msg_mongo_uri_pool_key(a, uri_a), *key_b = msg_mongo_uri_pool_key(b, uri_b);
  bool same = strcmp(key_a, key_b) == 0;
  msg_free(key_a);
  msg_free(key_b);
  mongoc_uri_destroy(uri_a);
  mongoc_uri_destroy(uri_b);
  return same;
}

static void only_equal_credentials_and_options_share(void **state) {
  (void)state;
  assert_true(share("mongodb://h/a", "mongodb://h/b"));
  assert_true(share("mongodb://u:p@h/a?authSource=x", "mongodb://u:p@h/b?authSource=x"));
  assert_false(share("mongodb://u:p@h/a", "mongodb://u:p@h/b"));
  assert_false(share("mongodb://u:p@h/a", "mongodb://u:q@h/a"));
  assert_false(share("mongodb://h/a", "mongodb://h/a?tls=true"));
  assert_false(share("mongodb://h/a", "mongodb://g/a"));
}

static void assert_broadcast_arrives(sqlite3 *sender, sqlite3 *listener) {
  host_run(sender, "SELECT msg_send('t', 1)");
  assert_true_time(host_int(listener, "SELECT timestamp FROM msg_await('t', %d, 1)", PATIENCE_MS));
}

static void broadcasts_survive_clock_steps(void **state) {
  not_on_windows("it replaces clock_gettime");
  char uri[URI_MAX];
  (void)state;
  uri_of("appName=clock", uri);
  wall_error_s = HOUR_S;
  msg_mongo_store *store = open_store("appName=clock");
  sqlite3 *sender = host_open_static(":memory:"), *listener = host_open_static(":memory:");
  host_run(sender, "SELECT msg_open('%s')", uri);
  host_run(listener, "SELECT msg_open('%s')", uri);
  host_run(listener, "SELECT msg_listen('t')");
  const int errors_s[] = {HOUR_S, 0, -HOUR_S, 0};
  for (size_t i = 0; i < sizeof errors_s / sizeof errors_s[0]; i++) {
    wall_error_s = errors_s[i];
    assert_true_time(msg_mongo_now_ms(store));
    assert_broadcast_arrives(sender, listener);
  }

  /* This is the state after an hour of suspension, in which the monotonic clock stood still. */
  msg_mongo_clock *clock = &store->cluster->clock;
  clock->epoch_ms -= HOUR_MS;
  assert_broadcast_arrives(sender, listener);

  /* This is the state some seconds after the server's clock stepped forward. */
  clock->epoch_ms -= HOUR_MS;
  clock->offset_ms -= HOUR_MS;
  clock->due_ms = msg_clock_mono_ms();
  assert_broadcast_arrives(sender, listener);
  host_close(sender);
  host_close(listener);
  close_store(store);
}

static void ages_follow_the_servers_clock(void **state) {
  not_on_windows("it replaces clock_gettime");
  char uri[URI_MAX];
  (void)state;
  uri_of("appName=ages", uri);
  wall_error_s = HOUR_S;
  sqlite3 *db = host_open_static(":memory:");
  host_run(db, "SELECT msg_open('%s'), msg_enqueue('ages', 1)", uri);
  assert_true(host_int(db, "SELECT oldest_age_ms FROM msg_topics WHERE topic = 'ages'") <
              HOUR_MS / 2);
  host_close(db);
  wall_error_s = 0;
}

static void a_deadline_replaces_a_shorter_socket_timeout(void **state) {
  char text[URI_MAX];
  (void)state;
  uri_of("socketTimeoutMS=50", text);
  mongoc_uri_t *uri = mongoc_uri_new(text);
  mongoc_client_pool_t *pool = mongoc_client_pool_new(uri);
  mongoc_client_t *client = mongoc_client_pool_pop(pool);
  bson_t *slow = BCON_NEW("sleep", BCON_INT32(1), "millis", BCON_INT32(300), "lock", "none");
  msg_mongo_boundable_client(client);
  msg_mongo_bound_client(client, msg_clock_mono_ms() + PATIENCE_MS, 0);
  assert_true(mongoc_client_command_simple(client, "admin", slow, NULL, NULL, NULL));
  msg_mongo_unbound_client(client);
  bson_destroy(slow);
  mongoc_client_pool_push(pool, client);
  mongoc_client_pool_destroy(pool);
  mongoc_uri_destroy(uri);
}

static void host_log(mongoc_log_level_t level, const char *domain, const char *text, void *arg) {
  (void)level, (void)text, (void)arg;
  host_log_lines += strcmp(domain, "host") == 0;
}

static void start_driver_as_a_host(void) {
  mongoc_log_set_handler(host_log, NULL);
  mongoc_init();
}

static void a_time_limit_stays_within_its_range(void **state) {
  msg_mongo_use u;
  (void)state;
  msg_mongo_store *store = open_store(NULL);
  assert_int_equal(msg_mongo_take(store, "test", &u, NULL), MSG_OK);
  assert_int_equal(msg_mongo_get_int(msg_mongo_write_opts(&u, NULL), "maxTimeMS", 0),
                   MSG_MONGO_SOCKET_MS);
  msg_mongo_set_timeout(&u, 0);
  assert_int_equal(msg_mongo_get_int(msg_mongo_write_opts(&u, NULL), "maxTimeMS", 0), 1000);
  msg_mongo_set_timeout(&u, INT64_C(2) * INT32_MAX);
  assert_int_equal(msg_mongo_get_int(msg_mongo_write_opts(&u, NULL), "maxTimeMS", 0), INT32_MAX);
  msg_mongo_give(&u);
  close_store(store);
}

/* Together these updates exceed the size of one command. */
static void large_updates_are_split_and_report_their_errors(void **state) {
  enum { UPDATES = 18, TEXT_BYTES = 1024 * 1024, IMMUTABLE_FIELD = 66 };
  static char text[TEXT_BYTES];
  msg_mongo_use u;
  msg_err err = MSG_ERR_INIT;
  (void)state;
  msg_mongo_store *store = open_store(NULL);
  assert_int_equal(msg_mongo_take(store, "test", &u, NULL), MSG_OK);
  memset(text, 'x', sizeof text - 1);
  bson_t *one = BCON_NEW("_id", BCON_INT32(1));
  bson_t *large = BCON_NEW("_id", BCON_INT32(1), "text", "{", "$ne", BCON_UTF8(text), "}");
  bson_t *absent = BCON_NEW("_id", BCON_INT32(1), "n", BCON_INT32(-1));
  bson_t *count = BCON_NEW("$inc", "{", "n", BCON_INT32(1), "}");
  bson_t *invalid = BCON_NEW("$set", "{", "_id", BCON_INT32(2), "}");

  msg_mongo_bulk bulk = msg_mongo_bulk_begin(&u, "updates", "test");
  msg_mongo_bulk_add(&bulk, one, count, MSG_MONGO_UPSERT);
  msg_mongo_bulk_add(&bulk, absent, count, MSG_MONGO_UPSERT);
  for (int i = 0; i < UPDATES; i++)
    msg_mongo_bulk_add(&bulk, large, count, MSG_MONGO_WRITE_MANY);
  assert_int_equal(msg_mongo_bulk_finish(&bulk, &err), MSG_EXISTS);
  assert_int_equal(bulk.matched, 1 + UPDATES);

  bulk = msg_mongo_bulk_begin(&u, "updates", "test");
  msg_mongo_bulk_add(&bulk, absent, count, MSG_MONGO_UPSERT);
  msg_mongo_bulk_add(&bulk, one, invalid, MSG_MONGO_WRITE_ONE);
  msg_mongo_bulk_add(&bulk, absent, count, MSG_MONGO_UPSERT);
  assert_int_equal(msg_mongo_bulk_finish(&bulk, &err), MSG_BACKEND);
  assert_int_equal(err.native, IMMUTABLE_FIELD);

  bson_destroy(invalid);
  bson_destroy(count);
  bson_destroy(absent);
  bson_destroy(large);
  bson_destroy(one);
  msg_mongo_give(&u);
  close_store(store);
}

static void large_jobs_arrive_whole(void **state) {
  char uri[URI_MAX];
  (void)state;
  uri_of(NULL, uri);
  sqlite3 *db = host_open_static(":memory:");
  host_run(db, "CREATE TABLE sent AS SELECT hex(randomblob(300001)) AS text");
  host_run(db, "SELECT msg_open('%s')", uri);
  host_run(db, "SELECT msg_enqueue('large', text) FROM sent, json_each('[1, 2, 3, 4]')");
  assert_int_equal(host_int(db, "SELECT sum(value IN sent) FROM msg_claim('large', 9)"), 4);
  host_close(db);
}

static void a_job_under_a_java_lock_counts_as_claimed(void **state) {
  char uri[URI_MAX];
  msg_mongo_use u;
  bson_oid_t id;
  (void)state;
  uri_of(NULL, uri);
  sqlite3 *db = host_open_static(":memory:");
  host_run(db, "SELECT msg_open('%s'), msg_enqueue('locked', 1)", uri);
  bson_oid_init_from_string(&id, host_text(db, "SELECT msg_enqueue('locked', 2)"));
  msg_mongo_store *store = open_store(NULL);
  assert_int_equal(msg_mongo_take(store, "test", &u, NULL), MSG_OK);
  mongoc_collection_t *locks = msg_mongo_collection(&u, "msg_lck");
  bson_t *lock = BCON_NEW("_id", BCON_OID(&id), "lock_id", "java");
  assert_true(mongoc_collection_insert_one(locks, lock, NULL, NULL, NULL));
  assert_string_equal(
      host_text(db, "SELECT ready || ',' || claimed FROM msg_topics WHERE topic = 'locked'"),
      "1,1");
  bson_destroy(lock);
  mongoc_collection_destroy(locks);
  msg_mongo_give(&u);
  close_store(store);
  host_close(db);
}

static void the_hosts_log_handler_stays(void **state) {
  not_on_windows("msg.dll shares no libmongoc with its host");
  (void)state;
  close_store(open_store(NULL));
  mongoc_log(MONGOC_LOG_LEVEL_WARNING, "host", "a line");
  assert_int_equal(host_log_lines, 1);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(threads_share_pools_that_close_when_idle),
      cmocka_unit_test(a_store_connects_later_from_any_thread),
      cmocka_unit_test(each_queue_adds_to_the_limit_of_change_streams),
      cmocka_unit_test(only_equal_credentials_and_options_share),
      cmocka_unit_test(broadcasts_survive_clock_steps),
      cmocka_unit_test(ages_follow_the_servers_clock),
      cmocka_unit_test(a_deadline_replaces_a_shorter_socket_timeout),
      cmocka_unit_test(a_time_limit_stays_within_its_range),
      cmocka_unit_test(large_jobs_arrive_whole),
      cmocka_unit_test(large_updates_are_split_and_report_their_errors),
      cmocka_unit_test(a_job_under_a_java_lock_counts_as_claimed),
      cmocka_unit_test(the_hosts_log_handler_stays),
  };
  mongod_uri(); /* This skips the tests if there is no server. */
  start_driver_as_a_host();
  host_close(host_open_static(":memory:")); /* This selects the allocator for all tests. */
  return cmocka_run_group_tests(tests, NULL, NULL);
}
