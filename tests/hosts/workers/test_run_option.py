"""The option run of msg_work and msg_serve, which is executed before the job's transaction."""

import json
import sqlite3
import threading
import time
from functools import partial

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

    def test_a_job_has_its_token_and_a_broadcast_has_none(self):
        self.me.rows("SELECT msg_listen('t')")
        self.app.enqueue("t", 1)
        self.assertEqual(self.work(run="SELECT token = :token FROM msg_jobs"), 1)
        self.app.send("t", 2)
        self.assertEqual(self.serve(RECORD, run="SELECT :token", max=1, idle_ms=20000), 1)
        self.assertEqual(self.done(), [(1, 1), (2, None)])

    def test_run_reads_tables_and_the_map(self):
        self.app.rows("INSERT INTO done VALUES ('tea', 120)")
        self.app.enqueue("t", "tea", map={"count": 2})
        self.assertEqual(self.work(run="SELECT result * (:map ->> 'count') FROM done WHERE value = :value"), 1)
        self.assertEqual(self.done(), [("tea", 120), ("tea", 240)])

    def test_bad_options_cost_no_attempt(self):
        self.app.enqueue("t", 1)
        for text, arguments in [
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
            ("'on_error' takes the text of one SELECT", {"on_error": 7}),
            ("option on_error is 'DELETE FROM done': give it one SELECT", {"on_error": "DELETE FROM done"}),
            ("option on_error does not compile", {"on_error": "SELECT missing(:error)"}),
            ("or :error", {"on_error": "SELECT :reason"}),
            ("option on_error has the unknown parameter ':result'", {"on_error": "SELECT :result"}),
            ("only the option on_error can use it", {"run": "SELECT :error"}),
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

    def test_a_long_error_keeps_both_ends(self):
        self.app.rows(f"CREATE TRIGGER t BEFORE INSERT ON done BEGIN SELECT RAISE(ABORT, 'a{'ü' * 700}z'); END")
        self.app.enqueue("t", 1)
        self.assertEqual(self.work(), 0)
        self.assertRegex(self.jobs()[0][3], r"^aü+\s\[cut\]\sü+z\s*\[truncated from 1402 bytes\]$")

    def test_the_first_job_after_the_repair_of_a_table_succeeds(self):
        migrations = {1: "ALTER TABLE done ADD COLUMN note", 2: "ALTER TABLE done DROP COLUMN note"}
        self.during = lambda value: self.app.rows(migrations[value])
        self.app.enqueue("t", 1), self.app.enqueue("t", 2)
        self.assertEqual((self.work(), self.done()), (1, [(2, 2)]))

    def test_a_repaired_table_may_be_in_an_attached_file(self):
        for db in self.app, self.me:
            db.rows("ATTACH ? AS other", f"{self.directory}/other.db")
        self.app.rows("DROP TABLE done")
        self.app.rows("CREATE TABLE other.done(value, result)")
        self.test_the_first_job_after_the_repair_of_a_table_succeeds()

    def test_a_repair_is_noticed_if_the_host_forbids_the_pragma(self):
        forbidden = sqlite3.SQLITE_PRAGMA, "table_info"
        self.me.con.set_authorizer(lambda *what: sqlite3.SQLITE_DENY if what[:2] == forbidden else sqlite3.SQLITE_OK)
        self.test_the_first_job_after_the_repair_of_a_table_succeeds()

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


class OnError(Case):
    def setUp(self):
        super().setUp()
        self.errors = []
        self.me.con.create_function("note", -1, lambda *row: self.errors.append((*row, self.me.con.in_transaction)))

    def work(self, *arguments, on_error="SELECT note(:value, :error)", **options):
        return super().work(*arguments, on_error=on_error, **options)

    def test_each_failure_is_reported_once_and_outside_a_transaction(self):
        select = """SELECT CASE :value WHEN 1 THEN json('{') WHEN 2 THEN msg_reject(:id, 'no')
            WHEN 3 THEN msg_retry(:id, 'again') WHEN 4 THEN msg_snooze(:id, '1h') END"""
        record = "INSERT OR ROLLBACK INTO done VALUES (:value, iif(:value = 5, 'bad', 'good'))"
        errors = {1: "malformed JSON", 2: "no", 3: "again", 5: "CHECK constraint failed: result IS NOT 'bad'"}
        for arguments in {"sql": record, "run": select}, {"sql": f"{select}; {record}", "run": None, "batch": 9}:
            with self.subTest(arguments):
                self.errors.clear()
                for value in range(1, 7):
                    self.app.enqueue("t", value)
                self.assertEqual(self.work(**arguments), 1)
                self.assertEqual(self.errors, [(*error, False) for error in errors.items()])

    def test_a_migration_that_breaks_the_sql_is_reported(self):
        self.during = lambda _: self.app.rows("ALTER TABLE done ADD COLUMN note")
        self.app.enqueue("t", 1, map={"user": 7})
        self.assertEqual(self.work(on_error="SELECT note(:map ->> 'user', :attempts, :error)"), 0)
        self.assertEqual(self.errors, [(7, 1, "table done has 3 columns but 2 values were supplied", False)])

    def test_a_cancelled_job_is_reported(self):
        id = self.app.enqueue("t", 1)
        self.during = lambda _: self.app.rows("SELECT msg_cancel(?)", id)
        self.assertEqual(self.work(), 0)
        self.assertEqual(self.errors, [(1, "the job was removed or its claim ended before the commit", False)])

    def test_calls_and_broadcasts_are_reported(self):
        self.me.rows("SELECT msg_listen('t')")
        self.call("["), self.app.send("t", "{")
        self.assertEqual(self.serve(run="SELECT json(:value)", max=2, idle_ms=20000), 0)
        self.assertEqual(sorted(self.errors), [(value, "malformed JSON", False) for value in "[{"])

    def test_its_sends_commit_and_its_mistakes_change_nothing(self):
        self.me.con.create_function("leave_open", 0, lambda: self.me.con.execute("BEGIN") and None)
        for on_error in "SELECT msg_enqueue('failed', :error)", "SELECT abs(-1 << 63)", "SELECT leave_open()":
            self.app.enqueue("t", "{"), self.app.enqueue("t", "1")
            self.assertEqual(self.work(run="SELECT json(:value)", on_error=on_error), 1)
        self.assertEqual(self.jobs(), [("{", "delayed", 1, "malformed JSON")] * 3)
        self.assertEqual(self.app.column("SELECT value FROM msg_jobs WHERE topic = 'failed'"), ["malformed JSON"])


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
        self.app.enqueue("t", 1)
        self.assertEqual(self.work("SELECT slow(); INSERT INTO done VALUES (1, msg_claim_state(:id, :token))"), 1)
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

    def share_cache(self):
        """Gives the worker a shared cache, and returns another connection to that."""
        uri = f"file:{self.path}?cache=shared"
        self.me = self.db(path=uri, uri=True, load=False)
        self.me.con.enable_load_extension(True)
        self.me.con.load_extension(support.MSG_SO)
        self.me.path = self.path
        self.me.open("sharing", {"busy_timeout_ms": 20})
        self.me.con.create_function("handle", 1, self.handle)
        return self.db(path=uri, uri=True, load=False).con

    def work_beside(self, other, locking_sql, work):
        """Lets `other` take a lock during run, and keep it until the worker has failed to get it several times."""
        locked = threading.Event()
        self.during = lambda _: (other.executescript(locking_sql), locked.set())
        working = Background(work)
        until(locked.is_set)
        time.sleep(0.3)
        other.execute("COMMIT")
        return working.result()

    def read_all(self, pattern):
        tables = "SELECT name FROM sqlite_schema WHERE rootpage AND type = 'table' AND name GLOB ?"
        return "BEGIN;" + "".join(f"SELECT * FROM {table};" for table in self.app.column(tables, pattern))

    def test_a_locked_table_neither_repeats_run_nor_uses_an_attempt(self):
        self.app.rows("CREATE VIRTUAL TABLE texts USING fts5(text)")
        reader = self.share_cache()
        cases = [
            ("done", self.work, RECORD),
            ("texts_data", self.work, "INSERT INTO texts VALUES (:value)"),
            ("msg*", self.work, None),
            ("msg*", self.work, RECORD),
            ("msg*", self.work, RECORD + "; SELECT msg_enqueue('next', 1)"),
            ("msg*", self.work, "INSERT INTO msg_jobs(topic) VALUES ('next')"),
            ("msg*", self.serve, None),
        ]
        for number, (tables, work, sql) in enumerate(cases):
            id = self.call(number) if work == self.serve else self.app.enqueue("t", number, max_attempts=1)
            done = self.work_beside(reader, self.read_all(tables), partial(work, sql, max=1, idle_ms="1m"))
            self.assertEqual((done, self.jobs(), self.handled), (1, [], list(range(number + 1))), sql)
        self.assertEqual((self.done(), self.answer(id)), ([(0, 0), (3, 3), (4, 4)], [(6, None)]))
        self.assertEqual(self.app.one("SELECT count(*) FROM msg_jobs WHERE topic = 'next'"), 2)

    def test_a_lock_changes_no_ending_of_run(self):
        other = self.share_cache()
        migration = "BEGIN; DROP TABLE IF EXISTS new; CREATE TABLE new(value)"
        for locking_sql in migration, "BEGIN IMMEDIATE", self.read_all("msg*"):
            for ending, expected in [
                ("json('{')", ("delayed", 1, "malformed JSON")),
                ("msg_reject(:id, 'no')", ("dead", 1, "no")),
                ("msg_snooze(:id, '1h', :token)", ("delayed", 0, None)),
            ]:
                self.app.enqueue("t", 1)
                work = partial(self.work, run=f"SELECT iif(handle(1), {ending}, 0)", max=1, idle_ms="1m")
                self.assertEqual((self.work_beside(other, locking_sql, work), self.jobs()), (0, [(1, *expected)]))
                self.app.rows("DELETE FROM msg_jobs")
        self.assertEqual((len(self.handled), self.done()), (9, []))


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
