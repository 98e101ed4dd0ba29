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

/* One read may return less than a file has, as in /proc or on a network file system. */
static int read_fully(int fd, char *bytes, size_t *size) {
  size_t n = 0;
  while (n < *size) {
    ssize_t got = read(fd, bytes + n, *size - n);
    if (got == 0)
      break;
    if (got > 0)
      n += (size_t)got;
    else if (errno != EINTR)
      return MSG_IO;
  }
  *size = n;
  return MSG_OK;
}

int msg_file_read(const char *path, void *bytes, size_t *size) {
  struct stat status;
  if (stat(path, &status) != 0)
    return errno == ENOENT || errno == ENOTDIR ? MSG_NOTFOUND : MSG_IO;
  if (!S_ISREG(status.st_mode))
    return MSG_NOTFOUND;
  int fd;
  do
    fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  while (fd < 0 && errno == EINTR);
  if (fd < 0)
    return MSG_IO;
  int rc = read_fully(fd, bytes, size);
  close(fd);
  return rc;
}

const char *msg_file_zone_folder(void) {
  return "/usr/share/zoneinfo";
}

#endif
