/* test_barrier.c - the kinds of the barrier, with real relays, two files in memory, and a store
 * that takes a row only when the test allows it. */
#include "base/mem.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "support/cmocka_compat.h"
#include "support/planned_clock.h"
#include "support/timing.h"

enum { FILES = 2, KINDS = MSG_BARRIER_OWN_ROWS + 1, TIMEOUT_MS = 3600000, OLD_MS = 60000 };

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

static unsigned caps(const msg_store *store) {
  (void)store;
  return 0;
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

static int set_up(void **state) {
  (void)state;
  txn = (msg_txn){.ops = &OUTBOX_OPS, .host = tables};
  allowed_row = refused_row = last_row = 0;
  open_result = MSG_OK;
  queries = 0;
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
      assert_int_equal(msg_relay_wait(f->relay, MSG_RELAY_BRIEFLY, WAKE_MS, NULL, NULL), MSG_OK);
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
  assert_int_equal(msg_relay_wait(channel->files->relay, MSG_RELAY_BRIEFLY, WAKE_MS, NULL, NULL),
                   MSG_OK);
  assert_int_equal(undelivered(), 1);
}

/* The barrier calls `probe` only while it waits. */
static int pass(enum msg_barrier_kind kind, bool (*probe)(void *arg)) {
  const msg_settle_item item = {.id = job};
  const msg_call call = {.session = channel->session, .interrupted = probe};
  return msg_barrier_wait(channel, &call, (msg_barrier){kind, .job = &job, .items = &item, .n = 1},
                          &error);
}

static bool interrupt(void *arg) {
  (void)arg;
  return true;
}

/* Returns a letter for each kind, in the order ALL, OPEN, REDELIVERY, JOB, SETTLEMENTS, EDITS,
 * CLAIMS, MEMBERS, OWN_ROWS. The call passes (-), waits (w), gets MSG_NOTFOUND (n) or fails (f). */
static const char *outcomes(void) {
  static char letters[KINDS + 1];
  for (int kind = 0; kind < KINDS; kind++) {
    int rc = pass((enum msg_barrier_kind)kind, interrupt);
    assert_true(rc == MSG_OK || rc == MSG_INTERRUPTED || rc == MSG_NOTFOUND || rc == open_result);
    letters[kind] = rc == MSG_OK ? '-' : rc == MSG_NOTFOUND ? 'n' : rc == open_result ? 'f' : 'w';
  }
  return letters;
}

/* --- the rows that each kind names --------------------------------------------------------- */

static void each_kind_waits_only_for_its_rows(void **state) {
  static const struct {
    enum row row;
    const msg_oid *id;
    const char *outcomes;
  } CASES[] = {
      {SEND, &job, "wwww-----"},    {SEND, &other_job, "www------"},
      {MEMBER, &job, "wwww---w-"},  {MEMBER, &other_job, "www----w-"},
      {RELEASE, &job, "wwwww-w--"}, {RELEASE, &other_job, "www-w----"},
      {ACK, &job, "wwwnw-w--"},     {ACK, &other_job, "www-w----"},
      {STEP, &job, "www---w--"},    {STEP, &other_job, "www------"},
      {SIGNAL, &job, "www---w--"},  {SIGNAL, &other_job, "www------"},
      {REMOVAL, &job, "wwwwwww--"}, {REMOVAL, &other_job, "www-ww---"},
  };
  (void)state;
  assert_string_equal(outcomes(), "---------");
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    start_again();
    commit((int)(i / 2 % FILES), CASES[i].row, *CASES[i].id);
    assert_string_equal(outcomes(), CASES[i].outcomes);
  }
}

static void an_acknowledgement_is_found_among_other_rows_of_its_job(void **state) {
  (void)state;
  commit(0, RELEASE, job);
  commit(0, ACK, job);
  commit(0, RELEASE, job);
  assert_int_equal(pass(MSG_BARRIER_JOB, interrupt), MSG_NOTFOUND);
}

static void claims_include_those_that_the_transaction_has_settled(void **state) {
  (void)state;
  commit(0, STEP, other_job);
  load();
  assert_int_equal(pass(MSG_BARRIER_CLAIMS, interrupt), MSG_OK);
  msg_write ack = {.record = {MSG_RECORD_SETTLE, .message.id = other_job}, .store = channel->store};
  assert_int_equal(msg_buffer_add(&txn.buffer, &ack, NULL), MSG_OK);
  assert_int_equal(pass(MSG_BARRIER_CLAIMS, interrupt), MSG_INTERRUPTED);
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
  assert_int_equal(pass(MSG_BARRIER_CLAIMS, NULL), MSG_OK);
  assert_int_equal(undelivered(), 0);
}

static void the_store_is_asked_once_and_only_while_members_wait(void **state) {
  (void)state;
  job_is_member = false;
  assert_int_equal(pass(MSG_BARRIER_MEMBERS, interrupt), MSG_OK);
  assert_int_equal(queries, 0);
  commit(0, MEMBER, other_job);
  commit(1, MEMBER, other_job);
  load();
  assert_int_equal(pass(MSG_BARRIER_MEMBERS, interrupt), MSG_OK);
  assert_int_equal(queries, 1);
}

