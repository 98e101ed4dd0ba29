/* The contract of store/counters.h, and the history on top of it. */
#include <stdio.h>

#include "contract/contract.h"
#include "engine/monitor/history.h"

/* Returns -1 while counting is disabled. */
static int64_t total(contract *k, msg_session *s, int figure) {
  msg_tally totals = {0};
  bool enabled = false;
  OK(s->ops->counters.read(s, &enabled, &totals, &k->err));
  const msg_tally_row *row = msg_tally_find(&totals, "t");
  int64_t value = row ? row->figure[figure] : 0;
  msg_tally_clear(&totals);
  return enabled ? value : -1;
}

static void only_an_enabled_queue_is_counted(void **state) {
  contract *k = *state;
  msg_session *other = contract_session(k, "other");
  assert_int_equal(total(k, k->s, MSG_FIGURE_SENT), -1);
  for (int sent = 1; sent <= 2; sent++) {
    OK(k->s->ops->counters.enable(k->s, true, &k->err));
    PUT(.topic = "t", .exclusive = true, .ttl_ms = 600000);
    contract_put(k, other, &(contract_spec){.topic = "t", .ttl_ms = 600000});
    assert_int_equal(total(k, k->s, MSG_FIGURE_SENT), sent);
  }
  contract_pass(k, 700000);
  OK(k->s->ops->counters.sweep(k->s, &k->err));
  assert_int_equal(total(k, k->s, MSG_FIGURE_EXPIRED), 2);
  assert_int_equal(total(k, other, MSG_FIGURE_SENT), -1);
  for (int i = 0; i < 2; i++)
    OK(k->s->ops->counters.enable(k->s, false, &k->err));
  assert_int_equal(total(k, k->s, MSG_FIGURE_SENT), -1);
}

static int keep_newest(void *arg, const msg_sample *sample) {
  const msg_tally_row *row = msg_tally_find(&sample->topics, "t");
  for (int figure = 0; row && figure < MSG_FIGURE_COUNT; figure++)
    ((int64_t *)arg)[figure] = row->figure[figure];
  return MSG_OK;
}

static void a_sample_has_the_percentiles_of_its_waits(void **state) {
  contract *k = *state;
  int64_t at_ms, figure[MSG_FIGURE_COUNT] = {0};
  OK(msg_history_sample(k->s, 0, &at_ms, &k->err));
  PUT(.topic = "t", .text = "a", .exclusive = true);
  contract_pass(k, 9000000);
  PUT(.topic = "t", .text = "b", .exclusive = true);
  contract_pass(k, 1000000);
  assert_string_equal(contract_claimed(k, "worker", "t", 2), "a b");
  OK(msg_history_sample(k->s, 0, &at_ms, &k->err));
  OK(msg_history_list(k->s, 0, keep_newest, figure, &k->err));
  assert_in_range(figure[MSG_FIGURE_WAIT_P50_MS], 1000000, 1250000);
  assert_in_range(figure[MSG_FIGURE_WAIT_P99_MS], 10000000, 12500000);
}

/* ---- folding idle topics ---- */

enum { IDLE_SAMPLES = 60 };

static void count_sent(contract *k, const char *topic, int64_t n) {
  msg_tally sent = {0};
  msg_tally_add(&sent, topic, MSG_FIGURE_SENT, n);
  OK(k->s->ops->counters.add(k->s, &sent, &k->err));
  msg_tally_clear(&sent);
}

/* Counts one send for each of `n` topics. */
static void count_rooms(contract *k, const char *prefix, int n) {
  msg_tally sent = {0};
  for (int i = 0; i < n; i++) {
    char topic[32];
    snprintf(topic, sizeof topic, "%s.%d", prefix, i);
    msg_tally_add(&sent, topic, MSG_FIGURE_SENT, 1);
  }
  OK(k->s->ops->counters.add(k->s, &sent, &k->err));
  msg_tally_clear(&sent);
}

static int64_t sent_in(const msg_tally *t, const char *topic) {
  const msg_tally_row *row = msg_tally_find(t, topic);
  return row ? row->figure[MSG_FIGURE_SENT] : 0;
}

static void expect_totals(contract *k, size_t rows, int64_t of_t, int64_t of_others) {
  msg_tally totals = {0};
  bool enabled = false;
  OK(k->s->ops->counters.read(k->s, &enabled, &totals, &k->err));
  assert_int_equal(totals.n, rows);
  assert_int_equal(sent_in(&totals, "t"), of_t);
  assert_int_equal(sent_in(&totals, MSG_TALLY_OTHERS), of_others);
  msg_tally_clear(&totals);
}

static int add_sample(void *sums, const msg_sample *sample) {
  msg_tally_merge(sums, &sample->topics);
  return MSG_OK;
}

