"""The lifetime of a message does not run before its transaction commits."""

# test-labels: one-layout
import sqlite3

import support
from support import HOUR_MS, clock

INSERT = "INSERT INTO msg_messages(topic, value, ttl_ms) VALUES ('t', ?, '1h')"
INSERT_WITH_END = "INSERT INTO msg_messages(topic, value, delete_at) VALUES ('t', ?, ?)"
END = "SELECT delete_at FROM msg_messages WHERE value = ?"


class Lifetimes(support.Case):
    def setUp(self):
        super().setUp()
        self.sender = self.db("sender")
        self.sender.rows("PRAGMA journal_mode = wal")
        self.sender.rows("CREATE TABLE prices(n)")
        self.reader = self.db("reader")
        self.reader.one("SELECT msg_listen('t')")

    def begin(self):
        self.sender.rows("BEGIN")
        self.sender.rows("INSERT INTO prices VALUES (1)")

    def test_every_kind_of_message_gets_its_whole_lifetime(self):
        self.sender.rows("INSERT INTO msg_subscriptions(name, topic, ttl_ms) VALUES ('copies', 'event', '1h')")
        request = self.reader.send("question", ttl_ms="1h", recipient="sender")
        self.assertEqual(self.sender.wait("question", 15000)["id"], request)
        self.begin()
        self.sender.one("SELECT msg_reply(?, 'answer')", request)
        self.sender.send("t", "broadcast", ttl_ms="1h")
        self.sender.send("t", "direct", ttl_ms="1h", recipient="reader")
        self.sender.send("t", "delayed", ttl_ms="1h", delay_ms="1m")
        self.sender.send("event", "copy", timing_out=False)
        self.sender.enqueue("jobs", "job", ttl_ms="1h")
        clock.advance(2 * HOUR_MS)
        self.sender.send("t", "last", ttl_ms="1h")  # A send also removes the messages that have expired.
        self.sender.rows("COMMIT")
        self.assertEqual(self.sender.one("SELECT msg_flush()"), 0)
        clock.advance(HOUR_MS - 600000)
        self.assertCountEqual(self.reader.values("t"), ["broadcast", "direct", "delayed", "last"])
        self.assertEqual(self.reader.one("SELECT msg_answers(?, 0)", request), "answer")
        ready = "SELECT value FROM msg_jobs WHERE state = 'ready' ORDER BY value"
        self.assertEqual(self.reader.column(ready), ["copy", "job"])
        clock.advance(1200000)
        self.assertEqual(self.reader.column(ready), [])

    def test_an_insert_in_a_transaction_or_in_one_long_statement(self):
        self.begin()
        self.sender.rows(INSERT, 1)
        clock.advance(2 * HOUR_MS)
        self.sender.rows("COMMIT")
        self.assertEqual(self.reader.values("t"), [1])
        self.sender.con.create_function("slowly", 1, lambda n: clock.advance(2 * HOUR_MS) or n)
        self.sender.rows("INSERT INTO msg_messages(topic, value, ttl_ms)"
                         " SELECT 't', slowly(value), '1h' FROM json_each('[2, 3]')")
        self.assertEqual(self.reader.values("t"), [2, 3])

    def test_times_that_were_given_stay(self):
        soon, late = clock.now_ms() + HOUR_MS, clock.now_ms() + 5 * HOUR_MS
        self.begin()
        self.sender.rows(INSERT, "relative")
        self.sender.rows(INSERT_WITH_END, "soon", soon)
        self.sender.rows(INSERT_WITH_END, "late", late)
        self.sender.send("t", "planned", ttl_ms="1h", deliver_at=late)
        clock.advance(2 * HOUR_MS)
        self.sender.rows("COMMIT")
        self.assertEqual(self.reader.values("t"), ["relative", "late"])
        self.assertEqual([self.reader.one(END, "late"), self.reader.one(END, "planned")], [late, late + HOUR_MS])

    def test_a_rolled_back_transaction_prolongs_no_other_message(self):
        self.begin()
        self.sender.rows(INSERT, "undone")
        self.sender.rows("ROLLBACK")
        self.reader.send("t", "other", ttl_ms="1h")
        end = self.reader.one(END, "other")
        self.begin()
        self.sender.rows(INSERT, "own")
        clock.advance(HOUR_MS // 2)
        self.sender.rows("COMMIT")
        self.assertEqual(self.reader.one(END, "other"), end)
        self.assertGreaterEqual(self.reader.one(END, "own"), end + HOUR_MS // 2)

    def test_the_nodes_of_one_connection_share_its_transaction(self):
        late = clock.now_ms() + 5 * HOUR_MS
        self.sender.open("second")
        self.begin()
        self.sender.send("t", "first", ttl_ms="1h", node="sender")
        clock.advance(2 * HOUR_MS)
        self.sender.rows(INSERT_WITH_END, "late", late)
        clock.advance(HOUR_MS)
        self.sender.rows("COMMIT")
        self.assertCountEqual(self.reader.values("t"), ["first", "late"])
        self.assertEqual(self.reader.one(END, "late"), late)

    def test_a_database_in_memory(self):
        db = self.db("sender", path=":memory:")
        db.rows("BEGIN")
        job = db.enqueue("jobs", ttl_ms="1h")
        clock.advance(2 * HOUR_MS)
        db.rows("COMMIT")
        self.assertEqual(db.state(job), "ready")
        db.rows("DELETE FROM msg_jobs WHERE id = ?", job)

    @support.local_only("MongoDB gives every message its time when it is stored")
    def test_a_short_transaction_writes_its_messages_once(self):
        self.begin()
        self.sender.rows(INSERT, 1)
        clock.advance(1000)
        self.sender.rows("COMMIT")
        self.assertEqual(self.reader.one("SELECT delete_at - timestamp FROM msg_messages"), HOUR_MS)

    @support.local_only("only the local store has tables that a rollback removes")
    def test_a_commit_after_the_tables_were_rolled_back(self):
        db = self.db(path=self.path + "-new")
        db.rows("BEGIN")
        db.rows("CREATE TABLE prices(n)")
        db.rows("SAVEPOINT s")
        db.send("t", ttl_ms="1h")
        db.send("t", ttl_ms="1h")
        db.rows("ROLLBACK TO s")
        clock.advance(2 * HOUR_MS)
        db.rows("COMMIT")
        self.assertEqual(db.column("SELECT name FROM sqlite_schema"), ["prices"])

    @support.local_only("only the local store writes its messages in the file")
    def test_a_busy_commit_restarts_the_lifetime_again(self):
        path = self.path + "-journal"
        db, blocker = self.db(path=path, timeout=0), self.db(path=path)
        db.rows("CREATE TABLE prices(n)")
        db.enqueue("other")
        blocker.rows("BEGIN")
        blocker.rows("SELECT * FROM prices")
        db.rows("BEGIN")
        job = db.enqueue("jobs", ttl_ms="1h")
        clock.advance(2 * HOUR_MS)
        self.assertRaises(sqlite3.OperationalError, db.rows, "COMMIT")
        blocker.rows("COMMIT")
        clock.advance(2 * HOUR_MS)
        db.rows("COMMIT")
        self.assertEqual(db.state(job), "ready")


if __name__ == "__main__":
    support.main()
