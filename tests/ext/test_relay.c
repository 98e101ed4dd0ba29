/* The outbox and its relay thread, through SQL, against a remote store that is a list in memory. */
#include "support/cmocka_compat.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#ifdef __linux__
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
#endif

#include "base/mem.h"
#include "base/thread.h"
#include "engine/node/node_int.h"
#include "engine/outbox/record.h"
#include "engine/outbox/relay_state.h"
#include "engine/outbox/relays.h"
#include "ext/transaction/nodes.h"
#include "store/health.h"
#include "store/local/db/host.h"
#include "store/local/outbox/table.h"
#include "support/host.h"

enum { MOST = 4096, WRITERS = 16, THREADS = 4, EACH = 50, PATIENCE_MS = 30000, POISON = 666 };

#define OFFLINE "\"offline\": true"

/* --- the store ----------------------------------------------------------------------------- */

static atomic_bool away, refuses_poison, loses_answer, hangs, pushes;
static atomic_int applies, closes;
static msg_node *last_opened;
static const char *cluster;
static int64_t queue_id; /* A new store starts with this id. */
static msg_mutex *mtx;   /* guards `remote` */
static struct {
  int64_t values[MOST];
  size_t n;
  struct receipt {
    msg_oid writer;
    int64_t last, refused;
  } receipts[WRITERS];
} remote;

static struct receipt *receipt_of(const msg_oid *writer) {
  struct receipt *r = remote.receipts;
  while (!msg_oid_is_zero(&r->writer) && msg_oid_cmp(&r->writer, writer) != 0)
    r++;
  r->writer = *writer;
  return r;
}

static int reach(msg_err *err) {
  return away ? msg_err_set(err, MSG_UNAVAILABLE, "the list is away") : MSG_OK;
}

static int check(msg_session *s, const msg_unit *unit, msg_err *err) {
  (void)s;
  return unit->skips_probe ? MSG_OK : reach(err);
}

static int read_receipt(msg_session *s, const msg_receipt *asked, msg_receipt_state *out,
                        msg_err *err) {
  (void)s;
  msg_mutex_lock(mtx);
  for (; asked; asked = asked->next) {
    const struct receipt *r = receipt_of(&asked->writer);
    int64_t last = r->refused >= asked->first ? r->refused - 1 : r->last;
    *out++ = (msg_receipt_state){.delivered = last < asked->last ? last : asked->last,
                                 .refused = r->refused == asked->first,
                                 .error.text = "poison"};
  }
  msg_mutex_unlock(mtx);
  return reach(err);
}

static int write_receipt(const msg_receipt *list, msg_err *err) {
  for (const msg_receipt *receipt = list; receipt; receipt = receipt->next) {
    const struct receipt *r = receipt_of(&receipt->writer);
    if (receipt->retry ? r->refused != receipt->first : r->last >= receipt->first)
      return msg_err_set(err, MSG_LOCKED, "replay");
  }
  for (const msg_receipt *receipt = list; receipt; receipt = receipt->next) {
    struct receipt *r = receipt_of(&receipt->writer);
    if (receipt->retry || receipt->refusal)
      r->refused = receipt->retry ? 0 : receipt->first;
    if (!receipt->retry)
      r->last = receipt->last;
  }
  return MSG_OK;
}

static int apply(msg_session *s, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  (void)s, (void)actor;
  applies++;
  while (hangs)
    host_sleep_ms(1);
  int rc = reach(err);
  for (size_t i = 0; rc == MSG_OK && i < unit->put_count; i++)
    if (refuses_poison && unit->puts[i].message->value.i == POISON)
      rc = msg_err_set(err, MSG_INVALID, "poison");
  msg_mutex_lock(mtx);
  if (rc == MSG_OK && unit->receipt)
    rc = write_receipt(unit->receipt, err);
  for (size_t i = 0; rc == MSG_OK && i < unit->put_count; i++)
    remote.values[remote.n++] = unit->puts[i].message->value.i;
  msg_mutex_unlock(mtx);
  return atomic_exchange(&loses_answer, false) ? msg_err_set(err, MSG_UNAVAILABLE, "lost") : rc;
}

