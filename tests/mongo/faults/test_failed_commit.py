"""Which COMMITs succeed during an outage, and what a COMMIT that the extension fails does to its transaction."""

import sqlite3

from between import AWAY
from harness import HOUR_MS, Background, Case, clock, main, until

SQLITE_ERROR, SQLITE_BUSY = 1, 5
ENQUEUE = "INSERT INTO msg_jobs(topic, value) VALUES ('t', ?)"
TAKEN = "0123456789abcdef01234567"
ENQUEUE_TAKEN = f"INSERT INTO msg_jobs(topic, id) VALUES ('u', '{TAKEN}')"


class Shop(Case):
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

    def commit_sale(self, db, number):
        db.rows("BEGIN")
        self.sell(db, number)
        db.rows("COMMIT")

    def assert_sold(self, numbers):
        self.assertEqual([x for (x,) in self.plain().execute("SELECT x FROM app ORDER BY x")], numbers)
        self.assertEqual(self.reader.column("SELECT value FROM msg_jobs WHERE topic = 't' ORDER BY value"), numbers)

    def assert_rolled_back(self, db, code):
        number, text = self.failure(db, "COMMIT")
        self.assertEqual((number, text.split(": ")[:2], db.con.in_transaction), (SQLITE_ERROR, ["msg", code], False))


class Outage(Shop):
    def setUp(self):
        super().setUp()
        self.between = self.link()

    def till(self, **settings):
        db = self.db(None, {"write_timeout_ms": 300, **settings})
        until(lambda: self.succeeds(db, "SELECT msg_enqueue('warm', 1)"))
        return db

    @staticmethod
    def succeeds(db, sql):
        try:
            return db.one(sql)
        except sqlite3.OperationalError:
            return False

    def begin_outage(self):
        self.outage = self.between.refuse(lambda command: True, AWAY)

    def end_outage(self, db):
        self.outage.end()
        until(lambda: self.succeeds(db, "SELECT msg_ping() AND msg_flush() = 0"))

    def test_a_new_connection_of_the_process_opens_and_commits_too(self):
        first = self.till()
        self.begin_outage()
        for number in 1, 2:  # The second connection opens when the outage is known.
            db = self.db(None, {"write_timeout_ms": 300})
            self.commit_sale(db, number)
        self.end_outage(first)
        self.assert_sold([1, 2])
        self.assertEqual(len(db.claims("t", 2)), 2)
        self.assertIn(db.one("SELECT owner FROM msg_locks"), self.reader.column("SELECT node FROM msg_participants"))

    def test_a_new_connection_without_an_outbox_does_not_open(self):
        first = self.till()
        self.begin_outage()
        with self.assertRaisesRegex(sqlite3.Error, "UNAVAILABLE"):
            self.db(None, {"write_timeout_ms": 300, "outbox": False})
        self.end_outage(first)

    def test_rows_and_sends_commit_and_their_jobs_arrive_once(self):
        db = self.till()
        self.commit_sale(db, 1)
        until(lambda: db.one("SELECT msg_flush()") == 0)
        self.begin_outage()
        for number in 2, 3, 4:
            self.commit_sale(db, number)
        self.assertEqual([each["value"] for each in self.find({"topic": "t"})], ["1"])
        self.end_outage(db)
        self.assert_sold([1, 2, 3, 4])

    def test_the_first_commit_of_a_file_succeeds_too(self):
        db = self.till()
        self.begin_outage()
        self.commit_sale(db, 1)
        db.close()
        self.end_outage(self.reader)
        other = self.db()
        until(lambda: other.one("SELECT msg_flush()") == 0)
        self.assert_sold([1])

    def test_later_commits_do_not_wait_for_the_server(self):
        db, patient = self.till(), self.till(write_timeout_ms=HOUR_MS)
        self.begin_outage()
        self.commit_sale(db, 1)
        for number in 2, 3:
            Background(self.commit_sale, patient, number).result()
        self.end_outage(db)
        self.assert_sold([1, 2, 3])

    def test_a_transaction_without_rows_fails(self):
        db = self.till()
        self.begin_outage()
        for begin in "BEGIN", "BEGIN IMMEDIATE":
            db.rows(begin)
            db.rows(ENQUEUE, 1)
            self.assert_rolled_back(db, "UNAVAILABLE")
        self.end_outage(db)
        self.assert_sold([])

    def test_a_chosen_id_fails(self):
        db = self.till()
        db.rows("BEGIN")
        self.sell(db, 1)
        db.rows("INSERT INTO msg_jobs(topic, value, id) VALUES ('t', 2, ?)", TAKEN[::-1])
        self.begin_outage()
        self.assert_rolled_back(db, "UNAVAILABLE")
        self.end_outage(db)
        self.assert_sold([])

    def test_a_settlement_fails(self):
        db = self.till()
        job = until(lambda: db.claim("u", lease_ms=HOUR_MS))
        db.rows("BEGIN")
        self.sell(db, 1)
        db.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", job["id"], job["token"])
        self.begin_outage()
        self.assert_rolled_back(db, "UNAVAILABLE")
        self.end_outage(db)
        self.assert_sold([])
        self.assertEqual(self.reader.column("SELECT state FROM msg_jobs WHERE id = ?", TAKEN), ["claimed"])

    def test_without_an_outbox_the_commit_fails(self):
        db = self.till(outbox=False)
        db.rows("BEGIN")
        self.sell(db, 1)
        self.begin_outage()
        self.assert_rolled_back(db, "UNAVAILABLE")
        self.end_outage(db)
        self.assert_sold([])


