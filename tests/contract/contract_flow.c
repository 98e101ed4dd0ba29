/* contract_flow.c - the contract of store/flow.h. */
#include "contract/contract.h"
#include "store/policy_set.h"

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

static void stored_policies_combine(void **state) {
  static const char *const ROWS[][2] = {
      {"*", "high_water=9 on_full=2 max_claimed=1 rate_per_s=0.5 keep_ms=7 inherits=1"},
      {"*.eu", "paused=1 inherits=1"},
      {"new.eu", "high_water=5 rate_per_s=-1 inherits=1"},
      {"old", "backoff_ms=3 "},
      {"old.keeps", "keep_ms=8 "},
      {"old.copy", "paused=1 max_claimed=4 for_pause=1 pauses_new=1 "},
  };
  static const char *const IN_FORCE[][2] = {
      {"new.eu", "high_water=5 on_full=0 paused=1 max_claimed=1 rate=-1.0 keep_ms=7"},
      {"old", "high_water=-1 on_full=0 paused=0 max_claimed=-1 rate=-1.0 keep_ms=7"},
      {"old.keeps", "high_water=9 on_full=2 paused=0 max_claimed=1 rate=0.5 keep_ms=8"},
      {"old.copy", "high_water=9 on_full=2 paused=1 max_claimed=1 rate=0.5 keep_ms=7"},
      {"cacheSyncType", "high_water=-1 on_full=0 paused=0 max_claimed=1 rate=0.5 keep_ms=7"},
  };
  contract *k = *state;
  msg_policies *set = NULL;
  for (size_t i = 0; i < sizeof ROWS / sizeof *ROWS; i++) {
    msg_named_record record = {MSG_POLICY_KIND, ROWS[i][0], ROWS[i][1], MSG_RECORD_ANY};
    OK(k->s->ops->records.put(k->s, &record, &k->err));
  }
  OK(msg_policies_load(k->s, &set, &k->err));
  for (size_t i = 0; i < sizeof IN_FORCE / sizeof *IN_FORCE; i++) {
    const msg_topic_policy p =
        msg_policies_merge(set, IN_FORCE[i][0], MSG_POLICY_RULES | MSG_POLICY_KEEP);
    char text[128];
    snprintf(text, sizeof text,
             "high_water=%d on_full=%d paused=%d max_claimed=%d rate=%.1f keep_ms=%d",
             (int)p.high_water, (int)p.on_full, (int)p.paused, (int)p.max_claimed, p.rate_per_s,
             (int)p.keep_ms);
    assert_string_equal(text, IN_FORCE[i][1]);
  }
  assert_string_equal(msg_policies_source(set, "new.eu", MSG_POLICY_PAUSED), "*.eu");
  const msg_topic_policy wider = msg_topic_policy_decode(ROWS[0][1]);
  const msg_topic_policy old = msg_topic_policy_decode(ROWS[3][1]);
  msg_str dropped = MSG_STR_INIT;
  msg_topic_policy_append_dropped(&dropped, &wider, &old);
  assert_string_equal(dropped.s, "high_water, max_claimed, rate_per_s");
  msg_str_clear(&dropped);
  msg_policies_release(set);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(flow_measures_what_waits),
    cmocka_unit_test(flow_drops_only_unclaimed_messages),
    cmocka_unit_test(stored_policies_combine),
};
const contract_group contract_flows = {"flow", tests, sizeof tests / sizeof *tests};
