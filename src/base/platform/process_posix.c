/* process_posix.c - what Linux and macOS tell a process in the same way. */
#include "base/platform/system.h"

#ifndef _WIN32

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>
#include <unistd.h>

bool msg_process_exists(int pid) {
  return kill(pid, 0) == 0 || errno != ESRCH;
}

int msg_process_pid(void) {
  return (int)getpid();
}

const char *msg_process_env(const char *name) {
  return getenv(name);
}

void msg_system_names(char host[256], char program[256]) {
  if (gethostname(host, 255) != 0)
    host[0] = '\0';
#ifdef __APPLE__
  const char *name = getprogname();
#else
  const char *name = program_invocation_short_name;
#endif
  snprintf(program, 256, "%s", name ? name : "");
}

bool msg_system_random(void *out, unsigned n) {
  return getentropy(out, n) == 0;
}

#endif
