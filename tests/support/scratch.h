/* scratch.h - where tests keep their database files. */
#ifndef MSG_TESTS_SUPPORT_SCRATCH_H
#define MSG_TESTS_SUPPORT_SCRATCH_H

#include <unistd.h>

/* A folder in memory if there is one, so that commits do not wait for a disk. */
static inline const char *scratch_folder(void) {
  return access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp";
}

#endif
