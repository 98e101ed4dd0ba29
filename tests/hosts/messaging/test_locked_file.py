"""Listeners and publishers outlast another connection's write transaction."""

# test-labels: local-only
import time

import support
from support import Background, clock, woken

PUBLISH = "INSERT INTO msg_messages(topic, value) SELECT 't', id FROM orders"


class LockedFile(support.Case):
    MODE = "WAL"
    BUSY_TIMEOUTS = (15000, 0), (20, 15)  # Each pair has the node's in ms and the host's in seconds.

    def setUp(self):
        super().setUp()
        self.writer = self.db("writer", timeout=15)
        self.writer.con.executescript(f"PRAGMA journal_mode = {self.MODE}; CREATE TABLE orders AS SELECT 1 AS id")
        self.hasty = self.db(None, {"busy_timeout_ms": 20}, timeout=0)
        self.hasty.rows("SELECT msg_listen('t')")

    def lock(self):
        self.writer.con.executescript("BEGIN IMMEDIATE; UPDATE orders SET id = id + 1")

    def outlast(self, db, sql, *args):
        """Runs the statement while the lock is held for much longer than the hasty busy timeout."""
        running = Background(db.column, sql, *args)
        time.sleep(0.2)
        self.assertTrue(running.thread.is_alive(), running.error)
        self.writer.rows("COMMIT")
        return running.result(support.WAKE_S)

    def test_an_await_keeps_trying(self):
        for sql in "SELECT msg_await('t', '1h') ->> 'value'", "SELECT value FROM msg_await(NULL, '1h')":
            for delay_ms in 0, 10000:
                self.writer.send("t", "news", delay_ms=delay_ms)
                self.lock()
                clock.advance(delay_ms)
                self.assertEqual(self.outlast(self.hasty, sql), ["news"])

    def test_the_first_await_of_a_node_or_topic_keeps_trying(self):
        for is_new in True, False:
            if is_new:
                self.lock()
            db = self.db(timeout=0)
            node = db.open(None, {"busy_timeout_ms": 20})
            if not is_new:
                self.lock()
            self.writer.send("new", "news", recipient=node)
            self.assertEqual(self.outlast(db, "SELECT value FROM msg_await('new', '1h')"), ["news"])

    def test_a_wait_for_answers_keeps_trying(self):
        request = self.hasty.enqueue("t")
        self.writer.rows("SELECT msg_reply(?, 42)", request)
        self.lock()
        self.assertEqual(self.outlast(self.hasty, "SELECT msg_answers(?, '1h')", request), [42])

    def test_the_message_stays_if_the_await_ends_first(self):
        serial = self.hasty.one("SELECT msg_connection_state() ->> 'serial'")
        self.writer.send("t", "news")
        self.lock()
        for timeout_ms in 0, 50:
            self.assertFails("msg: BUSY", self.hasty.wait, "t", timeout_ms)
        self.writer.rows("SELECT msg_wake(?)", serial)
        self.assertIsNone(woken(self.hasty.wait, "t", "1h"))
        waiting = self.hasty.running("SELECT msg_await('t', '1h')")
        self.hasty.interrupt()
        self.assertFails("interrupted", waiting.result)
        self.hasty.rows("BEGIN")
        self.assertFails("msg: BUSY", woken, self.hasty.wait, "t", "1h")
        self.hasty.rows("ROLLBACK")
        self.writer.rows("COMMIT")
        self.assertEqual(self.hasty.values("t"), ["news"])

    def test_a_lock_between_two_rows_loses_neither(self):
        self.writer.rows("SELECT msg_send('t', 1), msg_send('t', 2)")
        self.hasty.con.create_function("lock", 0, self.lock)
        self.assertEqual(self.hasty.column("SELECT value, lock() FROM msg_await('t', '1h')"), [1])
        self.writer.rows("COMMIT")
        self.assertEqual(self.hasty.values("t"), [2])

    def test_a_clean_up_neither_fails_nor_delays_an_await(self):
        db = self.db(None, {"busy_timeout_ms": 15000}, timeout=15)
        db.rows("SELECT msg_listen('t')")
        self.writer.send("other", key="k")
        self.writer.send("other", delay_ms="1m")
        self.writer.enqueue("t", delay_ms="1m")
        self.lock()
        for timeout_ms in 0, 50:
            clock.advance(support.HOUR_MS)
            self.assertIsNone(woken(db.wait, "t", timeout_ms))
            self.assertEqual(woken(db.values, "t", timeout_ms), [])

    def test_a_broadcast_of_selected_rows_waits_for_either_busy_timeout(self):
        for own_ms, timeout in self.BUSY_TIMEOUTS:
            db = self.db(None, {"busy_timeout_ms": own_ms}, timeout=timeout)
            self.lock()
            self.outlast(db, PUBLISH)
            self.assertEqual(self.hasty.values("t"), self.writer.column("SELECT id FROM orders"))
        self.lock()
        self.assertFails("msg: BUSY", self.hasty.rows, PUBLISH)


class RollbackJournal(LockedFile):
    MODE = "DELETE"
    BUSY_TIMEOUTS = ((20, 15),)  # Here even a plain read needs the host's busy timeout.


if __name__ == "__main__":
    support.main()
