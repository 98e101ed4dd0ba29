"""Second connections lock the host's file as the host does, or they are not opened."""

# test-labels: one-layout
import contextlib
import ctypes
import ctypes.util
import json
import os
import sqlite3
from urllib.parse import quote

import support

LOCKLESS = {"nolock=1": "nolock=1", "vfs=unix-none": "unix-none"}
CONCURRENT = {"dispatch": "concurrent"}
ENTRY_POINT = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_void_p)
SQLITE = ctypes.CDLL(ctypes.util.find_library("sqlite3"))
SQLITE.sqlite3_db_filename.restype = ctypes.c_char_p
SQLITE.sqlite3_db_filename.argtypes = [ctypes.c_void_p, ctypes.c_char_p]


@contextlib.contextmanager
def opened_files():
    """Lists the file of every connection that any thread of the process opens meanwhile."""
    paths = []

    @ENTRY_POINT
    def note(db, _error, _api):
        if path := SQLITE.sqlite3_db_filename(db, b"main"):
            paths.append(path.decode())
        return 0

    SQLITE.sqlite3_auto_extension(note)
    try:
        yield paths
    finally:
        SQLITE.sqlite3_cancel_auto_extension(note)
        opened_files.callbacks.append(note)  # Another thread may be about to call it.


opened_files.callbacks = []