class FailedCommit(Shop):
    def test_the_transaction_is_rolled_back_and_the_next_one_commits(self):
        db = self.db()
        db.rows("BEGIN")
        self.sell(db, 1)
        db.rows(ENQUEUE_TAKEN)
        self.assert_rolled_back(db, "EXISTS")
        self.commit_sale(db, 2)
        self.assert_sold([2])

    def test_a_failed_release_leaves_only_its_empty_savepoint(self):
        db = self.db()
        db.rows("SAVEPOINT s")
        self.sell(db, 1)
        db.rows(ENQUEUE_TAKEN)
        self.assertFails("EXISTS", db.rows, "RELEASE s")
        self.sell(db, 2)
        db.rows("RELEASE s")
        self.assert_sold([2])

    def test_the_rollback_gives_back_the_claims(self):
        db = self.db()
        db.rows("BEGIN")
        job = db.claim("u", lease_ms=HOUR_MS)
        self.sell(db, 1)
        db.rows("SELECT msg_ack(?)", job["id"])
        db.rows(ENQUEUE_TAKEN)
        self.assert_rolled_back(db, "EXISTS")
        self.assertEqual(self.reader.claim("u")["id"], TAKEN)
        self.assert_sold([])

    def test_a_late_worker_commits_nothing(self):
        db = self.db()
        job = db.claim("u", lease_ms=30_000)
        db.rows("BEGIN")
        self.sell(db, 1)
        db.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", job["id"], job["token"])
        clock.advance(31_000)
        self.assertEqual(self.reader.claim("u")["id"], TAKEN)
        self.assert_rolled_back(db, "LOCKED")
        db.close()
        self.assert_sold([])

    def test_a_commit_that_meets_a_reader_may_still_be_repeated(self):
        db, other = self.db(timeout=0), self.plain()
        other.execute("BEGIN")
        other.execute("SELECT * FROM app").fetchall()
        db.rows("BEGIN")
        self.sell(db, 1)
        self.assertEqual(self.failure(db, "COMMIT"), (SQLITE_BUSY, "database is locked"))
        other.execute("ROLLBACK")
        db.rows("COMMIT")
        self.assert_sold([1])

    def test_msg_work_fails_the_job(self):
        db = self.db()
        handler = f"INSERT INTO app SELECT msg_enqueue('v', 1, json_object('id', '{TAKEN}'))"
        self.assertEqual(db.one("SELECT msg_work('u', ?, json_object('max', 1))", handler), 0)
        self.assertFalse(db.con.in_transaction)
        self.assertIn("EXISTS", self.reader.one("SELECT reason FROM msg_jobs"))
        self.assert_sold([])

    def test_the_intake_marks_the_row(self):
        self.plain().executescript(f"""
            CREATE TABLE intake(id INTEGER PRIMARY KEY, topic, value, options, error);
            INSERT INTO intake(topic, value, options) VALUES ('t', 1, json_object('id', '{TAKEN}')), ('t', 2, NULL)""")
        db = self.db(None, {"intake": "intake"})
        self.assertEqual([job["value"] for job in db.claims("t")], [2])
        self.assertIn("exists already", db.one("SELECT error FROM intake"))


if __name__ == "__main__":
    main()
