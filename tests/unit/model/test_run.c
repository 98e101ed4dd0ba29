/* Outcomes, and the cutting of oversized fields. */
#include <string.h>

#include "model/run.h"
#include "support/cmocka_compat.h"

static void outcomes_have_names(void **state) {
  (void)state;
  for (enum msg_outcome o = MSG_OUTCOME_DONE; o <= MSG_OUTCOME_CANCELLED; o++)
    assert_int_equal(msg_outcome_parse(msg_outcome_name(o)), o);
  assert_null(msg_outcome_name((enum msg_outcome)(MSG_OUTCOME_CANCELLED + 1)));
  assert_int_equal(msg_outcome_parse("Done"), MSG_OUTCOME_NONE);
  assert_int_equal(msg_outcome_parse(NULL), MSG_OUTCOME_NONE);
}

static void a_cut_keeps_whole_characters_and_is_marked(void **state) {
  (void)state;
  char text[101] = "";
  for (size_t i = 0; i < 100; i++)
    text[i] = "\xF0\x9F\x98\x80"[i % 4];
  for (size_t max = MSG_RUN_FIELD_MIN; max <= 100; max++) {
    msg_value v = msg_value_text(text);
    v.json = true;
    assert_int_equal(msg_run_truncate(&v, max, NULL), MSG_OK);
    assert_in_range(v.n, max - 3, max);
    assert_int_equal(msg_run_is_truncated(&v), max < 100);
    assert_int_equal(v.json, max == 100);
    assert_int_equal(strcspn(v.p, "[") % 4, 0);
    assert_string_equal(v.p + strcspn(v.p, "["), max < 100 ? "[truncated from 100 bytes]" : "");
    msg_value_clear(&v);
  }
}

static void both_ends_survive_repeated_cuts(void **state) {
  (void)state;
  char text[201] = "HEAD";
  for (size_t i = 4; i < 196; i++)
    text[i] = "\xF0\x9F\x98\x80"[i % 4];
  memcpy(text + 196, "TAIL", 5);
  for (size_t max = MSG_RUN_FIELD_MIN; max <= 150; max++) {
    msg_value v = msg_value_text(text);
    assert_int_equal(msg_run_truncate_middle(&v, 180, NULL), MSG_OK);
    assert_int_equal(msg_run_truncate_middle(&v, max, NULL), MSG_OK);
    assert_in_range(v.n, max - 3, max);
    assert_memory_equal(v.p, "HEAD", 4);
    assert_int_equal(strcspn(v.p, "\n") % 4, 0);
    assert_int_equal(strcspn(v.p, "T") % 4, strlen("\n[cut]\n") % 4);
    assert_int_equal(v.n - strcspn(v.p, "T"), strlen("TAIL[truncated from 200 bytes]"));
    assert_true(msg_run_is_truncated(&v));
    msg_value_clear(&v);
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(outcomes_have_names),
      cmocka_unit_test(a_cut_keeps_whole_characters_and_is_marked),
      cmocka_unit_test(both_ends_survive_repeated_cuts),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
