/* contract_expiry.c - the contract: a job that has started becomes a dead letter when it
 * expires. */
#include "contract/contract.h"
#include "model/rpc.h"

enum { MINUTE_MS = 60000, TTL_MS = 10 * MINUTE_MS, HOUR_MS = 60 * MINUTE_MS };

#define EXPIRED(text) MSG_RUN_EXPIRED_WITH text

static const msg_settle RETRY = {MSG_SETTLE_RELEASE, HOUR_MS, .reason = "$boom", .failed = true};
static const msg_settle SNOOZE = {MSG_SETTLE_RELEASE, HOUR_MS, .refund = true};
static const msg_settle WAIT = {MSG_SETTLE_RELEASE, HOUR_MS, .refund = true, .signal = "go"};

static msg_oid put_job(contract *k) {
  return PUT(.topic = "t", .text = "job", .exclusive = true, .ttl_ms = TTL_MS);
}

static void claim(contract *k, int64_t lease_ms) {
  msg_list claimed = MSG_LIST_INIT;
  contract_claim(k, k->s, "w", "t", 1, lease_ms, &claimed);
  assert_int_equal(claimed.n, 1);
  msg_list_clear(&claimed);
}

static void settle(contract *k, const msg_oid *id, const msg_settle *how) {
  msg_policies *policies = NULL;
  msg_actor actor = contract_actor(k, "w");
  msg_settle_item item = {.id = *id};
  OK(msg_policies_load(k->s, &policies, &k->err));
  actor.policies = policies;
  OK(k->s->ops->settle(k->s, &actor, how, &item, 1, &k->err));
  msg_policies_release(policies);
  assert_true(item.done);
}

static void claim_and_settle(contract *k, const msg_oid *id, const msg_settle *how) {
  claim(k, HOUR_MS);
  settle(k, id, how);
}

/* A claim that finds nothing sweeps. */
static void pass_and_sweep(contract *k, int64_t ms) {
  contract_pass(k, ms);
  assert_string_equal(contract_claimed(k, "w", "t", 1), "");
}

static void assert_dead(contract *k, const msg_oid *id, const char *reason) {
  msg_message job;
  OK(k->s->ops->get(k->s, id, &job, &k->err));
  assert_int_equal(job.state, MSG_STATE_DEAD);
  assert_string_equal(job.reason, reason);
  assert_int_equal(job.delete_at_ms, MSG_NEVER);
  msg_message_clear(&job);
}

static void keep_history(contract *k) {
  msg_named_record record = {MSG_POLICY_KIND, "t", "keep_ms=86400000", MSG_RECORD_ANY};
  OK(k->s->ops->records.put(k->s, &record, &k->err));
}

static void assert_one_dead_run(contract *k, const msg_oid *id, const char *error) {
  const msg_run_filter filter = {.id = id, .to_ms = INT64_MAX};
  msg_runs *runs = NULL;
  msg_run run;
  OK(k->s->ops->history.find(k->s, &filter, &runs, &k->err));
  OK(runs->ops->next(runs, &run, &k->err));
  assert_int_equal(run.outcome, MSG_OUTCOME_DEAD);
  assert_string_equal(run.error, error);
  assert_int_equal(runs->ops->next(runs, &run, &k->err), MSG_NOTFOUND);
  runs->ops->close(runs);
}

static void send_signal(contract *k, const msg_oid *id) {
  msg_message job;
  OK(k->s->ops->get(k->s, id, &job, &k->err));
  msg_signal signal = {{*id, job.timestamp_ms, "go", true, .result = msg_value_text("")}, &job, 0};
  const msg_actor actor = contract_actor(k, "w");
  if (k->s->ops->steps.signal)
    OK(k->s->ops->steps.signal(k->s, &signal.step, &k->err));
  else
    OK(k->s->ops->transaction.apply(k->s, &actor,
                                    &(msg_unit){.signals = &signal, .signal_count = 1}, &k->err));
  msg_message_clear(&job);
}

static void a_job_that_would_return_after_its_expiry_dies(void **state) {
  contract *k = *state;
  const struct {
    msg_settle how;
    const char *reason;
  } cases[] = {
      {RETRY, EXPIRED("$boom")},
      {SNOOZE, EXPIRED(MSG_RUN_POSTPONED)},
      {{MSG_SETTLE_RELEASE, TTL_MS, .refund = true, .sleep = "nap"}, EXPIRED(MSG_RUN_POSTPONED)},
      {{MSG_SETTLE_RELEASE, HOUR_MS, .reason = "last", .max_attempts = 1}, "last"}};
  keep_history(k);
  for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
    const msg_oid id = put_job(k);
    claim_and_settle(k, &id, &cases[i].how);
    assert_dead(k, &id, cases[i].reason);
    assert_one_dead_run(k, &id, cases[i].reason);
  }
}

