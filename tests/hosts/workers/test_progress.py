"""msg_progress: the renewal writes the last value once a second, and never under a transaction that has read."""

import json
import time

import support
from support import HOUR_MS, connect, local_only, until

ABSENT = object()
WRITES = "SELECT value FROM msg_stats WHERE name = 'extended'"


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.me, self.other = self.db(), self.db()
        self.me.rows("PRAGMA journal_mode = wal")
        self.me.rows("CREATE TABLE done AS VALUES (1), (2), (3)")
        self.job = self.start()

    def start(self, renew=1, db=None):
        (db or self.me).enqueue("t")
        return (db or self.me).rows("SELECT id, token FROM msg_claim('t', 1, ?) WHERE renew = ?", HOUR_MS, renew)[0]

    def report(self, value, job=None, db=None, form="?"):
        return (db or self.me).one(f"SELECT msg_progress(?, ?, {form})", *(job or self.job), value)

    def shown(self, job=None, db=None):
        return json.loads((db or self.other).one("SELECT msg_status(?)", (job or self.job)[0])).get("progress", ABSENT)

    def await_shown(self, value, job=None):
        until(lambda: repr(self.shown(job)) == repr(value))


class Values(Case):
    def test_any_small_value_is_shown_as_json(self):
        cases = [
            (42, "?", 42),
            (0.1, "?", 0.1),
            ("$5 'ä'", "?", "$5 'ä'"),
            ("[1]", "?", "[1]"),
            ("x" * 4094, "?", "x" * 4094),
        ]
        cases += [('{"done": 3}', "json(?)", {"done": 3}), (b"\xff", "?", {"$binary": "/w=="})]
        jobs = [self.start() for _ in cases]
        for job, (value, form, _) in zip(jobs, cases):
            self.assertIs(self.shown(job), ABSENT)
            self.assertEqual(self.report(value, job, form=form), 1)
        for job, (_, _, expected) in zip(jobs, cases):
            self.await_shown(expected, job)
        self.report(None, jobs[0])
        self.await_shown(ABSENT, jobs[0])

    def test_bad_input_is_refused(self):
        self.assertFails("limit is 4096", self.report, "x" * 4095)
        self.assertFails("msg: TOOBIG:", self.report, b"x" * (1 << 24))
        self.assertFails("not valid UTF-8", self.report, b"\xff", None, None, "CAST(? AS TEXT)")
        self.assertFails("not a valid claim token", self.report, 1, (self.job[0], "x"))

    def test_it_needs_a_claim_that_this_process_renews(self):
        self.assertEqual(self.report(1, self.start(renew=0)), 0)
        self.assertEqual(self.worker().one("SELECT msg_progress(?, ?, 1)", *self.job), 0)
        in_child = self.in_child(
            lambda: connect(":memory:").execute("SELECT msg_progress(?, ?, 1)", self.job).fetchall()
        )
        self.assertEqual(in_child, "fine: [(0,)]")
        self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *self.job)
        self.assertEqual(self.report(1), 0)

    def test_it_ends_with_its_claim(self):
        self.report(50)
        self.await_shown(50)
        self.me.rows("SELECT msg_release(?1, ?2)", *self.job)
        self.assertIs(self.shown(), ABSENT)
        self.me.rows("SELECT id FROM msg_claim('t')")
        self.assertIs(self.shown(), ABSENT)

    def test_a_tight_loop_is_written_at_most_once_a_second(self):
        began = time.monotonic()
        for i in range(20_000):
            self.report(i)
        self.await_shown(19_999)
        self.assertLessEqual(self.me.one(WRITES), 1 + time.monotonic() - began)

    def test_an_unchanged_value_is_not_written_again(self):
        self.report(50)
        until(lambda: self.me.one(WRITES))  # The counter follows the write, which others may therefore see first.
        self.report(50)
        self.report("marker", marker := self.start())
        self.await_shown("marker", marker)
        until(lambda: self.me.one(WRITES) > 1)
        time.sleep(1.2)
        self.assertEqual(self.me.one(WRITES), 2)

    def test_it_is_written_while_the_claiming_connection_waits_for_more_jobs(self):
        waiting = self.me.running("SELECT id FROM msg_claim('more', 1, 60000, 60000) WHERE renew = 1")
        storeless = connect(":memory:")
        self.addCleanup(storeless.close)
        storeless.execute("SELECT msg_progress(?, ?, 7)", self.job)
        self.await_shown(7)
        self.other.enqueue("more")
        waiting.result()


@local_only("Progress on MongoDB does not touch the file.")
class Transactions(Case):
    def check_untouched(self, reader, reporter, begin):
        self.report(0, db=reporter)
        if begin:
            reader.rows("BEGIN")
        cursor = reader.con.execute("SELECT * FROM done")
        self.report(50, db=reporter)
        time.sleep(1.2)
        self.assertNotEqual(self.shown(), 50)
        reader.rows("INSERT INTO done VALUES (4)")
        cursor.close()
        if begin:
            reader.rows("COMMIT")
        self.await_shown(50)

    def test_a_transaction_that_has_read_can_still_write(self):
        self.check_untouched(self.me, self.me, True)

    def test_so_can_an_open_cursor_if_another_connection_reports(self):
        self.check_untouched(self.me, self.db(), False)

    def test_so_can_the_connection_that_reports(self):
        handler = self.db()
        handler.rows("SELECT msg_status(?)", self.job[0])
        self.check_untouched(handler, handler, True)
        handler.close()
        self.report(60)
        self.await_shown(60)

    def test_a_connection_that_is_always_busy_writes_it_between_its_transactions(self):
        def work():
            self.report(50)
            self.me.rows("BEGIN")
            self.me.rows("SELECT * FROM done")
            time.sleep(0.05)
            self.me.rows("INSERT INTO done VALUES (4)")
            shown = self.shown()
            self.me.rows("COMMIT")
            return shown == 50

        self.me.rows("BEGIN IMMEDIATE")
        self.report(1)
        time.sleep(0.1)
        self.me.rows("COMMIT")
        until(work)

    def test_a_locked_file_neither_blocks_the_call_nor_loses_the_value(self):
        self.me.rows("PRAGMA busy_timeout = 600000")
        self.me.rows("BEGIN IMMEDIATE")
        self.report(1)
        time.sleep(0.1)
        self.me.rows("COMMIT")
        self.other.rows("BEGIN IMMEDIATE")
        for i in range(12):
            self.assertEqual(support.woken(self.report, i), 1)
            time.sleep(0.1)
        self.other.rows("COMMIT")
        self.await_shown(11)

    def test_a_database_in_memory_is_written_by_the_call(self):
        db = self.db(path=":memory:")
        job = self.start(db=db)
        self.report(5, job, db)
        self.assertEqual(self.shown(job, db), 5)


if __name__ == "__main__":
    support.main()
