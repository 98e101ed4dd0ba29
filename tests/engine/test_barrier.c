/* test_barrier.c - the barrier, with real relays, two files in memory, and a store
 * that takes a row only when the test allows it. */
#include "base/mem.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "support/cmocka_compat.h"
#include "support/planned_clock.h"
#include "support/timing.h"

enum { FILES = 2, TIMEOUT_MS = 3600000, OLD_MS = 60000 };

/* --- the host's files ---------------------------------------------------------------------- */

/* Only the test's thread uses these, because a relay cannot open a table without the host. */
static struct msg_outbox_table {
  msg_entries rows; /* The newest row comes first. */
} tables[FILES];
static int open_result;

static bool describe_file(void *host, int index, msg_outbox_file *out) {
  (void)host;
  *out = (msg_outbox_file){.path = index == 0 ? "0" : "1", .vfs = ""};
  return index < FILES;
}

static bool is_attached(void *host, const msg_outbox_file *file) {
  (void)host, (void)file;
  return true;
}

static void identify(msg_outbox_file *file) {
  (void)file;
}

static int open_table(void *host, const msg_outbox_file *file, const msg_address *address,
                      enum msg_outbox_access access, int64_t busy_ms, msg_outbox_table **out,
                      msg_err *err) {
  (void)address, (void)access, (void)busy_ms, (void)err;
  *out = &tables[file->path[0] - '0'];
  return host ? open_result : MSG_UNSUPPORTED;
}

static void close_table(msg_outbox_table *table) {
  (void)table;
}

