/* A shop in one binary. Run `shop serve` in one terminal, and `shop order tea` in another. */
#include <pthread.h>
#include <signal.h>
#include <sqlite_msg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char SCHEMA[] =
    "PRAGMA journal_mode = wal;"
    "CREATE TABLE IF NOT EXISTS orders(id INTEGER PRIMARY KEY, item TEXT, cents INTEGER);"
    "CREATE TABLE IF NOT EXISTS invoices(order_id INTEGER, path TEXT);"
    "INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.placed')";

/* Ending the process loses no job, and rolls back an open transaction. */
static void check(sqlite3 *db, bool succeeded) {
  if (!succeeded) {
    (void)fprintf(stderr, "%s\n", sqlite3_errmsg(db));
    exit(EXIT_FAILURE);
  }
}

/* Runs one statement, and returns its first value. The statement can use `text` and `number` as
 * the parameters :text and :number. */
static sqlite3_int64 query(sqlite3 *db, const char *sql, const char *text, sqlite3_int64 number) {
  sqlite3_stmt *statement;
  check(db, sqlite3_prepare_v2(db, sql, -1, &statement, NULL) == SQLITE_OK);
  sqlite3_bind_text(statement, sqlite3_bind_parameter_index(statement, ":text"), text, -1, NULL);
  sqlite3_bind_int64(statement, sqlite3_bind_parameter_index(statement, ":number"), number);
  sqlite3_int64 value =
      sqlite3_step(statement) == SQLITE_ROW ? sqlite3_column_int64(statement, 0) : 0;
  check(db, sqlite3_finalize(statement) == SQLITE_OK);
  return value;
}

static sqlite3 *open_shop(void) {
  sqlite3 *db;
  int code = sqlite3_open("shop.db", &db);
  check(db, code == SQLITE_OK && sqlite3_busy_timeout(db, 30000) == SQLITE_OK);
  return db;
}

/* Asks for the price, and publishes the event in the transaction that stores the order. */
static void order(sqlite3 *db, const char *item) {
  sqlite3_int64 cents = query(db, "SELECT msg_call('price', :text, '20s')", item, 0);
  query(db, "BEGIN IMMEDIATE", NULL, 0);
  query(db, "INSERT INTO orders(item, cents) VALUES (:text, :number)", item, cents);
  query(db, "INSERT INTO msg_messages(topic, value) VALUES ('order.placed', :number)", NULL,
        sqlite3_last_insert_rowid(db));
  query(db, "COMMIT", NULL, 0);
}

static void write_invoice(sqlite3_context *context, int count, sqlite3_value **arguments) {
  (void)count;
  char path[64];
  (void)snprintf(path, sizeof path, "invoice-%lld.txt", sqlite3_value_int64(arguments[0]));
  FILE *file = fopen(path, "w");
  bool is_written = file && fputs("Thank you.\n", file) >= 0;
  if (file && fclose(file) == 0 && is_written)
    sqlite3_result_text(context, path, -1, SQLITE_TRANSIENT);
  else
    sqlite3_result_error(context, "cannot write the invoice", -1);
}

static void log_failure(sqlite3_context *context, int count, sqlite3_value **arguments) {
  (void)context, (void)count;
  (void)fprintf(stderr, "message %s failed: %s\n", sqlite3_value_text(arguments[0]),
                sqlite3_value_text(arguments[1]));
}

static atomic_bool is_stopping;

/* Runs a worker until it is stopped, and restarts it after an error such as a full disk. */
static void keep_running(sqlite3 *db, const char *worker) {
  sqlite3_create_function(db, "log_failure", 2, SQLITE_UTF8 | SQLITE_DIRECTONLY, NULL, log_failure,
                          NULL, NULL);
  while (!is_stopping && sqlite3_exec(db, worker, NULL, NULL, NULL) != SQLITE_OK) {
    (void)fprintf(stderr, "restarting a worker: %s\n", sqlite3_errmsg(db));
    sqlite3_sleep(1000);
  }
}

static void *bill(void *db) {
  sqlite3_create_function(db, "write_invoice", 1, SQLITE_UTF8 | SQLITE_DIRECTONLY, NULL,
                          write_invoice, NULL, NULL);
  keep_running(db, "SELECT msg_work('billing',"
                   "  'INSERT INTO invoices(order_id, path) VALUES (:value, :result)',"
                   "  json_object('run', 'SELECT write_invoice(:value)',"
                   "              'on_error', 'SELECT log_failure(:id, :error)'))");
  return NULL;
}

static void *quote(void *db) {
  keep_running(db, "SELECT msg_serve('price', NULL, json_object("
                   "  'run', 'SELECT iif(:value = ''tea'', 120, msg_reject(:id, ''sold out''))',"
                   "  'on_error', 'SELECT log_failure(:id, :error)'))");
  return NULL;
}

static int print_event(void *unused, int count, char **values, char **names) {
  (void)unused, (void)count, (void)names;
  return printf("%s %s\n", values[0], values[1] ? values[1] : "") < 0;
}

static void *watch(void *db) {
  const char *await = "SELECT topic, value FROM msg_await('order.*', '1h', 100) LIMIT 100";
  query(db, "SELECT msg_listen('order.*')", NULL, 0);
  puts("ready");
  while (!is_stopping)
    check(db, sqlite3_exec(db, await, print_event, NULL, NULL) == SQLITE_OK);
  return NULL;
}

/* Runs each part in a thread with a connection of its own, until a signal arrives. */
static void serve(sqlite3 *db) {
  struct part {
    void *(*run)(void *db);
    sqlite3 *db;
    sqlite3_int64 serial;
    pthread_t thread;
  } parts[] = {{.run = bill}, {.run = quote}, {.run = watch}, {.run = NULL}};
  sigset_t signals;
  int received;
  sigemptyset(&signals);
  sigaddset(&signals, SIGINT);
  sigaddset(&signals, SIGTERM);
  pthread_sigmask(SIG_BLOCK, &signals, NULL);
  for (struct part *part = parts; part->run; part++) {
    part->db = open_shop();
    part->serial = query(part->db, "SELECT msg_connection_state() ->> 'serial'", NULL, 0);
    if (pthread_create(&part->thread, NULL, part->run, part->db) != 0)
      abort();
  }
  sigwait(&signals, &received);
  is_stopping = true;
  for (const struct part *part = parts; part->run; part++)
    query(db, "SELECT msg_wake(:number)", NULL, part->serial);
  for (const struct part *part = parts; part->run; part++) {
    pthread_join(part->thread, NULL);
    sqlite3_close(part->db);
  }
}

int main(int argc, char **argv) {
  bool serves = argc == 2 && strcmp(argv[1], "serve") == 0;
  if (!serves && (argc != 3 || strcmp(argv[1], "order") != 0)) {
    (void)fputs("usage: shop serve | shop order ITEM\n", stderr);
    return EXIT_FAILURE;
  }
  (void)setvbuf(stdout, NULL, _IOLBF, 0);
  sqlite3_initialize();
  sqlite3_auto_extension((void (*)(void))sqlite3_msg_init);
  sqlite3 *db = open_shop();
  check(db, sqlite3_exec(db, SCHEMA, NULL, NULL, NULL) == SQLITE_OK);
  if (serves)
    serve(db);
  else
    order(db, argv[2]);
  return sqlite3_close(db);
}