static void a_job_that_expires_during_its_claim_dies_unless_the_claim_is_undone(void **state) {
  contract *k = *state;
  const struct {
    msg_settle how;
    const char *reason;
  } cases[] = {
      {{.verb = MSG_SETTLE_RELEASE}, EXPIRED(MSG_RUN_POSTPONED)},
      {{MSG_SETTLE_RELEASE, MSG_DELAY_REQUEUE, .refund = true}, EXPIRED(MSG_RUN_POSTPONED)},
      {WAIT, EXPIRED(MSG_RUN_POSTPONED)},
      {{.verb = MSG_SETTLE_FREE}, EXPIRED(MSG_RUN_FREED)},
      {{.verb = MSG_SETTLE_RELEASE, .refund = true}, NULL}};
  for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
    if (cases[i].how.signal && !msg_store_has(k->store, MSG_CAP_WHOLE))
      continue;
    const msg_oid id = put_job(k);
    claim(k, HOUR_MS);
    contract_pass(k, TTL_MS);
    settle(k, &id, &cases[i].how);
    pass_and_sweep(k, MINUTE_MS);
    if (cases[i].reason)
      assert_dead(k, &id, cases[i].reason);
    else
      assert_int_equal(contract_state(k, &id), -1);
  }
}

static void a_lost_job_dies_however_late_the_sweep_is(void **state) {
  contract *k = *state;
  keep_history(k);
  const msg_oid id = put_job(k);
  claim(k, MINUTE_MS);
  pass_and_sweep(k, HOUR_MS);
  assert_dead(k, &id, EXPIRED(MSG_RUN_LEASE_ENDED));
  assert_one_dead_run(k, &id, EXPIRED(MSG_RUN_LEASE_ENDED));
}

static void a_lost_job_keeps_its_last_error(void **state) {
  contract *k = *state;
  const msg_oid id = put_job(k);
  claim_and_settle(k, &id, &(msg_settle){MSG_SETTLE_RELEASE, MINUTE_MS, .reason = "boom"});
  assert_int_equal(contract_state(k, &id), MSG_STATE_DELAYED);
  contract_pass(k, 2 * MINUTE_MS);
  claim(k, MINUTE_MS);
  pass_and_sweep(k, TTL_MS);
  assert_dead(k, &id, EXPIRED("boom"));
}

static void a_call_expires_without_a_dead_letter(void **state) {
  contract *k = *state;
  const msg_settle *hows[] = {&SNOOZE, &WAIT};
  for (size_t i = 0; i < (msg_store_has(k->store, MSG_CAP_WHOLE) ? 2U : 1U); i++) {
    msg_options call = {.call_timeout_ms = TTL_MS};
    contract_message(&(contract_spec){.topic = "t", .ttl_ms = TTL_MS}, &call.m);
    OK(msg_rpc_make_call(&call, &k->err));
    const msg_actor actor = contract_actor(k, "sender");
    OK(k->s->ops->put(k->s, &actor, &(msg_put){.message = &call.m}, 1, &k->err));
    claim_and_settle(k, &call.m.id, hows[i]);
    pass_and_sweep(k, TTL_MS);
    assert_int_equal(contract_state(k, &call.m.id), -1);
    msg_message_clear(&call.m);
  }
}

static void a_job_waits_for_its_signal_until_it_expires(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  keep_history(k);
  const msg_oid id = PUT(.topic = "t", .exclusive = true, .group = "g", .ttl_ms = TTL_MS);
  PUT(.topic = "t", .text = "next", .exclusive = true, .group = "g");
  const msg_oid unclaimed = PUT(.topic = "u", .exclusive = true, .ttl_ms = TTL_MS);
  claim_and_settle(k, &id, &WAIT);
  pass_and_sweep(k, TTL_MS / 2);
  assert_int_equal(contract_state(k, &id), MSG_STATE_DELAYED);
  contract_pass(k, TTL_MS);
  send_signal(k, &id); /* It is too late to wake the job. */
  assert_string_equal(contract_claimed(k, "w", "t", 1), "next");
  assert_dead(k, &id, EXPIRED(MSG_RUN_NO_SIGNAL));
  assert_one_dead_run(k, &id, EXPIRED(MSG_RUN_NO_SIGNAL));
  assert_string_equal(contract_claimed(k, "w", "u", 1), "");
  assert_int_equal(contract_state(k, &unclaimed), -1);
}

static void a_signal_wakes_a_job_with_its_lifetime(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  const msg_oid id = put_job(k);
  claim_and_settle(k, &id, &WAIT);
  send_signal(k, &id);
  assert_int_equal(contract_state(k, &id), MSG_STATE_READY);
  pass_and_sweep(k, TTL_MS);
  assert_int_equal(contract_state(k, &id), -1);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(a_job_that_would_return_after_its_expiry_dies),
    cmocka_unit_test(a_job_that_expires_during_its_claim_dies_unless_the_claim_is_undone),
    cmocka_unit_test(a_lost_job_dies_however_late_the_sweep_is),
    cmocka_unit_test(a_lost_job_keeps_its_last_error),
    cmocka_unit_test(a_call_expires_without_a_dead_letter),
    cmocka_unit_test(a_job_waits_for_its_signal_until_it_expires),
    cmocka_unit_test(a_signal_wakes_a_job_with_its_lifetime),
};
const contract_group contract_expiry = {"expiry", tests, sizeof tests / sizeof *tests};
