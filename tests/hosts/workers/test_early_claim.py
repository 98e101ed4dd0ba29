"""A busy msg_work claims its next jobs in the transaction that acknowledges the last ones."""
# test-labels: local-only

import json
import sqlite3
import struct

import support
from support import clock

HANDLER = "INSERT INTO done SELECT handle(:value), :attempts"
RUN = {"run": "SELECT :value"}
CLAIM = 'INSERT INTO "main".msg_store_claim(seq, lease, attempts) VALUES'


class Case(support.Case):
    """The jobs of one group become ready one by one. The third is the first that the worker claims early."""

    def setUp(self):
        super().setUp()
        self.app = self.db("app")
        self.app.con.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value, attempts)")
        self.me = self.db("me")
        self.me.con.executescript("PRAGMA synchronous = off; PRAGMA wal_autocheckpoint = 0")
        self.serial = self.me.one("SELECT msg_connection_state() ->> 'serial'")
        self.handled, self.statements, self.in_handler, self.in_commit = [], [], {}, {}
        self.me.con.create_function("handle", 1, self.handle)
        self.me.con.set_trace_callback(self.trace)
        self.enterContext(clock.paused())

    def handle(self, value):
        self.handled.append(value)
        self.in_handler.pop(value, lambda: None)()
        return value

    def trace(self, sql):
        self.statements.append(sql.removeprefix("-- "))
        if self.statements[-1] == "COMMIT" and self.handled:
            self.in_commit.pop(self.handled[-1], lambda: None)()

    def enqueue(self, count, **options):
        return [self.app.enqueue("t", value, group="g", **options) for value in range(1, count + 1)]

    def work(self, sql=HANDLER, **options):
        return self.me.one("SELECT msg_work('t', ?, ?)", sql, json.dumps({"idle_ms": 0, **options}))

    def commits(self, **options):
        """Runs the worker, and counts the frames of the WAL that end a transaction."""
        self.app.rows("PRAGMA wal_checkpoint(TRUNCATE)")
        self.work(**options)
        with open(self.path + "-wal", "rb") as file:
            wal = file.read()
        frame = 24 + struct.unpack_from(">I", wal, 8)[0]
        return sum(wal[at + 4 : at + 8] != bytes(4) for at in range(32, len(wal), frame))

    def jobs(self):
        return self.app.rows("SELECT value, state, attempts FROM msg_jobs ORDER BY value")

    def claims(self):
        return sum(sql.startswith(CLAIM) for sql in self.statements)

    def assert_done_once(self, *values):
        self.assertEqual(self.app.rows("SELECT * FROM done"), [(value, 1) for value in values])

    def assert_third_is_untouched(self):
        self.assertEqual(self.jobs(), [(3, "ready", 0)])
        self.assertEqual(self.work(), 1)
        self.assert_done_once(1, 2, 3)

    def wake(self):
        self.app.rows("SELECT msg_wake(?)", self.serial)


class Commits(Case):
    def test_each_job_of_a_group_takes_one_commit(self):
        self.work()
        for options in {}, RUN, {"on_error": "SELECT :error"}, {"batch": 1}:
            with self.subTest(options=options):
                self.app.rows("DELETE FROM done")
                self.enqueue(30)
                self.assertEqual(self.commits(**options), 2 + 30)  # The first two claims have their own.
                self.assert_done_once(*range(1, 31))

    def test_another_process_finds_the_job_claimed_and_gets_it_after_a_kill(self):
        self.enqueue(4)
        other = self.worker("other")
        self.app.rows("CREATE TABLE numbers AS SELECT key FROM json_each(?)", str([0] * 1000))
        run = "SELECT iif(:value = 3, (SELECT count(*) FROM numbers a, numbers b, numbers c, numbers d), 0)"
        other.start("SELECT msg_work('t', 'INSERT INTO done VALUES (:value, :attempts)', ?)", json.dumps({"run": run}))
        support.until(lambda: self.jobs() == [(3, "claimed", 1), (4, "blocked", 0)])
        self.assertEqual(self.work(), 0)
        other.kill()
        clock.advance(support.HOUR_MS)
        self.assertEqual(self.work(), 2)
        self.assertEqual(self.app.rows("SELECT * FROM done"), [(1, 1), (2, 1), (3, 2), (4, 1)])

    def test_two_processes_do_each_job_once_and_keep_the_order_of_each_group(self):
        self.app.rows(
            """INSERT INTO msg_jobs(topic, value, "group") SELECT 't', key, 'g' || (key % 3) FROM json_each(?)""",
            str([0] * 300),
        )
        others = [self.worker(name) for name in "ab"]
        for other in others:
            other.start("""SELECT msg_work('t', 'INSERT INTO done VALUES (:value, :attempts)', '{"idle_ms": 0}')""")
        self.assertEqual(sum(other.result()[0][0] for other in others), 300)
        for group in range(3):
            done = self.app.rows("SELECT * FROM done WHERE value % 3 = ?", group)
            self.assertEqual(done, [(value, 1) for value in range(group, 300, 3)])


