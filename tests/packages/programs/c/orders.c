/* Place orders and ship them, with the extension linked into the program.
 * Build: cc orders.c $(pkg-config --cflags --libs sqlite-msg sqlite3) */
#include <sqlite_msg.h>
#include <stdio.h>

static const char SCRIPT[] =
    "PRAGMA journal_mode = wal;"
    "CREATE TABLE IF NOT EXISTS orders(item TEXT);"
    "CREATE TABLE IF NOT EXISTS shipments(item TEXT);"
    "CREATE TEMP TRIGGER ordered AFTER INSERT ON orders BEGIN"
    "  INSERT INTO msg_jobs(topic, value) VALUES ('orders.new', new.item);"
    "END;"

    "INSERT INTO orders VALUES ('tea'), ('milk');"
    "BEGIN;"
    "INSERT INTO orders VALUES ('coffee');"
    "ROLLBACK;" /* This undoes the order and its job. */

    "CREATE TEMP TABLE claimed AS SELECT id, token, value FROM msg_claim('orders.new', 100);"
    "BEGIN;"
    "INSERT INTO shipments SELECT value FROM claimed;"
    "INSERT INTO msg_acks(id, token) SELECT id, token FROM claimed;"
    "COMMIT;";

static int print_item(void *context, int columns, char **values, char **names) {
  (void)context;
  (void)columns;
  (void)names;
  return printf("shipped %s\n", values[0]) < 0;
}

int main(void) {
  sqlite3 *db = NULL;
  sqlite3_auto_extension((void (*)(void))sqlite3_msg_init);
  int rc = sqlite3_open("shop.db", &db);
  if (rc == SQLITE_OK)
    rc = sqlite3_busy_timeout(db, 5000);
  if (rc == SQLITE_OK)
    rc = sqlite3_exec(db, SCRIPT, NULL, NULL, NULL);
  if (rc == SQLITE_OK)
    rc = sqlite3_exec(db, "SELECT value FROM claimed", print_item, NULL, NULL);
  if (rc != SQLITE_OK)
    (void)fprintf(stderr, "%s\n", sqlite3_errmsg(db));
  sqlite3_close(db);
  return rc != SQLITE_OK;
}
