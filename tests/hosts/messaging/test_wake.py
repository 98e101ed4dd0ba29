"""Which commits wake the waiters of a local store, and what the woken ones do."""
# test-labels: local-only
import itertools
import json
import os
import sqlite3

import support
from support import HOUR_MS, Background, clock, until

JOB = "SELECT msg_enqueue('t', 1)"
CLAIM = "SELECT msg_claim('t', 1, 3600000)"
ID = ":claimed"  # This stands for the id of the job that was claimed last.
GROUPED = "SELECT msg_enqueue('t', 1, json_object('group', 'g'))"
REJECT = f"SELECT msg_reject({ID}, 'no')"
ACK = f"SELECT msg_ack({ID})"

# Each entry has the statements that prepare a write, and then the write.
WAKING = {
    "enqueue": [JOB],
    "broadcast": ["SELECT msg_send('t', 1)"],
    "answer": [JOB, CLAIM, f"SELECT msg_reply({ID}, 2)"],
    "delayed job": ["SELECT msg_enqueue('t', 1, json_object('delay_ms', 3600000))"],
    "msg_jobs": ["INSERT INTO msg_jobs(topic, value) VALUES ('t', 1)"],
    "msg_messages": ["INSERT INTO msg_messages(topic, value) VALUES ('t', 1)"],
    "function in an INSERT": ["INSERT INTO app VALUES (msg_enqueue('t', 1))"],
    "function in a trigger": ["CREATE TEMP TRIGGER x AFTER INSERT ON app BEGIN SELECT msg_enqueue('t', 1); END",
                              "INSERT INTO app VALUES (1)"],
    "INSERT in a trigger": [("CREATE TEMP TRIGGER x AFTER INSERT ON app"
                             " BEGIN INSERT INTO msg_jobs(topic, value) VALUES ('t', 1); END"),
                            "INSERT INTO app VALUES (1)"],
    "release": [JOB, CLAIM, f"SELECT msg_release({ID})"],
    "retry": [JOB, CLAIM, f"SELECT msg_retry({ID}, 'no')"],
    "redrive": [JOB, CLAIM, REJECT, "SELECT msg_redrive('t')"],
    "revive": [JOB, CLAIM, REJECT, "UPDATE msg_messages SET state = 'ready'"],
    "short lease": [JOB, "SELECT msg_claim('t', 1, 100)"],
    "shortened lease": [JOB, CLAIM, f"SELECT msg_extend({ID}, 100)"],
    "head of a group": [GROUPED, GROUPED, CLAIM, ACK],
    "head of a group by msg_acks": [GROUPED, GROUPED, CLAIM, f"INSERT INTO msg_acks(id) VALUES ({ID})"],
    "last member of a set": ["SELECT msg_enqueue('t', 1, json_object('part_of', 's'))",
                             "SELECT msg_enqueue('u', 1, json_object('wait_for', 's'))", CLAIM, ACK],
    "place under a limit": ["INSERT INTO msg_policies(topic, max_claimed) VALUES ('t', 1)", JOB, CLAIM, ACK],
    "policy": ["INSERT INTO msg_policies(topic, max_claimed) VALUES ('t', 1)"],
    "schedule": ["INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', '0 0 29 2 *', 't')"],
    "unlock": ["SELECT msg_lock('l', 3600000)", "SELECT msg_unlock('l')"],
    "cache notice": ["SELECT msg_cache_invalidate('c')"],
    "purge": [JOB, "SELECT msg_purge('t')"],
    "delete": [JOB, "DELETE FROM msg_messages"],
}
QUIET = {
    "row of the application": ["INSERT INTO app VALUES (1)"],
    "claim": [JOB, CLAIM],
    "empty claim": [CLAIM],
    "ack": [JOB, CLAIM, ACK],
    "extend": [JOB, CLAIM, f"SELECT msg_extend({ID}, 7200000)"],
    "receipt": ["SELECT msg_listen('t')", "SELECT msg_send('t', 1, json_object('recipient', 'me'))",
                "SELECT msg_await('t', 0)"],
}


def has_signal(path):
    """Tells whether there was a signal since the last call. In WAL mode, no commit writes to this file."""
    changed = os.stat(path).st_mtime != 0
    os.utime(path, (0, 0))
    return changed


