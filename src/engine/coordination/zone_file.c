#include "engine/coordination/zone_file.h"

#include <stdio.h>
#include <string.h>

#include "base/file.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"

enum { FILE_MAX_BYTES = 65536 }; /* The largest real zone has about 4 KiB. */
enum { PATH_MAX_BYTES = 4096 };

/* Errors: MSG_NOTFOUND, MSG_IO, and those of msg_zone_parse. */
static int read_zone(const char *path, msg_zone **out) {
  uint8_t *bytes = msg_alloc(FILE_MAX_BYTES);
  if (!bytes)
    return MSG_NOMEM;
  size_t size = FILE_MAX_BYTES;
  int rc = msg_file_read(path, bytes, &size);
  if (rc == MSG_OK)
    rc = msg_zone_parse(bytes, size, out);
  msg_free(bytes);
  return rc;
}

int msg_zone_file_load(const msg_cron *cron, msg_zone **out, msg_err *err) {
  *out = NULL;
  if (!cron->zone[0] || strcmp(cron->zone, "UTC") == 0)
    return MSG_OK;
  const char *folder = msg_process_env("TZDIR");
  if (!folder || !*folder)
    folder = msg_file_zone_folder();
  if (!folder)
    return msg_err_set(
        err, MSG_INVALID,
        "cannot read the time zone '%s', because this system has no zone files: set "
        "the environment variable TZDIR to a folder with IANA's zone files, or, with "
        "the Python package, run pip install tzdata",
        cron->zone);
  char path[PATH_MAX_BYTES];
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