static int announce(msg_session *s, const msg_participant *p, msg_err *err) {
  (void)s, (void)p;
  return reach(err);
}

static void close_session(msg_session *s) {
  msg_free(s);
}

static int no_records(msg_session *s, const msg_record_range *range, msg_record_fn fn, void *arg,
                      msg_err *err) {
  (void)s, (void)range, (void)fn, (void)arg, (void)err;
  return MSG_OK;
}

static int open_session(msg_store *store, msg_host *host, const char *queue,
                        const msg_settings *settings, msg_session **out, msg_err *err) {
  static const struct msg_session_ops OPS = {
      .session_close = close_session,
      .records.list = no_records,
      .transaction = {.apply = apply, .check = check, .receipt = read_receipt},
      .membership.presence_put = announce};
  (void)host, (void)queue, (void)settings;
  *out = msg_alloc(sizeof **out);
  if (!*out)
    return msg_err_nomem(err);
  **out = (msg_session){.ops = &OPS, .store = store};
  return MSG_OK;
}

static void close_store(msg_store *store) {
  msg_free(store);
  closes++;
}

static unsigned caps(const msg_store *store) {
  (void)store;
  return MSG_CAP_WHOLE | (pushes ? MSG_CAP_PUSH : 0);
}

static const char *place(const msg_store *store) {
  (void)store;
  return "list";
}

/* Each target has its own store object and so its own relay, like a process of its own. */
static int open_list(msg_connection *c, const char *target, const msg_settings *settings,
                     msg_opened *o, msg_err *err) {
  static const struct msg_store_ops OPS = {
      .store_close = close_store, .caps = caps, .place = place, .session_open = open_session};
  msg_store *store = msg_registry_find(target);
  if (!store) {
    store = msg_zalloc(sizeof *store);
    store->ops = &OPS;
    store->queue_id = queue_id;
    assert_int_equal(msg_registry_add(target, store, &store, err), MSG_OK);
  }
  assert_int_equal(msg_health_open(store, settings, err), MSG_OK);
  assert_int_equal(open_session(store, NULL, "msg", settings, &o->session, err), MSG_OK);
  assert_int_equal(msg_node_open(store, settings, &o->node, err), MSG_OK);
  last_opened = o->node;
  msg_registry_unref(store);
  return msg_connection_open_channel(c, o, &msg_local_outbox_ops, cluster, settings->read_only,
                                     err);
}

/* --- helpers ------------------------------------------------------------------------------- */

static const char *path;

/* Stops the relays that have outlived their connections, as the end of their processes would. */
static void end_closed_processes(void) {
  for (msg_relay *r = NULL; (r = msg_relays_next(r, NULL));) {
    msg_mutex_lock(r->backlog.mtx);
    r->stop = r->stop || r->is_unused;
    msg_cond_broadcast(r->backlog.changed);
    while (r->is_unused && !r->stopped)
      msg_cond_wait_until(r->backlog.changed, r->backlog.mtx, MSG_NEVER);
    msg_mutex_unlock(r->backlog.mtx);
  }
}

static void close_and_exit(sqlite3 *db) {
  host_close(db);
  end_closed_processes();
}

static int setup(void **state) {
  (void)state;
  msg_mutex_lock(mtx);
  memset(&remote, 0, sizeof remote);
  msg_mutex_unlock(mtx);
  away = refuses_poison = pushes = false;
  applies = closes = 0;
  cluster = "host/list";
  queue_id = 0;
  path = host_path();
  return 0;
}

static sqlite3 *open_node(int process, const char *options) {
  static const msg_adapter ADAPTER = {.scheme = "list", .open = open_list};
  sqlite3 *db = host_open_static(path);
  msg_connection_set_adapters(&ADAPTER, 1);
  sqlite3_busy_timeout(db, PATIENCE_MS);
  host_run(db, "PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS app(x)");
  host_run(db, "SELECT msg_open('list:%d', '{%s}')", process, options);
  return db;
}

static void send_with_row(sqlite3 *db, int value) {
  host_run(db, "INSERT INTO app VALUES (msg_send('t', %d))", value);
}

static void flush(sqlite3 *db) {
  assert_int_equal(host_int(db, "SELECT msg_flush(%d)", PATIENCE_MS), 0);
}

