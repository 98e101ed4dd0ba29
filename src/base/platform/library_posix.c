/* library_posix.c - library.h on Linux and macOS. */
#include "base/platform/library.h"

#ifndef _WIN32

#include <dlfcn.h>
#include <stdlib.h>

/* An ELF library is pinned by the linker flag -z nodelete. */
void msg_library_pin(void) {
#ifdef __APPLE__
  Dl_info self;
  if (dladdr((void *)msg_library_pin, &self))
    (void)dlopen(self.dli_fname, RTLD_LAZY | RTLD_LOCAL | RTLD_NOLOAD | RTLD_NODELETE);
#endif
}

bool msg_at_exit(void (*f)(void)) {
#ifdef __linux__
  if (at_quick_exit(f) != 0) /* Bun ends with quick_exit. */
    return false;
#endif
  return atexit(f) == 0;
}

/* A Go program exits by a system call. It exports this function if it has any C code. */
bool msg_exit_runs_handlers(void) {
#ifdef __APPLE__
  return !dlsym(RTLD_DEFAULT, "_cgo_topofstack");
#else
  typedef char *go_function(void);
  MSG_OPTIONAL_FUNCTION(go_function, go_top_of_stack, "_cgo_topofstack");
  return !go_top_of_stack;
#endif
}

#endif
