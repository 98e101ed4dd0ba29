"""The outbox and the host's files: which file gets it, DETACH, and several queues in one table."""
# test-labels: one-layout
import ctypes
import os
import resource
import select
import sqlite3
import struct

from harness import OwnServer, clock, main, support, until

OFFLINE = {"offline": True}
SEND = "SELECT msg_enqueue('t', 1)"
ORDER = "INSERT INTO shop.orders VALUES (1)"


def commit(db, *statements, begin="BEGIN IMMEDIATE"):
    for sql in (begin, *statements, "COMMIT"):
        db.rows(sql)


def outboxes(db):
    return db.column("SELECT schema FROM pragma_table_list('msg_store_outbox')")


def advice(db):
    return db.column("SELECT advice FROM msg_doctor WHERE item = 'outbox file'")


def relays():
    names = []
    for task in os.listdir("/proc/self/task"):
        try:
            with open(f"/proc/self/task/{task}/comm") as file:
                names.append(file.read())
        except (FileNotFoundError, ProcessLookupError):
            pass  # The thread has just ended.
    return names.count("msg-relay\n")


def await_closes(path, count):
    """Returns when the file has been opened and closed `count` more times."""
    libc, in_close, in_open = ctypes.CDLL(None), 0x18, 0x20
    with open(libc.inotify_init(), "rb", buffering=0) as events:
        libc.inotify_add_watch(events.fileno(), path.encode(), in_open | in_close)
        while count > 0:
            assert select.select([events], [], [], support.PATIENCE_S)[0], "nobody read the file"
            count -= bool(struct.unpack("iIII", events.read(16))[1] & in_close)


class FileCase(OwnServer):
    def with_shop(self, name, options=None, mode="wal", connect=None):
        """Returns a node whose main file and attached file `shop` each have a table."""
        db = (connect or self.db)(None, options, path=f"{self.path}.{name}")
        db.rows("ATTACH ? AS shop", f"{self.path}.{name}.shop")
        for sql in f"PRAGMA journal_mode = {mode}", "CREATE TABLE app(x)", "CREATE TABLE shop.orders(x)":
            db.rows(sql)
        return db


class Choice(FileCase):
    def test_a_job_fails_with_the_commit_of_its_rows(self):
        worker = self.with_shop("full", connect=self.worker)
        worker.rows("BEGIN IMMEDIATE")
        worker.rows("INSERT INTO shop.orders VALUES (zeroblob(1000000))")
        worker.rows(SEND)
        resource.prlimit(worker.pid, resource.RLIMIT_FSIZE, (500000, resource.RLIM_INFINITY))
        self.assertRaisesRegex(Exception, "disk", worker.rows, "COMMIT")
        self.assertEqual(worker.rows("SELECT msg_flush(30000)"), [[0]])
        self.assertEqual(self.find(), [])

    def test_the_outbox_is_in_the_changed_file_in_every_journal_mode(self):
        for mode in "wal", "delete", "truncate", "persist", "memory", "off":
            for locking in "normal", "exclusive":
                with self.subTest(mode=mode, locking=locking):
                    db = self.with_shop(mode + locking, mode=mode)
                    db.rows(f"PRAGMA locking_mode = {locking}")
                    commit(db, "INSERT INTO app VALUES (1)")  # This may leave the journal open.
                    commit(db, ORDER, SEND)
                    self.assertEqual(outboxes(db), ["shop"])
                    commit(db, "INSERT INTO app VALUES (1)", ORDER, SEND)
                    self.assertEqual(outboxes(db), ["main", "shop"])
                    modes = [db.one(f"PRAGMA {schema}.journal_mode") for schema in ("main", "shop")]
                    self.assertEqual(modes, [mode, mode])
                    db.close()
        self.assertEqual(len(self.find()), 24)

    def test_other_ways_to_lock_main_without_a_change(self):
        db = self.with_shop("table")
        commit(db, "INSERT INTO msg_jobs(topic) VALUES ('t')", ORDER, begin="BEGIN")
        self.assertEqual(outboxes(db), ["shop"])
        db = self.with_shop("no match")
        commit(db, "DELETE FROM app WHERE x = 7", ORDER, SEND, begin="SAVEPOINT s")
        self.assertEqual(outboxes(db), ["shop"])
        empty = self.db()
        empty.rows("ATTACH ? AS shop", self.path + ".shop")
        commit(empty, "CREATE TABLE shop.orders(x)", SEND)
        self.assertEqual(outboxes(empty), ["shop"])

    def test_a_transaction_without_changes_uses_main(self):
        db = self.with_shop("idle")
        commit(db, SEND)
        self.assertEqual((outboxes(db), len(self.find())), (["main"], 1))

    def test_the_setting_names_the_file_where_sqlite_cannot_tell(self):
        for options, expected in (None, "main"), ({"outbox_file": "SHOP"}, "shop"):
            db = self.with_shop(expected, options)
            db.con.set_authorizer(lambda action, name, *_: sqlite3.SQLITE_DENY
                                  if (action, name) == (sqlite3.SQLITE_PRAGMA, "journal_mode") else 0)
            commit(db, ORDER, SEND)
            self.assertEqual(outboxes(db), [expected])
            self.assertEqual(len(advice(db)), 0 if options else 1)
        db.rows("CREATE TABLE sent AS " + SEND)  # This transaction does not lock the named file.
        self.assertEqual(outboxes(db), ["main", "shop"])

    def test_the_doctor_warns_of_files_that_do_not_commit_together(self):
        self.assertIn("outbox_file", advice(self.with_shop("wal"))[0])
        self.assertEqual(advice(self.with_shop("journal", mode="delete")), [])
        self.assertEqual(advice(self.db()), [])
        self.assertIn("not attached", advice(self.with_shop("typo", {"outbox_file": "shpo"}))[0])