static void send_and_flush(sqlite3 *db, int value) {
  send_with_row(db, value);
  flush(db);
}

static const char *delivered(void) {
  static char text[MOST];
  size_t n = 0;
  text[0] = '\0';
  msg_mutex_lock(mtx);
  for (size_t i = 0; i < remote.n; i++)
    n += (size_t)snprintf(text + n, sizeof text - n, "%s%d", i ? " " : "", (int)remote.values[i]);
  msg_mutex_unlock(mtx);
  return text;
}

#define UNTIL(condition)                                                                           \
  for (int64_t end = host_now_ms() + PATIENCE_MS; !(condition); host_sleep_ms(2))                  \
  assert_true(host_now_ms() < end)

static int64_t stored_rows(void) {
  sqlite3 *db = host_plain(path, 0);
  int64_t n = host_int(db, "SELECT count(*) FROM msg_store_outbox");
  close_and_exit(db);
  return n;
}

/* --- committing ---------------------------------------------------------------------------- */

static void a_commit_delivers_once_and_cleans_up_later(void **state) {
  (void)state;
  sqlite3 *db = open_node(0, "");
  host_run(db, "INSERT INTO app(rowid, x) VALUES (70, msg_send('t', 1))");
  assert_int_equal(sqlite3_last_insert_rowid(db), 70);
  flush(db);
  loses_answer = true;
  send_and_flush(db, 2);
  assert_string_equal(delivered(), "1 2");
  assert_int_equal(stored_rows(), 1);
  close_and_exit(db);
  assert_int_equal(stored_rows(), 0);
}

static uint64_t puts_for(msg_node *node) {
  msg_mutex_lock(node->mtx);
  uint64_t count = node->puts;
  msg_mutex_unlock(node->mtx);
  return count;
}

/* A node trusts its inbox unless `puts` has moved. After a lost answer, only the receipt tells the
 * relay of the delivery, as it does when another process has delivered the batch. */
static void a_node_learns_of_a_broadcast_that_only_the_receipt_reports(void **state) {
  (void)state;
  pushes = true;
  sqlite3 *db = open_node(0, "\"sender_id\": \"me\"");
  for (int lost = 0; lost <= 1; lost++) {
    loses_answer = lost;
    host_run(db, "INSERT INTO app VALUES (msg_send('t', 1, json_object('recipient', 'me')))");
    flush(db);
    assert_int_equal(puts_for(last_opened), lost + 1);
  }
  assert_int_equal(applies, 2);
  close_and_exit(db);
}

static void connections_in_a_row_share_one_receipt(void **state) {
  (void)state;
  for (int i = 1; i <= 3; i++) {
    sqlite3 *db = open_node(0, "");
    send_with_row(db, i);
    close_and_exit(db);
  }
  assert_string_equal(delivered(), "1 2 3");
  assert_true(msg_oid_is_zero(&remote.receipts[1].writer));
}

static int veto(void *arg) {
  (void)arg;
  return 1;
}

static void a_failed_commit_delivers_nothing(void **state) {
  (void)state;
  sqlite3 *db = open_node(0, "");
  const char *send = "INSERT INTO app VALUES (msg_send('t', 1))";
  sqlite3_commit_hook(db, veto, NULL);
  host_fails(db, SQLITE_CONSTRAINT_COMMITHOOK, "", "%s", send);
  sqlite3_commit_hook(db, NULL, NULL);
  away = true;
  /* Only the server can tell whether a chosen id is free. */
  send = "INSERT INTO app VALUES (msg_send('t', 1, json_object('id', printf('%024d', 1))))";
  host_fails(db, SQLITE_ERROR, "UNAVAILABLE: the list is away", "%s", send);
  host_fails(db, SQLITE_ERROR, "UNAVAILABLE: the server is still unreachable", "%s", send);
  assert_int_equal(host_int(db, "SELECT count(*) FROM app"), 0);
  assert_int_equal(applies, 0);
  away = false;
  UNTIL(strcmp(host_text(db, "%s", send), "none") == 0);
  assert_string_equal(delivered(), "1");
  close_and_exit(db);
}

