/* file_posix.c - base/file.h on Linux and macOS. */
#include "base/file.h"

#ifndef _WIN32

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/err.h"

bool msg_file_identify(const char *path, msg_file_id *out) {
  struct stat status;
  if (stat(path, &status) != 0)
    return false;
  *out = (msg_file_id){(uint64_t)status.st_dev, (uint64_t)status.st_ino};
  return true;
}

void msg_file_sync_folder(const char *path) {
  char folder[PATH_MAX];
  const char *slash = strrchr(path, '/');
  (void)snprintf(folder, sizeof folder, "%.*s", slash ? (int)(slash - path) + 1 : 0, path);
  int fd = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (fd < 0)
    return;
  (void)fsync(fd);
  close(fd);
}

uint64_t msg_file_free_bytes(const char *path) {
  struct statvfs disk;
  return statvfs(path, &disk) == 0 ? (uint64_t)disk.f_bavail * disk.f_frsize : UINT64_MAX;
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

msg_descriptors msg_file_count_descriptors(const char *path, const char *suffix) {
  msg_descriptors count = {0, 0};
  DIR *folder = opendir("/proc/self/fd");
  if (!folder)
    return count;
  size_t path_size = strlen(path), suffix_size = strlen(suffix);
  for (const struct dirent *entry; (entry = readdir(folder)) != NULL;) {
    char target[PATH_MAX];
    /* NOLINTNEXTLINE(clang-analyzer-unix.StdCLibraryFunctions): The folder is open. */
    ssize_t size = readlinkat(dirfd(folder), entry->d_name, target, sizeof target - 1);
    target[size > 0 ? size : 0] = '\0';
    if (strncmp(target, path, path_size) != 0 ||
        strncmp(target + path_size, suffix, suffix_size) != 0)
      continue;
    const char *rest = target + path_size + suffix_size;
    count.open += *rest == '\0';
    count.deleted += strcmp(rest, " (deleted)") == 0;
  }
  closedir(folder);
  return count;
}

const char *msg_file_zone_folder(void) {
  return "/usr/share/zoneinfo";
}

#endif
