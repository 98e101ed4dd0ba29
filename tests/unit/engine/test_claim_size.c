/* test_claim_size.c - the rule by which workers size their claims. */
#include "engine/node/claim_size.h"
#include "support/cmocka_compat.h"

static void the_size_follows_the_history(void **state) {
  (void)state;
  static const struct {
    const char *why;
    msg_claim_history history;
    size_t slots, most, size;
  } CASES[] = {
      {"a worker begins with one job", {0}, 1, 100, 1},
      {"or with one for each free slot", {0}, 8, 800, 8},
      {"it does not grow before it knows its jobs", {.backlog = 1}, 1, 100, 1},
      {"nor without a backlog", {.job_us = 1}, 1, 100, 1},
      {"it grows fourfold", {.backlog = 4, .job_us = 1}, 1, 100, 16},
      {"up to the bound", {.backlog = 64, .job_us = 1}, 1, 100, 100},
      {"which can keep it at one job", {.backlog = 64, .job_us = 1}, 1, 1, 1},
      {"and up to 4 ms of work", {.backlog = 64, .job_us = 400}, 1, 100, 10},
      {"slow jobs are claimed alone", {.backlog = 64, .job_us = 2001}, 1, 100, 1},
      {"but still fill the slots", {.backlog = 64, .job_us = 9000}, 8, 800, 8},
      {"a far server allows more", {.backlog = 64, .job_us = 2000, .claim_us = 80000}, 1, 100, 40},
      {"up to a limit", {.backlog = 64, .job_us = 100000, .claim_us = 9000000}, 1, 100, 4},
      {"but not under the write lock",
       {.backlog = 64, .job_us = 2000, .claim_us = 80000, .holds_lock = true},
       1,
       100,
       2},
  };
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    const size_t size = msg_claim_size(&CASES[i].history, CASES[i].slots, CASES[i].most);
    if (size != CASES[i].size)
      fail_msg("%s: the size is %zu, not %zu", CASES[i].why, size, CASES[i].size);
  }
}

static void only_a_backlog_lets_the_next_claim_grow(void **state) {
  (void)state;
  static const struct {
    const char *why;
    size_t found;
    int64_t now_us;
    size_t backlog;
  } CLAIMS[] = {
      {"a job was ready", 1, 1, 1},
      {"and no second one", 0, 2, 0},
      {"a job for which the worker has waited is no backlog", 1, 3, 0},
      {"the next one is", 1, 4, 1},
      {"a claim need not be full", 3, 5, 3},
      {"a short gap does not end a backlog", 0, 6, 3},
      {"a long one does", 0, 30000, 0},
  };
  msg_claim_history history = {0};
  for (size_t i = 0; i < sizeof CLAIMS / sizeof *CLAIMS; i++) {
    msg_claim_note_jobs(&history, 1, CLAIMS[i].found, false, CLAIMS[i].now_us);
    if (history.backlog != CLAIMS[i].backlog)
      fail_msg("%s: the backlog is %zu", CLAIMS[i].why, history.backlog);
  }
}

static void a_claim_that_is_cut_shrinks_the_next_ones_slowly(void **state) {
  (void)state;
  static const size_t BACKLOGS[] = {6, 4, 3, 2, 1, 0};
  msg_claim_history history = {.backlog = 8};
  for (size_t i = 0; i < sizeof BACKLOGS / sizeof *BACKLOGS; i++) {
    msg_claim_note_jobs(&history, 1, 1, true, 1);
    assert_int_equal(history.backlog, BACKLOGS[i]);
  }
  msg_claim_note_jobs(&history, 1, 30, true, 1);
  assert_int_equal(history.backlog, 30);
}

static void the_estimates_err_towards_small_claims(void **state) {
  (void)state;
  msg_claim_history history = {0};
  msg_claim_note_job_time(&history, 0);
  assert_int_equal(history.job_us, 1);
  msg_claim_note_job_time(&history, 8000);
  msg_claim_note_job_time(&history, 10);
  assert_int_equal(history.job_us, 6000);

  assert_int_equal(msg_claim_wait_ms(&history), 100);
  msg_claim_note_claim_time(&history, 20000);
  msg_claim_note_claim_time(&history, 9000000);
  assert_int_equal(msg_claim_budget_us(&history), 40000);
  assert_int_equal(msg_claim_wait_ms(&history), 172);
  msg_claim_note_claim_time(&history, 20000);
  assert_int_equal(msg_claim_budget_us(&history), 20000);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(the_size_follows_the_history),
      cmocka_unit_test(only_a_backlog_lets_the_next_claim_grow),
      cmocka_unit_test(a_claim_that_is_cut_shrinks_the_next_ones_slowly),
      cmocka_unit_test(the_estimates_err_towards_small_claims),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