static void a_busy_commit_is_recorded_once(void **state) {
  (void)state;
  sqlite3 *db = open_node(0, ""), *reader = host_plain(path, 0);
  sqlite3_busy_timeout(db, 0);
  host_run(reader, "BEGIN; SELECT * FROM app");
  host_run(
      db, "BEGIN; INSERT INTO app VALUES (msg_send('t', 1)); SAVEPOINT a; SELECT msg_send('t', 2)");
  host_fails(db, SQLITE_BUSY, "locked", "COMMIT");
  host_run(db, "ROLLBACK TO a; SELECT msg_send('t', 3)");
  host_fails(db, SQLITE_BUSY, "locked", "COMMIT");
  host_run(db, "SAVEPOINT b; SELECT msg_send('t', 4)");
  host_fails(db, SQLITE_BUSY, "locked", "COMMIT");
  host_run(db, "ROLLBACK TO b");
  assert_int_equal(host_int(db, "SELECT msg_flush()"), 0);
  assert_int_equal(applies, 0);
  close_and_exit(reader);
  host_run(db, "COMMIT");
  assert_string_equal(delivered(), "1 3");
  assert_int_equal(stored_rows(), 2);
  close_and_exit(db);
}

static void a_large_insert_goes_in_parts(void **state) {
  (void)state;
  sqlite3 *db = open_node(0, "");
  host_run(db,
           "WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 1 FROM n WHERE i < 2999)"
           " INSERT INTO msg_messages(topic, value, key) SELECT 't', i, 'k' || (i %% 2500) FROM n");
  close_and_exit(db);
  assert_int_equal(applies, 3);
  assert_int_equal(remote.n, 2500);
  for (size_t i = 0; i < remote.n; i++)
    assert_int_equal(remote.values[i], i);
}

static void send_numbers(void *db) {
  for (int i = 0; i < EACH; i++)
    sqlite3_exec(db, "INSERT INTO app SELECT msg_send('t', count(*)) FROM app", NULL, NULL, NULL);
}

static void threads_and_competing_relays_keep_commit_order(void **state) {
  (void)state;
  sqlite3 *dbs[THREADS];
  msg_thread *threads[THREADS];
  for (int i = 0; i < THREADS; i++) {
    dbs[i] = open_node(i % 2, "");
    host_run(dbs[i], "PRAGMA journal_mode = WAL");
  }
  for (int i = 0; i < THREADS; i++)
    assert_int_equal(msg_thread_start(&threads[i], "sender", send_numbers, dbs[i], NULL), MSG_OK);
  for (int i = 0; i < THREADS; i++)
    msg_thread_join(threads[i]);
  for (int i = 0; i < THREADS; i++)
    close_and_exit(dbs[i]);
  assert_int_equal(remote.n, THREADS * EACH);
  for (size_t i = 0; i < remote.n; i++)
    assert_int_equal(remote.values[i], i);
}

/* --- deferred commits ---------------------------------------------------------------------- */

#define PATIENT "\"write_timeout_ms\": 86400000"

/* The store hangs for longer than the second for which an offline node's close would wait. */
static void end_hang_later(void *arg) {
  (void)arg;
  host_sleep_ms(1300);
  hangs = false;
}

static void close_connection(void *db) {
  sqlite3_close(db);
}

static void deferred_commits_share_a_delivery_that_a_direct_send_follows(void **state) {
  (void)state;
  not_on_windows("Every commit waits for its delivery there.");
  sqlite3 *db = open_node(0, PATIENT);
  hangs = true;
  send_with_row(db, 1);
  UNTIL(applies == 1);
  sqlite3 *second = open_node(0, PATIENT);
  send_with_row(second, 2);
  close_and_exit(second);
  send_with_row(db, 3);
  assert_string_equal(delivered(), "");
  hangs = false;
  host_run(db, "BEGIN; SELECT msg_enqueue('t', 4); COMMIT");
  assert_string_equal(delivered(), "1 2 3 4");
  assert_int_equal(applies, 3);
  close_and_exit(db);
}

