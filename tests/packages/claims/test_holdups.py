"""A hung handler or a lost job holds up no healthy jobs of a Python worker."""

import gc
import sqlite3
import threading
import time
import warnings
from contextlib import closing
from functools import partial
from unittest import mock

import sqlite_msg as msg
from installed import LEASE_MS, MONGODB, PATIENCE_S, clock, column, needs, until
from sqlite_msg._client.background import call_in_thread
from sqlite_msg._work import claimer, scopes
from test_threads import Threaded
from test_worker import Queue, claim_whole_batches
from test_worker import until as until_async


class LostJobs:
    """A subclass has work(), which runs a worker with `idle_ms=0` and several slots on the jobs of send()."""

    def run_beside_a_long_job(self, meanwhile):
        """A job is lost while a long one runs, which ends after `meanwhile()`. Returns the events."""

        def begin(name):
            """Notes that a handler begins, and returns the condition for its end."""
            self.events.append(name)
            if name != "long":
                return lambda: True
            is_long_running.set()
            return has_ended

        def has_ended():
            if is_over := may_end.is_set():
                self.events.append("long ended")
            return is_over

        self.events, is_long_running, may_end = [], threading.Event(), threading.Event()
        self.begin, self.lost = begin, self.send("lost")
        [claim] = self.other.execute("SELECT id, token FROM msg_claim('*', 1, '1h') WHERE id = ?", [self.lost])
        self.send("long")
        ended = call_in_thread(self.work, "worker")
        try:
            self.assertTrue(is_long_running.wait(PATIENCE_S))
            column(self.other, "SELECT msg_extend(?, 1, ?)", *claim)
            meanwhile()
        finally:
            may_end.set()
            done = ended.result(PATIENCE_S)
        self.assertEqual(done, len(self.events) - 1)
        runs = self.other.execute("SELECT attempt, outcome FROM msg_runs WHERE id = ? ORDER BY 1", [self.lost])
        self.assertEqual(runs.fetchall(), [(1, "lost"), (2, "done")])
        return self.events

    def await_lost(self, state, attempts):
        sql = "SELECT state, attempts FROM msg_jobs WHERE id = ?"
        until(lambda: self.other.execute(sql, [self.lost]).fetchall() == [(state, attempts)])

    def test_a_busy_worker_postpones_a_lost_job_and_does_not_end_before_it_is_due(self):
        def run_a_new_job():
            self.await_lost("delayed", 1)
            self.send("new")
            until(lambda: "new" in self.events)

        self.assertEqual(self.run_beside_a_long_job(run_a_new_job), ["long", "new", "long ended", "lost"])

    def test_a_worker_drains_for_a_lost_job_that_it_has_postponed_for_long(self):
        def send_a_new_job():
            self.await_lost("delayed", 1)
            self.enterContext(mock.patch.object(claimer, "ask_engine", return_value=None))
            until(lambda: column(self.other, "SELECT 1 FROM msg_locks WHERE id = ? AND since < ?", self.lost, ago()))
            self.send("new")
            time.sleep(0.3)  # A worker that went on claiming would start the job now.

        def ago():
            return clock.now_ms() - 500

        self.assertEqual(self.run_beside_a_long_job(send_a_new_job), ["long", "long ended", "lost", "new"])

    def test_a_worker_claims_again_if_the_job_that_it_drains_for_is_taken_from_it(self):
        def take_it():
            self.await_lost("claimed", 2)
            [token] = column(self.other, "SELECT token FROM msg_locks WHERE id = ?", self.lost)
            column(self.other, "SELECT msg_snooze(?, 0, ?)", self.lost, token)
            is_taken.set()
            self.send("new")
            until(lambda: "new" in self.events)

        def delay_ms(*_):
            return 1000 if is_taken.is_set() else None

        is_taken = threading.Event()
        self.enterContext(mock.patch.object(claimer, "ask_engine", delay_ms))
        self.assertEqual(self.run_beside_a_long_job(take_it), ["long", "new", "long ended", "lost"])


