/* Under synchronous = NORMAL, SQLite leaves out one sync at the end of a commit: that of the WAL,
 * or that of a truncated rollback journal. Neither file carries locks, so they can be opened here
 * even if only the host may open the database. The database itself needs no sync, because SQLite
 * syncs it before it empties or deletes either file. */
#include "store/local/outbox/sync.h"

#include "base/file.h"
#include "base/mem.h"
#include "base/str.h"
#include "store/local/db/sqlite.h"

/* SQLite's own VFSes report an empty file as missing. */
static bool exists(sqlite3_vfs *vfs, const char *name) {
  msg_file_id id;
  int found = 0;
  return msg_file_identify(name, &id) ||
         (vfs->xAccess(vfs, name, SQLITE_ACCESS_EXISTS, &found) == SQLITE_OK && found);
}

/* The file is opened as a super-journal, because a VFS may expect every other kind of journal to
 * belong to a connection. Windows syncs only a file that is open for writing. */
static int sync_journal(sqlite3_vfs *vfs, const char *name) {
  if (!exists(vfs, name))
    return SQLITE_OK;
  sqlite3_file *file = msg_zalloc((size_t)vfs->szOsFile);
  if (!file)
    return SQLITE_NOMEM;
  int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_SUPER_JOURNAL;
  int code = vfs->xOpen(vfs, name, file, flags, &flags);
  if (code == SQLITE_OK)
    code = file->pMethods->xSync(file, SQLITE_SYNC_NORMAL);
  else if (!exists(vfs, name))
    code = SQLITE_OK;
  if (file->pMethods)
    file->pMethods->xClose(file);
  msg_free(file);
  return code;
}

int msg_local_outbox_sync(const msg_outbox_file *file, msg_err *err) {
  static const char *const SUFFIXES[] = {"-wal", "-journal"};
  sqlite3_vfs *vfs = sqlite3_vfs_find(file->vfs);
  int code = vfs ? SQLITE_OK : SQLITE_CANTOPEN;
  for (size_t i = 0; code == SQLITE_OK && i < sizeof SUFFIXES / sizeof *SUFFIXES; i++) {
    char *path = sqlite3_mprintf("%s%s", file->path, SUFFIXES[i]);
    /* A VFS may look for URI parameters, which only a name from this function allows. */
    const char *name = path ? sqlite3_create_filename(path, "", "", 0, NULL) : NULL;
    code = name ? sync_journal(vfs, name) : SQLITE_NOMEM;
    sqlite3_free_filename((char *)name);
    sqlite3_free(path);
  }
  if (code == SQLITE_OK)
    return MSG_OK;
  if (code == SQLITE_NOMEM)
    return msg_err_nomem(err);
  return msg_err_native(err, MSG_IO, MSG_DOMAIN_SQLITE, code,
                        "outbox: the commits to %s cannot be synced to the disk (%s), so their "
                        "writes are not delivered yet: check the disk",
                        msg_show(file->path).s, sqlite3_errstr(code));
}