static void one_of_several_connections_that_close_at_once_waits(void **state) {
  (void)state;
  not_on_windows("Every commit waits for its delivery there.");
  sqlite3 *dbs[THREADS];
  msg_thread *threads[THREADS], *timer;
  hangs = true;
  for (int i = 0; i < THREADS; i++) {
    dbs[i] = open_node(0, PATIENT);
    send_with_row(dbs[i], i);
  }
  assert_int_equal(msg_thread_start(&timer, "timer", end_hang_later, NULL, NULL), MSG_OK);
  for (int i = 0; i < THREADS; i++)
    assert_int_equal(msg_thread_start(&threads[i], "closer", close_connection, dbs[i], NULL),
                     MSG_OK);
  for (int i = 0; i < THREADS; i++)
    msg_thread_join(threads[i]);
  assert_string_equal(delivered(), "0 1 2 3");
  msg_thread_join(timer);
}

static void send_directly(void *db) {
  for (int i = 0; i < EACH; i++)
    sqlite3_exec(db, "BEGIN; SELECT msg_enqueue('t', -1); COMMIT", NULL, NULL, NULL);
}

/* The waiting thread holds references to relays that the other thread starts and stops. */
static void a_thread_waits_for_the_relays_of_short_lived_connections(void **state) {
  (void)state;
  msg_thread *thread;
  sqlite3 *direct = open_node(0, "");
  path = host_path();
  assert_int_equal(msg_thread_start(&thread, "sender", send_directly, direct, NULL), MSG_OK);
  for (int i = 0; i < EACH; i++) {
    sqlite3 *db = open_node(0, "");
    send_with_row(db, i);
    close_and_exit(db);
  }
  msg_thread_join(thread);
  close_and_exit(direct);
  assert_int_equal(remote.n, 2 * EACH);
  for (size_t i = 0, next = 0; i < remote.n; i++)
    assert_true(remote.values[i] == -1 || remote.values[i] == (int64_t)next++);
}

static void nobody_waits_for_a_deferred_commit_in_an_outage(void **state) {
  (void)state;
  not_on_windows("Every commit waits for its delivery there.");
  sqlite3 *db = open_node(0, PATIENT);
  away = true;
  send_with_row(db, 1);
  UNTIL(msg_health_get(msg_node_store(last_opened)) == MSG_HEALTH_DOWN);
  close_and_exit(db);
  assert_int_equal(stored_rows(), 1);
}

/* --- recovering ---------------------------------------------------------------------------- */

static void an_idle_node_delivers_what_another_left(void **state) {
  (void)state;
  sqlite3 *idle = open_node(0, "");
  away = true;
  sqlite3 *db = open_node(1, OFFLINE);
  host_run(db, "SELECT msg_send('t', 1); SELECT msg_send('t', 2)");
  close_and_exit(db);
  away = false;
  UNTIL(strcmp(delivered(), "1 2") == 0);
  close_and_exit(idle);
}

/* The second node learns the queue's id only after it has committed rows of its own. */
static void rows_of_a_former_address_keep_their_place(void **state) {
  (void)state;
  away = true;
  queue_id = 7;
  sqlite3 *former = open_node(0, OFFLINE);
  queue_id = 0;
  cluster = "other/list";
  sqlite3 *db = open_node(1, OFFLINE);
  for (int i = 1; i <= 5; i++)
    send_with_row(i % 2 ? former : db, i);
  close_and_exit(former);
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_pending"), 2);
  msg_node_store(last_opened)->queue_id = 7;
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_pending"), 5);
  send_with_row(db, 6);
  away = false;
  UNTIL(host_int(db, "SELECT msg_flush()") == 0);
  assert_string_equal(delivered(), "1 2 3 4 5 6");
  close_and_exit(db);
  assert_int_equal(stored_rows(), 0);
}

static void an_exclusively_locked_file_has_its_outbox(void **state) {
  (void)state;
  away = true;
  sqlite3 *db = open_node(0, OFFLINE);
  host_run(db, "PRAGMA locking_mode = EXCLUSIVE; SELECT msg_send('t', 1); SELECT msg_close()");
  end_closed_processes();
  away = false;
  host_run(db, "SELECT msg_open('list:1')");
  send_with_row(db, 2);
  assert_string_equal(delivered(), "1 2");
  close_and_exit(db);
}

