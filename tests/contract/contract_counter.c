/* The contract of store/counters.h, and the history on top of it. */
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

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(only_an_enabled_queue_is_counted),
    cmocka_unit_test(a_sample_has_the_percentiles_of_its_waits),
};
const contract_group contract_counters = {"counter", tests, sizeof tests / sizeof *tests};
