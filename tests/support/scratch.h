/* scratch.h - where tests keep their database files. */
#ifndef MSG_TESTS_SUPPORT_SCRATCH_H
#define MSG_TESTS_SUPPORT_SCRATCH_H

#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* A folder in memory if there is one, so that commits do not wait for a disk. */
static inline const char *scratch_folder(void) {
  const char *folder = access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp";
#ifdef _WIN32 /* SQLite puts the drive before a path, and some tests rely on the path's length. */
  static char with_drive[32];
  folder = _fullpath(with_drive, folder, sizeof with_drive);
#endif
  return folder;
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
