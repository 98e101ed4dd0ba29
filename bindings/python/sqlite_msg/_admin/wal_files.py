"""Whether opening another user's database would keep that user from writing it.

Even a reader creates the -wal and -shm files of an idle WAL database, and cannot remove them. SQLite gives
them the database's permissions, but only under root also its owner and group.
"""

import os
import sqlite3
import stat
import sys
import tempfile
from contextlib import closing, suppress


def would_lock_out_owner(file: str, uri: str) -> bool:
    """`uri` is the file's URI without a query. On Windows, new files take their permissions from the folder."""
    if sys.platform == "win32":
        return False
    path = os.path.realpath(file)
    try:
        database = os.stat(path)
        if database.st_uid == 0 or os.geteuid() in (0, database.st_uid):
            return False
        if os.path.exists(f"{path}-wal") and os.path.exists(f"{path}-shm"):
            return False
        return not _owner_can_write_new_file(database, os.path.dirname(path)) and _is_wal(uri)
    except OSError:  # SQLite cannot create a file there either.
        return False


def _owner_can_write_new_file(database: os.stat_result, folder: str) -> bool:
    with tempfile.TemporaryFile(dir=folder) as probe:  # The system, the mount and the folder decide who owns it.
        new = os.fstat(probe.fileno())
    if new.st_uid == database.st_uid:
        return True
    is_shared = new.st_gid in _groups_of_owner(database) or _has_default_acl(folder)
    return bool(database.st_mode & (stat.S_IWGRP if is_shared else stat.S_IWOTH))


def _groups_of_owner(database: os.stat_result) -> list[int]:
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError):  # The user of a container often has no account.
            owner = pwd.getpwuid(database.st_uid)
            return os.getgrouplist(owner.pw_name, owner.pw_gid)
    return [database.st_gid]


def _has_default_acl(folder: str) -> bool:
    """Such a list is assumed to name the owner. The group's permissions limit what it grants."""
    if sys.platform == "linux":
        with suppress(OSError):
            return bool(os.getxattr(folder, "system.posix_acl_default"))
    return False


def _is_wal(uri: str) -> bool:
    """In exclusive mode, SQLite asks for a write lock before it creates a -wal file, which fails for a reader.

    Reading the header directly, or with nolock or immutable, would drop this process's locks on the file.
    """
    try:
        with closing(sqlite3.connect(f"{uri}?mode=ro", uri=True)) as db:
            db.executescript("PRAGMA locking_mode = exclusive; PRAGMA schema_version")
    except sqlite3.Error as error:
        return "disk I/O error" in str(error)
    return False
