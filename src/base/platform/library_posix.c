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
  return atexit(f) == 0;
}

#endif