class Case(support.Case):
    def file(self, name):
        return os.path.join(self.directory, name + ".sqlite")

    def open(self, parameters, options=None, path=None):
        path = path or self.file(parameters)
        db = self.db(path=f"file:{quote(path)}?{parameters}", uri=True, load=False)
        db.con.enable_load_extension(True)
        db.con.load_extension(support.MSG_SO)
        db.path = path
        db.open(None, options)
        return db

    def unshareable(self, options=None):
        """Yields connections whose file no other may open, each with a part of the reason."""
        for parameters, reason in LOCKLESS.items():
            yield self.open(parameters, options), reason
        for mode in ("delete", "wal"):
            db = self.open("", options, self.file(mode))
            db.rows(f"PRAGMA journal_mode = {mode}")
            db.rows("PRAGMA locking_mode = exclusive")
            yield db, "exclusive"

    def use(self, db):
        """Runs everything that would use a second connection if it could."""
        db.rows("CREATE TABLE IF NOT EXISTS main.app(x)")
        db.con.executescript("BEGIN; INSERT INTO app VALUES (1); SELECT msg_enqueue('work', 1); COMMIT")
        db.enqueue("work", 2, delay_ms=30)
        for value in (1, 2):
            self.assertEqual(db.rows("SELECT value, msg_ack(id) FROM msg_claim('work', 1, 60000, 15000)"), [(value, 1)])
        self.assertEqual(db.values("news", 20), [])
        db.con.executescript("BEGIN; SELECT msg_await('news', 20); COMMIT")
        db.enqueue("work", 3)
        self.assertEqual(db.one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(db.one("SELECT msg_work('work', 'INSERT INTO app VALUES (:value)', '{\"idle_ms\":0}')"), 1)
        db.one("SELECT msg_sample()")
        db.one("SELECT msg_doctor()")
        self.assertEqual(db.one("PRAGMA integrity_check"), "ok")


class Unshareable(Case):
    @support.stores_differ
    def test_everything_works_without_a_second_connection(self):
        for db, reason in self.unshareable(CONCURRENT):
            db.one("SELECT count(*) FROM msg_pending")  # The relay learns of the locking mode.
            with opened_files() as paths:
                self.use(db)
                self.assertEqual(paths, [], reason)
                db.close()
            # Once the host has given up its lock, the local store opens the file to keep its leases.
            self.assertEqual(len(paths), reason == "exclusive" and not support.MONGODB, reason)

    def test_msg_file_gives_the_reason(self):
        for db, reason in self.unshareable():
            self.assertIn(reason, json.loads(db.one("SELECT msg_file('main')"))["refusal"])
        self.assertIn("not attached", self.db().one("SELECT msg_file('other')"))
        self.assertIn("in memory", self.db(path=":memory:").one("SELECT msg_file('main')"))

    def test_an_immutable_file_is_only_read(self):
        writer = self.open("", path=self.path)
        writer.rows("PRAGMA journal_mode = wal")
        self.use(writer)
        writer.close()
        with opened_files() as paths:
            db = self.open("immutable=1", path=self.path)
            self.assertEqual(db.rows("SELECT * FROM msg_pending"), [])
            self.assertIn("immutable", db.one("SELECT msg_file('main')"))
            db.one("SELECT msg_doctor()")
            db.close()
        self.assertEqual(paths, [self.path])
        self.assertEqual(os.listdir(self.directory), ["t.db"])

    def test_another_connection_of_the_process_does_not_decide(self):
        ordinary = self.open("", path=self.path)
        self.use(ordinary)
        db = self.open("nolock=1", path=self.path)
        ordinary.close()
        with opened_files() as paths:
            self.use(db)
            db.close()
        self.assertEqual(paths, [])


@support.local_only("on MongoDB these features do not need the file")
class LocalStore(Case):
    def test_the_monitor_is_refused_and_dispatch_is_stored(self):
        for db, reason in self.unshareable(CONCURRENT):
            self.assertIn(reason, self.assertFails("msg: UNSUPPORTED", db.one, "SELECT msg_monitor(1000)"))
            doctor = dict(db.rows("SELECT item, value FROM msg_doctor"))
            self.assertEqual(doctor["dispatch"], "stored")
            self.assertIn(reason, doctor["own connection"])

    def test_an_attached_file_decides_for_itself(self):
        db = self.open("")
        db.rows("ATTACH ? AS queue", f"file:{self.path}?nolock=1")
        db.one("SELECT msg_open('local:queue')")
        with opened_files() as paths:
            self.use(db)
        self.assertEqual(paths, [])
        db = self.open("nolock=1")
        db.rows("ATTACH ? AS queue", self.file("shared"))
        db.one("SELECT msg_open('local:queue')")
        self.assertEqual(db.one("SELECT msg_monitor(60000)"), 60000)

    def test_a_file_that_is_attached_again_without_locks_is_opened_again(self):
        db = self.open("")
        db.rows("ATTACH ? AS queue", self.path)
        db.one("SELECT msg_open('local:queue')")
        self.use(db)
        db.rows("DETACH queue")
        db.rows("ATTACH ? AS queue", f"file:{self.path}?nolock=1")
        self.assertFails("msg_open it again", db.claims, "work")

    def test_exclusive_locking_stops_a_running_monitor(self):
        db = self.db(None, {"journal_mode": "wal", "busy_timeout_ms": 0}, timeout=0)
        db.one("SELECT msg_monitor(?)", support.HOUR_MS)
        db.rows("PRAGMA locking_mode = exclusive")
        db.enqueue("work", 1)
        self.assertEqual(db.rows("SELECT * FROM msg_doctor WHERE item = 'monitor'"), [])

    def test_second_connections_take_the_locks_of_the_hosts_vfs(self):
        ordinary = self.open("", path=self.path)
        db = self.open("vfs=unix-dotfile", path=self.path)
        self.use(db)
        ordinary.close()
        db.one("SELECT msg_monitor(10)")
        db.rows("PRAGMA busy_timeout = 20000")
        db.rows("PRAGMA cache_size = 1")
        db.rows("BEGIN IMMEDIATE")
        for _ in range(20):
            db.rows("INSERT INTO app VALUES (zeroblob(50000))")
        support.until(lambda: "is locked" in (db.one("SELECT advice FROM msg_doctor WHERE item = 'monitor'") or ""))
        db.rows("COMMIT")
        self.assertEqual(db.one("PRAGMA integrity_check"), "ok")


class OtherVfs(Case):
    def test_unix_excl_keeps_other_processes_out(self):
        db = self.open("vfs=unix-excl")
        self.use(db)
        reader = self.open("vfs=unix-excl", {"read_only": True})
        reader.one("SELECT msg_doctor()")
        other = self.worker(path=db.path, timeout=0, load=False)
        self.assertFails("locked", other.rows, "INSERT INTO app VALUES (1)")

    def test_msg_file_names_the_vfs_unless_it_is_the_default(self):
        path = os.path.join(self.directory, "ä ?#%41&.db")
        self.assertEqual(json.loads(self.open("", path=path).one("SELECT msg_file('main')")), {"filename": path})
        db = self.open("vfs=unix-dotfile", path=path)
        self.use(db)
        other = sqlite3.connect(json.loads(db.one("SELECT msg_file('main')"))["filename"], uri=True)
        self.addCleanup(other.close)
        other.execute("BEGIN IMMEDIATE")
        self.assertTrue(os.path.exists(path + ".lock"))


if __name__ == "__main__":
    support.main()