static int scan_table(msg_outbox_table *table, bool newest_first, msg_outbox_row_fn fn, void *arg,
                      msg_err *err) {
  (void)err;
  assert_true(newest_first);
  int rc = MSG_OK;
  for (const msg_entry *entry = table->rows.first; rc == MSG_OK && entry; entry = entry->next)
    rc = fn(arg, &entry->row);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int read_body(msg_outbox_table *table, msg_outbox_row *row, msg_err *err) {
  (void)table, (void)row, (void)err;
  return MSG_OK;
}

static int sync_file(const msg_outbox_file *file, msg_err *err) {
  (void)file, (void)err;
  return MSG_OK;
}

static int read_scope(msg_outbox_table *table, msg_outbox_scope *out, msg_err *err) {
  (void)table, (void)err;
  *out = (msg_outbox_scope){.is_recorded = true};
  return MSG_OK;
}

static bool try_record(void *host, const msg_outbox_file *file, const msg_address *address) {
  (void)host, (void)file, (void)address;
  return true;
}

static const msg_outbox_ops OUTBOX_OPS = {.file = describe_file,
                                          .is_attached = is_attached,
                                          .identify = identify,
                                          .open = open_table,
                                          .close = close_table,
                                          .scope = read_scope,
                                          .try_record = try_record,
                                          .scan = scan_table,
                                          .read_body = read_body,
                                          .sync = sync_file};

/* --- the store ----------------------------------------------------------------------------- */

/* The rows are numbered from 1, and each is the only batch of its writer. */
static _Atomic int64_t allowed_row; /* The delivery of any later row hangs. */
static _Atomic int64_t refused_row; /* Another process has recorded a refusal of this row. */
static msg_oid job, other_job;
static bool job_is_member;
static int queries;

static int read_receipt(msg_session *s, const msg_receipt *receipt, msg_receipt_state *out,
                        msg_err *err) {
  (void)s, (void)err;
  *out = (msg_receipt_state){.refused = receipt->first == refused_row};
  return MSG_OK;
}

static int apply(msg_session *s, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  (void)s, (void)actor, (void)err;
  while (unit->receipt->last > allowed_row)
    msg_clock_sleep_ms(1);
  return MSG_OK;
}

static bool job_was_listed;

static int next_claim(msg_find *find, msg_message *out, msg_err *err) {
  (void)find, (void)err;
  if (job_was_listed)
    return MSG_NOTFOUND;
  job_was_listed = true;
  *out = (msg_message){
      .id = job, .state = MSG_STATE_CLAIMED, .part_of = job_is_member ? msg_strdup("set") : NULL};
  return MSG_OK;
}

static void close_find(msg_find *find) {
  (void)find;
}

static int find_claims(msg_session *s, const msg_filter *filter, msg_find **out, msg_err *err) {
  static const struct msg_find_ops OPS = {next_claim, close_find};
  static msg_find find = {&OPS};
  (void)s, (void)filter, (void)err;
  queries++;
  job_was_listed = false;
  *out = &find;
  return MSG_OK;
}

static void close_session(msg_session *s) {
  msg_free(s);
}

static int open_session(msg_store *store, msg_host *host, const char *queue,
                        const msg_settings *settings, msg_session **out, msg_err *err) {
  static const struct msg_session_ops OPS = {
      .session_close = close_session,
      .admin.find = find_claims,
      .transaction = {.apply = apply, .receipt = read_receipt}};
  (void)host, (void)queue, (void)settings;
  *out = msg_alloc(sizeof **out);
  if (!*out)
    return msg_err_nomem(err);
  **out = (msg_session){.ops = &OPS, .store = store};
  return MSG_OK;
}

static void close_store(msg_store *store) {
  msg_free(store);
}

static thread_local bool is_server; /* The relays and nodes need less of a store without this. */

static unsigned caps(const msg_store *store) {
  (void)store;
  return is_server ? MSG_CAP_SERVER : 0;
}

static const char *place(const msg_store *store) {
  (void)store;
  return "test";
}

/* --- the connection ------------------------------------------------------------------------ */

static msg_txn txn;
static msg_channel *channel;
static int64_t last_row;
static msg_err error;

static msg_channel *open_channel(const char *target) {
  static const struct msg_store_ops OPS = {
      .store_close = close_store, .caps = caps, .place = place, .session_open = open_session};
  msg_store *store = msg_registry_find(target);
  if (!store) {
    store = msg_zalloc(sizeof *store);
    store->ops = &OPS;
    assert_int_equal(msg_registry_add(target, store, &store, NULL), MSG_OK);
  }
  msg_settings settings;
  msg_session *session = NULL;
  msg_node *node;
  msg_channel *opened;
  msg_settings_init(&settings);
  settings.write_timeout_ms = TIMEOUT_MS;
  assert_int_equal(open_session(store, NULL, "msg", &settings, &session, NULL), MSG_OK);
  assert_int_equal(msg_node_open(store, &settings, &node, NULL), MSG_OK);
  assert_int_equal(msg_channel_open(&txn, node, session, target, false, &opened, NULL), MSG_OK);
  msg_settings_clear(&settings);
  msg_registry_unref(store);
  return opened;
}

static int warnings;

static void count_warning(const char *text) {
  (void)text;
  warnings++;
}

static int set_up(void **state) {
  (void)state;
  txn = (msg_txn){.ops = &OUTBOX_OPS, .host = tables, .warn = count_warning};
  allowed_row = refused_row = last_row = 0;
  open_result = MSG_OK;
  queries = warnings = 0;
  job_is_member = true;
  job = msg_oid_new();
  other_job = msg_oid_new();
  channel = open_channel("first");
  return 0;
}

static int tear_down(void **state) {
  (void)state;
  allowed_row = INT64_MAX;
  msg_buffer_truncate(&txn.buffer, 0);
  while (txn.channels) {
    msg_node *node = txn.channels->node;
    msg_session *session = txn.channels->session;
    for (const msg_channel_file *f = txn.channels->files; f; f = f->next)
      assert_int_equal(
          msg_relay_wait(f->relay, MSG_ALL_ENTRIES, MSG_RELAY_BRIEFLY, WAKE_MS, NULL, NULL),
          MSG_OK);
    msg_channel_close(txn.channels);
    close_session(session);
    msg_node_close(node);
  }
  for (int i = 0; i < FILES; i++)
    msg_entries_clear(&tables[i].rows);
  return 0;
}

static void start_again(void) {
  tear_down(NULL);
  set_up(NULL);
}

enum row { SEND, MEMBER, RELEASE, ACK, STEP, SIGNAL, REMOVAL };

/* Commits a row as another process would, so the channel has to load it. */
static void commit(int file, enum row what, msg_oid id) {
  static const enum msg_record_kind KINDS_OF[] = {[RELEASE] = MSG_RECORD_SETTLE,
                                                  [ACK] = MSG_RECORD_SETTLE,
                                                  [STEP] = MSG_RECORD_STEP,
                                                  [SIGNAL] = MSG_RECORD_SIGNAL,
                                                  [REMOVAL] = MSG_RECORD_EDIT};
  msg_record record = {KINDS_OF[what], .message.topic = what == STEP ? NULL : (char *)"t"};
  if (what == STEP || what == SIGNAL) {
    record.step = (msg_step){.id = id, .name = (char *)"s", .is_signal = what == SIGNAL};
  } else {
    record.message.id = id;
    record.message.sender = record.message.owner = (char *)"node";
    record.message.part_of = what == MEMBER ? (char *)"set" : NULL;
    record.edit.removes = what == REMOVAL;
    record.how.verb = what == RELEASE ? MSG_SETTLE_RELEASE : MSG_SETTLE_ACK;
  }
  last_row++;
  msg_entry *entry = msg_entry_new(&(msg_outbox_row){.seq = last_row,
                                                     .writer = msg_oid_new(),
                                                     .batch = last_row,
                                                     .created_ms = msg_clock_now_ms() - OLD_MS,
                                                     .size = msg_record_encode(&record, NULL)},
                                   &record);
  msg_record_encode(&record, entry->body);
  entry->next = tables[file].rows.first;
  tables[file].rows.first = entry;
}

static void load(void) {
  assert_int_equal(msg_channel_refresh(channel, MSG_REFRESH_ADDED, NULL), MSG_OK);
}

/* Makes the rows so far count as those that the channel itself has committed. */
static void adopt_rows(void) {
  load();
  for (msg_channel_file *f = channel->files; f; f = f->next)
    f->last_serial =
        msg_backlog_committed(msg_relay_backlog(f->relay), &f->added, &f->discarded, false);
}

static size_t undelivered(void) {
  size_t count = 0;
  for (const msg_channel_file *f = channel->files; f; f = f->next)
    count += msg_relay_get_status(f->relay).count;
  return count;
}

static void await_refusal(void) {
  load();
  assert_int_equal(msg_relay_wait(channel->files->relay, MSG_ALL_ENTRIES, MSG_RELAY_BRIEFLY,
                                  WAKE_MS, NULL, NULL),
                   MSG_OK);
  assert_int_equal(undelivered(), 1);
}

enum operation {
  UNLISTED,
  CALL,
  QUERY,
  SCAN,
  JOB,
  CLAIM,
  ACKNOWLEDGE,
  RENEW,
  REDELIVERY,
  OPERATIONS
};

static int pass_as(msg_channel *own, enum operation which, msg_call call) {
  static const enum msg_operation_kind KINDS[] = {
      MSG_OPERATION_UNLISTED, MSG_OPERATION_CALL,  MSG_OPERATION_QUERY,
      MSG_OPERATION_SCAN,     MSG_OPERATION_JOB,   MSG_OPERATION_CLAIM,
      MSG_OPERATION_WRITE,    MSG_OPERATION_WRITE, MSG_OPERATION_REDELIVERY};
  struct msg_unit_settle settle = {.how.verb = which == RENEW ? MSG_SETTLE_EXTEND : MSG_SETTLE_ACK,
                                   .items = &(msg_settle_item){.id = job},
                                   .n = 1};
  const msg_unit unit = {.settles = &settle, .settle_count = 1};
  const bool writes = KINDS[which] == MSG_OPERATION_WRITE;
  call.session = channel->session;
  channel->edits_due_ms = 0;
  is_server = true;
  const int rc = msg_barrier_wait(own, &call,
                                  (msg_operation){.kind = KINDS[which],
                                                  .unit = writes ? &unit : NULL,
                                                  .job = writes ? NULL : &job},
                                  &error);
  is_server = false;
  return rc;
}

/* The barrier calls `probe` only while it waits. */
static int pass(enum operation which, bool (*probe)(void *arg)) {
  return pass_as(channel, which, (msg_call){.interrupted = probe});
}

static bool interrupt(void *arg) {
  (void)arg;
  return true;
}

/* Returns a letter for each operation, which passes (-), waits (w), gets MSG_NOTFOUND (n) or fails
 * (f). */
static const char *outcomes(void) {
  static char letters[OPERATIONS + 1];
  for (enum operation i = 0; i < OPERATIONS; i++) {
    int rc = pass(i, interrupt);
    assert_true(rc == MSG_OK || rc == MSG_INTERRUPTED || rc == MSG_NOTFOUND || rc == open_result);
    letters[i] = rc == MSG_OK ? '-' : rc == MSG_NOTFOUND ? 'n' : rc == open_result ? 'f' : 'w';
  }
  return letters;
}

/* --- the rows that each operation follows -------------------------------------------------- */

static void each_operation_waits_only_for_its_rows(void **state) {
  static const struct {
    enum row row;
    const msg_oid *id;
    const char *outcomes;
  } CASES[] = {
      {SEND, &job, "w-www---w"},    {SEND, &other_job, "w-ww----w"},
      {MEMBER, &job, "w-www-w-w"},  {MEMBER, &other_job, "w-ww--w-w"},
      {RELEASE, &job, "w-wwwww-w"}, {RELEASE, &other_job, "w-ww----w"},
      {ACK, &job, "w-wwnww-w"},     {ACK, &other_job, "w-ww----w"},
      {STEP, &job, "w-ww-ww-w"},    {STEP, &other_job, "w-ww----w"},
      {SIGNAL, &job, "w-ww-ww-w"},  {SIGNAL, &other_job, "w-ww----w"},
      {REMOVAL, &job, "w-wwwww-w"}, {REMOVAL, &other_job, "w-ww----w"},
  };
  (void)state;
  assert_string_equal(outcomes(), "---------");
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    start_again();
    commit((int)(i / 2 % FILES), CASES[i].row, *CASES[i].id);
    assert_string_equal(outcomes(), CASES[i].outcomes);
  }
}

