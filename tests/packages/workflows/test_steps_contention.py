"""Steps that compete with other writers for the write lock."""

import sqlite3
from contextlib import closing
from unittest import mock

import sqlite_msg as msg
from installed import Case


class Local(Case):
    def test_a_long_first_wait_does_not_fail_a_step_while_others_commit(self):
        def overtake(sql):
            if sql == "BEGIN" and scripts:
                other.executescript(scripts.pop(0))

        def handle(job):
            with other:  # This frees the lock if the step fails.
                job.step("charge", db.set_trace_callback, overtake)

        scripts = ["CREATE TABLE orders(item); BEGIN IMMEDIATE", "SELECT 1"]  # Each script begins with a commit.
        other = self.enterContext(closing(sqlite3.connect(self.folder / "shop.db")))
        other.executescript("PRAGMA journal_mode = wal")
        db = self.connect(timeout=1, isolation_level=None)
        msg.enqueue(db, "work", 1, max_attempts=1)
        with mock.patch("sqlite_msg._work.write_locks._SUSPECT_S", 0.9):
            self.assertEqual(msg.Worker(db, "work", handle, idle_ms=0).run(), 1)
        self.assertEqual(scripts, [])
