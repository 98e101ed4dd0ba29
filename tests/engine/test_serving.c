/* test_serving.c - a worker is recorded although it is busy, or its first attempt has failed. */
#include "base/clock.h"
#include "engine/node/serving.h"
#include "support/cmocka_compat.h"
#include "support/rig.h"

static rig r;
static peer worker, other;

static int setup(void **state) {
  (void)state;
  rig_open_pair(&r, RIG_FILE, &worker, "worker", &other, "other");
  return 0;
}

static int teardown(void **state) {
  (void)state;
  msg_clock_shift(0);
  rig_close(&r);
  return 0;
}

static size_t count_records(void) {
  msg_texts records = {0};
  assert_int_equal(msg_serving_load(other.session, &records, NULL), MSG_OK);
  const size_t n = records.n;
  msg_texts_clear(&records);
  return n;
}

static int claim_with(msg_claim_options options, int64_t wait_ms) {
  msg_list jobs = MSG_LIST_INIT;
  msg_err err = MSG_ERR_INIT;
  options.is_worker = true;
  const int rc =
      msg_node_claim(worker.node, &worker.call, "t", 1, 0, wait_ms, &options, &jobs, &err);
  assert_int_equal(jobs.n, rc == MSG_OK);
  msg_list_clear(&jobs);
  return rc;
}

static int claim(void) {
  return claim_with((msg_claim_options){0}, 0);
}

static void claim_in_transaction(const char *end) {
  peer_enqueue(&other, "t", "job");
  assert_int_equal(peer_sql(&worker, "BEGIN"), 0);
  assert_int_equal(claim(), MSG_OK);
  assert_int_equal(peer_sql(&worker, end), 0);
}

static void a_claim_in_a_transaction_records_the_worker(void **state) {
  (void)state;
  claim_in_transaction("COMMIT");
  assert_int_equal(count_records(), 1);
  claim_in_transaction("COMMIT");
  assert_int_equal(fault_store_calls(r.store, FAULT_RECORD_PUT), 1);
}

static void a_record_that_was_rolled_back_is_written_again(void **state) {
  (void)state;
  claim_in_transaction("ROLLBACK");
  assert_int_equal(count_records(), 0);
  assert_int_equal(peer_sql(&worker, "BEGIN"), 0);
  assert_int_equal(claim(), MSG_OK);
  assert_int_equal(fault_store_calls(r.store, FAULT_RECORD_PUT), 2);

  /* The second claim of this transaction finds a record that is not committed. */
  peer_enqueue(&worker, "t", "job");
  assert_int_equal(claim(), MSG_OK);
  assert_int_equal(peer_sql(&worker, "ROLLBACK"), 0);
  msg_clock_shift(1000);
  claim_in_transaction("COMMIT");
  assert_int_equal(count_records(), 1);
}

static void a_claim_that_finds_the_file_locked_records_the_worker_with_its_job(void **state) {
  (void)state;
  peer_enqueue(&other, "t", "job");
  fault_store_fail(r.store, FAULT_RECORD_PUT, MSG_BUSY, 0, 1);
  assert_int_equal(claim(), MSG_OK);
  assert_int_equal(count_records(), 1);
}

static int wake_until_recorded(void *arg, msg_err *err) {
  (void)arg, (void)err;
  if (count_records() > 0)
    return MSG_EXISTS;
  peer_enqueue(&other, "elsewhere", "job");
  return MSG_OK;
}

static void a_waiting_claim_tries_again(void **state) {
  (void)state;
  fault_store_fail(r.store, FAULT_RECORD_PUT, MSG_BUSY, 0, 1);
  assert_int_equal(claim_with((msg_claim_options){.on_empty = wake_until_recorded}, 20000),
                   MSG_EXISTS);
}

static void the_first_claim_after_an_outage_records_the_worker(void **state) {
  (void)state;
  fault_store_fail(r.store, FAULT_RECORD_PUT, MSG_UNAVAILABLE, 0, 1);
  assert_int_equal(claim(), MSG_UNAVAILABLE);
  assert_int_equal(claim(), MSG_TIMEOUT);
  assert_int_equal(count_records(), 1);
}

static void a_failed_record_withholds_only_jobs_that_may_be_rolled_back(void **state) {
  (void)state;
  peer_enqueue(&other, "t", "job");
  fault_store_fail(r.store, FAULT_RECORD_PUT, MSG_IO, 0, 1);
  assert_int_equal(peer_sql(&worker, "BEGIN"), 0);
  assert_int_equal(claim(), MSG_IO);
  assert_int_equal(peer_sql(&worker, "ROLLBACK"), 0);
  fault_store_fail(r.store, FAULT_RECORD_PUT, MSG_BUSY, 0, -1);
  assert_int_equal(claim(), MSG_OK);
}

static void a_worker_without_the_right_to_record_can_claim(void **state) {
  (void)state;
  fault_store_fail(r.store, FAULT_RECORD_PUT, MSG_AUTH, 0, -1);
  claim_in_transaction("COMMIT");
  claim_in_transaction("COMMIT");
  assert_int_equal(fault_store_calls(r.store, FAULT_RECORD_PUT), 1);
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, setup, teardown)

int main(void) {
  const struct CMUnitTest tests[] = {
      TEST(a_claim_in_a_transaction_records_the_worker),
      TEST(a_record_that_was_rolled_back_is_written_again),
      TEST(a_claim_that_finds_the_file_locked_records_the_worker_with_its_job),
      TEST(a_waiting_claim_tries_again),
      TEST(the_first_claim_after_an_outage_records_the_worker),
      TEST(a_failed_record_withholds_only_jobs_that_may_be_rolled_back),
      TEST(a_worker_without_the_right_to_record_can_claim),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
