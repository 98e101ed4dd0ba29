"""The option run of msg_work and msg_serve, which is executed before the job's transaction."""

import json
import threading
import time

import support
from support import Background, clock, until

RUN = "SELECT handle(:value)"
RECORD = "INSERT INTO done VALUES (:value, :result)"


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.app = self.db("app")
        self.app.rows("PRAGMA journal_mode = wal")
        self.app.rows("CREATE TABLE done(value, result CHECK (result IS NOT 'bad'))")
        self.app.rows("INSERT INTO msg_policies(topic, backoff_ms, keep_ms) VALUES ('*', '1h', '1h')")
        self.me, self.handled = self.db("me", {"busy_timeout_ms": 20}, timeout=0.02), []
        self.me.con.create_function("handle", 1, self.handle)
        self.serial = self.me.one("SELECT msg_connection_state() ->> 'serial'")

    def handle(self, value):
        self.handled.append(value)
        self.during(value)
        return value

    def during(self, value):
        """A test replaces this to act inside run."""

    def work(self, sql=RECORD, function="msg_work", **options):
        return self.me.one(f"SELECT {function}('t', ?, ?)", sql, json.dumps({"run": RUN, "idle_ms": 0, **options}))

    def serve(self, sql=None, **options):
        return self.work(sql, "msg_serve", **options)

    def wake(self):
        self.assertEqual(self.app.one("SELECT msg_wake(?)", self.serial), 1)

    def done(self):
        return self.app.rows("SELECT * FROM done")

    def jobs(self):
        self.me.rows("SELECT msg_flush()")
        return self.app.rows("SELECT value, state, attempts, reason FROM msg_jobs WHERE topic = 't' ORDER BY value")

    def call(self, value):
        return self.app.enqueue("t", value, call_timeout_ms=60000)

    def answer(self, id):
        return self.app.rows("SELECT value, call_error FROM msg_answers(?, '20s')", id)


class Results(Case):
    def test_the_value_reaches_the_sql_unchanged(self):
        values = ["'); DROP TABLE done; --", "", b"", b"\0\xff", 2**62, 0.1, None]
        for value in values:
            self.app.enqueue("t", value)
        self.assertEqual(self.work(), len(values))
        self.assertEqual((self.handled, self.done(), self.jobs()), (values, [(v, v) for v in values], []))

    def test_the_first_row_counts_and_no_row_is_null(self):
        self.app.enqueue("t", "[7, 8]"), self.app.enqueue("t", "[]")
        self.assertEqual(self.work(run="SELECT handle(value), 0 FROM json_each(:value)"), 2)
        self.assertEqual((self.handled, self.done()), ([7, 8], [("[7, 8]", 7), ("[]", None)]))

    def test_the_last_statement_with_rows_gives_the_result_and_the_answer(self):
        for sql, expected in (None, 20), (RECORD, 20), (RECORD + "; SELECT :result + 1", 21):
            with self.subTest(sql):
                id = self.app.enqueue("t", 2)
                self.assertEqual(self.work(sql, run="SELECT :value * 10"), 1)
                self.assertEqual(self.app.one("SELECT msg_status(?, '20s') ->> 'result'", id), expected)
                id = self.call(2)
                self.assertEqual(self.serve(sql, run="SELECT :value * 10"), 1)
                self.assertEqual(self.answer(id), [(expected, None)])

    def test_a_broadcast_is_answered(self):
        self.me.rows("SELECT msg_listen('t')")
        id = self.app.send("t", 5)
        self.assertEqual(self.serve(RECORD, max=1, idle_ms=20000), 1)
        self.assertEqual((self.answer(id), self.done()), ([(5, None)], [(5, 5)]))

    def test_run_reads_tables_and_the_map(self):
        self.app.rows("INSERT INTO done VALUES ('tea', 120)")
        self.app.enqueue("t", "tea", map={"count": 2})
        self.assertEqual(self.work(run="SELECT result * (:map ->> 'count') FROM done WHERE value = :value"), 1)
        self.assertEqual(self.done(), [("tea", 120), ("tea", 240)])

    def test_bad_options_cost_no_attempt(self):
        self.app.enqueue("t", 1)
        for text, arguments in [
            ("one message at a time", {"batch": 2}),
            ("timeout_ms limits only the option run", {"sql": "SELECT 1", "run": None, "timeout_ms": 1}),
            ("'timeout_ms' takes an integer from 1", {"timeout_ms": 0}),
            ("text of one SELECT", {"run": 7}),
            ("one SELECT", {"run": "SELECT 1; SELECT 2"}),
            ("NUL", {"run": "SELECT 1\0; SELECT 2"}),
            ("one SELECT", {"run": " -- nothing"}),
            ("one SELECT", {"run": "PRAGMA user_version = 7"}),
            ("one SELECT", {"run": "WITH x AS (SELECT 1) DELETE FROM done RETURNING 1"}),
            ("option run does not compile", {"run": "SELECT missing(1)"}),
            ("option run has the unknown parameter ':result'", {"run": "SELECT :result"}),
            ("statement 1 of the handler has the unknown parameter ':result'", {"run": None}),
            ("statement 1 of the handler does not compile", {"sql": "DELETE FROM missing"}),
            ("the handler is empty", {"sql": ""}),
            ("sql", {"sql": None, "run": None}),
            ("2 columns", {"sql": None, "run": "SELECT 1, 2", "function": "msg_serve"}),
        ]:
            with self.subTest(arguments):
                self.assertFails(text, lambda arguments=arguments: self.work(**arguments))
        self.assertEqual((self.jobs(), self.app.one("PRAGMA user_version")), ([(1, "ready", 0, None)], 0))
        self.assertEqual(self.work(batch=1, run=RUN + "; -- the end"), 1)