static void only_a_renewal_and_the_checks_of_one_job_overtake_a_deferred_commit(void **state) {
  (void)state;
  commit(0, SEND, other_job);
  load();
  msg_relay_defer(channel->files->relay, 1);
  assert_string_equal(outcomes(), "wwww--w-w");
}

static void an_acknowledgement_is_found_among_other_rows_of_its_job(void **state) {
  (void)state;
  commit(0, RELEASE, job);
  commit(0, ACK, job);
  commit(0, RELEASE, job);
  assert_int_equal(pass(JOB, interrupt), MSG_NOTFOUND);
}

static void claims_include_those_that_the_transaction_has_settled(void **state) {
  (void)state;
  commit(0, STEP, other_job);
  load();
  assert_int_equal(pass(CLAIM, interrupt), MSG_OK);
  msg_write ack = {.record = {MSG_RECORD_SETTLE, .message.id = other_job}, .store = channel->store};
  assert_int_equal(msg_buffer_add(&txn.buffer, &ack, NULL), MSG_OK);
  assert_int_equal(pass(CLAIM, interrupt), MSG_INTERRUPTED);
}

static void only_a_refused_step_of_a_claim_gets_another_attempt(void **state) {
  (void)state;
  refused_row = 1;
  commit(0, RELEASE, job);
  await_refusal();
  assert_string_equal(outcomes(), "---------");

  start_again();
  refused_row = 1;
  commit(0, STEP, other_job);
  await_refusal();
  assert_string_equal(outcomes(), "---------");

  start_again();
  refused_row = allowed_row = 1;
  commit(0, STEP, job);
  await_refusal();
  assert_int_equal(pass(CLAIM, NULL), MSG_OK);
  assert_int_equal(undelivered(), 0);
}

