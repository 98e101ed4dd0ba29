/* test_postponement.c - how long a job that has to run alone may be put off. */
#include <string.h>

#include "engine/worker/postponement.h"
#include "support/cmocka_compat.h"

static bool allows(int job, int64_t attempt, int64_t now_ms) {
  msg_oid id = {};
  memcpy(id.b, &job, sizeof job);
  return msg_postponement_allows(&id, attempt, now_ms);
}

static void a_full_memory_forgets_only_a_job_whose_time_is_over(void **state) {
  (void)state;
  for (int job = 0; job < MSG_POSTPONED_MAX; job++)
    assert_true(allows(job, 2, job > 0));
  assert_false(allows(-1, 2, MSG_POSTPONE_FOR_MS - 1));
  assert_true(allows(0, 2, MSG_POSTPONE_FOR_MS - 1));
  assert_false(allows(0, 2, MSG_POSTPONE_FOR_MS));
  assert_true(allows(0, 3, MSG_POSTPONE_FOR_MS));
  assert_false(allows(-1, 2, MSG_POSTPONE_FOR_MS));
  assert_true(allows(1, 2, MSG_POSTPONE_FOR_MS));
  assert_true(allows(-1, 2, MSG_POSTPONE_FOR_MS + 1));
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_full_memory_forgets_only_a_job_whose_time_is_over),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
