/* planned_clock.h - a monotonic clock for one thread that counts only the sleeps it asks for.
 *
 * A time on this clock is what a call would take on an infinitely fast machine, so a test can
 * assert it exactly. The thread still sleeps in real time. Other threads, the wall clock and a
 * loaded msg.so are not affected, and a wait on a condition variable does not move the clock. */
#ifndef MSG_TESTS_SUPPORT_PLANNED_CLOCK_H
#define MSG_TESTS_SUPPORT_PLANNED_CLOCK_H

#include <stdint.h>

/** Makes msg_clock_mono_ms return the planned time on this thread, starting from the real time. */
void planned_clock_start(void);
/** Moves the planned time as a sleep would. */
void planned_clock_pass(int64_t ms);
/** Calls `ring` at the start of the first sleep that begins at least `after_ms` from now. That is
 *  the worst moment, because the sleep then counts in full. */
void planned_clock_alarm(int64_t after_ms, void (*ring)(void *), void *arg);
/** Returns to the real clock. The result is the planned time since the alarm rang, or since the
 *  start if there was no alarm. */
int64_t planned_clock_stop(void);

#endif