static void the_store_is_asked_once_and_only_while_members_wait(void **state) {
  (void)state;
  job_is_member = false;
  assert_int_equal(pass(ACKNOWLEDGE, interrupt), MSG_OK);
  assert_int_equal(queries, 0);
  commit(0, MEMBER, other_job);
  commit(1, MEMBER, other_job);
  assert_int_equal(pass(ACKNOWLEDGE, interrupt), MSG_OK);
  assert_int_equal(queries, 1);
}

static void own_rows_are_those_of_every_channel_to_the_same_store(void **state) {
  (void)state;
  msg_channel *same_store = open_channel("first"), *other_store = open_channel("second");
  commit(0, SEND, other_job);
  adopt_rows();
  same_store->settings.outbox = other_store->settings.outbox = false;
  channel = same_store;
  assert_string_equal(outcomes(), "w--w----w");
  channel = other_store;
  assert_string_equal(outcomes(), "---------");
}

/* --- the thread that renews leases --------------------------------------------------------- */

static int pass_in_background(enum operation which, int64_t finished_ms) {
  return pass_as(NULL, which, (msg_call){.finished_ms = finished_ms});
}

static void the_thread_never_waits_and_follows_members_in_every_file(void **state) {
  (void)state;
  commit(1, MEMBER, other_job);
  load();
  assert_int_equal(pass_in_background(ACKNOWLEDGE, 1), MSG_BUSY);
  assert_int_equal(pass_in_background(RENEW, 1), MSG_OK);
  job_is_member = false;
  assert_int_equal(pass_in_background(ACKNOWLEDGE, 1), MSG_OK);
}

