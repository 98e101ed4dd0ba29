/* shared_clock.c - lets a script move and pause the clocks of every process that it starts.
 *
 * Only the test build of the extension, BUILD/tests/msg.so, contains this file. The linker sends
 * its calls of the wrapped functions here (cmake/MsgTests.cmake). tests/support/clock.py writes the
 * file that $MSG_TEST_CLOCK names. Without that variable the clocks are the real ones. */
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/gate.h"

/* While the clock is paused, a thread whose deadline has passed in real time sleeps this long. */
#define PAUSED_SLEEP_MS 5
/* After the first skip, a thread that sleeps at a gate looks for further ones this often. */
#define SKIP_POLL_MS 50

struct shared_clock {
  _Atomic int64_t shift_ms;       /* This is added to the wall clock, as by msg_clock_shift. */
  _Atomic int64_t paused_at_ms;   /* The monotonic clock stays at this time, unless it is 0. */
  _Atomic int64_t skipped_ms;     /* This is added to the monotonic clock, and never decreases. */
  _Atomic int64_t watched_thread; /* This is 0 or the kernel's id of a thread. */
  _Atomic int64_t waits; /* This counts the timed waits for a condition that it has begun. */
};

static struct shared_clock real_time;
static struct shared_clock *shared = &real_time;

int64_t __real_msg_clock_now_ms(void);
int64_t __real_msg_clock_shifted(void);
int64_t __real_msg_clock_mono_ms(void);
int64_t __real_msg_clock_mono_us(void);
void __real_msg_gate_sleep(msg_gate *gate, uint32_t seen, int64_t deadline_ms);
int __real_pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *mutex,
                                  const struct timespec *until);

__attribute__((constructor)) static void map_shared_clock(void) {
  const char *path = getenv("MSG_TEST_CLOCK");
  if (!path)
    return;
  int fd = open(path, O_RDWR | O_CLOEXEC);
  shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
  if (shared == MAP_FAILED) {
    fprintf(stderr, "The file %s, which MSG_TEST_CLOCK names, cannot be mapped.\n", path);
    abort();
  }
  close(fd);
}

int64_t __wrap_msg_clock_now_ms(void) {
  return __real_msg_clock_now_ms() + shared->shift_ms;
}

int64_t __wrap_msg_clock_shifted(void) {
  return __real_msg_clock_shifted() + shared->shift_ms;
}

int64_t __wrap_msg_clock_mono_us(void) {
  int64_t paused_at_us = shared->paused_at_ms * 1000;
  return (paused_at_us ? paused_at_us : __real_msg_clock_mono_us()) + shared->skipped_ms * 1000;
}

int64_t __wrap_msg_clock_mono_ms(void) {
  return __wrap_msg_clock_mono_us() / 1000;
}

/* The kernel does not know of a pause, so a wait for a deadline that it has passed would spin. */
static int64_t kernel_deadline_ms(int64_t deadline_ms) {
  int64_t soon_ms = __real_msg_clock_mono_ms() + PAUSED_SLEEP_MS;
  int64_t skipped_ms = shared->skipped_ms;
  if (deadline_ms != MSG_NEVER)
    deadline_ms = deadline_ms > skipped_ms ? deadline_ms - skipped_ms : 0;
  return shared->paused_at_ms && deadline_ms < soon_ms ? soon_ms : deadline_ms;
}

void __wrap_msg_gate_sleep(msg_gate *gate, uint32_t seen, int64_t deadline_ms) {
  /* A poll does not return to the caller, because that would hide a missing wake-up. */
  while (shared->skipped_ms && msg_gate_read(gate) == seen &&
         __wrap_msg_clock_mono_ms() + SKIP_POLL_MS < deadline_ms)
    __real_msg_gate_sleep(gate, seen, __real_msg_clock_mono_ms() + SKIP_POLL_MS);
  __real_msg_gate_sleep(gate, seen, kernel_deadline_ms(deadline_ms));
}

int __wrap_pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *mutex,
                                  const struct timespec *until) {
  int64_t ms = kernel_deadline_ms((int64_t)until->tv_sec * 1000 + until->tv_nsec / 1000000);
  if (shared->watched_thread && shared->watched_thread == syscall(SYS_gettid))
    shared->waits++;
  return __real_pthread_cond_timedwait(cond, mutex,
                                       &(struct timespec){ms / 1000, ms % 1000 * 1000000});
}
