/* scale.h - what the gate runs of a test, and what it leaves to the full run (tests/README.md). */
#ifndef MSG_TESTS_SUPPORT_SCALE_H
#define MSG_TESTS_SUPPORT_SCALE_H

#include <stdlib.h>
#include <string.h>

static inline bool is_full_run(void) {
  const char *full = getenv("MSG_TEST_FULL");
  return full && strcmp(full, "1") == 0;
}

/* Returns a number of repetitions: all in the full run, and otherwise a tenth, rounded up. */
static inline int scaled(int count) {
  return is_full_run() ? count : (count + 9) / 10;
}

/* Returns the step of a loop over the places at which a call can fail. Outside the full run it is
 * about ten times as long, and odd, so that it does not keep meeting the same kind of place. */
static inline int scaled_step(int step) {
  return is_full_run() ? step : 10 * step + 1;
}

/* Tells whether this is the gate's run with that sanitizer, such as `thread_sanitizer`. */
#define is_gate_with(sanitizer) (__has_feature(sanitizer) && !is_full_run())

/* Begins a case that repeats a call for many faults or inputs, which takes about a minute with
 * ThreadSanitizer. Only the full run has such a case with that sanitizer. */
#define slow_with_tsan()                                                                           \
  do {                                                                                             \
    if (is_gate_with(thread_sanitizer))                                                            \
      skip();                                                                                      \
  } while (0)

#endif
