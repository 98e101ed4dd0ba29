/* library_posix.c - library.h on Linux and macOS. */
#include "base/platform/library.h"

#ifndef _WIN32

#include <dlfcn.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>

static atomic_bool is_exit_doubted;

/* Before glibc 2.34 these two functions are in libdl, which any host that loads libraries has. */
void msg_library_pin(void (*function)(void)) {
#ifdef __ELF__
  MSG_OPTIONAL_FUNCTION(typeof(dladdr), find_library, "dladdr");
  MSG_OPTIONAL_FUNCTION(typeof(dlopen), open_library, "dlopen");
#else
  const auto find_library = dladdr;
  const auto open_library = dlopen;
#endif
  Dl_info library;
  if (find_library && open_library && find_library((void *)function, &library))
    (void)open_library(library.dli_fname, RTLD_LAZY | RTLD_LOCAL | RTLD_NOLOAD | RTLD_NODELETE);
}

bool msg_at_exit(void (*f)(void)) {
#ifdef __linux__
  if (at_quick_exit(f) != 0) /* Bun ends with quick_exit. */
    return false;
#endif
  return atexit(f) == 0;
}

/* A Go program exits by a system call. It exports this function if it has any C code. */
static bool is_go(void) {
#ifdef __APPLE__
  return dlsym(RTLD_DEFAULT, "_cgo_topofstack") != NULL;
#else
  typedef char *go_function(void);
  MSG_OPTIONAL_FUNCTION(go_function, go_top_of_stack, "_cgo_topofstack");
  return go_top_of_stack != NULL;
#endif
}

/* A process that ignores SIGTERM is killed instead. A handler that resets itself usually raises the
 * signal again, as that of Node.js does while the program has no listener. */
static bool catches_sigterm(void) {
  struct sigaction action;
  return sigaction(SIGTERM, NULL, &action) == 0 && action.sa_handler != SIG_DFL &&
         action.sa_handler != SIG_IGN && !((unsigned)action.sa_flags & SA_RESETHAND);
}

bool msg_exit_runs_handlers(void) {
  return !is_exit_doubted && !is_go() && catches_sigterm();
}

void msg_exit_doubt(bool is_doubted) {
  is_exit_doubted = is_doubted;
}

#endif