class Workers(LostJobs, Queue):
    def send(self, name):
        return msg.enqueue(self.other, self.topic, name, max_attempts=3)  # A lost job then has to run alone.

    def work(self):
        async def handler(job):
            await until_async(self.begin(job.value))

        return self.async_worker(handler, concurrency=4).run()

    def hang(self, job):
        """Blocks until the other jobs are back in the queue."""
        until(lambda: job.cancelled)
        clock.skip(LEASE_MS // 2)
        until(lambda: self.left()[1:] == [(2, "ready", 0), (3, "ready", 0)])

    def check_hang(self, is_async, **options):
        def handler(job):
            calls.append((job.value, job.attempts, job.token == first.setdefault("token", job.token)))
            if job.value == 1:
                self.hang(job)

        async def async_handler(job):
            handler(job)

        calls, first = [], {}
        self.enqueue(1, 2, 3)
        options |= {"timeout_ms": 1000, "lease_ms": LEASE_MS}
        worker = self.async_worker(async_handler, **options) if is_async else self.worker(handler, **options)
        self.assertEqual(worker.run(), 2)
        self.assertEqual(calls, [(1, 1, True), (2, 1, False), (3, 1, False)])
        self.assert_failed({1: "exceeded its timeout"})

    @needs("clock")
    def test_a_blocked_event_loop_gives_back_the_jobs_that_have_not_started(self):
        self.check_hang(is_async=True, concurrency=3)

    @needs("clock")
    def test_a_blocked_batch_gives_back_the_jobs_that_have_not_started(self):
        claim_whole_batches(self)
        self.check_hang(is_async=False, batch=3)

    @needs("clock")
    def test_a_blocked_async_batch_gives_back_the_jobs_that_have_not_started(self):
        claim_whole_batches(self)
        self.check_hang(is_async=True, batch=3)


class WorkersOnMongoDB(Workers):
    target = MONGODB


class Tasks(LostJobs, Threaded):
    options = {"threads": 4}

    def setUp(self):
        super().setUp()
        self.other = self.enterContext(closing(self.tasks.connect()))
        self.other.isolation_level = None
        self.other.execute("UPDATE msg_policies SET keep_ms = '1h'")
        self.named = self.task(self.function(), max_attempts=3)

    def function(self):
        return lambda name: until(self.begin(name))

    def send(self, name):
        return self.named.enqueue(self.other, name).id

    def work(self):
        return self.drain(**self.options)

    def hang(self):
        """Blocks its task until the test has seen the waiting job back in the queue."""
        until(lambda: self.tasks.current_job.cancelled)
        clock.skip(LEASE_MS // 2)
        self.has_hung.set()
        self.assertTrue(self.was_released.wait(PATIENCE_S))

    def check_hang(self, hung, healthy, **options):
        """The second job waits behind the first, and with `concurrency` a third runs in a thread without a timeout."""

        def run_long():
            self.assertTrue(self.was_released.wait(PATIENCE_S))
            self.assertFalse(self.tasks.current_job.cancelled)

        self.has_hung, self.was_released, self.calls = threading.Event(), threading.Event(), []
        jobs = [self.enqueue(self.task(hung, timeout_ms=1000)), self.enqueue(self.task(healthy))]
        jobs += [self.enqueue(self.task(run_long))] if "concurrency" in options else []
        ended = call_in_thread(lambda: self.drain(lease_ms=LEASE_MS, **options), "worker")
        try:
            self.assertTrue(self.has_hung.wait(PATIENCE_S))
            until(lambda: self.summary(jobs)[1] == ("ready", 0))
        finally:
            self.was_released.set()
            done = ended.result(PATIENCE_S)
        self.assertEqual((done, self.calls), (len(jobs) - 1, [1]))
        self.assertEqual(self.summary(jobs), [("delayed", 1)] + [("done", 1)] * done)

    @needs("clock")
    def test_a_hung_task_gives_back_the_job_that_waits_behind_it(self):
        def note():
            self.calls.append(self.tasks.current_job.attempts)

        claim_whole_batches(self)
        self.check_hang(self.hang, note, batch=2)


class AsyncTasks(Tasks):
    options = {"concurrency": 4}

    def function(self):
        async def run(name):
            await until_async(self.begin(name))

        return run

    @needs("clock")
    def test_a_hung_task_gives_back_the_job_that_waits_behind_it(self):
        async def hang():
            self.hang()

        async def note():
            self.calls.append(self.tasks.current_job.attempts)

        self.check_hang(hang, note, concurrency=2, threads=1)


class TasksOnMongoDB(Tasks):
    target = MONGODB


class AsyncTasksOnMongoDB(AsyncTasks):
    target = MONGODB


class OpenTransaction(Threaded):
    def check_warnings(self, connect, *expected):
        """A task returns in a write transaction, which the test ends when the worker has warned and tried again."""

        def leave_open():
            opened.append(self.enterContext(closing(connect(self.tasks.path))))
            opened[0].execute("INSERT INTO done VALUES (1)")

        def tries():
            return sum("msg_acks" in sql for sql in self.statements if sql.startswith("INSERT"))

        opened = []
        job = self.enqueue(self.task(leave_open))
        self.tasks._on_connect = lambda db: db.execute("PRAGMA busy_timeout = 10")
        with self.assertLogs("sqlite_msg", "WARNING") as logs, mock.patch.object(scopes, "_WARN_AFTER_S", 0):
            ended = call_in_thread(self.drain, "worker")
            try:
                until(lambda: tries() > 3)
            finally:
                opened[0].rollback()
                self.assertEqual(ended.result(PATIENCE_S), 1)
        expected += ("waits for the write lock.*commit or roll back",)
        for line, pattern in zip(logs.output, expected, strict=True):
            self.assertRegex(line, pattern.format(id=job.id))
        self.assertEqual(self.summary([job]), [("done", 1)])

    def test_the_worker_names_the_job_that_has_left_it_open(self):
        def connect(path):
            msg.load(db := sqlite3.connect(path, check_same_thread=False))
            return db

        self.check_warnings(connect, "{id} has left a write transaction open, which keeps the write lock")

    def test_the_worker_also_warns_if_it_does_not_know_the_connection(self):
        self.check_warnings(partial(sqlite3.connect, check_same_thread=False))


class UnclosedConnection(Threaded):
    def test_its_transaction_is_rolled_back_and_the_job_fails(self):
        def forget(fails):
            db = self.tasks.connect()
            db.execute("INSERT INTO done VALUES (1)")
            if fails:
                raise ValueError

        self.tasks._on_connect = None
        task = self.task(forget)
        self.enterContext(warnings.catch_warnings(action="ignore", category=ResourceWarning))
        gc.disable()
        self.addCleanup(gc.enable)
        for fails in False, True:
            job = self.enqueue(task, fails)
            with self.assertLogs("sqlite_msg", "WARNING") as logs:
                self.drain()
            self.assertIn(f"{job.id} has left a write transaction open, which was rolled back", logs.output[0])
            self.assertEqual(self.summary([job]), [("delayed", 1)])
            self.assertIn("ValueError" if fails else "without committing", job.status()["error"])
            with self.db:
                self.db.execute("INSERT INTO done VALUES (2)")
        self.assertEqual(self.done(), [2, 2])


class UnclosedConnectionOnMongoDB(UnclosedConnection):
    target = MONGODB