static void the_thread_follows_only_what_was_deferred_before_the_job_ended(void **state) {
  (void)state;
  commit(0, SEND, other_job);
  load();
  msg_relay_defer(channel->files->relay, 1);
  assert_int_equal(pass_in_background(ACKNOWLEDGE, msg_clock_now_ms()), MSG_BUSY);
  assert_int_equal(pass_in_background(ACKNOWLEDGE, msg_clock_now_ms() - 2 * (int64_t)OLD_MS),
                   MSG_OK);
}

/* --- loading ------------------------------------------------------------------------------- */

static void an_unreadable_file_stops_only_the_operations_that_require_it(void **state) {
  static const struct {
    int result;
    const char *outcomes;
  } CASES[] = {{MSG_BUSY, "f---f---f"},
               {MSG_NOMEM, "f-fff-f-f"},
               {MSG_INTERRUPTED, "f-fff-f-f"},
               {MSG_NOTFOUND, "--------n"},
               {MSG_AUTH, "---------"}};
  (void)state;
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    open_result = CASES[i].result;
    assert_string_equal(outcomes(), CASES[i].outcomes);
  }
}

static void calls_checks_and_renewals_load_no_rows(void **state) {
  (void)state;
  commit(0, ACK, job);
  assert_int_equal(pass(CALL, interrupt), MSG_OK);
  assert_int_equal(pass(CLAIM, interrupt), MSG_OK);
  assert_int_equal(pass(RENEW, interrupt), MSG_OK);
  assert_int_equal(undelivered(), 0);
}

/* --- timeouts ------------------------------------------------------------------------------ */

enum { PLANNED_TIMEOUT_MS = 100 };

