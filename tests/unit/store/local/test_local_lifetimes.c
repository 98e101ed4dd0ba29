/* The commit of a long transaction restarts the lifetimes of its messages. */
#include "base/clock.h"
#include "support/cmocka_compat.h"
#include "support/local_rig.h"

enum { HOUR_MS = 3600000 };

static local_rig rig;

static void put_for_an_hour(const char *value, bool delete_at_given) {
  msg_message m = local_message("t", value);
  m.timestamp_ms = m.deliver_at_ms = msg_clock_now_ms();
  m.timing_out = true;
  m.ttl_ms = HOUR_MS;
  m.delete_at_ms = m.timestamp_ms + HOUR_MS;
  m.delete_at_given = delete_at_given;
  local_put(&rig, &m);
  msg_message_clear(&m);
}

static void only_the_relative_lifetimes_of_the_transaction_restart(void **state) {
  (void)state;
  put_for_an_hour("earlier", false);
  local_sql(&rig, "BEGIN");
  put_for_an_hour("relative", false);
  put_for_an_hour("absolute", true);
  msg_clock_shift(2 * HOUR_MS);
  local_sweep(&rig);
  assert_int_equal(msg_local_prepare_commit(rig.session, &rig.err), MSG_OK);
  local_sql(&rig, "COMMIT");
  assert_string_equal(local_claimed(&rig, "t", 9), "relative");
}

int main(void) {
  const struct CMUnitTest tests[] = {
      LOCAL_TEST(only_the_relative_lifetimes_of_the_transaction_restart, &rig),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
