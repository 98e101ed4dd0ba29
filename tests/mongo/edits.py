"""What the tests of edits in transactions share."""

import contextlib
import sqlite3
import threading

from between import AWAY
from endings import keep_history
from harness import HOUR_MS, Background, Case, clock, until

TOO_SLOW = {"code": 50, "codeName": "MaxTimeMSExpired", "errmsg": "operation exceeded time limit"}


def uses_receipts(command):
    return b"outbox:" in command.body or command[:2] == ("update", "msg_keys")


def begin(db, *statements):
    """Begins a transaction that writes a row of the application, and runs the statements in it."""
    for sql in ("BEGIN IMMEDIATE", "INSERT INTO app VALUES (1)", *statements):
        db.rows(sql)


def commit(db, *statements):
    begin(db, *statements, "COMMIT")


def add_jobs(db, topic, count):
    """Enqueues jobs with the values 0 to count - 1, and returns their ids in that order."""
    db.rows("INSERT INTO msg_jobs(topic, value) SELECT ?, value FROM json_each(?)", topic, str(list(range(count))))
    return db.column("SELECT id FROM msg_jobs WHERE topic = ? ORDER BY value", topic)


def reject_all(db, topic):
    """Makes a dead letter of each ready job of the topic."""
    db.rows("BEGIN")
    db.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim(?, 1000, ?)", topic, HOUR_MS)
    db.rows("COMMIT")


class EditCase(Case):
    """`other` is a node on another file, which shows what the server has. Every topic keeps history."""

    def setUp(self):
        super().setUp()
        self.other = self.db(path=self.path + ".other")
        self.other.rows("PRAGMA journal_mode = wal")
        keep_history(self.other)
        self.plain().executescript("PRAGMA journal_mode = wal; CREATE TABLE app(x)")

    def values(self, topic="t"):
        return self.other.column("SELECT value FROM msg_jobs WHERE topic = ? ORDER BY value", topic)

    def runs(self, topic="t"):
        return self.other.rows("SELECT value, outcome, error FROM msg_runs WHERE topic = ? ORDER BY 1, 2", topic)

    def assertRows(self, db, count):
        self.assertEqual((db.con.in_transaction, db.one("SELECT count(*) FROM app")), (False, count))

    def flush(self, db):
        self.assertEqual(db.one("SELECT msg_flush(60000)"), 0)


class ProxyCase(EditCase):
    """`me` reaches the server through `proxy`, as does every node that a test opens."""

    options = {}

    def setUp(self):
        super().setUp()
        self.proxy = self.link()
        self.me = self.db(None, self.options)

    @contextlib.contextmanager
    def refusing(self, which, error):
        self.refusal = self.proxy.refuse(which, error)
        try:
            yield
        finally:
            self.refusal.end()

    def reconnect(self, db):
        """Waits until the process knows that the server is back."""

        def answers():
            with contextlib.suppress(sqlite3.OperationalError):
                db.rows("SELECT msg_ping()")
                return True
            return False

        until(answers)

    def outage(self):
        return self.refusing(lambda command: True, AWAY)

    def no_delivery(self):
        """Receipts cannot be read or written, which stops the relay but no query and no direct settlement."""
        return self.refusing(uses_receipts, TOO_SLOW)

    @contextlib.contextmanager
    def held_delivery(self):
        """The proxy holds back the same commands, and passes them on at the end of the block."""
        released = threading.Event()
        with self.refusing(lambda command: uses_receipts(command) and not released.wait(), TOO_SLOW):
            try:
                yield
            finally:
                released.set()

    def await_delay(self, call):
        """Returns once a background call waits, the proxy has refused another command, or the call has ended."""
        is_waiting, refused = clock.keeps_waiting(call.thread), len(self.refusal.commands)
        until(lambda: is_waiting() or len(self.refusal.commands) > refused or not call.thread.is_alive())

    def time_out(self, fn, *args):
        """Calls a function that the proxy holds up, and moves the clock until its timeouts have ended it."""
        call = Background(fn, *args)
        while call.thread.is_alive():
            self.await_delay(call)
            clock.skip(2000)
        return call.result()
