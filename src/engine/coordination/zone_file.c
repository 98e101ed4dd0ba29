#include "engine/coordination/zone_file.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"

enum { FILE_MAX_BYTES = 65536 }; /* The largest real zone has about 4 KiB. */

/* Errors: MSG_NOTFOUND, MSG_IO, and those of msg_zone_parse. */
static int read_zone(const char *path, msg_zone **out) {
  struct stat status;
  if (stat(path, &status) != 0)
    return errno == ENOENT || errno == ENOTDIR ? MSG_NOTFOUND : MSG_IO;
  if (!S_ISREG(status.st_mode))
    return MSG_NOTFOUND;
  uint8_t *bytes = msg_alloc(FILE_MAX_BYTES);
  if (!bytes)
    return MSG_NOMEM;
  int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  ssize_t size = fd < 0 ? -1 : read(fd, bytes, FILE_MAX_BYTES);
  if (fd >= 0)
    close(fd);
  int rc = size < 0 ? MSG_IO : msg_zone_parse(bytes, (size_t)size, out);
  msg_free(bytes);
  return rc;
}

int msg_zone_file_load(const msg_cron *cron, msg_zone **out, msg_err *err) {
  *out = NULL;
  if (!cron->zone[0] || strcmp(cron->zone, "UTC") == 0)
    return MSG_OK;
  const char *folder = msg_process_env("TZDIR");
  if (!folder || !*folder)
    folder = "/usr/share/zoneinfo";
  char path[PATH_MAX];
  bool fits = snprintf(path, sizeof path, "%s/%s", folder, cron->zone) < (int)sizeof path;
  int rc = fits ? read_zone(path, out) : MSG_NOTFOUND;
  if (rc == MSG_OK || rc == MSG_NOMEM)
    return rc == MSG_OK ? rc : msg_err_nomem(err);
  if (rc == MSG_NOTFOUND)
    return msg_err_set(err, MSG_INVALID,
                       "unknown time zone '%s': give the name of a file in %s, such as "
                       "Europe/Berlin, or install tzdata or set TZDIR",
                       cron->zone, msg_show(folder).s);
  return msg_err_set(
      err, MSG_INVALID, "the file of the time zone '%s' in %s %s", cron->zone, msg_show(folder).s,
      rc == MSG_IO ? "cannot be read: check its permissions"
                   : "is not a valid zone file: check the name, or reinstall tzdata");
}
