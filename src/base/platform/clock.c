#include "base/clock.h"

#include <stdatomic.h>

/* Wall minus system clock, ms; only tests set it. Atomic, as cursor threads read it meanwhile. */
static _Atomic int64_t shift;

#ifdef _WIN32

#include <windows.h>

static int64_t wall_ms(void) {
  FILETIME now; /* It counts steps of 100 ns since the year 1601. */
  GetSystemTimePreciseAsFileTime(&now);
  return ((int64_t)now.dwHighDateTime << 32 | now.dwLowDateTime) / 10000 - INT64_C(11644473600000);
}

int64_t msg_clock_mono_us(void) {
  LARGE_INTEGER ticks, rate;
  QueryPerformanceCounter(&ticks);
  QueryPerformanceFrequency(&rate);
  return ticks.QuadPart / rate.QuadPart * 1000000 +
         ticks.QuadPart % rate.QuadPart * 1000000 / rate.QuadPart;
}

void msg_clock_sleep_ms(int64_t ms) {
  if (ms > 0)
    Sleep(ms < INT32_MAX ? (DWORD)ms : INT32_MAX);
}

#else

#include <time.h>

static int64_t read_us(clockid_t clock) {
  struct timespec ts;
  if (clock_gettime(clock, &ts) != 0)
    return 0;
  return (int64_t)ts.tv_sec * 1000000 + ts.tv_nsec / 1000;
}

static int64_t wall_ms(void) {
  return read_us(CLOCK_REALTIME) / 1000;
}

int64_t msg_clock_mono_us(void) {
  return read_us(CLOCK_MONOTONIC);
}

void msg_clock_sleep_ms(int64_t ms) {
  struct timespec ts = {(time_t)(ms / 1000), (long)(ms % 1000) * 1000000L};
  if (ms > 0)
    nanosleep(&ts, NULL);
}

#endif

int64_t msg_clock_mono_ms(void) {
  return msg_clock_mono_us() / 1000;
}

int64_t msg_clock_now_ms(void) {
  return wall_ms() + atomic_load_explicit(&shift, memory_order_relaxed);
}

void msg_clock_shift(int64_t shift_ms) {
  atomic_store_explicit(&shift, shift_ms, memory_order_relaxed);
}

int64_t msg_clock_shifted(void) {
  return atomic_load_explicit(&shift, memory_order_relaxed);
}

int64_t msg_clock_add(int64_t now_ms, int64_t delta_ms) {
  if (delta_ms <= 0)
    return now_ms;
  return now_ms > MSG_NEVER - delta_ms ? MSG_NEVER : now_ms + delta_ms;
}