/* --- syncing the file ---------------------------------------------------------------------- */

/* This VFS wraps the default one. It tells the relay's journals by the flag that they are opened
 * with, and notes how many messages the store had when one of them was last synced. */
static sqlite3_vfs *default_vfs, counting_vfs;
static atomic_int relay_syncs, delivered_at_sync;
static atomic_bool sync_fails;

static int count_sync(sqlite3_file *file, int flags) {
  (void)file, (void)flags;
  if (sync_fails)
    return SQLITE_IOERR_FSYNC;
  msg_mutex_lock(mtx);
  delivered_at_sync = (int)remote.n;
  msg_mutex_unlock(mtx);
  relay_syncs++;
  return SQLITE_OK;
}

static int open_counted(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags,
                        int *out_flags) {
  (void)vfs;
  int code = default_vfs->xOpen(default_vfs, name, file, flags, out_flags);
  if (code == SQLITE_OK && (flags & SQLITE_OPEN_SUPER_JOURNAL)) {
    sqlite3_io_methods *methods = (void *)((char *)file + default_vfs->szOsFile);
    *methods = *file->pMethods;
    methods->xSync = count_sync;
    file->pMethods = methods;
  }
  return code;
}

static const char *counted(const char *file) {
  static char uri[300];
  snprintf(uri, sizeof uri, "file:%s?vfs=counting", file);
  return uri;
}

static int setup_counting(void **state) {
  setup(state);
  path = counted(path);
  relay_syncs = 0;
  if (default_vfs)
    return 0;
  default_vfs = sqlite3_vfs_find(NULL);
  counting_vfs = *default_vfs;
  counting_vfs.zName = "counting";
  counting_vfs.szOsFile += (int)sizeof(sqlite3_io_methods);
  counting_vfs.xOpen = open_counted;
  return sqlite3_vfs_register(&counting_vfs, 0);
}

static void the_relay_syncs_what_a_commit_has_not(void **state) {
  static const struct {
    const char *pragmas;
    int syncs;
  } CASES[] = {
      {"journal_mode = wal; PRAGMA synchronous = normal", 1},
      {"journal_mode = wal; PRAGMA synchronous = off", 1},
      {"journal_mode = wal; PRAGMA synchronous = full", 0},
      {"journal_mode = wal; PRAGMA synchronous = extra", 0},
      {"locking_mode = exclusive; PRAGMA journal_mode = wal; PRAGMA synchronous = normal", 1},
      {"journal_mode = truncate; PRAGMA synchronous = normal", 1},
      {"journal_mode = delete; PRAGMA synchronous = normal", 0},
  };
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    setup_counting(state);
    sqlite3 *db = open_node(0, "");
    host_run(db, "PRAGMA %s", CASES[i].pragmas);
    send_and_flush(db, 1);
    send_and_flush(db, 2);
    assert_string_equal(delivered(), "1 2");
    assert_int_equal(relay_syncs, 2 * CASES[i].syncs);
    assert_true(relay_syncs == 0 || delivered_at_sync == 1);
    close_and_exit(db);
  }
}

#ifdef __linux__
static atomic_int folder_syncs;

/* This replaces the C library's function, and counts the folders that other threads sync. */
int fsync(int fd) {
  struct stat status;
  if (syscall(SYS_gettid) != getpid() && fstat(fd, &status) == 0 && S_ISDIR(status.st_mode))
    folder_syncs++;
  return (int)syscall(SYS_fsync, fd);
}

static void the_relay_syncs_the_deletion_of_a_journal(void **state) {
  static const char *const PRAGMAS[] = {"synchronous = full", "synchronous = extra",
                                        "journal_mode = wal; PRAGMA synchronous = normal"};
  for (size_t i = 0; i < sizeof PRAGMAS / sizeof *PRAGMAS; i++) {
    setup(state);
    sqlite3 *db = open_node(0, "");
    host_run(db, "PRAGMA %s", PRAGMAS[i]);
    folder_syncs = 0;
    send_and_flush(db, 1);
    assert_string_equal(delivered(), "1");
    assert_int_equal(folder_syncs, i == 0);
    close_and_exit(db);
  }
}
#endif

