/* process_macos.c - finds processes with sysctl. */
#include "base/platform/system.h"

#ifdef __APPLE__

#include <stdio.h>
#include <sys/proc.h>
#include <sys/sysctl.h>

/* kern.boottime would not identify a boot, because it moves when the clock is set. */
void msg_system_pid_scope(char boot[40], char ns[24]) {
  size_t size = 40;
  if (sysctlbyname("kern.bootsessionuuid", boot, &size, NULL, 0) != 0 || !boot[0])
    snprintf(boot, 40, "-");
  snprintf(ns, 24, "0"); /* macOS has no pid namespaces. */
}

bool msg_system_process_is_reliable(void) {
  return true;
}

enum msg_liveness msg_system_process(int pid, uint64_t *start) {
  int name[] = {CTL_KERN, KERN_PROC, KERN_PROC_PID, pid};
  struct kinfo_proc info;
  size_t size = sizeof info;
  /* The answer is empty for a missing process, and a sandbox may refuse it for a running one. */
  if (sysctl(name, 4, &info, &size, NULL, 0) != 0 || size != sizeof info)
    return msg_process_exists(pid) ? MSG_UNKNOWN : MSG_DEAD;
  /* The kernel records this time at the fork, and keeps it when the clock is set. */
  struct timeval started = info.kp_proc.p_starttime;
  *start = (uint64_t)started.tv_sec * 1000000 + (uint64_t)started.tv_usec;
  return info.kp_proc.p_stat == SZOMB ? MSG_DEAD : MSG_ALIVE;
}

#endif
