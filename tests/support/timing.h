/* timing.h - timeouts that hold on a busy machine. */
#ifndef MSG_TESTS_SUPPORT_TIMING_H
#define MSG_TESTS_SUPPORT_TIMING_H

#include "base/clock.h"
#include "support/cmocka_compat.h"

/* The timeout for a wait that an event must end. Pass the waiting call itself a longer one. It is
 * below the 10 s after which MongoDB's watcher polls without an event. */
#define WAKE_MS 9000

/* Evaluates the condition again and again until it holds, and fails the test after 30 s. */
#define assert_eventually(condition)                                                               \
  do {                                                                                             \
    int64_t give_up_ms = msg_clock_mono_ms() + 30000;                                              \
    while (!(condition)) {                                                                         \
      if (msg_clock_mono_ms() > give_up_ms)                                                        \
        fail_msg("never became true: %s", #condition);                                             \
      msg_clock_sleep_ms(5);                                                                       \
    }                                                                                              \
  } while (0)

#endif
