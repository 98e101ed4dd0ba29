"""The doctor reports a file that one transaction of another connection keeps locked, and no other file."""

# test-labels: one-layout
import os
import subprocess
import sys
import threading
import time

import support

FINDING = "SELECT advice FROM msg_doctor WHERE item = 'write lock'"
# Root may write to every file, so this program gives up that right once it has loaded the library.
READER = f"""
import os, sys
sys.path.insert(0, {os.path.dirname(support.__file__)!r})
import support
support.connect(":memory:")
if os.geteuid() == 0:
    os.setuid(65534)
db = support.Db(sys.argv[1])
print(db.one("SELECT count(*) FROM msg_jobs"), db.rows(sys.argv[2]))
"""


class Wal(support.Case):
    mode = "wal"

    def setUp(self) -> None:
        super().setUp()
        self.writer = self.plain()
        self.writer.executescript(f"PRAGMA journal_mode = {self.mode}; PRAGMA synchronous = 0; CREATE TABLE t(x)")
        self.n = self.db()
        self.n.enqueue("a")

    def test_a_long_transaction_is_reported_with_the_remedy(self) -> None:
        readonly = self.db(options={"read_only": True}, path=f"file:{self.path}?mode=ro", uri=True)
        self.assertEqual(self.n.rows(FINDING), [])
        self.writer.execute("BEGIN IMMEDIATE")
        for db in self.n, readonly:
            self.assertRegex(db.one(FINDING), r"commit before the slow work.* job\.complete\(\)")
        self.n.con.executescript("BEGIN; SELECT * FROM t")
        self.assertEqual(len(self.n.rows(FINDING)), 1)
        self.n.rows("COMMIT")
        self.writer.execute("COMMIT")
        self.assertEqual(self.n.rows(FINDING) + readonly.rows(FINDING), [])

    def test_the_callers_own_transaction_does_not_count(self) -> None:
        self.n.con.executescript("BEGIN; INSERT INTO t VALUES (1)")
        self.assertEqual(self.n.rows(FINDING), [])
        self.n.rows("COMMIT")
        self.assertEqual(self.writer.execute("SELECT x FROM t").fetchall(), [(1,)])

    def test_a_lock_that_is_taken_again_after_each_commit_is_not_reported(self) -> None:
        stop = threading.Event()

        def write() -> None:
            while not stop.is_set():
                self.writer.execute("INSERT INTO t VALUES (1)")
                time.sleep(0.02)
                self.writer.execute("COMMIT")
                self.writer.execute("BEGIN IMMEDIATE")

        self.writer.execute("BEGIN IMMEDIATE")
        writing = support.Background(write)
        try:
            self.assertEqual([self.n.rows(FINDING) for _ in range(3)], [[]] * 3)
        finally:
            stop.set()
            writing.result()
        self.writer.execute("COMMIT")

    @support.local_only("The check is the same on MongoDB, whose driver needs more rights.")
    def test_a_user_who_cannot_write_gets_no_report(self) -> None:
        os.chmod(self.path, 0o444)
        os.chmod(os.path.dirname(self.directory), 0o755)
        found = subprocess.check_output([sys.executable, "-c", READER, self.path, FINDING], text=True)
        self.assertEqual(found, "1 []\n")


class Journal(Wal):
    mode = "delete"

    def test_a_writer_that_waits_for_the_callers_read_does_not_count(self) -> None:
        self.n.con.executescript("BEGIN; SELECT * FROM t")
        self.writer.executescript("PRAGMA busy_timeout = 0; BEGIN; INSERT INTO t VALUES (1)")
        self.assertFails("database is locked", self.writer.execute, "COMMIT")
        self.assertEqual(self.n.rows(FINDING), [])
        self.n.rows("COMMIT")
        self.writer.execute("COMMIT")

    def test_a_lock_that_keeps_readers_out_is_reported(self) -> None:
        db = self.db(options={"busy_timeout_ms": 1}, timeout=0)
        self.assertEqual(db.rows(FINDING), [])
        self.writer.execute("BEGIN EXCLUSIVE")
        self.assertEqual(len(db.rows(FINDING)), 1)
        self.writer.execute("COMMIT")


if __name__ == "__main__":
    support.main()
