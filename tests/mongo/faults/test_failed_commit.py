"""What a COMMIT that the extension fails does to its transaction, by the setting failed_commit."""

import sqlite3

from between import AWAY
from harness import Case, clock, main, until

KEEP = {"failed_commit": "keep"}
SQLITE_ERROR, SQLITE_BUSY = 1, 5
ENQUEUE = "INSERT INTO msg_jobs(topic, value) VALUES ('t', ?)"
TAKEN = "0123456789abcdef01234567"
ENQUEUE_TAKEN = f"INSERT INTO msg_jobs(topic, id) VALUES ('u', '{TAKEN}')"


class FailedCommit(Case):
    def setUp(self):
        super().setUp()
        self.plain().execute("CREATE TABLE app(x)")
        self.reader = self.db("reader")
        self.reader.rows(ENQUEUE_TAKEN)

    def failure(self, db, sql):
        with self.assertRaises(sqlite3.Error) as raised:
            db.rows(sql)
        return raised.exception.sqlite_errorcode, str(raised.exception)

    def sell(self, db, number):
        db.rows("INSERT INTO app VALUES (?)", number)
        db.rows(ENQUEUE, number)

    def assert_sold(self, numbers):
        self.assertEqual([x for (x,) in self.plain().execute("SELECT x FROM app ORDER BY x")], numbers)
        self.assertEqual(self.reader.column("SELECT value FROM msg_jobs WHERE topic = 't' ORDER BY value"), numbers)

    def test_by_default_the_transaction_ends(self):
        db = self.db()
        db.rows("BEGIN")
        self.sell(db, 1)
        db.rows(ENQUEUE_TAKEN)
        code, text = self.failure(db, "COMMIT")
        self.assertEqual((code, text[:12], db.con.in_transaction), (SQLITE_ERROR, "msg: EXISTS:", False))
        self.assertEqual(db.one("SELECT msg_config('failed_commit')"), "rollback")
        self.assert_sold([])

    def test_a_repeated_commit_fails_alike_and_sends_nothing(self):
        link = self.link()
        for outbox in True, False:
            with self.subTest(outbox=outbox):
                db = self.db(None, {**KEEP, "outbox": outbox, "write_timeout_ms": 300})
                until(lambda db=db: db.enqueue("warm"))
                db.rows("BEGIN")
                self.sell(db, 1)
                refusal = link.refuse(lambda command: True, AWAY)
                code, text = first = self.failure(db, "COMMIT")
                self.assertEqual((code, text[:17], db.con.in_transaction), (SQLITE_BUSY, "msg: UNAVAILABLE:", True))
                refusal.end()
                until(lambda db=db: self.is_up(db))
                db.rows("SAVEPOINT inner")
                self.sell(db, 2)
                self.assertEqual(self.failure(db, "COMMIT"), first)
                db.rows("ROLLBACK TO inner")
                self.assertEqual(self.failure(db, "COMMIT"), first)
                self.assert_sold([])
                db.rows("ROLLBACK")
                db.close()
        db = self.db(None, KEEP)
        db.rows("BEGIN")
        self.sell(db, 3)
        db.rows("COMMIT")
        self.assert_sold([3])

    @staticmethod
    def is_up(db):
        try:
            return db.one("SELECT msg_ping()")
        except sqlite3.OperationalError:
            return False

    def test_the_next_transaction_commits_after_either_kind_of_rollback(self):
        db = self.db(None, KEEP)
        ways = ("BEGIN", "COMMIT", ["ROLLBACK"]), ("SAVEPOINT s", "RELEASE s", ["ROLLBACK TO s", "RELEASE s"])
        for number, (begin, commit, undo) in enumerate(ways):
            db.rows(begin)
            self.sell(db, 100)
            db.rows(ENQUEUE_TAKEN)
            code, text = self.failure(db, commit)
            self.assertEqual((code, text[:12]), (SQLITE_BUSY, "msg: EXISTS:"))
            for sql in undo:
                db.rows(sql)
            db.rows(begin)
            self.sell(db, number)
            db.rows(commit)
        self.assert_sold([0, 1])

    def test_the_rollback_gives_back_the_claims(self):
        db = self.db(None, KEEP)
        db.rows("BEGIN")
        job = db.claim("u", lease_ms=3_600_000)
        self.sell(db, 1)
        db.rows("SELECT msg_ack(?)", job["id"])
        db.rows(ENQUEUE_TAKEN)
        self.assertEqual(self.failure(db, "COMMIT")[0], SQLITE_BUSY)
        db.rows("ROLLBACK")
        self.assertEqual(self.reader.claim("u")["id"], TAKEN)
        self.assert_sold([])

    def test_a_late_worker_commits_nothing(self):
        db = self.db(None, KEEP)
        job = db.claim("u", lease_ms=30_000)
        db.rows("BEGIN")
        self.sell(db, 1)
        db.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", job["id"], job["token"])
        clock.advance(31_000)
        self.assertEqual(self.reader.claim("u")["id"], TAKEN)
        code, text = self.failure(db, "COMMIT")
        self.assertEqual((code, text[:12]), (SQLITE_BUSY, "msg: LOCKED:"))
        db.close()
        self.assert_sold([])

    def test_a_commit_that_meets_a_reader_may_still_be_repeated(self):
        db, other = self.db(None, KEEP, timeout=0), self.plain()
        other.execute("BEGIN")
        other.execute("SELECT * FROM app").fetchall()
        db.rows("BEGIN")
        self.sell(db, 1)
        self.assertEqual(self.failure(db, "COMMIT"), (SQLITE_BUSY, "database is locked"))
        other.execute("ROLLBACK")
        db.rows("COMMIT")
        self.assert_sold([1])

    def test_statements_outside_begin_fail_as_by_default(self):
        db, plain = self.db(None, KEEP), self.db()
        for sql in ENQUEUE_TAKEN, f"INSERT INTO app SELECT msg_enqueue('u', 1, json_object('id', '{TAKEN}'))":
            self.assertEqual(self.failure(db, sql), self.failure(plain, sql))
            self.assertFalse(db.con.in_transaction)
        db.rows(ENQUEUE, 1)

    def test_msg_work_fails_the_job_as_by_default(self):
        db = self.db(None, KEEP)
        handler = f"INSERT INTO app SELECT msg_enqueue('v', 1, json_object('id', '{TAKEN}'))"
        self.assertEqual(db.one("SELECT msg_work('u', ?, json_object('max', 1))", handler), 0)
        self.assertFalse(db.con.in_transaction)
        self.assertIn("EXISTS", self.reader.one("SELECT reason FROM msg_jobs"))
        self.assert_sold([])

    def test_the_intake_marks_the_row_as_by_default(self):
        self.plain().executescript(f"""
            CREATE TABLE intake(id INTEGER PRIMARY KEY, topic, value, options, error);
            INSERT INTO intake(topic, value, options) VALUES ('t', 1, json_object('id', '{TAKEN}')), ('t', 2, NULL)""")
        db = self.db(None, {**KEEP, "intake": "intake"})
        self.assertEqual([job["value"] for job in db.claims("t")], [2])
        self.assertIn("exists already", db.one("SELECT error FROM intake"))

    def test_other_words_are_refused(self):
        self.assertFails("keep", self.db, None, {"failed_commit": "retry"})


if __name__ == "__main__":
    main()
