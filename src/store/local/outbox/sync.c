/* Under synchronous = NORMAL, SQLite leaves out one sync at the end of a commit: that of the WAL,
 * or that of a truncated rollback journal. Neither file carries locks, so they can be opened here
 * even if only the host may open the database. The database itself needs no sync, because SQLite
 * syncs it before it empties or deletes either file.
 *
 * In the default journal mode, deleting the journal is the commit. Even under FULL, SQLite does not
 * sync that deletion, which is a change of the folder. */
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
    return SQLITE_NOTFOUND;
  sqlite3_file *file = msg_zalloc((size_t)vfs->szOsFile);
  if (!file)
    return SQLITE_NOMEM;
  int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_SUPER_JOURNAL;
  int code = vfs->xOpen(vfs, name, file, flags, &flags);
  if (code == SQLITE_OK)
    code = file->pMethods->xSync(file, SQLITE_SYNC_NORMAL);
  else if (!exists(vfs, name))
    code = SQLITE_NOTFOUND;
  if (file->pMethods)
    file->pMethods->xClose(file);
  msg_free(file);
  return code;
}

/* Returns SQLITE_NOTFOUND if there is no such journal. */
static int sync_suffix(sqlite3_vfs *vfs, const char *database, const char *suffix) {
  char *path = sqlite3_mprintf("%s%s", database, suffix);
  /* A VFS may look for URI parameters, which only a name from this function allows. */
  const char *name = path ? sqlite3_create_filename(path, "", "", 0, NULL) : NULL;
  int code = name ? sync_journal(vfs, name) : SQLITE_NOMEM;
  sqlite3_free_filename((char *)name);
  sqlite3_free(path);
  return code;
}

int msg_local_outbox_sync(const msg_outbox_file *file, msg_err *err) {
  sqlite3_vfs *vfs = sqlite3_vfs_find(file->vfs);
  int code = vfs ? sync_suffix(vfs, file->path, "-wal") : SQLITE_CANTOPEN;
  if (code == SQLITE_NOTFOUND) {
    msg_file_sync_folder(file->path);
    code = sync_suffix(vfs, file->path, "-journal");
  }
  if (code == SQLITE_OK || code == SQLITE_NOTFOUND)
    return MSG_OK;
  if (code == SQLITE_NOMEM)
    return msg_err_nomem(err);
  return msg_err_native(err, MSG_IO, MSG_DOMAIN_SQLITE, code,
                        "outbox: the commits to %s cannot be synced to the disk (%s), so their "
                        "writes are not delivered yet: check the disk",
                        msg_show(file->path).s, sqlite3_errstr(code));
}
