/* planned_clock.c - see planned_clock.h. This file contains clock.c and gate.c with three
 * functions renamed, so the linker takes its versions instead of those in msg_core. */
#include "support/planned_clock.h"

#include "base/clock.h"
#include "base/gate.h"
#include "base/thread.h"

static int64_t real_mono_ms(void);
static void real_sleep_ms(int64_t ms);
static void real_gate_sleep(msg_gate *g, uint32_t seen, int64_t deadline_ms);

#define msg_clock_mono_ms  real_mono_ms
#define msg_clock_sleep_ms real_sleep_ms
#define msg_gate_sleep     real_gate_sleep
#include "base/platform/clock.c" /* NOLINT(bugprone-suspicious-include) */
#include "base/platform/gate.c"  /* NOLINT(bugprone-suspicious-include) */
#undef msg_clock_mono_ms
#undef msg_clock_sleep_ms
#undef msg_gate_sleep

static thread_local struct planned_clock {
  int64_t now_ms; /* This is 0 while the thread uses the real clock. */
  int64_t since_ms, alarm_ms;
  void (*ring)(void *);
  void *arg;
} planned;

void planned_clock_start(void) {
  int64_t now_ms = real_mono_ms();
  planned = (struct planned_clock){.now_ms = now_ms, .since_ms = now_ms, .alarm_ms = MSG_NEVER};
}

void planned_clock_pass(int64_t ms) {
  if (!planned.now_ms)
    return;
  if (planned.now_ms >= planned.alarm_ms) {
    planned.alarm_ms = MSG_NEVER;
    planned.since_ms = planned.now_ms;
    planned.ring(planned.arg);
  }
  planned.now_ms = msg_clock_add(planned.now_ms, ms);
}

void planned_clock_alarm(int64_t after_ms, void (*ring)(void *), void *arg) {
  planned.alarm_ms = planned.now_ms + after_ms;
  planned.ring = ring;
  planned.arg = arg;
}

int64_t planned_clock_stop(void) {
  int64_t took_ms = planned.now_ms - planned.since_ms;
  planned.now_ms = 0;
  return took_ms;
}

int64_t msg_clock_mono_ms(void) {
  return planned.now_ms ? planned.now_ms : real_mono_ms();
}

void msg_clock_sleep_ms(int64_t ms) {
  planned_clock_pass(ms);
  real_sleep_ms(ms);
}

void msg_gate_sleep(msg_gate *g, uint32_t seen, int64_t deadline_ms) {
  if (planned.now_ms) {
    int64_t ms = deadline_ms - planned.now_ms;
    planned_clock_pass(ms);
    deadline_ms = msg_clock_add(real_mono_ms(), ms);
  }
  real_gate_sleep(g, seen, deadline_ms);
}
