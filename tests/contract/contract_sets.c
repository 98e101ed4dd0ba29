/* contract_sets.c - the contract of part_of, wait_for and admin.sets. */
#include <string.h>

#include "base/str.h"
#include "contract/contract.h"

#define JOB(...) PUT(.exclusive = true, __VA_ARGS__)

static int append_set(void *text, const msg_set *set) {
  msg_str_appendf(text, "%s %d %d %d;", set->name, (int)set->unfinished, (int)set->dead,
                  (int)set->waiting);
  return MSG_OK;
}

static void assert_sets(contract *k, const char *name, const char *expected) {
  msg_str text = MSG_STR_INIT;
  OK(k->s->ops->admin.sets(k->s, name, append_set, &text, &k->err));
  assert_string_equal(text.s ? text.s : "", expected);
  msg_str_clear(&text);
}

static void settle(contract *k, const char *topic, const msg_oid *id, enum msg_settle_verb verb) {
  assert_string_equal(contract_claimed(k, "w", topic, 1), topic);
  assert_true(contract_settle(k, "w", verb, id, NULL, 0));
}

static void a_job_waits_for_the_members_in_every_topic(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  assert_sets(k, NULL, "");
  msg_oid a = JOB(.topic = "a", .text = "a", .part_of = "s");
  msg_oid b = JOB(.topic = "b", .text = "b", .part_of = "s");
  msg_oid job = JOB(.topic = "t", .text = "job", .wait_for = "s", .part_of = "next");
  assert_sets(k, NULL, "next 1 0 0;s 2 0 1;");
  settle(k, "a", &a, MSG_SETTLE_ACK);
  assert_sets(k, "s", "s 1 0 1;");
  assert_string_equal(contract_claimed(k, "w", "t", 1), "");

  msg_message m;
  OK(k->s->ops->get(k->s, &job, &m, &k->err));
  assert_int_equal(m.state, MSG_STATE_BLOCKED);
  assert_true(m.waiting);
  assert_string_equal(m.wait_for, "s");
  assert_string_equal(m.part_of, "next");
  assert_int_equal(m.deliver_at_ms, m.timestamp_ms);
  msg_message_clear(&m);

  settle(k, "b", &b, MSG_SETTLE_ACK);
  assert_string_equal(contract_claimed(k, "w", "t", 1), "job");
  assert_sets(k, "s", "");
}

static void a_dead_member_kills_the_jobs_that_do_not_run_on_failure(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  msg_oid member = JOB(.topic = "a", .text = "a", .part_of = "s");
  msg_oid fails = JOB(.topic = "t", .text = "fails", .wait_for = "s");
  JOB(.topic = "t", .text = "runs", .wait_for = "s", .runs_on_failure = true);
  settle(k, "a", &member, MSG_SETTLE_REJECT);
  assert_string_equal(contract_claimed(k, "w", "t", 9), "runs");
  assert_int_equal(contract_state(k, &fails), MSG_STATE_DEAD);
  assert_sets(k, NULL, "s 0 1 0;");
}

static void cancel(contract *k, const msg_oid *id) {
  const msg_actor actor = contract_actor(k, "operator");
  OK(k->s->ops->admin.remove(k->s, &actor, id, MSG_EXPECT_UNFINISHED_JOB, &k->err));
}

static void delete_job(contract *k, const msg_oid *id) {
  const msg_actor actor = contract_actor(k, "operator");
  OK(k->s->ops->admin.remove(k->s, &actor, id, MSG_EXPECT_ANY, &k->err));
}

static int64_t purge(contract *k, const char *topics) {
  const msg_actor actor = contract_actor(k, "operator");
  msg_pattern *pattern = contract_pattern(topics);
  int64_t count = 0;
  OK(k->s->ops->admin.purge(k->s, &actor, pattern, &count, &k->err));
  msg_pattern_free(pattern);
  return count;
}

static void purge_member(contract *k, const msg_oid *id) {
  (void)id;
  assert_int_equal(purge(k, "a"), 1);
}

static void assert_killed_by(contract *k, const msg_oid *job, const msg_oid *member) {
  char hex[MSG_OID_HEX + 1];
  msg_message m;
  msg_oid_hex(member, hex);
  OK(k->s->ops->get(k->s, job, &m, &k->err));
  assert_int_equal(m.state, MSG_STATE_DEAD);
  assert_non_null(strstr(m.reason, hex));
  msg_message_clear(&m);
}

static void a_removed_member_kills_the_jobs_that_do_not_run_on_failure(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  void (*const ways[])(contract *, const msg_oid *) = {cancel, delete_job, purge_member};
  for (size_t i = 0; i < sizeof ways / sizeof *ways; i++) {
    msg_oid member = JOB(.topic = "a", .part_of = "s");
    msg_oid fails = JOB(.topic = "t", .text = "fails", .wait_for = "s", .part_of = "next");
    msg_oid last = JOB(.topic = "t", .text = "last", .wait_for = "next");
    JOB(.topic = "cleanup", .text = "runs", .wait_for = "s", .runs_on_failure = true);
    ways[i](k, &member);
    assert_killed_by(k, &fails, &member);
    assert_killed_by(k, &last, &fails);
    assert_string_equal(contract_claimed(k, "w", "*", 9), "runs");
    assert_int_equal(purge(k, "t"), 2);
  }
}

static void a_purge_removes_a_whole_workflow(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  JOB(.topic = "a", .part_of = "s");
  JOB(.topic = "b", .wait_for = "s", .part_of = "next");
  JOB(.topic = "c", .wait_for = "next");
  JOB(.topic = "c", .wait_for = "s", .runs_on_failure = true);
  assert_int_equal(purge(k, "*"), 4);
  assert_int_equal(contract_count(k), 0);
}

static void a_member_is_never_the_oldest_to_drop(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  JOB(.topic = "t", .part_of = "s");
  msg_oid other = JOB(.topic = "t"), found[2];
  if (k->s->ops->flow.track)
    OK(k->s->ops->flow.track(k->s, "t", &k->err));
  size_t n = 2;
  OK(k->s->ops->flow.oldest(k->s, "t", NULL, found, &n, &k->err));
  assert_int_equal(n, 1);
  assert_memory_equal(found, &other, sizeof other);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(a_job_waits_for_the_members_in_every_topic),
    cmocka_unit_test(a_dead_member_kills_the_jobs_that_do_not_run_on_failure),
    cmocka_unit_test(a_removed_member_kills_the_jobs_that_do_not_run_on_failure),
    cmocka_unit_test(a_purge_removes_a_whole_workflow),
    cmocka_unit_test(a_member_is_never_the_oldest_to_drop),
};
const contract_group contract_sets = {"sets", tests, sizeof tests / sizeof *tests};
