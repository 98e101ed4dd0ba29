/* contract_history.c - the contract of store/history.h. */
#include "contract/contract.h"
#include "store/in_transit.h"

enum { HOUR_MS = 3600000, KEEP_MS = 24 * HOUR_MS };

/* Stores a policy for topic "t", and returns an actor that knows it. Release its policies. */
static msg_actor keeping(contract *k, msg_policies **policies) {
  msg_named_record record = {MSG_POLICY_KIND, "t", "keep_ms=86400000", MSG_RECORD_ANY};
  OK(k->s->ops->records.put(k->s, &record, &k->err));
  OK(msg_policies_load(k->s, policies, &k->err));
  msg_actor actor = contract_actor(k, "w");
  actor.policies = *policies;
  return actor;
}

/* Returns "value:outcome" for each run, joined by spaces. The text lasts until the next call. */
static const char *found(contract *k, msg_run_filter filter) {
  static char text[256];
  msg_runs *runs = NULL;
  msg_run run;
  int rc, n = 0;
  text[0] = '\0';
  OK(k->s->ops->history.find(k->s, &filter, &runs, &k->err));
  while ((rc = runs->ops->next(runs, &run, &k->err)) == MSG_OK)
    n += snprintf(text + n, sizeof text - (size_t)n, "%s%s:%s", n ? " " : "", run.value.p,
                  msg_outcome_name(run.outcome));
  runs->ops->close(runs);
  assert_int_equal(rc, MSG_NOTFOUND);
  return text;
}

static const char *listed(contract *k, const msg_oid *id, const char *topic, int64_t from_ms,
                          int64_t to_ms) {
  return found(k, (msg_run_filter){.id = id, .topic = topic, .from_ms = from_ms, .to_ms = to_ms});
}

static const char *runs_of(contract *k, const msg_oid *id) {
  return listed(k, id, NULL, 0, INT64_MAX);
}

static void claim_and_settle(contract *k, const msg_actor *actor, const char *topic,
                             const msg_settle *how, const msg_value *result) {
  msg_list claimed = MSG_LIST_INIT;
  contract_claim(k, k->s, actor->node, topic, 1, HOUR_MS, &claimed);
  assert_int_equal(claimed.n, 1);
  msg_settle_item item = {.id = claimed.at[0].id, .token = claimed.at[0].token, .result = result};
  OK(k->s->ops->settle(k->s, actor, how, &item, 1, &k->err));
  assert_true(item.done);
  OK(k->s->ops->settle(k->s, actor, how, &item, 1, &k->err)); /* A repetition adds no run. */
  msg_list_clear(&claimed);
}

static void history_has_a_run_for_each_attempt_that_ends(void **state) {
  contract *k = *state;
  msg_policies *policies = NULL;
  const msg_settle ack = {.verb = MSG_SETTLE_ACK};
  assert_string_equal(runs_of(k, NULL), "");
  const msg_actor actor = keeping(k, &policies);
  const msg_oid id = PUT(.topic = "t", .text = "a", .exclusive = true);
  PUT(.topic = "u", .text = "b", .exclusive = true);
  claim_and_settle(k, &actor, "u", &ack, NULL);
  claim_and_settle(k, &actor, "t", &(msg_settle){.verb = MSG_SETTLE_RELEASE}, NULL);
  claim_and_settle(k, &actor, "t", &(msg_settle){.verb = MSG_SETTLE_RELEASE, .failed = true}, NULL);
  assert_string_equal(contract_claimed(k, "w", "t", 1), "a");
  contract_pass(k, (int64_t)2 * HOUR_MS);
  claim_and_settle(k, &actor, "t", &ack, NULL);
  assert_string_equal(runs_of(k, &id), "a:failed a:lost a:done");
  assert_string_equal(listed(k, NULL, "u", 0, INT64_MAX), "");
  int64_t earlier_ms = msg_clock_now_ms() - HOUR_MS;
  assert_string_equal(listed(k, NULL, "t", 0, earlier_ms), "a:failed");
  assert_string_equal(listed(k, &id, "t", earlier_ms, INT64_MAX), "a:lost a:done");
  contract_pass(k, KEEP_MS - HOUR_MS);
  assert_string_equal(runs_of(k, &id), "a:lost a:done");
  msg_policies_release(policies);
}

