"""The Python package, as installed from the wheel."""

import asyncio
import signal
import sqlite3
import threading
import time
from contextlib import closing
from datetime import datetime, timedelta, timezone
from unittest import mock

import sqlite_msg as msg
from installed import (
    LEASE_MS,
    MONGODB,
    PATIENCE_S,
    Case,
    column,
    needs,
    next_renewal,
    outlast_lease,
    stores_differ,
    until,
)

PATIENCE_MS = PATIENCE_S * 1000


class Local(Case):
    def setUp(self):
        super().setUp()
        self.topic = self._testMethodName
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.db = self.connect()

    def enqueue(self, *values, **options):
        with self.db:
            msg.enqueue_many(self.db, self.topic, values, **options)

    def record(self, job):
        self.db.execute("INSERT INTO done VALUES (?)", (job.value,))

    def worker(self, handler, **options):
        return msg.Worker(self.db, self.topic, handler, **{"idle_ms": 0, **options})

    def assert_state(self, done, left):
        other = self.connect()
        self.assertEqual(column(other, "SELECT value FROM done"), done)
        self.assertEqual(column(other, "SELECT state FROM msg_jobs WHERE topic = ?", self.topic), left)

    def test_schedules_and_replacements(self):
        self.enqueue(1, 2, key="k", on_duplicate="replace")
        with self.db:
            msg.schedule(self.db, "s", "@every 1h", self.topic, {"a": 1}, priority=1)
            self.db.execute("UPDATE msg_schedules SET next_at = next_at - 3600000")
        self.worker(self.record).run()
        self.assert_state(['{"a":1}', 2], [])
        with self.db:
            self.assertEqual([msg.unschedule(self.db, "s") for _ in range(2)], [True, False])

    def test_locks(self):
        other = self.connect()
        self.assertEqual(msg.lock(self.db, self.topic, PATIENCE_MS), 1)
        self.assertIsNone(msg.lock(other, self.topic, PATIENCE_MS, wait_ms=10))
        self.assertEqual([msg.unlock(db, self.topic) for db in (other, self.db)], [False, True])

    def test_values_keep_their_type(self):
        values = [None, 2**62 + 1, 0.1, "it's ü", b"\0\xff", "[1]"]
        self.db.row_factory = lambda _, row: {"row": row}
        self.enqueue(*values, {"a": [1, None]})
        jobs = []
        self.assertEqual(self.worker(jobs.append).run(), 7)
        self.assertEqual([job.value for job in jobs[:-1]], values)
        self.assertEqual(jobs[-1].json(), {"a": [1, None]})

    def test_cancel_commits_as_a_delete_does(self):
        autocommit = self.connect(isolation_level=None)
        first, second = (msg.enqueue(autocommit, self.topic, value) for value in (1, 2))
        self.assertTrue(msg.cancel(autocommit, first))
        self.assertFalse(autocommit.in_transaction)
        self.assertTrue(msg.cancel(self.db, second))
        self.assertTrue(self.db.in_transaction)
        self.db.rollback()
        self.assert_state([], ["ready"])
        for unknown in first, "1" * 24, "order-17", None:
            self.assertIs(msg.cancel(autocommit, unknown), False)

    def test_sends_follow_the_transaction(self):
        for send in (msg.enqueue, msg.send):
            send(self.db, self.topic, "undone")
            self.db.rollback()
        kept = msg.enqueue(self.connect(isolation_level=None), self.topic, "kept")
        sql = "SELECT id FROM msg_messages WHERE topic = ?"
        self.assertEqual(column(self.db, sql, self.topic), [kept])

    def test_a_reply_waits_for_another_writer(self):
        other = self.connect(check_same_thread=False)
        with other:
            question = msg.enqueue(other, self.topic, 1)
        other.execute("BEGIN IMMEDIATE")
        timer = threading.Timer(0.2, other.commit)
        timer.start()
        self.addCleanup(timer.join)
        with self.db:
            answer = msg.reply(self.db, question, 2)
        self.assertEqual(column(self.db, "SELECT value FROM msg_messages WHERE id = ?", answer), [2])

    def test_options(self):
        self.enqueue(1, delay_ms=timedelta(hours=1))
        self.enqueue(2, deliver_at=datetime.now(timezone.utc) + timedelta(hours=1))
        with self.assertRaisesRegex(sqlite3.Error, "did you mean 'delay_ms'"):
            self.enqueue(3, dealy_ms=5)
        with self.assertRaisesRegex(ValueError, "NaN"):
            self.enqueue(float("nan"))
        with self.assertRaisesRegex(TypeError, "list of values"):
            msg.enqueue_many(self.db, self.topic, "abc")
        self.assert_state([], ["delayed", "delayed"])

    def test_a_computed_delay_may_be_long_but_a_timestamp_is_refused(self) -> None:
        long = timedelta(days=9000)
        for delay in long, datetime.now(timezone.utc) + long:
            self.enqueue(1, delay_ms=delay)
        days = "SELECT round((deliver_at - timestamp) / 864e5) FROM msg_jobs WHERE topic = ?"
        self.assertEqual(column(self.db, days, self.topic), [9000, 9000])
        with self.assertRaisesRegex(sqlite3.Error, "looks like a timestamp"):
            self.enqueue(2, delay_ms=time.time() * 1000)

    def test_every_duration_may_be_a_timedelta(self):
        short = timedelta(milliseconds=5)
        msg.load(self.db, self.target, lease_ms=timedelta(minutes=1))
        self.assertEqual(column(self.db, "SELECT msg_config('lease_ms')"), [60000])
        self.assertEqual(msg.lock(self.db, self.topic, short, short), 1)
        with self.assertRaisesRegex(TimeoutError, "within 5 ms"):
            msg.call(self.db, self.topic, 1, short)

    def test_the_package_reads_durations_as_the_extension_does(self):
        for text, ms in (("250", 250), ("1.5s", 1500), (" 1h 30min ", 5_400_000)):
            self.assertEqual(msg.Worker(self.db, self.topic, print, idle_ms=text).idle_ms, ms)
        for text in ("", "soon", "1m30", "-1", "0.5ms", "\ud800"):
            with self.subTest(ascii(text)), self.assertRaisesRegex(ValueError, "idle_ms must be"):
                msg.Worker(self.db, self.topic, print, idle_ms=text)

    def test_loading_stays_as_the_application_set_it(self):
        self.db.enable_load_extension(False)
        msg.load(self.db)
        with self.assertRaisesRegex(sqlite3.OperationalError, "not authorized"):
            self.db.load_extension(msg.loadable_path())
        self.db.enable_load_extension(True)
        msg.load(self.db)
        self.db.load_extension(msg.loadable_path())

    def test_another_thread_can_release_its_lock_during_loading(self):
        path = self.folder / "journal.db"
        holder = sqlite3.connect(path, check_same_thread=False)
        with closing(holder), closing(sqlite3.connect(path, timeout=PATIENCE_S)) as db:
            holder.executescript("CREATE TABLE mine(a); BEGIN EXCLUSIVE")
            release = threading.Timer(0.5, holder.rollback)
            started = time.monotonic()
            release.start()
            msg.load(db)
            release.join()
            self.assertLess(time.monotonic() - started, PATIENCE_S / 2)
            self.assertEqual(column(db, "PRAGMA busy_timeout"), [PATIENCE_MS])

    def test_text_that_is_not_utf8_reaches_the_handler(self):
        with self.db:
            self.db.execute("INSERT INTO msg_jobs(topic, value) VALUES (?, CAST(x'4dfc' AS TEXT))", [self.topic])
        jobs = []
        self.assertEqual(self.worker(jobs.append).run(), 1)
        self.assertEqual(jobs[0].value.encode(errors="surrogateescape"), b"M\xfc")
        self.assertIs(self.db.text_factory, str)

    def test_a_job_that_its_handler_released_is_not_acknowledged(self):
        def handler(job):
            self.record(job)
            column(self.db, "SELECT msg_release(?, ?)", job.id, job.token)
            worker.stop()

        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES (?, '1h')", [self.topic])
        self.enqueue(1)
        worker = self.worker(handler, lease_ms=PATIENCE_MS)
        with self.assertLogs("sqlite_msg"):
            self.assertEqual(worker.run(), 0)
        self.assert_state([], ["delayed"])

    def test_a_failure_undoes_the_writes_and_delays_the_job(self):
        def handler(job):
            self.record(job)
            if job.value == "bad":
                raise ValueError("out of milk")

        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES (?, '1h')", [self.topic])
        for level in ("", None):
            self.db.isolation_level = level
            self.enqueue("bad", "good")
            with self.assertLogs("sqlite_msg") as logs:
                self.assertEqual(self.worker(handler).run(), 1)
            self.assertIn("out of milk", logs.output[0])
            self.assertEqual(self.db.isolation_level, level)
        self.assert_state(["good", "good"], ["delayed", "delayed"])
        reasons = column(self.db, "SELECT DISTINCT reason FROM msg_jobs WHERE topic = ?", self.topic)
        self.assertEqual(reasons, ["ValueError: out of milk"])

    def test_a_snooze_costs_no_attempt(self):
        def handler(job):
            self.record(job)
            raise msg.Snooze(timedelta(hours=1))

        with self.db:
            msg.enqueue(self.db, self.topic, 1, max_attempts=1)
        self.assertEqual(self.worker(handler).run(), 0)
        self.assert_state([], ["delayed"])

    def test_a_snooze_of_0_ms_lets_the_other_jobs_run(self):
        seen = []

        def handler(job):
            seen.append(job.value)
            if len(seen) == 1:
                raise msg.Snooze(0)

        self.enqueue(1, 2, deliver_at=1)
        self.assertEqual(self.worker(handler).run(), 2)
        self.assertEqual(seen, [1, 2, 1])

    def test_an_error_of_one_job_does_not_stop_the_worker(self):
        class UnprintableError(Exception):
            def __str__(self):
                raise ValueError

        errors = [asyncio.CancelledError(), UnprintableError(), MemoryError(), msg.Snooze(delay_ms=10**30)]

        def handler(job):
            if job.value < len(errors):
                raise errors[job.value]

        self.enqueue(*range(5), max_attempts=1)
        with self.assertLogs("sqlite_msg"):
            self.assertEqual(self.worker(handler, lease_ms=PATIENCE_MS).run(), 1)
        sql = "SELECT DISTINCT reason FROM msg_jobs WHERE topic = ? AND state = 'dead' ORDER BY 1"
        reasons = ["CancelledError: ", "MemoryError: ", "UnprintableError"]
        self.assertEqual(column(self.db, sql, self.topic), reasons)

    def test_handlers_in_sql_and_later_answers(self):
        with self.db:
            ids = [msg.enqueue(self.db, self.topic, value) for value in (1, 2)]
        self.assertEqual(msg.work(self.db, self.topic, "INSERT INTO done VALUES (:value)", max=1), 1)
        self.assertEqual(msg.serve(self.db, self.topic, "SELECT :value * 2"), 1)
        self.assertEqual([column(self.db, "SELECT value FROM msg_answers(?, 0)", sent) for sent in ids], [[], [4]])
        self.assert_state([1], [])

    @needs("clock")
    def test_the_lease_is_renewed_in_the_connections_queue(self):
        def handler(job):
            until(next_renewal(self.db, self.topic))

        msg.load(self.db, self.target, queue="other", sender_id="shop")
        self.enqueue(1)
        self.assertEqual(self.worker(handler, lease_ms=LEASE_MS).run(), 1)

    @stores_differ
    @needs("clock")
    def test_a_handler_may_hold_the_write_lock_beyond_the_lease(self):
        def handler(job):
            self.record(job)
            outlast_lease(self.db, self.topic, renewed=self.target != "local")

        self.enqueue(1)
        self.assertEqual(self.worker(handler, lease_ms=LEASE_MS).run(), 1)
        self.assert_state([1], [])

    @needs("clock")
    def test_an_expired_job_is_not_confused_with_the_next_one(self):
        def handler(job):
            self.enqueue("urgent", priority=1)
            with self.db:
                self.db.execute("DELETE FROM msg_locks WHERE id = ?", (job.id,))
            self.record(job)
            outlast_lease()
            worker.stop()

        self.enqueue("slow")
        worker = self.worker(handler, lease_ms=LEASE_MS)
        self.assertEqual(worker.run(), 1)
        self.assert_state(["slow"], ["ready"])

    def test_a_job_that_another_worker_took_is_rolled_back(self):
        rival = self.connect(isolation_level=None)

        def handler(job):
            rival.execute("DELETE FROM msg_locks WHERE id = ?", (job.id,))
            column(rival, "SELECT id FROM msg_claim(?, 1, ?)", self.topic, PATIENCE_MS)
            self.record(job)

        self.enqueue(1)
        with self.assertLogs("sqlite_msg") as logs:
            self.assertEqual(self.worker(handler).run(), 0)
        self.assertIn("IntegrityError", logs.output[0])
        self.assert_state([], ["claimed"])

    def test_a_signal_lets_the_current_job_finish(self):
        numbers = [signal.SIGINT.value, signal.SIGTERM.value]
        before = [signal.getsignal(number) for number in numbers]
        self.enqueue(*numbers, "left")
        for _ in numbers:
            worker = self.worker(lambda job: (signal.raise_signal(job.value), self.record(job)))
            self.assertEqual(worker.run(), 1)
        self.assertEqual([signal.getsignal(number) for number in numbers], before)
        self.assert_state(numbers, ["ready"])

    def test_a_call_and_its_responder_share_one_event_loop(self):
        tasks = msg.Tasks(self.folder / "shop.db", self.target)

        @tasks.responder(self.topic)
        async def double(request):
            await asyncio.sleep(0)
            return request.value * 2

        async def main():
            async with tasks.worker():
                return await asyncio.gather(*(msg.call_async(self.db, self.topic, n, PATIENCE_MS) for n in (1, 2)))

        with self.assertNoLogs("sqlite_msg", "WARNING"):
            self.assertEqual([answer.value for answer in asyncio.run(main())], [2, 4])

    def test_a_call_times_out_or_is_cancelled(self):
        with self.assertRaisesRegex(TimeoutError, "no answer"):
            msg.call(self.db, self.topic, 1, 10)
        start = time.monotonic()
        with self.assertRaises(asyncio.TimeoutError):
            asyncio.run(asyncio.wait_for(msg.call_async(self.db, self.topic, 1, PATIENCE_MS), 0.1))
        self.assertLess(time.monotonic() - start, PATIENCE_S)

    def test_a_database_in_memory(self):
        with closing(sqlite3.connect(":memory:")) as self.db:
            msg.load(self.db, self.target)
            self.enqueue(1)
            self.assertEqual(self.worker(str).run(), 1)
            self.enqueue(2)
            self.assertEqual(self.worker(str, batch=2).run(), 1)

    def open_uri(self, name, parameters):
        self.db = sqlite3.connect(f"file:{self.folder / name}?{parameters}", uri=True)
        self.addCleanup(self.db.close)
        self.db.execute("CREATE TABLE done(value)")
        msg.load(self.db, self.target)

    @stores_differ
    def test_a_file_without_shared_locks_gets_no_second_connection(self):
        for reason, parameters, mode in (("nolock", "nolock=1", "normal"), ("exclusive", "", "exclusive")):
            self.open_uri(reason, parameters)
            column(self.db, f"PRAGMA locking_mode = {mode}")
            with mock.patch("sqlite3.connect", wraps=sqlite3.connect) as connect:
                self.enqueue(1)
                self.assertEqual(self.worker(self.record).run(), 1)
                self.enqueue(2)
                self.assertEqual(self.worker(self.record, batch=2).run(), 1)
                local = self.target == "local"
                failure = (sqlite3.NotSupportedError, reason) if local else (TimeoutError, "no answer")
                with self.assertRaisesRegex(*failure):
                    msg.call(self.db, "nobody", 1, PATIENCE_MS if local else 1)
            self.assertLessEqual({call.args[0] for call in connect.mock_calls}, set() if local else {":memory:"})
            self.assertEqual(column(self.db, "SELECT value FROM done"), [1, 2])

    def test_the_second_connection_uses_the_same_vfs(self):
        self.open_uri("dotfile", "vfs=unix-dotfile")
        self.enqueue(1)
        with closing(sqlite3.connect(self.folder / "dotfile")) as ordinary:
            ordinary.execute("BEGIN EXCLUSIVE")  # This blocks only connections with the default VFS.
            self.assertEqual(self.worker(self.record, batch=2).run(), 1)

    def test_misuse_is_refused_before_a_claim(self):
        msg.enqueue(self.db, self.topic, 1)
        with self.assertRaisesRegex(sqlite3.ProgrammingError, "Commit first"):
            self.worker(self.record).run()
        self.db.commit()
        with self.assertRaisesRegex(TypeError, "async"):
            self.worker(asyncio.sleep).run()
        with self.assertRaisesRegex(TypeError, "generator"):
            self.worker(lambda job: (yield))
        with self.assertRaisesRegex(ValueError, "idle_ms"):
            self.worker(self.record, idle_ms=-1)
        self.assertEqual(msg.Worker(self.db, "empty", self.record, idle_ms=0).run(), 0)
        self.assert_state([], ["ready"])

    @stores_differ
    @needs("mongodb")
    def test_a_worker_needs_no_second_connection_to_a_server_that_msg_open_has_opened(self):
        db = sqlite3.connect(self.folder / "other.db")
        self.addCleanup(db.close)
        msg.load(db, "local" if self.target == "local" else None)  # The package knows another target, or none.
        column(db, "SELECT msg_open(?, json_object('queue', ?))", MONGODB, type(self).__name__.lower())
        with db:
            msg.enqueue(db, self.topic, 1)
        with self.assertRaisesRegex(sqlite3.ProgrammingError, "instead of msg_open"):
            msg.call(db, "nobody", 1, PATIENCE_MS)
        self.assertEqual(msg.Worker(db, self.topic, lambda job: None, idle_ms=0).run(), 1)

    def test_a_second_connection_names_the_local_store_that_msg_open_has_opened(self):
        column(self.db, "SELECT msg_open('local')")
        self.assertRaisesRegex(TimeoutError, "no answer", msg.call, self.db, "nobody", 1, 1)


class MongoDB(Local):
    target = MONGODB
