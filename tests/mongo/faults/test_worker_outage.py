"""msg_work when the server fails or a claim is lost."""
# test-labels: slow

import contextlib
import json

from harness import OwnServer, clock, support


class Worker(OwnServer):
    def test_a_worker_outlasts_an_outage_in_the_middle_of_a_job(self):
        db, observer, calls = self.db("worker"), self.db("worker", path=self.path + "2"), []
        reads = ["find", "aggregate"]

        def store_calls():
            return observer.one("SELECT value FROM msg_stats WHERE name = 'store_calls'")

        def step():
            if calls:
                # A COMMIT waits only 100 ms for the relay to notice the end of an outage.
                stack.enter_context(clock.paused())
            else:
                self.fail_point("alwaysOn", failCommands=reads, closeConnection=True)
            calls.append(store_calls())

        db.con.create_function("step", 0, step)
        db.rows("CREATE TABLE done(value)")
        db.enqueue("t", 7)
        with contextlib.ExitStack() as stack:
            running = db.running("""SELECT msg_work('t', 'SELECT step(); INSERT INTO done VALUES (:value)',
                '{"max":2, "lease_ms":600000}')""")
            support.until(lambda: calls)
            # The write lock is free once the COMMIT has failed.
            self.plain(timeout=support.PATIENCE_S).executescript("BEGIN IMMEDIATE; ROLLBACK")
            # With this error a claim fails at once, instead of after its timeout.
            self.fail_point("alwaysOn", failCommands=reads, errorCode=50)
            before = store_calls()
            support.until(lambda: store_calls() >= before + 5)
            self.assertEqual(len(calls), 1)
            clock.advance(600000)
            self.fail_point("off")
            self.assertEqual(running.result(), [(1,)])
        self.assertEqual(db.column("SELECT value FROM done"), [7])

    def test_the_writes_for_a_job_that_another_worker_took_are_undone(self):
        db, other = self.db("worker"), self.db("other", path=self.path + "2")

        def take():
            other.rows("DELETE FROM msg_locks WHERE id = ?", ids[1])
            other.claim("t")

        db.con.create_function("take", 0, take)
        db.rows("CREATE TABLE done(value)")
        ids = [db.enqueue("t", value) for value in (1, 2)]
        sql = "INSERT INTO done VALUES (:value); SELECT take() WHERE :value = 2"
        self.assertEqual(db.one("""SELECT msg_work('t', ?, '{"max":2, "batch":2}')""", sql), 1)
        self.assertEqual(db.column("SELECT value FROM done"), [1])
        self.assertEqual(db.rows("SELECT value, owner FROM msg_jobs"), [(2, "other")])


class Run(OwnServer):
    """An outage begins while the option run is executed."""

    def setUp(self):
        super().setUp()
        self.me, self.other, self.calls = self.db("me"), self.db("other", path=self.path + "2"), []
        self.me.con.create_function("handle", 1, self.handle)
        self.me.rows("CREATE TABLE done(value)")
        self.serial = self.me.one("SELECT msg_connection_state() ->> 'serial'")

    def handle(self, value):
        self.calls.append(value)
        commands = ["find", "aggregate", "insert", "update", "delete", "findAndModify", "ping"]
        self.fail_point("alwaysOn", failCommands=commands, errorCode=50)
        return value

    def start(self, function, sql, **options):
        options = json.dumps({"run": "SELECT handle(:value)", **options})
        before = self.entered()
        working = support.Background(self.me.one, f"SELECT {function}('t', ?, ?)", sql, options)
        support.until(lambda: self.entered() > before + 8)
        return working

    def test_only_the_transaction_is_repeated(self):
        cases = [(f, sql) for f in ("msg_work", "msg_serve") for sql in (None, "INSERT INTO done VALUES (:result)")]
        for number, (function, sql) in enumerate(cases):
            id = self.other.enqueue("t", number)
            working = self.start(function, sql, idle_ms=0, max=1, lease_ms=600000)
            self.fail_point("off")
            self.assertEqual((working.result(), self.me.one("SELECT msg_flush()")), (1, 0))
            if function == "msg_serve":
                self.assertEqual(self.other.column("SELECT value FROM msg_answers(?, '20s')", id), [number])
        self.assertEqual((self.calls, self.me.column("SELECT value FROM done")), ([0, 1, 2, 3], [1, 3]))
        self.assertEqual(self.other.rows("SELECT value FROM msg_jobs"), [])

    def test_a_rejection_and_a_snooze_outlast_the_outage(self):
        run = "SELECT iif(handle(:value), msg_reject(:id, 'no'), msg_snooze(:id, '1h'))"
        for value in 0, 1:
            self.other.enqueue("t", value)
            working = self.start("msg_work", None, run=run, max=1, lease_ms=600000)
            self.fail_point("off")
            self.assertEqual((working.result(), self.me.one("SELECT msg_flush()")), (0, 0))
        jobs = self.other.rows("SELECT state, attempts, reason FROM msg_jobs ORDER BY value")
        self.assertEqual((self.calls, jobs), ([0, 1], [("delayed", 0, None), ("dead", 1, "no")]))

    def test_a_wake_ends_the_wait_after_one_lease(self):
        self.other.enqueue("t", 7)
        working = self.start("msg_work", "INSERT INTO done VALUES (:result)", lease_ms=300)
        self.other.rows("SELECT msg_wake(?)", self.serial)
        self.assertEqual(working.result(), 0)
        self.fail_point("off")
        self.assertEqual((self.calls, self.me.rows("SELECT * FROM done")), ([7], []))
        self.assertEqual(self.other.claim("t", wait_ms=20000)["value"], 7)


if __name__ == "__main__":
    support.main()
