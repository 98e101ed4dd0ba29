/* library_windows.c - library.h on Windows.
 *
 * The atexit of a DLL runs after Windows has killed the other threads, perhaps inside our locks or
 * SQLite's. Our handlers therefore join those of the host's C runtime, which run before that. This
 * is impossible if the host has linked its runtime statically, and then no handler runs. */
#include "base/platform/library.h"

#ifdef _WIN32

#include <stdatomic.h>
#include <windows.h>

enum { HANDLERS_MAX = 8 };

BOOLEAN NTAPI RtlDllShutdownInProgress(void); /* Microsoft documents it, but no header has it. */

static void (*_Atomic handlers[HANDLERS_MAX])(void);
static atomic_int handler_count;

void msg_library_pin(void (*function)(void)) {
  GetModuleHandleExW(GET_MODULE_HANDLE_EX_FLAG_PIN | GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS,
                     (const void *)function, &(HMODULE){NULL});
}

/* A runtime that is not the host's may call this too, but only when the threads are gone. */
static void run_handlers(void) {
  for (int i = HANDLERS_MAX - 1; i >= 0 && !RtlDllShutdownInProgress(); i--) {
    void (*handler)(void) = atomic_exchange(&handlers[i], NULL);
    if (handler)
      handler();
  }
}

static void register_with(const char *runtime, const char *function) {
  HMODULE module = GetModuleHandleA(runtime);
  void *add = module ? (void *)GetProcAddress(module, function) : NULL;
  if (add)
    ((int (*)(void (*)(void)))add)(run_handlers);
}

bool msg_at_exit(void (*f)(void)) {
  int i = handler_count++;
  if (i >= HANDLERS_MAX)
    return false;
  handlers[i] = f;
  if (i == 0) {
    register_with("ucrtbase.dll", "_crt_atexit");
    register_with("msvcrt.dll", "atexit");
  }
  return true;
}

bool msg_exit_runs_handlers(void) {
  return false;
}

void msg_exit_doubt(bool) {}

#endif
