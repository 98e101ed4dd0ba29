"""A call that fails while its nested statements are compiled again leaves no transaction open.

SQLite 3.53 keeps the transaction of such a statement, so these tests matter most on the newest SQLite.
"""

# test-labels: local-only
import contextlib
import itertools
import sqlite3

from support import Case, main

RECEIVERS = ("msg_claim('empty', 1, 1000, 1)", "msg_await('news', 1)", "msg_request('price', 1, 1)")
JOB = "a" * 24


class SchemaChange(Case):
    def setUp(self):
        super().setUp()
        self.host, self.other = self.db(), self.plain()
        for con in self.host.con, self.other:
            con.executescript("PRAGMA synchronous = off; PRAGMA journal_mode = wal")
        self.host.rows("CREATE TABLE orders(n)")
        self.host.enqueue("mail", 1, id=JOB)

    def outdate(self, sql):
        self.host.rows(sql)
        self.other.executescript("CREATE TABLE migration(x); DROP TABLE migration")

    def interrupt(self, sql, nth):
        """Interrupts the nth statement that starts, and tells whether there was one."""
        count = itertools.count(1)
        self.host.con.set_trace_callback(lambda _: next(count) == nth and self.host.con.interrupt())
        with contextlib.suppress(sqlite3.OperationalError):
            self.host.rows(sql)
        self.host.con.set_trace_callback(None)
        return next(count) > nth

    def check_both_can_write(self):
        self.assertFalse(self.host.con.in_transaction)
        self.other.execute("INSERT INTO orders VALUES (1)")
        self.host.rows("INSERT INTO orders VALUES (2)")

    def check_every_interrupt(self, *statements):
        for sql in statements:
            with self.subTest(sql):
                for nth in itertools.count(1):
                    self.outdate(sql)
                    reached = self.interrupt(sql, nth)
                    self.check_both_can_write()
                    if not reached:
                        break

    def test_functions(self):
        others = ("msg_lock('report', 100)", f"msg_status('{JOB}')", "msg_enqueue('mail', 2)", f"msg_ack('{JOB}')")
        self.check_every_interrupt(*(f"SELECT {call}" for call in RECEIVERS + others))

    def test_tables(self):
        tables = (*RECEIVERS, "msg_jobs", "msg_messages", "msg_topics", "msg_runs", "msg_schedules")
        self.check_every_interrupt(*(f"SELECT * FROM {table}" for table in tables))
        self.check_every_interrupt("INSERT INTO msg_messages(topic, value) VALUES ('news', 1)")


if __name__ == "__main__":
    main()