static void an_attached_file_is_synced_by_its_own_setting(void **state) {
  (void)state;
  path = host_path();
  sqlite3 *db = open_node(0, "");
  host_run(db, "ATTACH '%s' AS other", counted(host_path()));
  host_run(db, "PRAGMA main.synchronous = full; PRAGMA other.journal_mode = wal;"
               "PRAGMA other.synchronous = normal; CREATE TABLE other.orders(x);"
               "INSERT INTO orders VALUES (msg_send('t', 1))");
  flush(db);
  assert_string_equal(delivered(), "1");
  assert_int_equal(relay_syncs, 1);
  close_and_exit(db);
}

static void rows_wait_for_a_sync_that_succeeds_in_any_process(void **state) {
  (void)state;
  sync_fails = true;
  sqlite3 *db = open_node(0, OFFLINE), *other = open_node(1, OFFLINE);
  host_run(db, "PRAGMA journal_mode = wal; PRAGMA synchronous = normal");
  host_run(other, "PRAGMA synchronous = full");
  send_with_row(db, 1);
  send_with_row(db, 2);
  host_run(db, "SELECT msg_close()");
  UNTIL(host_int(other, "SELECT count(*) FROM msg_pending WHERE state <> 'refused'"
                        " AND last_error LIKE '%%cannot be synced%%'") > 0);
  assert_int_equal(applies, 0);
  sync_fails = false;
  assert_int_equal(host_int(other, "SELECT msg_flush()"), 0);
  assert_string_equal(delivered(), "1 2");
  assert_true(relay_syncs > 0);
  close_and_exit(other);
  close_and_exit(db);
}

/* --- refusals and discards ----------------------------------------------------------------- */

static void a_refused_batch_is_kept_and_blocks_nothing(void **state) {
  (void)state;
  away = refuses_poison = true;
  sqlite3 *db = open_node(0, OFFLINE);
  host_run(db, "SELECT msg_send('t', value) FROM json_each('[1, 666, 3]')");
  away = false;
  assert_int_equal(host_int(db, "SELECT msg_flush()"), 1);
  close_and_exit(db);
  db = open_node(1, "");
  send_with_row(db, 4);
  UNTIL(strcmp(delivered(), "1 3 4") == 0);
  assert_string_equal(host_text(db, "SELECT state || ' ' || last_error FROM msg_pending"),
                      "refused poison");
  refuses_poison = false;
  assert_int_equal(host_int(db, "SELECT msg_flush()"), 0);
  assert_string_equal(delivered(), "1 3 4 666");
  close_and_exit(db);
  assert_int_equal(stored_rows(), 0);
}

static void a_discard_reaches_the_relay_of_another_process(void **state) {
  (void)state;
  away = true;
  sqlite3 *db = open_node(0, OFFLINE), *shell = open_node(1, OFFLINE);
  host_run(db, "BEGIN; SELECT msg_send('t', value) FROM json_each('[1, 2, 3, 4]'); COMMIT");
  host_run(db, "BEGIN; DELETE FROM msg_pending; ROLLBACK; DELETE FROM msg_pending WHERE value = 1");
  UNTIL(host_int(db, "SELECT min(attempts) FROM msg_pending") > 0);
  host_run(shell, "DELETE FROM msg_pending WHERE value = 3");
  close_and_exit(shell);
  away = false;
  UNTIL(delivered()[0]);
  assert_string_equal(delivered(), "2 4");
  close_and_exit(db);
}

static void a_read_only_node_delivers_nothing(void **state) {
  (void)state;
  away = true;
  sqlite3 *db = open_node(0, OFFLINE);
  send_with_row(db, 1);
  close_and_exit(db);
  away = false;
  db = open_node(1, "\"read_only\": true");
  assert_int_equal(host_int(db, "SELECT count(*) FROM msg_pending"), 1);
  close_and_exit(db);
  assert_string_equal(delivered(), "");
}

static void close_does_not_wait_for_a_store_that_hangs(void **state) {
  (void)state;
  hangs = true;
  /* A close that waited for the write timeout would hang. */
  sqlite3 *db = open_node(0, OFFLINE ", \"write_timeout_ms\": 86400000");
  send_with_row(db, 1);
  UNTIL(applies > 0);
  host_close(db);
  assert_int_equal(closes, 0);
  hangs = false;
  UNTIL(closes == 1); /* The relay goes on without a connection, and then releases its store. */
  assert_string_equal(delivered(), "1");
}

