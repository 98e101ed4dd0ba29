"""A process that has lost its locks on a file in WAL mode stops writing, and no other process does."""

# test-labels: one-layout
import ctypes
import os
import re
import shutil
import sqlite3
from pathlib import Path

from support import MONGODB, MSG_SO, Case, Db, connect, local_only, main, stores_differ, until

CHECK = "SELECT msg_check_locks()"
ENQUEUE = "SELECT msg_enqueue('t', 1)"
INSERT = "INSERT INTO msg_jobs(topic) VALUES ('t')"
ORDER = "INSERT INTO orders VALUES (1)"
COUNT = "SELECT count(*) FROM msg_jobs"


class InWal(Case):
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

    def commit(self, db, *statements):
        try:
            for sql in (*statements, "COMMIT"):
                db.rows(sql)
        finally:
            db.con.rollback()

    def order(self, db):
        """Commits a row and a job, which on MongoDB goes through the outbox."""
        self.commit(db, "BEGIN", ORDER, ENQUEUE)


class CheckLocks(InWal):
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

    def test_a_copy_that_has_closed_the_file_is_found_too(self):
        db = self.in_wal()
        self.open_with_second_copy(self.path)()  # It takes itself for the last connection, and deletes the -shm file.
        self.assertFails("was deleted", db.one, CHECK)


class Writes(InWal):
    def lose_wal(self, path):
        """Closing the file releases our locks, so the other process takes itself for its last user."""
        Path(path).read_bytes()
        other = self.worker(path=path, load=False)
        other.rows("SELECT * FROM orders")
        other.close()
        if sqlite3.sqlite_version_info >= (3, 51):  # Newer versions may leave the file.
            Path(path + "-shm").unlink(missing_ok=True)
        self.assertFalse(os.path.exists(path + "-shm"))

    def test_no_transaction_commits_once_the_wal_is_gone(self):
        db = self.in_wal()
        self.order(db)
        self.commit(db, "BEGIN", ORDER, ENQUEUE, "ROLLBACK", "BEGIN")
        until(lambda: not db.rows("SELECT * FROM msg_pending"))
        self.lose_wal(self.path)
        for begin in ("BEGIN", "BEGIN IMMEDIATE"):
            for send in (ENQUEUE, INSERT):
                self.assertIn("t.db", self.assertFails("was deleted", self.commit, db, begin, ORDER, send))
        other = self.worker()  # The file has another -shm file from now on.
        self.assertEqual([other.one("SELECT count(*) FROM orders"), other.one(COUNT)], [1, 1])
        self.assertFails("msg: MISUSE", self.order, db)

    def test_a_transaction_that_is_open_meanwhile_fails(self):
        db = self.in_wal()
        for sql in ("BEGIN", ORDER, ENQUEUE):
            db.rows(sql)
        os.remove(self.path + "-shm")
        self.assertFails("was deleted", db.rows, "COMMIT")
        self.assertEqual([db.con.in_transaction, db.one(COUNT)], [False, 0])

    @local_only("on MongoDB these calls do not write the file")
    def test_every_kind_of_write_fails(self):
        db = self.in_wal()
        db.enqueue("t"), db.enqueue("t")
        claimed = db.one("SELECT id FROM msg_claim('t')")  # This opens the second connection.
        os.remove(self.path + "-shm")
        lock, claim = "SELECT msg_lock('l', '1m')", "SELECT id FROM msg_claim('t')"
        ack = f"INSERT INTO msg_acks(id) VALUES ('{claimed}')"
        for sql in (ENQUEUE, INSERT, lock, claim, ack, f"SELECT msg_extend('{claimed}', '1h')", "DELETE FROM msg_jobs"):
            with self.subTest(sql):
                self.assertFails("was deleted", db.rows, sql)
                self.assertFails("was deleted", self.commit, db, "BEGIN IMMEDIATE", sql)
        self.assertEqual(db.column("SELECT state FROM msg_jobs ORDER BY state"), ["claimed", "ready"])

    def test_a_running_worker_ends_and_leaves_the_other_jobs_alone(self):
        db = self.in_wal()
        db.enqueue("t"), db.enqueue("t")
        db.con.create_function("delete_shm", 0, lambda: os.remove(self.path + "-shm"))
        work = "SELECT msg_work('t', 'INSERT INTO orders VALUES (delete_shm())', json_object('batch', 1, 'idle_ms', 0))"
        self.assertFails("was deleted", db.one, work)
        self.assertEqual(db.rows("SELECT * FROM orders"), [])
        self.assertEqual(db.column("SELECT attempts FROM msg_jobs ORDER BY 1"), [0, 1])

    def test_the_first_write_finds_a_second_copy(self):
        db = self.in_wal()
        close = self.open_with_second_copy(self.path)
        self.assertFails("second copy", self.order, db)
        close()

    @stores_differ
    def test_an_attached_file_is_checked_when_it_is_written(self):
        path = self.path + "2"
        self.in_wal(path).close()
        db = self.db()
        db.rows("ATTACH ? AS other", path)
        if not MONGODB:
            db.one("SELECT msg_open('local:other')")
        self.order(db)
        os.remove(path + "-shm")
        self.assertFails("t.db2", self.order, db)
        db.open()
        self.commit(db, "BEGIN", "CREATE TABLE main.notes(text)", ENQUEUE)

    def test_a_forgotten_connection_to_a_deleted_database_is_harmless(self):
        for suffixes in ([""], ["", "-wal", "-shm"]):
            path = self.path + str(len(suffixes))
            self.db(path=path, load=False).con.executescript("PRAGMA journal_mode = wal; CREATE TABLE old(item)")
            for suffix in suffixes:
                os.remove(path + suffix)
            db = self.in_wal(path)
            self.order(db)
            self.assertIsNone(db.one(CHECK))
        os.remove(path + "-shm")
        self.assertFails("was deleted", self.order, db)

    def test_reopening_and_other_modes_are_harmless(self):
        self.in_wal().close()
        pragmas = [f"journal_mode = {mode}" for mode in ("wal", "delete", "persist", "wal", "wal")]
        for pragma in (*pragmas, "locking_mode = exclusive"):
            db = self.db(load=False)
            db.rows("PRAGMA " + pragma)
            db.con.enable_load_extension(True)
            db.con.load_extension(MSG_SO)
            db.open()
            self.order(db)
            self.assertIsNone(db.one(CHECK))
            db.close()
        self.assertEqual(self.db().one(COUNT), 6)


