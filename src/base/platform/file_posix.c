/* file_posix.c - base/file.h on Linux and macOS. */
#include "base/file.h"

#ifndef _WIN32

#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/err.h"

bool msg_file_identify(const char *path, msg_file_id *out) {
  struct stat status;
  if (stat(path, &status) != 0)
    return false;
  *out = (msg_file_id){(uint64_t)status.st_dev, (uint64_t)status.st_ino};
  return true;
}

int msg_file_read(const char *path, void *bytes, size_t *size) {
  struct stat status;
  if (stat(path, &status) != 0)
    return errno == ENOENT || errno == ENOTDIR ? MSG_NOTFOUND : MSG_IO;
  if (!S_ISREG(status.st_mode))
    return MSG_NOTFOUND;
  int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  if (fd < 0)
    return MSG_IO;
  ssize_t got = read(fd, bytes, *size);
  close(fd);
  if (got < 0)
    return MSG_IO;
  *size = (size_t)got;
  return MSG_OK;
}

const char *msg_file_zone_folder(void) {
  return "/usr/share/zoneinfo";
}

#endif
