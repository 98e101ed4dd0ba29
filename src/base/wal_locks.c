#include "base/wal_locks.h"

#include <stdatomic.h>
#include <stdio.h>

#include "base/file.h"
#include "base/hash.h"

enum { PATH_SIZE = 4096, SLOTS = 4096 };

/* A database's slot holds a hash of the -shm file that has passed last. Databases that share a slot
 * only cause more searches. */
static _Atomic uint64_t passed[SLOTS];
static atomic_bool has_failed;

int msg_wal_locks_check(const char *path, msg_err *err) {
  msg_descriptors shm = msg_file_count_descriptors(path, "-shm");
  if (shm.open <= 1 && shm.deleted == 0)
    return MSG_OK;
  /* A connection to a deleted database of the same name keeps a descriptor of its own. It closes
   * that before the database, so counting in this order cannot find that descriptor alone. */
  const bool has_predecessor = msg_file_count_descriptors(path, "").deleted > 0;
  shm = msg_file_count_descriptors(path, "-shm");
  if (shm.open > 1 && !has_predecessor)
    return msg_err_set(err, MSG_MISUSE,
                       "A second copy of SQLite in this process has the database open. Two copies "
                       "ignore each other's locks and corrupt it. Use one driver for the file in "
                       "each process. The database is %s",
                       path);
  if (shm.deleted > 0 && (shm.open == 0 || !has_predecessor))
    return msg_err_set(err, MSG_MISUSE,
                       "The database's -shm file was deleted while this process had it open, so "
                       "commits would be lost. Restart the process. It must use one SQLite driver, "
                       "must not open or copy the file in any other way, and must close its "
                       "connections before it forks. The database is %s",
                       path);
  return MSG_OK;
}

int msg_wal_locks_check_if_changed(const char *path, msg_err *err) {
  if (!MSG_OPEN_FILES_CAN_MOVE)
    return MSG_OK;
  char shm[PATH_SIZE];
  msg_file_id id = {0, 0}; /* A VFS may keep the WAL index in memory. */
  snprintf(shm, sizeof shm, "%s-shm", path);
  msg_file_identify(shm, &id);
  const uint64_t name = msg_hash_text(MSG_HASH_INIT, path);
  const uint64_t file = msg_hash_bytes(name, &id, sizeof id);
  if (passed[name % SLOTS] == file)
    return MSG_OK;
  int rc = msg_wal_locks_check(path, err);
  if (rc == MSG_OK)
    passed[name % SLOTS] = file;
  else
    has_failed = true;
  return rc;
}

bool msg_wal_locks_have_failed(void) {
  return has_failed;
}