class Failures(Case):
    """Every job here is on its last attempt, so one that is wrongly counted would become a dead letter."""

    def setUp(self):
        super().setUp()
        self.enqueue(3, max_attempts=1)

    def on_third_claim(self, action):
        self.me.con.executescript(
            f"""CREATE TEMP TRIGGER fault AFTER INSERT ON main.msg_store_claim
            WHEN new.seq > 0 AND (SELECT count(*) FROM done) = 2 BEGIN {action}; END"""
        )

    def check_lasting_failure(self, how):
        self.on_third_claim(f"SELECT RAISE({how}, 'no claim')")
        self.assertFails("no claim", self.work)
        self.assert_done_once(1, 2)
        self.me.rows("DROP TRIGGER fault")
        self.assert_third_is_untouched()

    def test_a_failed_claim_leaves_the_last_job_done(self):
        self.check_lasting_failure("FAIL")

    def test_a_claim_that_ends_the_transaction_leaves_the_last_job_done(self):
        self.check_lasting_failure("ROLLBACK")

    def test_the_worker_outlasts_a_single_failure_without_repeating_run(self):
        faults, runs = [1], []
        self.me.con.create_function("fails", 0, lambda: faults and faults.pop() or 0)
        self.me.con.create_function("note", 1, runs.append)
        self.on_third_claim("SELECT RAISE(ABORT, 'no claim') WHERE fails()")
        self.assertEqual(self.work(run="SELECT note(:value)"), 3)
        self.assertEqual((faults, runs, self.jobs()), ([], [1, 2, 3], []))
        self.assert_done_once(1, 2, 3)

    def test_a_commit_that_the_claim_spoils_does_not_fail_the_last_job(self):
        self.me.con.executescript(
            """PRAGMA foreign_keys = on; CREATE TABLE parent(id INTEGER PRIMARY KEY);
            CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)"""
        )
        self.on_third_claim("INSERT INTO child VALUES (1)")
        self.assertFails("FOREIGN KEY", self.work)
        self.assert_done_once(1, 2)
        self.me.rows("DROP TRIGGER fault")
        self.assert_third_is_untouched()

    def test_a_commit_that_the_job_spoils_costs_the_next_job_nothing(self):
        self.me.con.executescript(
            """PRAGMA foreign_keys = on; CREATE TABLE parent(id INTEGER PRIMARY KEY);
            CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
            CREATE TEMP TRIGGER fault AFTER DELETE ON main.msg_store_message WHEN old.value = 2
            BEGIN INSERT INTO child VALUES (1); END"""
        )
        self.assertEqual(self.work(), 2)
        self.assertEqual(self.jobs(), [(2, "dead", 1)])
        self.assert_done_once(1, 3)

    def test_an_interrupt_at_any_statement_uses_no_attempt(self):
        self.work()
        for nth in range(1, 1000):
            self.app.rows("DELETE FROM done")
            self.enqueue(3, max_attempts=1)
            left = iter(range(nth - 1, -1000, -1))
            self.me.con.set_trace_callback(lambda _, left=left: next(left) == 0 and self.me.interrupt())
            try:
                self.work()
            except sqlite3.OperationalError as error:
                self.assertIn("interrupt", str(error).lower())
            self.me.con.set_trace_callback(None)
            self.assertLessEqual({job[1:] for job in self.jobs()}, {("ready", 0), ("blocked", 0)}, nth)
            self.work()
            self.assert_done_once(1, 2, 3)
            if next(left) >= 0:
                return
        self.fail("The worker has run too many statements.")


