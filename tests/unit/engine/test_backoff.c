/* The rules by which the relay and the dispatch writer repeat or refuse a batch. */
#include "engine/outbox/backoff.h"
#include "support/cmocka_compat.h"

enum { NEVER = 100, SQLITE_CONSTRAINT_TRIGGER_CODE = 1811 };

static int attempts_until_refusal(msg_err error, enum msg_refused fate) {
  msg_backoff retry = {0};
  int attempts = 1;
  while (attempts < NEVER && msg_backoff_judge(&retry, &error, false, fate) != MSG_VERDICT_REFUSE)
    attempts++;
  return attempts;
}

static void only_a_certain_error_drops_a_message(void **state) {
  (void)state;
  static const struct {
    msg_err error;
    int dropped, kept, before;
  } CASES[] = {
      {{.rc = MSG_INVALID}, 3, 3, 3},
      {{.rc = MSG_TOOBIG}, 3, 3, 3},
      {{.rc = MSG_EXISTS}, 3, 3, 3},
      {{.rc = MSG_BACKEND, .domain = MSG_DOMAIN_SQLITE, .native = SQLITE_CONSTRAINT_TRIGGER_CODE},
       3,
       3,
       3},
      {{.rc = MSG_CORRUPT}, NEVER, 3, 3},
      {{.rc = MSG_UNSUPPORTED}, NEVER, 3, 3},
      {{.rc = MSG_BACKEND}, NEVER, 10, 3},
      {{.rc = MSG_BACKEND, .retry = true}, NEVER, NEVER, NEVER},
      {{.rc = MSG_UNAVAILABLE}, NEVER, NEVER, NEVER},
      {{.rc = MSG_AUTH}, NEVER, NEVER, NEVER},
      {{.rc = MSG_IO}, NEVER, NEVER, NEVER},
  };
  for (size_t i = 0; i < sizeof CASES / sizeof CASES[0]; i++) {
    assert_int_equal(attempts_until_refusal(CASES[i].error, MSG_REFUSED_DROPPED), CASES[i].dropped);
    assert_int_equal(attempts_until_refusal(CASES[i].error, MSG_REFUSED_KEPT), CASES[i].kept);
    assert_int_equal(attempts_until_refusal(CASES[i].error, MSG_REFUSED_BEFORE), CASES[i].before);
  }
}

static void a_divisible_batch_is_split_and_never_refused(void **state) {
  (void)state;
  msg_backoff retry = {0};
  msg_err invalid = {.rc = MSG_INVALID}, away = {.rc = MSG_UNAVAILABLE};
  for (int i = 0; i < NEVER; i++)
    assert_int_equal(msg_backoff_judge(&retry, &invalid, true, MSG_REFUSED_KEPT),
                     MSG_VERDICT_SPLIT);
  assert_int_equal(msg_backoff_judge(&retry, &away, true, MSG_REFUSED_KEPT), MSG_VERDICT_REPEAT);
}

static void the_pause_grows_to_a_limit_and_ends_with_a_success(void **state) {
  (void)state;
  msg_backoff retry = {0};
  msg_backoff_note(&retry, &(msg_err){.rc = MSG_UNAVAILABLE});
  assert_int_equal(retry.pause_ms, 5);
  for (int i = 1; i < NEVER; i++)
    msg_backoff_note(&retry, &(msg_err){.rc = MSG_UNAVAILABLE});
  msg_backoff_note(&retry, &(msg_err){.rc = MSG_LOCKED});
  assert_int_equal(retry.pause_ms, 2000);
  assert_int_equal(retry.failures, NEVER);
  assert_int_equal(retry.error.rc, MSG_UNAVAILABLE);
  msg_backoff_note(&retry, &(msg_err){.rc = MSG_OK});
  assert_true(retry.failures == 0 && retry.due_ms == 0 && retry.error.rc == MSG_OK);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(only_a_certain_error_drops_a_message),
      cmocka_unit_test(a_divisible_batch_is_split_and_never_refused),
      cmocka_unit_test(the_pause_grows_to_a_limit_and_ends_with_a_success),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