static void own_rows_are_those_of_every_channel_to_the_same_store(void **state) {
  (void)state;
  msg_channel *same_store = open_channel("first"), *other_store = open_channel("second");
  commit(0, SEND, other_job);
  adopt_rows();
  assert_int_equal(pass(MSG_BARRIER_OWN_ROWS, interrupt), MSG_INTERRUPTED);
  channel = same_store;
  assert_int_equal(pass(MSG_BARRIER_OWN_ROWS, interrupt), MSG_INTERRUPTED);
  channel = other_store;
  assert_int_equal(pass(MSG_BARRIER_OWN_ROWS, interrupt), MSG_OK);
}

/* --- loading ------------------------------------------------------------------------------- */

static void each_kind_has_its_own_reasons_to_stop_at_an_unreadable_file(void **state) {
  static const struct {
    int result;
    const char *outcomes;
  } CASES[] = {{MSG_BUSY, "--fff----"},
               {MSG_NOMEM, "ff-fff---"},
               {MSG_INTERRUPTED, "ff-fff---"},
               {MSG_NOTFOUND, "--n------"},
               {MSG_AUTH, "---------"}};
  (void)state;
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    open_result = CASES[i].result;
    assert_string_equal(outcomes(), CASES[i].outcomes);
  }
}

static void claims_and_members_load_no_rows(void **state) {
  (void)state;
  commit(0, ACK, job);
  commit(0, MEMBER, other_job);
  for (int kind = MSG_BARRIER_CLAIMS; kind < KINDS; kind++)
    assert_int_equal(pass((enum msg_barrier_kind)kind, interrupt), MSG_OK);
  assert_int_equal(undelivered(), 0);
}

static void without_the_outbox_only_the_kinds_that_do_not_load_wait(void **state) {
  (void)state;
  commit(0, ACK, job);
  adopt_rows();
  channel->settings.outbox = false;
  assert_string_equal(outcomes(), "------w-w");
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

static int pass_slowly(enum msg_barrier_kind kind) {
  channel->settings.write_timeout_ms = PLANNED_TIMEOUT_MS;
  planned_clock_start();
  int rc = pass(kind, deliver_slowly);
  planned_clock_stop();
  return rc;
}

static void progress_extends_the_timeout_except_at_open_and_for_own_rows(void **state) {
  (void)state;
  for (int kind = 0; kind < KINDS; kind++) {
    const bool is_fixed = kind == MSG_BARRIER_OPEN || kind == MSG_BARRIER_OWN_ROWS;
    start_again();
    commit(0, SEND, other_job);
    commit(0, MEMBER, other_job);
    commit(0, REMOVAL, job);
    adopt_rows();
    /* The planned clock would never end the wait for receipts, which has no probe. */
    if (kind == MSG_BARRIER_JOB || kind == MSG_BARRIER_SETTLEMENTS)
      channel->own_call.interrupted = interrupt;
    assert_int_equal(pass_slowly((enum msg_barrier_kind)kind), is_fixed ? MSG_UNAVAILABLE : MSG_OK);
    assert_int_equal(undelivered(), is_fixed ? 1 : 0);
  }
}

static void only_own_rows_share_one_timeout_among_the_files(void **state) {
  (void)state;
  for (int shares = 0; shares <= 1; shares++) {
    start_again();
    commit(0, SEND, other_job);
    commit(1, SEND, other_job);
    commit(1, SEND, other_job);
    adopt_rows();
    assert_int_equal(pass_slowly(shares ? MSG_BARRIER_OWN_ROWS : MSG_BARRIER_OPEN),
                     shares ? MSG_UNAVAILABLE : MSG_OK);
  }
}

static void a_later_row_of_another_connection_does_not_fail_the_call(void **state) {
  (void)state;
  commit(0, SEND, other_job);
  adopt_rows();
  commit(0, SEND, other_job);
  commit(0, SEND, other_job);
  load();
  assert_int_equal(pass_slowly(MSG_BARRIER_OWN_ROWS), MSG_OK);
  assert_int_equal(undelivered(), 1);
}

static void a_barrier_that_may_not_wait_fails_at_once(void **state) {
  (void)state;
  commit(0, SEND, job);
  const msg_call call = {.interrupted = interrupt};
  assert_int_equal(
      msg_barrier_wait(channel, &call, (msg_barrier){MSG_BARRIER_OPEN, .no_wait = true}, &error),
      MSG_UNAVAILABLE);
  assert_string_equal(error.text, "committed writes still wait in the outbox (see msg_pending): "
                                  "the server has not answered yet");
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
  const struct CMUnitTest tests[] = {
      TEST(each_kind_waits_only_for_its_rows),
      TEST(an_acknowledgement_is_found_among_other_rows_of_its_job),
      TEST(claims_include_those_that_the_transaction_has_settled),
      TEST(only_a_refused_step_of_a_claim_gets_another_attempt),
      TEST(the_store_is_asked_once_and_only_while_members_wait),
      TEST(own_rows_are_those_of_every_channel_to_the_same_store),
      TEST(each_kind_has_its_own_reasons_to_stop_at_an_unreadable_file),
      TEST(claims_and_members_load_no_rows),
      TEST(without_the_outbox_only_the_kinds_that_do_not_load_wait),
      TEST(progress_extends_the_timeout_except_at_open_and_for_own_rows),
      TEST(only_own_rows_share_one_timeout_among_the_files),
      TEST(a_later_row_of_another_connection_does_not_fail_the_call),
      TEST(a_barrier_that_may_not_wait_fails_at_once),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
