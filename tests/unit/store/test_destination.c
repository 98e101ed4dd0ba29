/* The names of destinations, and whose rows they are. */
#include "support/cmocka_compat.h"

#include "store/destination.h"

enum { SAME = MSG_SAME_QUEUE | MSG_SAME_HOSTS | MSG_SAME_LAYOUT };

static void names_are_compared_by_their_parts(void **state) {
  static const struct {
    const char *a, *b;
    unsigned expected;
  } CASES[] = {
      {"a:1/db#multi#q", "a:1/db#multi#q", SAME},
      {"a:1/db#multi#q", "a:1,b:2/db#multi#q", SAME & ~MSG_SAME_HOSTS},
      {"a:1/db#multi#q", "a:1/db#dual#q", SAME & ~MSG_SAME_LAYOUT},
      {"a:1/db#multi#q", "a:1/db##q", SAME & ~MSG_SAME_LAYOUT},
      {"a:1/db#multi#q", "a:1/db2#multi#q", 0},
      {"a:1/db#multi#q", "a:1/db#multi#q2", 0},
      {"/tmp/a.sock/d#b#multi#q", "a:1/d#b#multi#q", SAME & ~MSG_SAME_HOSTS},
      {"a:1/d#b#multi#q", "a:1/e#b#multi#q", 0},
      {"a:1/db#multi#q", "", 0},
      {"a:1/db#multi#q", "#q", 0},
  };
  (void)state;
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    assert_int_equal(msg_destination_compare(CASES[i].a, CASES[i].b), CASES[i].expected);
    assert_int_equal(msg_destination_compare(CASES[i].b, CASES[i].a), CASES[i].expected);
  }
}

static void rows_belong_to_the_nodes_of_their_queue(void **state) {
  static const struct {
    int64_t own_id;
    const char *name;
    int64_t id;
    enum msg_ownership expected;
  } CASES[] = {
      {7, "a/db#multi#q", 8, MSG_ROWS_OWN},       {0, "a/db#multi#q", 0, MSG_ROWS_OWN},
      {7, "b/db#multi#q", 7, MSG_ROWS_OWN},       {7, "b/db#multi#q", 8, MSG_ROWS_FOREIGN},
      {7, "b/db#multi#q", 0, MSG_ROWS_FOREIGN},   {7, "b/copy#multi#q", 7, MSG_ROWS_FOREIGN},
      {7, "a/db#dual#q", 7, MSG_ROWS_FOREIGN},    {7, "a/db#dual#q", 0, MSG_ROWS_OWN},
      {0, "b/db#multi#q", 7, MSG_ROWS_UNDECIDED}, {0, "a/db#dual#q", 0, MSG_ROWS_UNDECIDED},
      {0, "b/db#dual#q", 7, MSG_ROWS_FOREIGN},    {-1, "a/db#dual#q", 0, MSG_ROWS_FOREIGN},
  };
  (void)state;
  for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
    _Atomic int64_t own_id = CASES[i].own_id;
    const msg_address node = {"a/db#multi#q", &own_id};
    assert_int_equal(msg_destination_ownership(&node, CASES[i].name, CASES[i].id),
                     CASES[i].expected);
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(names_are_compared_by_their_parts),
      cmocka_unit_test(rows_belong_to_the_nodes_of_their_queue),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