class Detach(FileCase):
    def attach(self, db, name):
        db.rows("ATTACH ? AS shop", f"{self.path}.{name}")
        db.rows("PRAGMA shop.journal_mode = wal")
        db.rows("CREATE TABLE IF NOT EXISTS shop.orders(x)")

    def test_the_relay_ends_and_a_new_file_can_take_the_name(self):
        db = self.db()
        for tenant in range(5):
            self.attach(db, tenant)
            commit(db, ORDER, SEND)
            self.assertEqual(db.one("SELECT msg_flush()"), 0)
            db.rows("DETACH shop")
        until(lambda: relays() == 2)
        os.rename(f"{self.path}.4", f"{self.path}.archived")
        self.attach(db, 4)
        commit(db, ORDER, SEND)
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        db.rows("DETACH shop")
        self.attach(db, "archived")  # Its rows were delivered, and must not be sent again.
        self.assertEqual((db.one("SELECT msg_flush(30000)"), len(self.find())), (0, 6))
        db.rows("DETACH shop")
        db.rows("SELECT msg_flush()")
        until(lambda: relays() == 1)

    def test_the_poll_creates_no_wal_file(self):
        db = self.db()
        with clock.paused():  # A poll at the moment of the DETACH would keep the WAL file in use.
            self.attach(db, "shop")
            commit(db, ORDER, SEND)
            db.rows("DETACH shop")
        path = f"{self.path}.shop"
        await_closes(path, 2)
        self.assertFalse(os.path.exists(path + "-wal"))

    def test_waiting_rows_are_delivered_after_the_file_is_replaced(self):
        db = self.db(None, OFFLINE)
        self.fail_point("alwaysOn", failCommands=["insert"], errorCode=50)
        for value in "old", "new":
            self.attach(db, "shop")
            commit(db, ORDER, f"SELECT msg_enqueue('t', '{value}')")
            db.rows("DETACH shop")
            os.rename(f"{self.path}.shop", f"{self.path}.{value}")
            self.assertIn(value, db.column("SELECT value FROM msg_pending"))
        self.assertEqual(db.one("SELECT msg_flush(0)"), 2)
        self.fail_point("off")
        self.assertEqual(db.one("SELECT msg_flush(30000)"), 0)
        self.assertEqual(sorted(m["value"] for m in self.find()), ["new", "old"])


class SeveralQueues(FileCase):
    def test_a_commit_does_not_read_the_rows_of_another_queue(self):
        db = self.db()
        db.rows("CREATE TABLE sent AS " + SEND)
        db.rows("DROP INDEX IF EXISTS msg_store_outbox_destination")  # Older versions have none.
        db.rows("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)"
                " INSERT INTO msg_store_outbox(destination, writer, batch, created_at, body)"
                " SELECT 'other', zeroblob(12), i, 0, x'' FROM n")
        commit(db, SEND)
        db.rows("DELETE FROM msg_store_outbox WHERE destination <> 'other'")
        db.rows("ANALYZE")  # These statistics say that the index is useless.
        steps = []
        db.con.set_progress_handler(lambda: steps.append(1), 1000)
        commit(db, SEND)
        self.assertEqual((steps, len(self.find())), ([], 3))
        db.rows("DELETE FROM msg_store_outbox WHERE destination <> 'other'")
        db.rows("UPDATE sqlite_stat1 SET stat = '1 1' WHERE tbl = 'msg_store_outbox'")
        db.rows("ANALYZE sqlite_schema")  # These are the statistics of an outbox that was almost empty.
        steps.clear()
        commit(db, SEND)
        self.assertEqual((steps, len(self.find())), ([], 4))

    def test_an_authorizer_may_forbid_the_index(self):
        db = self.db()
        db.con.set_authorizer(lambda action, *_: sqlite3.SQLITE_DENY * (action == sqlite3.SQLITE_CREATE_INDEX))
        db.rows("CREATE TABLE sent AS " + SEND)
        self.assertEqual(db.one("SELECT count(*) FROM msg_store_outbox"), 1)


if __name__ == "__main__":
    main()
