/* The table of a node's own claims stays bounded and forgets settled claims first. */
#include "engine/node/claims.h"
#include "support/cmocka_compat.h"

static msg_oid claim(msg_claims *claims) {
  msg_message m = {.id = msg_oid_new()};
  msg_oid_hex(&m.id, m.token);
  msg_claims_add(claims, &m);
  return m.id;
}

static void a_slow_job_outlasts_many_settled_ones(void **state) {
  (void)state;
  msg_claims claims = {0};
  msg_oid slow = claim(&claims);
  msg_oid previous = slow;
  for (int i = 0; i < 2 * MSG_CLAIMS_UNSETTLED; i++) {
    msg_oid id = claim(&claims);
    msg_claims_settled(&claims, &id);
    assert_non_null(msg_claims_find(&claims, &previous));
    previous = id;
  }
  char token[MSG_OID_HEX + 1];
  msg_oid_hex(&slow, token);
  assert_string_equal(msg_claims_find(&claims, &slow)->token, token);
  assert_true(claims.cap / 4 <= MSG_CLAIMS_SETTLED);
  msg_claims_clear(&claims);
}

static void the_oldest_unsettled_claims_are_forgotten(void **state) {
  (void)state;
  msg_claims claims = {0};
  msg_oid oldest = claim(&claims);
  for (int i = 0; i < 2 * MSG_CLAIMS_UNSETTLED; i++)
    claim(&claims);
  msg_oid kept = claim(&claims);
  for (int i = 1; i < MSG_CLAIMS_UNSETTLED; i++)
    claim(&claims);
  assert_null(msg_claims_find(&claims, &oldest));
  assert_non_null(msg_claims_find(&claims, &kept));
  assert_true(claims.cap / 3 <= MSG_CLAIMS_UNSETTLED);
  msg_claims_clear(&claims);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(a_slow_job_outlasts_many_settled_ones),
      cmocka_unit_test(the_oldest_unsettled_claims_are_forgotten),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
