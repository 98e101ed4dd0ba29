/* scratch.h - where tests keep their database files. */
#ifndef MSG_TESTS_SUPPORT_SCRATCH_H
#define MSG_TESTS_SUPPORT_SCRATCH_H

#include <dirent.h>
#include <stdio.h>
#include <unistd.h>

/* A folder in memory if there is one, so that commits do not wait for a disk. */
static inline const char *scratch_folder(void) {
  return access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp";
}

/* Removes a folder and the files in it, and returns 0 if it is gone. */
static inline int scratch_remove(const char *folder) {
  DIR *files = opendir(folder);
  if (!files)
    return -1;
  for (struct dirent *file; (file = readdir(files));) {
    char path[512];
    snprintf(path, sizeof path, "%s/%s", folder, file->d_name);
    unlink(path);
  }
  closedir(files);
  return rmdir(folder);
}

#endif