/* --- the stored format --------------------------------------------------------------------- */

static void version_1_records_stay_readable(void **state) {
  (void)state;
  unsigned char stored[] = "\1"
                           "\3\1\0\0\0t"
                           "\5\4\0\0\0\4\0\0\0"
                           "\11\3\0\0\0a\0b"
                           "\14\2\0\0\0me"
                           "\16\1\0\0\0x"
                           "\16\1\0\0\0y"
                           "\25\4\0\0\0\xfe\xff\xff\xff";
  unsigned char again[sizeof stored - 1];
  msg_record r;
  assert_int_equal(msg_record_decode(stored, sizeof again, &r, NULL), MSG_OK);
  assert_int_equal(r.message.value.type, MSG_BLOB);
  assert_memory_equal(r.message.value.p, "a\0b", 3);
  assert_string_equal(r.message.recipients[1], "y");
  assert_true(r.message.priority == -2);
  assert_int_equal(msg_record_encode(&r, again), sizeof again);
  assert_memory_equal(again, stored, sizeof again);
  msg_record_clear(&r);

  assert_int_equal(msg_record_decode(stored, sizeof again - 1, &r, NULL), MSG_CORRUPT);
  for (size_t i = 0; i < sizeof again; i++) {
    again[i] ^= 0xF0;
    int rc = msg_record_decode(again, sizeof again, &r, NULL);
    assert_true(rc == MSG_UNSUPPORTED || (i > 1 && (rc == MSG_OK || rc == MSG_CORRUPT)));
    msg_record_clear(&r);
    again[i] = stored[i];
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test_setup(a_commit_delivers_once_and_cleans_up_later, setup),
      cmocka_unit_test_setup(a_node_learns_of_a_broadcast_that_only_the_receipt_reports, setup),
      cmocka_unit_test_setup(connections_in_a_row_share_one_receipt, setup),
      cmocka_unit_test_setup(a_failed_commit_delivers_nothing, setup),
      cmocka_unit_test_setup(a_busy_commit_is_recorded_once, setup),
      cmocka_unit_test_setup(a_large_insert_goes_in_parts, setup),
      cmocka_unit_test_setup(threads_and_competing_relays_keep_commit_order, setup),
      cmocka_unit_test_setup(deferred_commits_share_a_delivery_that_a_direct_send_follows, setup),
      cmocka_unit_test_setup(one_of_several_connections_that_close_at_once_waits, setup),
      cmocka_unit_test_setup(a_thread_waits_for_the_relays_of_short_lived_connections, setup),
      cmocka_unit_test_setup(nobody_waits_for_a_deferred_commit_in_an_outage, setup),
      cmocka_unit_test_setup(an_idle_node_delivers_what_another_left, setup),
      cmocka_unit_test_setup(rows_of_a_former_address_keep_their_place, setup),
      cmocka_unit_test_setup(an_exclusively_locked_file_has_its_outbox, setup),
      cmocka_unit_test(the_relay_syncs_what_a_commit_has_not),
#ifdef __linux__
      cmocka_unit_test(the_relay_syncs_the_deletion_of_a_journal),
#endif
      cmocka_unit_test_setup(an_attached_file_is_synced_by_its_own_setting, setup_counting),
      cmocka_unit_test_setup(rows_wait_for_a_sync_that_succeeds_in_any_process, setup_counting),
      cmocka_unit_test_setup(a_refused_batch_is_kept_and_blocks_nothing, setup),
      cmocka_unit_test_setup(a_discard_reaches_the_relay_of_another_process, setup),
      cmocka_unit_test_setup(a_read_only_node_delivers_nothing, setup),
      cmocka_unit_test_setup(close_does_not_wait_for_a_store_that_hangs, setup),
      cmocka_unit_test_setup(version_1_records_stay_readable, setup),
  };
  host_close(host_open_static(":memory:")); /* This installs the allocator. */
  mtx = msg_mutex_new();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