static void history_shows_and_removes_a_run(void **state) {
  contract *k = *state;
  msg_policies *policies = NULL;
  const msg_actor actor = keeping(k, &policies);
  const msg_oid id = PUT(.topic = "t", .text = "a", .exclusive = true);
  const msg_value result = msg_value_int(42);
  claim_and_settle(k, &actor, "t", &(msg_settle){.verb = MSG_SETTLE_ACK}, &result);
  msg_runs *runs = NULL;
  msg_run run;
  OK(k->s->ops->history.find(k->s, &(msg_run_filter)MSG_RUN_FILTER_INIT, &runs, &k->err));
  OK(runs->ops->next(runs, &run, &k->err));
  assert_memory_equal(&run.id, &id, sizeof id);
  assert_string_equal(run.topic, "t");
  assert_string_equal(run.node, "w");
  assert_int_equal(run.attempt, 1);
  assert_int_equal(run.result.i, 42);
  assert_true(run.sent_ms > 0 && run.started_ms > 0 && run.started_ms <= run.finished_ms);
  msg_session *other = contract_session(k, "other");
  assert_int_equal(other->ops->history.remove(other, &id, run.key, &k->err), MSG_NOTFOUND);
  char *key = msg_strdup(run.key);
  runs->ops->close(runs);
  OK(k->s->ops->history.remove(k->s, &id, key, &k->err));
  assert_int_equal(k->s->ops->history.remove(k->s, &id, key, &k->err), MSG_NOTFOUND);
  assert_string_equal(runs_of(k, NULL), "");
  msg_free(key);
  msg_policies_release(policies);
}

static void history_records_deaths_and_cancellations_except_of_moved_jobs(void **state) {
  contract *k = *state;
  msg_policies *policies = NULL;
  const msg_actor actor = keeping(k, &policies);
  const msg_oid moved = PUT(.topic = "t", .text = "moved", .exclusive = true);
  msg_settle reject = {.verb = MSG_SETTLE_REJECT, .reason = MSG_REASON_IN_TRANSIT};
  claim_and_settle(k, &actor, "t", &reject, NULL);
  OK(k->s->ops->admin.remove(k->s, &actor, &moved, MSG_EXPECT_ANY, &k->err));
  const msg_oid broadcast = PUT(.topic = "t", .text = "broadcast");
  OK(k->s->ops->admin.remove(k->s, &actor, &broadcast, MSG_EXPECT_ANY, &k->err));
  assert_string_equal(runs_of(k, NULL), "");

  const msg_oid dead = PUT(.topic = "t", .text = "a", .exclusive = true);
  reject.reason = "bad";
  claim_and_settle(k, &actor, "t", &reject, NULL);
  OK(k->s->ops->admin.remove(k->s, &actor, &dead, MSG_EXPECT_ANY, &k->err));
  assert_string_equal(runs_of(k, &dead), "a:dead a:cancelled");

  const msg_oid dropped = PUT(.topic = "t", .text = "b", .exclusive = true);
  const msg_oid purged = PUT(.topic = "t", .text = "c", .exclusive = true);
  int64_t count = 0;
  msg_pattern *all = contract_pattern("*");
  OK(k->s->ops->flow.drop(k->s, "t", &dropped, 1, KEEP_MS, &count, &k->err));
  OK(k->s->ops->admin.purge(k->s, &actor, all, &count, &k->err));
  assert_string_equal(runs_of(k, &dropped), "b:cancelled");
  assert_string_equal(runs_of(k, &purged), "c:cancelled");
  msg_pattern_free(all);
  msg_policies_release(policies);
}