class Failures(Case):
    def test_an_error_of_either_phase_fails_the_attempt(self):
        for value in "{", '"bad"', '"good"':
            self.app.enqueue("t", value)
        self.assertEqual(self.work(run="SELECT :value ->> '$'"), 1)
        refused = "CHECK constraint failed: result IS NOT 'bad'"
        self.assertEqual(self.jobs(), [('"bad"', "delayed", 1, refused), ("{", "delayed", 1, "malformed JSON")])
        self.assertEqual(self.done(), [('"good"', "good")])

    def test_the_caller_gets_the_error(self):
        for run, error in ("SELECT json(:value)", "malformed JSON"), ("SELECT msg_reject(:id, 'no')", "no"):
            id = self.call("{")
            self.assertEqual(self.serve(RECORD, run=run), 0)
            self.assertEqual((self.answer(id), self.done()), ([(error, error)], []))

    def test_a_job_that_run_settles_skips_the_sql(self):
        self.app.enqueue("t", 1), self.app.enqueue("t", 2)
        self.assertEqual(self.work(run="SELECT iif(:value = 1, msg_reject(:id, 'no'), msg_snooze(:id, '1h'))"), 0)
        self.assertEqual(([job[:3] for job in self.jobs()], self.done()), ([(1, "dead", 1), (2, "delayed", 0)], []))

    def test_any_reason_rejects_a_job_or_a_call_but_only_in_such_a_worker(self):
        huge = "replace(hex(zeroblob(9000000)), '00', 'ü')"
        for reason, expected in [
            ("NULL", "^unknown error$"),
            ("''", "^unknown error$"),
            ("'a' || char(0) || 'b'", r"^a\\0b$"),
            ("CAST(x'61ff62' AS TEXT)", r"^a\?b$"),
            (huge, r"(?s)^üü.*\[truncated from 18000000 bytes\]$"),
        ]:
            with self.subTest(reason):
                job, call = self.app.enqueue("t", 1), self.call(2)
                self.assertEqual(self.serve(run=f"SELECT msg_reject(:id, {reason})"), 0)
                self.me.rows("SELECT msg_flush()")
                stored = self.app.one("SELECT reason FROM msg_jobs WHERE id = ? AND state = 'dead'", job)
                self.assertRegex(stored, expected)
                self.assertEqual(self.answer(call), [(stored, stored)])
        self.assertFails("reason is empty", self.me.one, "SELECT msg_reject(?, '')", job)

    def test_an_open_transaction_is_rolled_back_and_fails_the_attempt(self):
        self.during = lambda value: value == 1 and self.me.con.executescript("BEGIN; INSERT INTO done VALUES (0, 0)")
        self.app.enqueue("t", 1), self.app.enqueue("t", 2)
        self.assertEqual(self.work(), 1)
        self.assertEqual(self.jobs(), [(1, "delayed", 1, "a function in run has left a transaction open")])
        self.assertEqual(self.done(), [(2, 2)])

    def test_an_unfinished_statement_stops_the_worker(self):
        cursor = self.me.con.cursor()
        self.during = lambda _: cursor.execute("SELECT * FROM sqlite_schema")
        self.app.enqueue("t", 1)
        self.assertFails("left a statement unfinished", self.work)
        cursor.close()
        self.assertEqual(self.jobs(), [(1, "ready", 0, None)])

    def test_a_worker_inside_run_is_refused(self):
        errors = []
        self.during = lambda _: errors.append(self.assertFails("MISUSE", self.work))
        self.app.enqueue("t", 1)
        self.assertEqual(self.work(), 1)
        self.assertIn("inside another worker", errors[0])

    def test_nothing_commits_after_a_lost_claim(self):
        def take(_):
            self.app.rows("DELETE FROM msg_locks")
            self.app.rows("SELECT msg_ack(?)", self.app.claim("t")["id"])

        def cancel(_):
            self.app.rows("SELECT msg_cancel(?)", self.app.one("SELECT id FROM msg_jobs"))

        for loss in take, cancel:
            self.during = loss
            self.app.enqueue("t", 1)
            self.assertEqual(self.work(RECORD + "; SELECT msg_enqueue('t', 'next')"), 0)
            self.assertEqual((self.done(), self.jobs()), ([], []))
        self.assertEqual(self.handled, [1, 1])

    def test_a_call_that_expires_during_run_does_not_stop_the_worker(self):
        self.during = lambda value: value == 1 and clock.advance(61000)
        self.call(1), self.app.enqueue("t", 2)
        self.assertEqual((self.serve(RECORD, lease_ms="1h"), self.done(), self.jobs()), (2, [(1, 1), (2, 2)], []))