class Endings(Case):
    def setUp(self):
        super().setUp()
        self.ids = self.enqueue(3, max_attempts=1)

    def test_no_job_is_claimed_beyond_max(self):
        self.assertEqual((self.work(max=2), self.claims()), (2, 2))
        self.assert_third_is_untouched()

    def test_no_job_is_claimed_after_a_stop(self):
        self.in_handler[2] = self.wake
        self.assertEqual((self.work(**RUN), self.claims()), (2, 2))
        self.assert_third_is_untouched()

    def test_a_stop_during_the_commit_gives_the_job_back(self):
        self.in_commit[2] = self.wake
        self.assertEqual((self.work(**RUN), self.claims()), (2, 3))
        self.assert_third_is_untouched()

    def test_on_error_finds_the_next_job_unclaimed(self):
        seen = []
        self.me.con.create_function("look", 0, lambda: seen.extend(self.jobs()))
        self.in_handler[2] = lambda: 1 / 0
        self.assertEqual(self.work(on_error="SELECT look()"), 2)
        self.assertEqual(seen, [(2, "dead", 1), (3, "ready", 0)])

    def test_a_job_that_the_handler_has_cancelled_does_not_start(self):
        self.app.enqueue("t", 4, group="g")
        self.assertEqual(self.work(f"{HANDLER}; SELECT msg_cancel('{self.ids[2]}') WHERE :value = 2"), 3)
        self.assertEqual((self.handled, self.jobs()), ([1, 2, 4], []))

    def test_a_topic_that_the_handler_has_paused_gives_no_job(self):
        self.assertEqual((self.work(f"{HANDLER}; SELECT msg_pause_topic('t') WHERE :value = 2"), self.claims()), (2, 2))
        self.app.rows("SELECT msg_resume_topic('t')")
        self.assert_third_is_untouched()

    def test_an_urgent_job_that_has_waited_for_the_last_one_comes_next(self):
        self.app.rows("DELETE FROM msg_jobs")
        for value in 1, 2, 3:
            self.app.enqueue("t", value, **({"part_of": "set"} if value == 2 else {}))
        self.app.enqueue("t", 9, wait_for="set", priority=1)
        self.work(batch=1)
        self.assert_done_once(1, 2, 9, 3)


class Pauses(Case):
    def setUp(self):
        super().setUp()
        self.enqueue(3, max_attempts=1)

    def check_pause(self, claims):
        """The long pause follows the second job. The next job must be ready at some point before it starts."""
        seen = []

        def trace(sql):
            self.trace(sql)
            if self.handled == [1, 2] and not self.me.con.in_transaction:
                seen.append(self.jobs())

        self.me.con.set_trace_callback(trace)
        self.assertEqual((self.work(), self.claims()), (3, claims))
        self.assertIn([(3, "ready", 0)], seen)
        self.assert_done_once(1, 2, 3)

    def test_no_job_is_claimed_before_a_pause(self):
        self.in_handler[2] = lambda: clock.skip(2000)
        self.check_pause(claims=3)

    def test_a_pause_that_begins_during_the_commit_gives_the_job_back(self):
        self.in_commit[2] = lambda: clock.skip(2000)
        self.check_pause(claims=4)

    def test_the_worker_foresees_the_short_pauses(self):
        def take_a_millisecond(value):
            clock.shared.elapse(1)
            if value == 30:
                self.app.rows("CREATE TABLE app(x)")

        self.work()
        self.app.rows("DELETE FROM done")
        self.statements.clear()
        self.enqueue(70)
        self.me.con.create_function("take", 1, take_a_millisecond)
        self.assertGreater(self.commits(run="SELECT take(:value)"), 2 + 70 + 1 + 7)  # A short pause lasts 7 ms.
        self.assertLessEqual(self.claims(), 70 + 1)  # Only the first pause can come as a surprise.
        self.assert_done_once(*range(1, 71))


if __name__ == "__main__":
    support.main()
