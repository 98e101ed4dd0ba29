/* test_revision.c - which changes keep a claimed job from starting. */
#include "engine/node/revision.h"
#include "store/records.h"
#include "support/cmocka_compat.h"

static void only_a_later_removal_of_the_job_withdraws_it(void **state) {
  (void)state;
  const msg_oid earlier = msg_oid_new(), removed = msg_oid_new(), other = msg_oid_new();
  msg_revision_note_removal(&earlier);
  const msg_revision since = msg_revision_now();
  msg_revision_note_removal(&removed);
  for (int is_ahead = 0; is_ahead < 2; is_ahead++) {
    assert_true(msg_revision_withdraws(since, &removed, is_ahead));
    assert_false(msg_revision_withdraws(since, &earlier, is_ahead));
    assert_false(msg_revision_withdraws(since, &other, is_ahead));
  }
}

static void a_policy_or_too_many_removals_withdraw_the_jobs_that_are_ahead(void **state) {
  (void)state;
  const msg_oid job = msg_oid_new(), other = msg_oid_new();
  for (int is_policy = 0; is_policy < 2; is_policy++) {
    const msg_revision since = msg_revision_now();
    if (is_policy)
      msg_records_generation++;
    for (int i = 0; !is_policy && i < 1000; i++)
      msg_revision_note_removal(&other);
    assert_true(msg_revision_withdraws(since, &job, true));
    assert_false(msg_revision_withdraws(since, &job, false));
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(only_a_later_removal_of_the_job_withdraws_it),
      cmocka_unit_test(a_policy_or_too_many_removals_withdraw_the_jobs_that_are_ahead),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