class Fork(InWal):
    def order_anew(self, path=None):
        db = Db(path or self.path, "child")
        self.order(db)
        db.close()

    def test_a_new_connection_is_refused_until_the_inherited_one_is_closed(self):
        parent = self.in_wal()
        self.assertRegex(self.in_child(self.order_anew), r"^msg: FORKED: .*before the fork.*t\.db$")
        self.assertEqual(self.in_child(lambda: parent.close() or self.order_anew()), "fine: None")
        self.order(parent)
        self.assertEqual(parent.one(COUNT), 2)

    def test_a_connection_that_was_opened_beside_the_inherited_one_stays_refused(self):
        parent = self.in_wal()

        def child():
            early = connect(self.path)
            parent.close()
            self.assertFails("msg: FORKED", early.execute, COUNT)
            late = connect(self.path)
            early.close()
            self.assertFails("msg: FORKED", late.execute, COUNT)
            late.close()
            self.order_anew()

        self.assertEqual(self.in_child(child), "fine: None")

    @local_only("a MongoDB node keeps no second connection open")
    def test_an_inherited_second_connection_counts(self):
        parent = self.in_wal()
        parent.enqueue("t")
        parent.claims("t")
        self.assertRegex(self.in_child(lambda: parent.close() or self.order_anew()), "^msg: FORKED: ")
        parent.close()
        self.assertEqual(self.in_child(self.order_anew), "fine: None")

    def test_attached_files_count_on_both_sides(self):
        path = self.path + "2"
        self.in_wal(path).close()

        def attach():
            db = self.db(path=":memory:")
            db.rows("ATTACH ? AS other", path)
            db.one(COUNT)
            return db

        parent = attach()
        for child in (lambda: self.order_anew(path), attach):
            self.assertRegex(self.in_child(child), r"^msg: FORKED: .*t\.db2$")
        parent.close()
        self.assertEqual(self.in_child(lambda: self.order_anew(path)), "fine: None")

    def test_a_rollback_journal_and_a_deleted_namesake_are_harmless(self):
        self.db().rows("CREATE TABLE orders(item)")
        self.assertEqual(self.in_child(self.order_anew), "fine: None")
        path = self.path + "2"
        self.in_wal(path)
        for suffix in ("", "-wal", "-shm"):
            os.remove(path + suffix)
        self.assertEqual(self.in_child(lambda: self.order(self.in_wal(path))), "fine: None")


if __name__ == "__main__":
    main()