static void history_lists_the_newest_first_and_by_outcome(void **state) {
  contract *k = *state;
  msg_policies *policies = NULL;
  const msg_actor actor = keeping(k, &policies);
  const msg_settle fail = {.verb = MSG_SETTLE_RELEASE, .failed = true},
                   ack = {.verb = MSG_SETTLE_ACK};
  const char *const values[] = {"a", "b"};
  msg_oid id;
  for (size_t i = 0; i < 2; i++) {
    id = PUT(.topic = "t", .text = values[i], .exclusive = true);
    claim_and_settle(k, &actor, "t", &fail, NULL);
    contract_pass(k, HOUR_MS);
    claim_and_settle(k, &actor, "t", &ack, NULL);
    contract_pass(k, HOUR_MS);
  }
  msg_run_filter filter = {.to_ms = INT64_MAX, .newest_first = true};
  assert_string_equal(found(k, filter), "b:done b:failed a:done a:failed");
  filter.outcome = MSG_OUTCOME_FAILED;
  assert_string_equal(found(k, filter), "b:failed a:failed");
  filter.id = &id;
  assert_string_equal(found(k, filter), "b:failed");
  filter.outcome = MSG_OUTCOME_NONE;
  assert_string_equal(found(k, filter), "b:done b:failed");
  msg_policies_release(policies);
}

/* The unit has a late ack that a rejection follows, a timely ack, a failure and a late failure. */
static void history_has_one_run_for_each_settlement_of_a_relayed_unit(void **state) {
  contract *k = *state;
  if (msg_store_has(k->store, MSG_CAP_HOST_TXN))
    skip(); /* The local store has no outbox. */
  const char *values[] = {"a", "b", "c", "d"}, *old = "aaaaaaaaaaaaaaaaaaaaaaaa";
  msg_list claims = MSG_LIST_INIT;
  for (size_t i = 0; i < 4; i++) {
    PUT(.topic = "t", .text = values[i], .exclusive = true);
    contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  }
  const msg_message *job = claims.at;
  const msg_settle ack = {.verb = MSG_SETTLE_ACK}, reject = {.verb = MSG_SETTLE_REJECT};
  const msg_settle failure = {.verb = MSG_SETTLE_RELEASE, .failed = true};
  msg_settle_item items[] = {{job[0].id, old, .keep_ms = KEEP_MS},
                             {job[1].id, job[1].token, .keep_ms = KEEP_MS},
                             {job[2].id, job[2].token, .keep_ms = KEEP_MS},
                             {job[3].id, old, .keep_ms = KEEP_MS},
                             {job[0].id, job[0].token, .keep_ms = KEEP_MS}};
  const int64_t sent_ms = job[3].timestamp_ms + HOUR_MS;
  struct msg_unit_settle settles[] = {{ack, items, 2, "w", 5, sent_ms},
                                      {failure, items + 2, 2, "v", 5, sent_ms},
                                      {reject, items + 4, 1, "w", 5, sent_ms}};
  const msg_receipt receipt = {.writer = msg_oid_new(), .first = 1, .last = 1};
  const msg_actor actor = contract_actor(k, "");
  msg_unit unit = {.settles = settles, .settle_count = 3, .receipt = &receipt};
  OK(k->s->ops->transaction.apply(k->s, &actor, &unit, &k->err));
  const char *runs[] = {"a:done", "b:done", "c:failed", ""};
  const int states[] = {-1, -1, MSG_STATE_READY, MSG_STATE_CLAIMED};
  for (size_t i = 0; i < 4; i++) {
    assert_string_equal(runs_of(k, &job[i].id), runs[i]);
    assert_int_equal(contract_state(k, &job[i].id), states[i]);
  }
  unit.receipt = NULL;
  assert_int_equal(k->s->ops->transaction.apply(k->s, &actor, &unit, &k->err), MSG_LOCKED);
  msg_list_clear(&claims);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(history_lists_the_newest_first_and_by_outcome),
    cmocka_unit_test(history_has_a_run_for_each_attempt_that_ends),
    cmocka_unit_test(history_shows_and_removes_a_run),
    cmocka_unit_test(history_records_deaths_and_cancellations_except_of_moved_jobs),
    cmocka_unit_test(history_has_one_run_for_each_settlement_of_a_relayed_unit),
};
const contract_group contract_history = {"history", tests, sizeof tests / sizeof *tests};