class Signals(support.Case):
    def open(self, attached=False):
        """Returns a connection to a new store in WAL mode, and the store's path."""
        path = os.path.join(self.directory, f"{len(self.dbs)}.db")
        db = self.db(path=":memory:" if attached else path)
        if attached:
            db.rows("ATTACH ? AS queue", path)
        schema = "queue" if attached else "main"
        db.rows(f"PRAGMA {schema}.synchronous = OFF")
        db.rows(f"PRAGMA {schema}.journal_mode = wal")
        db.rows("SELECT msg_open(?, json_object('sender_id', 'me'))", f"local:{schema}")
        db.rows("CREATE TABLE app(x)")
        db.rows(CLAIM)
        return db, path

    def signals(self, statements, begin, attached=False):
        """Tells whether the last statement gives a signal, which must not come before the commit."""
        db, path = self.open(attached)
        job = None
        for sql in statements[:-1]:
            result = db.one(sql.replace(ID, repr(job)))
            job = json.loads(result)["id"] if sql == CLAIM else job
        has_signal(path)
        if begin:
            db.rows("BEGIN")
        db.rows(statements[-1].replace(ID, repr(job)))
        if begin:
            self.assertFalse(has_signal(path))
            db.rows("COMMIT")
        return has_signal(path)

    def test_commits_that_may_end_a_wait_give_a_signal(self):
        for (name, statements), begin, attached in itertools.product(WAKING.items(), (False, True), (False, True)):
            with self.subTest(name, begin=begin, attached=attached):
                self.assertTrue(self.signals(statements, begin, attached))

    def test_other_commits_give_none(self):
        for (name, statements), begin in itertools.product(QUIET.items(), (False, True)):
            with self.subTest(name, begin=begin):
                self.assertFalse(self.signals(statements, begin))

    def test_a_connection_that_comes_and_goes_gives_none(self):
        _, path = self.open()
        has_signal(path)
        other = self.db(path=path)
        other.claim("t")
        other.close()
        self.assertFalse(has_signal(path))

    def test_a_rollback_gives_none(self):
        db, path = self.open()
        has_signal(path)
        db.con.executescript(f"BEGIN; {JOB}; ROLLBACK; INSERT INTO app VALUES (1)")
        self.assertFalse(has_signal(path))

    def test_the_writer_of_concurrent_sends_gives_one(self):
        db, path = self.open()
        db.open("fast", {"dispatch": "concurrent"})
        has_signal(path)
        db.enqueue("t", 1)
        db.rows("SELECT msg_flush()")
        self.assertTrue(has_signal(path))

    def test_a_send_does_not_need_the_marker(self):
        db, _ = self.open()
        db.con.set_authorizer(lambda _, table, *rest: sqlite3.SQLITE_DENY if table == "msg_outbox" else 0)
        db.con.executescript(f"BEGIN; {JOB}; COMMIT")
        self.assertIsNotNone(db.claim("t"))


class Waiters(support.Case):
    def setUp(self):
        super().setUp()
        self.sender = self.db("sender", timeout=support.PATIENCE_S)
        self.sender.rows("PRAGMA journal_mode = wal")
        self.sender.rows("PRAGMA synchronous = OFF")
        self.sender.claim("t")

    def wait_for_waiters(self, count):
        until(lambda: self.sender.one("SELECT waiters FROM msg_cursors WHERE state = 'running'") == count)

    def test_a_burst_starts_on_every_waiter(self):
        waiters = [Background(self.db(f"w{i}").claim, "t", HOUR_MS, HOUR_MS) for i in range(20)]
        self.wait_for_waiters(20)
        self.sender.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', value FROM json_each(?)", str([*range(20)]))
        self.assertCountEqual([waiter.result()["value"] for waiter in waiters], range(20))

    def lose_a_race(self):
        """A waiter wakes for a job that another connection is claiming, and later gets the next job."""
        db = self.db("loser", timeout=3600)
        statements = []
        db.con.set_trace_callback(statements.append)
        with clock.paused():
            loser = Background(db.claim, "t", HOUR_MS, HOUR_MS)
            self.wait_for_waiters(1)
            self.sender.rows("BEGIN IMMEDIATE")
            try:
                clock.advance(HOUR_MS)
                self.assertEqual(self.sender.claim("t", HOUR_MS)["value"], "taken")
                statements.clear()
                os.utime(self.path)
                # In the busy handler, its first attempt to lock would be its only one.
                until(lambda: sum("SET version = version" in sql for sql in statements[:]) >= 5)
            finally:
                self.sender.rows("COMMIT")
        self.sender.enqueue("t", "next")
        self.assertEqual(loser.result()["value"], "next")

    def test_a_woken_claim_does_not_queue_for_the_write_lock(self):
        self.sender.enqueue("t", "taken", delay_ms=HOUR_MS)
        self.lose_a_race()

    def test_nor_does_one_under_a_limit(self):
        self.sender.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES ('t', 5)")
        self.sender.enqueue("t", "taken", delay_ms=HOUR_MS)
        self.lose_a_race()


if __name__ == "__main__":
    support.main()