class Timeouts(Case):
    """The lease is longer than any test, so only the test clock makes a timeout or a renewal due."""

    ERROR = "The handler exceeded its timeout of 600000 ms."

    def work(self, *arguments, **options):
        return super().work(*arguments, timeout_ms="10m", lease_ms="1h", **options)

    def test_a_late_run_fails_its_attempt_and_each_job_has_its_own_time(self):
        self.during = lambda value: clock.skip(600_000 if value in (1, "{") else 400_000)
        for value in 1, 2, 3, "{":
            self.app.enqueue("t", value)
        self.assertEqual(self.work(run="SELECT json(handle(:value))"), 2)
        self.assertEqual(self.jobs(), [(1, "delayed", 1, self.ERROR), ("{", "delayed", 1, self.ERROR)])
        self.assertEqual(self.done(), [(2, "2"), (3, "3")])

    def hang_until(self, condition):
        clock.skip(3_000_000)
        until(condition)

    def test_a_job_is_retried_while_run_hangs(self):
        retried, seen = [("delayed", 1, self.ERROR)], []

        def hang(_):
            self.hang_until(lambda: self.app.rows("SELECT state, attempts, reason FROM msg_jobs") == retried)
            seen.append("retried")

        self.during = hang
        self.app.enqueue("t", 1)
        self.assertEqual((self.work(), seen, self.done(), self.jobs()), (0, ["retried"], [], [(1, *retried[0])]))

    def test_a_late_run_leaves_the_next_attempt_alone(self):
        def hang(_):
            self.hang_until(lambda: self.app.one("SELECT state FROM msg_jobs") == "ready")
            self.app.claim("t")
            self.me.rows("SELECT msg_reject(?, 'late')", id)

        self.during = hang
        self.app.rows("UPDATE msg_policies SET backoff_ms = 1")
        id = self.app.enqueue("t", 1)
        self.assertEqual((self.work(), self.done(), self.jobs()), (0, [], [(1, "claimed", 2, self.ERROR)]))

    def test_a_caller_gets_the_error_and_a_broadcast_gets_no_answer(self):
        self.during = lambda _: clock.skip(600_000)
        id = self.call(1)
        self.assertEqual((self.serve(RECORD), self.answer(id)), (0, [(self.ERROR, self.ERROR)]))
        self.me.rows("SELECT msg_listen('t')")
        self.app.send("t", 2)
        self.assertEqual((self.serve(RECORD, max=1, idle_ms="1h"), self.handled, self.done()), (0, [1, 2], []))

    def test_the_timer_stops_when_run_returns(self):
        self.me.con.create_function("slow", 0, lambda: clock.skip(600_000))
        self.me.con.create_function("token", 0, lambda: token[0])
        token = []
        self.during = lambda _: token.append(self.app.one("SELECT token FROM msg_jobs"))
        self.app.enqueue("t", 1)
        self.assertEqual(self.work("SELECT slow(); INSERT INTO done VALUES (1, msg_claim_state(:id, token()))"), 1)
        self.assertEqual(self.done(), [(1, "held")])