/* Lets the next row through, which takes more than half of the timeout on the planned clock. */
static bool deliver_slowly(void *arg) {
  (void)arg;
  const msg_channel_file *f = channel->files;
  while (msg_relay_get_status(f->relay).count == 0)
    f = f->next;
  const msg_backlog *b = msg_relay_backlog(f->relay);
  msg_mutex_lock(b->mtx);
  allowed_row++;
  for (const size_t before = b->count; b->count == before;)
    msg_cond_wait_until(b->changed, b->mtx, MSG_NEVER);
  msg_mutex_unlock(b->mtx);
  planned_clock_pass(PLANNED_TIMEOUT_MS * 6 / 10);
  return false;
}

static bool deliver_nothing(void *arg) {
  (void)arg;
  planned_clock_pass(PLANNED_TIMEOUT_MS);
  return false;
}

static int pass_slowly(enum operation which, bool (*probe)(void *arg)) {
  channel->settings.write_timeout_ms = PLANNED_TIMEOUT_MS;
  planned_clock_start();
  int rc = pass(which, probe);
  planned_clock_stop();
  return rc;
}

static void each_delivery_restarts_the_timeout(void **state) {
  static const enum operation WAITING[] = {UNLISTED, QUERY,       SCAN,      JOB,
                                           CLAIM,    ACKNOWLEDGE, REDELIVERY};
  (void)state;
  for (size_t i = 0; i < sizeof WAITING / sizeof *WAITING; i++) {
    start_again();
    commit(0, SEND, other_job);
    commit(0, MEMBER, other_job);
    commit(0, REMOVAL, job);
    adopt_rows();
    assert_int_equal(pass_slowly(WAITING[i], deliver_slowly), MSG_OK);
    assert_int_equal(undelivered(), 0);
  }
}

static void an_operation_does_not_wait_for_the_rows_after_its_own(void **state) {
  (void)state;
  commit(0, RELEASE, job);
  commit(0, SEND, other_job);
  load();
  assert_int_equal(pass_slowly(CLAIM, deliver_slowly), MSG_OK);
  assert_int_equal(undelivered(), 1);
}

static void stuck_rows_delay_only_one_query_but_fail_each_edit(void **state) {
  (void)state;
  commit(0, SEND, other_job);
  assert_int_equal(pass_slowly(QUERY, deliver_nothing), MSG_OK);
  assert_int_equal(warnings, 1);
  assert_string_equal(outcomes(), "w-------w");
  assert_int_equal(pass_slowly(UNLISTED, deliver_nothing), MSG_UNAVAILABLE);
  assert_string_equal(error.text, "committed writes still wait in the outbox (see msg_pending): "
                                  "the server has not answered yet");
  adopt_rows();
  assert_int_equal(pass_slowly(SCAN, deliver_nothing), MSG_UNAVAILABLE);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
  const struct CMUnitTest tests[] = {
      TEST(each_operation_waits_only_for_its_rows),
      TEST(only_a_renewal_and_the_checks_of_one_job_overtake_a_deferred_commit),
      TEST(an_acknowledgement_is_found_among_other_rows_of_its_job),
      TEST(claims_include_those_that_the_transaction_has_settled),
      TEST(only_a_refused_step_of_a_claim_gets_another_attempt),
      TEST(the_store_is_asked_once_and_only_while_members_wait),
      TEST(own_rows_are_those_of_every_channel_to_the_same_store),
      TEST(the_thread_never_waits_and_follows_members_in_every_file),
      TEST(the_thread_follows_only_what_was_deferred_before_the_job_ended),
      TEST(an_unreadable_file_stops_only_the_operations_that_require_it),
      TEST(calls_checks_and_renewals_load_no_rows),
      TEST(each_delivery_restarts_the_timeout),
      TEST(an_operation_does_not_wait_for_the_rows_after_its_own),
      TEST(stuck_rows_delay_only_one_query_but_fail_each_edit),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
