"""msg_check_locks finds a second copy of SQLite, and nothing else."""

# test-labels: one-layout
import ctypes
import os
import re
import shutil
from pathlib import Path

from support import Case, main

CHECK = "SELECT msg_check_locks()"


class CheckLocks(Case):
    def in_wal(self, path=None):
        db = self.db(path=path)
        db.con.executescript("PRAGMA journal_mode = wal; CREATE TABLE IF NOT EXISTS orders(item)")
        return db

    def open_with_second_copy(self, path):
        """Returns a function that closes the connection."""
        loaded = re.search(r"/\S*/libsqlite3\.so\S*", Path("/proc/self/maps").read_text("utf-8"))[0]
        library = ctypes.CDLL(shutil.copy(loaded, os.path.join(self.directory, "other.so")), os.RTLD_DEEPBIND)
        handle = ctypes.c_void_p()
        self.assertEqual(library.sqlite3_open(path.encode(), ctypes.byref(handle)), 0)
        self.assertEqual(library.sqlite3_exec(handle, b"SELECT * FROM orders", None, None, None), 0)
        return lambda: self.assertEqual(library.sqlite3_close(handle), 0)

    def test_connections_of_one_copy_and_other_processes_pass(self):
        self.assertIsNone(self.db(path=":memory:").one(CHECK))
        self.assertIsNone(self.db().one(CHECK))
        dbs = [self.in_wal() for _ in range(3)]
        self.in_wal(self.path + "2")
        self.worker().rows("SELECT * FROM orders")
        self.assertEqual([db.one(CHECK) for db in dbs], [None] * 3)

    def test_workers_are_refused_before_they_claim(self):
        db = self.in_wal()
        db.one("SELECT msg_enqueue('t', 1)")
        close = self.open_with_second_copy(self.path)
        loops = [f"SELECT msg_{name}('t', 'SELECT 1', json_object('idle_ms', 0))" for name in ("work", "serve")]
        for sql in (CHECK, *loops):
            self.assertIn("t.db", self.assertFails("second copy", db.one, sql))
        self.assertEqual(db.rows("SELECT state, attempts FROM msg_jobs"), [("ready", 0)])
        close()

    def test_a_file_that_the_connection_has_not_read_or_has_attached(self):
        path = self.path + "2"
        self.in_wal(path).close()
        close = self.open_with_second_copy(path)
        self.assertFails("second copy", self.db(path=path).one, CHECK)
        db = self.db()
        db.rows("ATTACH ? AS \"o'ther\"", path)
        self.assertFails("second copy", db.one, CHECK)
        close()

    def test_a_copy_that_has_closed_the_file_leaves_a_warning(self):
        db = self.in_wal()
        self.open_with_second_copy(self.path)()  # It takes itself for the last connection, and deletes the -shm file.
        self.assertIn("was deleted", db.one(CHECK))

    def test_a_forgotten_connection_to_a_deleted_file_is_no_second_copy(self):
        self.in_wal()
        os.remove(self.path)
        self.assertIn("was deleted", self.in_wal().one(CHECK))


if __name__ == "__main__":
    main()