class Locks(Case):
    def test_the_application_writes_and_the_lease_is_renewed_during_run(self):
        def outlast_lease(_):
            self.app.rows("INSERT INTO done VALUES ('app', NULL)")
            first = self.app.one("SELECT until FROM msg_jobs")
            until(lambda: self.app.one("SELECT until FROM msg_jobs") > first + 600)

        self.during = outlast_lease
        self.app.enqueue("t", 1)
        self.assertEqual(self.work(lease_ms=600), 1)
        self.assertEqual((self.done(), self.jobs()), ([("app", None), (1, 1)], []))

    def test_a_locked_file_never_repeats_run(self):
        plain = self.plain()
        self.during = lambda _: plain.execute("BEGIN IMMEDIATE")
        sqls = None, RECORD, "SELECT msg_enqueue('next', 1); SELECT :result"
        for number, (work, sql) in enumerate((work, sql) for work in (self.work, self.serve) for sql in sqls):
            with self.subTest(work=work.__name__, sql=sql):
                id = self.call(number) if work == self.serve else self.app.enqueue("t", number)
                working = Background(lambda work=work, sql=sql: work(sql, max=1))
                until(lambda: plain.in_transaction)
                time.sleep(0.3)  # The worker's wait for the lock times out several times.
                plain.execute("COMMIT")
                self.assertEqual((working.result(), self.jobs()), (1, []))
                self.assertEqual(self.handled, list(range(number + 1)))
                if work == self.serve:
                    self.assertEqual(self.answer(id), [(number, None)])
        self.assertEqual(self.done(), [(1, 1), (4, 4)])


class Stopping(Case):
    def test_a_wake_ends_an_idle_worker(self):
        for work in self.work, self.serve:
            self.app.enqueue("t", 1)
            working = Background(lambda work=work: work(RECORD, idle_ms=None))
            until(lambda: self.app.rows("DELETE FROM done RETURNING 1"))
            self.wake()
            self.assertEqual(working.result(), 1)

    def test_a_wake_lets_the_job_finish_and_takes_no_other(self):
        self.during = lambda _: self.wake()
        for value in 1, 2, 3:
            self.app.enqueue("t", value)
        self.assertEqual((self.work(idle_ms=None), self.serve(RECORD, idle_ms=None)), (1, 1))
        self.assertEqual((self.done(), self.jobs()), ([(1, 1), (2, 2)], [(3, "ready", 0, None)]))

    def test_an_early_wake_ends_one_worker_before_its_first_job(self):
        self.app.enqueue("t", 1)
        self.wake()
        self.assertEqual((self.work(idle_ms=None), self.work()), (0, 1))

    def test_a_wait_inside_run_neither_ends_early_nor_takes_the_wake(self):
        self.during = lambda _: (self.wake(), threading.Timer(0.3, self.app.send, ("news", "late")).start())
        self.me.rows("SELECT msg_listen('news')")
        self.app.enqueue("t", 1), self.app.enqueue("t", 2)
        run = "SELECT CASE WHEN handle(:value) THEN msg_await('news', '20s') ->> 'value' END"
        self.assertEqual(self.work(run=run, idle_ms=None), 1)
        self.assertEqual(self.done(), [(1, "late")])

    def test_without_run_a_wake_leaves_a_busy_worker_alone(self):
        self.during = lambda _: self.wake()
        self.app.enqueue("t", 1), self.app.enqueue("t", 2)
        self.assertEqual(self.work(RUN, run=None), 2)


if __name__ == "__main__":
    support.main()
