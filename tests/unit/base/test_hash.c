#include "base/hash.h"
#include "support/cmocka_compat.h"

static void matches_the_published_vectors(void **state) {
  (void)state;
  assert_true(msg_hash_text(MSG_HASH_INIT, "") == UINT64_C(0xcbf29ce484222325));
  assert_true(msg_hash_text(MSG_HASH_INIT, "a") == UINT64_C(0xaf63dc4c8601ec8c));
  assert_true(msg_hash_bytes(msg_hash_text(MSG_HASH_INIT, "foo"), "bar", 3) ==
              UINT64_C(0x85944171f73967e8));
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(matches_the_published_vectors)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
