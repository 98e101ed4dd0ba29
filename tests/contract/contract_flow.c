/* contract_flow.c - the contract of store/flow.h. */
#include "contract/contract.h"

static void assert_usage(contract *k, int64_t depth, int64_t senders, int64_t own) {
  msg_usage usage = {0};
  OK(k->s->ops->flow.measure(k->s, "t", "a", &usage, &k->err));
  assert_int_equal(usage.depth, depth);
  assert_int_equal(usage.senders, senders);
  assert_int_equal(usage.own, own);
}

static void track(contract *k) {
  if (k->s->ops->flow.track)
    OK(k->s->ops->flow.track(k->s, "t", &k->err));
}

static void flow_measures_what_waits(void **state) {
  contract *k = *state;
  int64_t claimed = 0;
  msg_oid job = PUT(.topic = "t", .text = "job", .sender = "a", .exclusive = true);
  PUT(.topic = "t", .text = "direct", .sender = "b", .to = "x", .to_also = "y");
  assert_string_equal(contract_claimed(k, "w", "t", 1), "job");
  track(k);
  PUT(.topic = "t", .sender = "a", .exclusive = true, .delay_ms = 3600000);
  PUT(.topic = "t", .sender = "c", .ttl_ms = 600000);
  PUT(.topic = "other", .sender = "a");
  assert_usage(k, 4, 3, 2);
  const char *const topics[] = {"other", "t", "u"};
  int64_t counts[] = {9, 9, 9};
  OK(k->s->ops->flow.claimed(k->s, topics, 3, counts, &k->err));
  assert_memory_equal(counts, ((int64_t[]){0, 1, 0}), sizeof counts);
  OK(k->s->ops->flow.claimed(k->s, &topics[1], 1, &claimed, &k->err));
  assert_int_equal(claimed, 1);

  assert_true(contract_settle(k, "w", MSG_SETTLE_REJECT, &job, NULL, 0));
  OK(k->s->ops->flow.claimed(k->s, &topics[1], 1, &claimed, &k->err));
  assert_int_equal(claimed, 0);
  assert_string_equal(contract_await(k, "x", NULL, 9), "direct");
  assert_usage(k, 3, 3, 1);
  assert_string_equal(contract_await(k, "y", NULL, 9), "direct");
  assert_usage(k, 2, 2, 1);
  contract_pass(k, 700000);
  assert_usage(k, 1, 1, 1);
}

static void flow_drops_only_unclaimed_messages(void **state) {
  contract *k = *state;
  msg_oid sent[3], found[3];
  sent[0] = PUT(.topic = "t", .text = "1", .sender = "a", .exclusive = true);
  sent[1] = PUT(.topic = "t", .text = "2", .sender = "a", .exclusive = true, .group = "g");
  sent[2] = PUT(.topic = "t", .text = "3", .sender = "b", .exclusive = true, .group = "g");
  track(k);
  assert_string_equal(contract_claimed(k, "w", "t", 1), "1");
  size_t n = 3;
  OK(k->s->ops->flow.oldest(k->s, "t", NULL, found, &n, &k->err));
  assert_int_equal(n, 2);
  assert_memory_equal(found, &sent[1], 2 * sizeof *found);
  OK(k->s->ops->flow.oldest(k->s, "t", "b", found, &n, &k->err));
  assert_int_equal(n, 1);
  assert_memory_equal(found, &sent[2], sizeof *found);

  int64_t dropped = 0;
  OK(k->s->ops->flow.drop(k->s, "t", sent, 2, 0, &dropped, &k->err));
  assert_int_equal(dropped, 1);
  assert_int_equal(contract_state(k, &sent[0]), MSG_STATE_CLAIMED);
  assert_string_equal(contract_claimed(k, "w", "t", 9), "3");
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(flow_measures_what_waits),
    cmocka_unit_test(flow_drops_only_unclaimed_messages),
};
const contract_group contract_flows = {"flow", tests, sizeof tests / sizeof *tests};