/* Takes a sample, and checks the sends that it shows. */
static void expect_sample(contract *k, int64_t of_t, int64_t of_others) {
  msg_tally sums = {0};
  int64_t at_ms;
  OK(msg_history_sample(k->s, 0, &at_ms, &k->err));
  OK(msg_history_list(k->s, at_ms, add_sample, &sums, &k->err));
  assert_int_equal(sent_in(&sums, "t"), of_t);
  assert_int_equal(sent_in(&sums, MSG_TALLY_OTHERS), of_others);
  msg_tally_clear(&sums);
}

static void a_fold_applies_once_and_leaves_later_counts(void **state) {
  contract *k = *state;
  msg_tally idle = {0};
  msg_tally_add(&idle, "t", MSG_FIGURE_SENT, 2);
  msg_tally_add(&idle, "room.0", MSG_FIGURE_SENT, 1);
  OK(k->s->ops->counters.fold(k->s, &idle, &k->err));
  assert_int_equal(total(k, k->s, MSG_FIGURE_SENT), -1);
  OK(k->s->ops->counters.enable(k->s, true, &k->err));
  count_sent(k, "t", 5);
  count_rooms(k, "room", MSG_TALLY_TOPICS - 1);
  expect_totals(k, MSG_TALLY_TOPICS, 5, 0);
  for (int i = 0; i < 2; i++) {
    OK(k->s->ops->counters.fold(k->s, &idle, &k->err));
    expect_totals(k, MSG_TALLY_TOPICS, 3, 3);
  }
  count_rooms(k, "hall", 2); /* Exactly one place has become free. */
  expect_totals(k, MSG_TALLY_TOPICS + 1, 3, 4);
  msg_tally_clear(&idle);
}

/* The next sample will fold "t" with its 5 sends and the rooms, but not "full" and "busy". */
static void make_a_fold_due(contract *k) {
  expect_sample(k, 0, 0);
  PUT(.topic = "full", .exclusive = true, .ttl_ms = 6000000);
  count_sent(k, "t", 5);
  count_sent(k, "busy", 1);
  count_rooms(k, "room", MSG_TALLY_TOPICS - 3);
  expect_sample(k, 5, 0);
  for (int i = 0; i < IDLE_SAMPLES; i++) {
    if (i == 1)
      count_sent(k, "busy", 1);
    expect_sample(k, 0, 0);
  }
  expect_totals(k, MSG_TALLY_TOPICS, 5, 0);
}

static const struct msg_session_ops *real_ops;

static int fold_and_fail(msg_session *s, const msg_tally *idle, msg_err *err) {
  int rc = real_ops->counters.fold(s, idle, err);
  return rc == MSG_OK ? msg_err_set(err, MSG_IO, "the sampler ends after its fold") : rc;
}

static void an_interrupted_fold_adds_no_events(void **state) {
  contract *k = *state;
  int64_t at_ms;
  make_a_fold_due(k);
  real_ops = k->s->ops;
  struct msg_session_ops failing = *real_ops;
  failing.counters.fold = fold_and_fail;
  count_sent(k, "late", 7);
  k->s->ops = &failing;
  int rc = msg_history_sample(k->s, 0, &at_ms, &k->err);
  k->s->ops = real_ops;
  assert_int_equal(rc, MSG_IO);
  count_sent(k, "t", 2);
  expect_sample(k, 2, 7);
  expect_totals(k, 4, 2, 7 + 5 + MSG_TALLY_TOPICS - 3);
  /* The topic "busy" is now idle for long enough, but there are free places. */
  expect_sample(k, 0, 0);
  expect_sample(k, 0, 0);
  expect_totals(k, 4, 2, 7 + 5 + MSG_TALLY_TOPICS - 3);
}

/* This is the state after a sampler of version 0.6.0 has overtaken a fold. */
static void a_fold_that_the_head_lacks_adds_no_events(void **state) {
  contract *k = *state;
  msg_tally idle = {0};
  expect_sample(k, 0, 0);
  count_sent(k, "t", 5);
  expect_sample(k, 5, 0);
  msg_tally_add(&idle, "t", MSG_FIGURE_SENT, 5);
  OK(k->s->ops->counters.fold(k->s, &idle, &k->err));
  expect_sample(k, 0, 0);
  expect_totals(k, 1, 0, 5);
  msg_tally_clear(&idle);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(a_fold_applies_once_and_leaves_later_counts),
    cmocka_unit_test(an_interrupted_fold_adds_no_events),
    cmocka_unit_test(a_fold_that_the_head_lacks_adds_no_events),
    cmocka_unit_test(only_an_enabled_queue_is_counted),
    cmocka_unit_test(a_sample_has_the_percentiles_of_its_waits),
};
const contract_group contract_counters = {"counter", tests, sizeof tests / sizeof *tests};
