#include "engine/node/exit_guard.h"

#include <stdatomic.h>

#include "base/thread.h"

enum { EXIT_WAIT_MS = 2000 };

static atomic_bool exiting;
static atomic_int running, generation;

static void finish_calls(void) {
  int64_t deadline_ms = msg_clock_mono_ms() + EXIT_WAIT_MS;
  atomic_store(&exiting, true);
  while (atomic_load(&running) > 0 && atomic_load(&generation) == msg_fork_generation() &&
         msg_clock_mono_ms() < deadline_ms)
    msg_clock_sleep_ms(1);
}

static void reset(void) {
  atomic_store(&running, 0);
  atomic_store(&generation, msg_fork_generation());
}

void msg_exit_guard_install(const msg_store *store) {
  static int reset_once;
  static bool local_once, remote_once;
  msg_once_per_fork(&reset_once, reset);
  /* Exit handlers run in reverse order, and ours must precede that of a remote store's driver. */
  msg_atexit_once(msg_store_has(store, MSG_CAP_SERVER) ? &remote_once : &local_once, finish_calls);
}

bool msg_exit_guard_enter(void) {
  atomic_fetch_add(&running, 1);
  if (!atomic_load(&exiting))
    return true;
  msg_exit_guard_leave();
  return false;
}

void msg_exit_guard_leave(void) {
  atomic_fetch_sub(&running, 1);
}
