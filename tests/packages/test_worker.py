"""What only the Python worker has. test_scenarios.py has the endings that all workers share."""

import asyncio
import copy
import dataclasses
import gc
import logging
import multiprocessing
import os
import pickle
import signal
import sqlite3
import subprocess
import sys
import threading
import time
import unittest
from contextlib import closing, contextmanager
from datetime import date, datetime, timedelta
from decimal import Decimal
from unittest import mock

import sqlite_msg as msg
from installed import LEASE_MS, MONGODB, PATIENCE_S, Case, clock, column, needs, next_renewal
from sqlite_msg._work.claimer import Claimer

PATIENCE_MS = PATIENCE_S * 1000
RELEASED_JOB = (
    b'\x80\x02csqlite_msg._attempt\nJob\n)\x81}(X\x02\x00\x00\x00idq\x00h\x00X\x05\x00\x00\x00tok'
    b'enq\x01h\x01X\x05\x00\x00\x00topicX\x04\x00\x00\x00mailX\x05\x00\x00\x00valueK\x01X\x06\x00\x00\x00senderX\x04'
    b'\x00\x00\x00shopX\x08\x00\x00\x00attemptsK\x02X\x03\x00\x00\x00keyNX\x05\x00\x00\x00groupNub.'
)


async def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.01)


def add_damaged_table(db, path):
    """Creates the table `rows`, and overwrites its page in the file."""
    db.executescript("CREATE TABLE rows(x); INSERT INTO rows VALUES (1); PRAGMA wal_checkpoint(truncate)")
    [page] = column(db, "SELECT rootpage FROM sqlite_master WHERE name = 'rows'")
    [size] = column(db, "PRAGMA page_size")
    # Closing the file in this process would drop SQLite's locks.
    program = f"import os, sys; os.pwrite(os.open(sys.argv[1], os.O_WRONLY), b'?' * {size}, {(page - 1) * size})"
    subprocess.run([sys.executable, "-c", program, path], check=True)


class Queue(Case):
    def setUp(self):
        super().setUp()
        self.topic = self._testMethodName
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.db, self.other = self.connect(), self.connect(isolation_level=None)
        sql = "INSERT INTO msg_policies(topic, backoff_ms, keep_ms) VALUES (?, '1h', '1h')"
        self.other.execute(sql, [f"{self.topic}*"])
        handler = logging.NullHandler()
        logging.getLogger("sqlite_msg").addHandler(handler)
        self.addCleanup(logging.getLogger("sqlite_msg").removeHandler, handler)

    def enqueue(self, *values, **options):
        with self.db:
            return [msg.enqueue(self.db, self.topic, value, **options) for value in values]

    def record(self, job):
        self.db.execute("INSERT INTO done VALUES (?)", (job.value,))

    def worker(self, handler, topic="", **options):
        return msg.Worker(self.db, self.topic + topic, handler, **{"idle_ms": 0, **options})

    def written(self):
        return column(self.other, "SELECT value FROM done ORDER BY value")

    def left(self, columns="value, state, attempts"):
        sql = f"SELECT {columns} FROM msg_jobs WHERE topic GLOB ? ORDER BY value"
        return self.other.execute(sql, [f"{self.topic}*"]).fetchall()

    def assert_failed(self, reasons):
        found = dict(self.left("value, reason"))
        self.assertEqual(found.keys(), reasons.keys())
        for value, pattern in reasons.items():
            self.assertRegex(found[value], pattern)


class OnBothStores:
    def test_a_handler_that_only_read_is_acknowledged_in_a_new_transaction(self):
        @contextmanager
        def atomic():
            self.db.execute("BEGIN")
            with self.db:
                yield

        def handler(job):
            calls.append(column(self.db, "SELECT count(*) FROM done"))
            self.other.execute("INSERT INTO done VALUES ('web')")
            if job.value:
                job.before_commit(lambda: calls.append(column(self.db, "SELECT count(*) FROM done")))
                job.before_commit(lambda: self.record(job))

        calls = []
        self.enqueue(0, 1)
        self.assertEqual(self.worker(handler, transaction=atomic).run(), 2)
        self.assertEqual((calls, self.written(), self.left()), ([[0], [1], [2]], [1, "web", "web"], []))

    def test_a_framework_that_rolls_back_fails_the_job_and_a_late_error_does_not(self):
        @contextmanager
        def atomic():
            yield
            if seen[-1] == "undone":
                return self.db.rollback()
            self.db.commit()
            raise OSError("A hook has failed after the commit.")

        seen = []
        self.enqueue("kept", "undone")
        worker = self.worker(lambda job: (seen.append(job.value), self.record(job)), transaction=atomic)
        self.assertEqual(worker.run(), 1)
        self.assertEqual(self.written(), ["kept"])
        self.assert_failed({"undone": "rolled back"})

    def test_commit_callbacks(self):
        def handler(job):
            jobs.append(job)
            job.before_commit(lambda: self.record(job))
            if job.value == "callback":
                job.before_commit(lambda: 1 / 0)
            if job.value == "async":
                job.before_commit(lambda: asyncio.sleep(0))
            if job.value == "generator":
                job.before_commit(lambda: (yield))
            if job.value == "handler":
                raise KeyError(1)

        jobs = []
        self.enqueue("good", "callback", "async", "generator", "handler")
        self.assertEqual(self.worker(handler).run(), 1)
        self.assertEqual(self.written(), ["good"])
        self.assert_failed(
            {"callback": "ZeroDivision", "async": "must not be async", "generator": "yield", "handler": "KeyError"}
        )
        with self.assertRaisesRegex(RuntimeError, "only while the handler runs"):
            jobs[0].before_commit(print)

    def test_a_timeout_cancels_an_async_handler(self):
        async def handler(job):
            job.before_commit(lambda: calls.append(job.value))
            try:
                await asyncio.sleep(PATIENCE_S)
            except asyncio.CancelledError:
                calls.append(job.cancelled)
                if job.value == "raises":
                    raise

        for concurrency in (1, 2):
            calls = []
            self.enqueue("raises", "swallows")
            worker = self.worker(handler, timeout_ms="50ms", concurrency=concurrency)
            self.assertEqual(asyncio.run(worker.run_async()), 0)
            self.assertEqual(calls, [True, True])
            self.assert_failed({"raises": "timeout of 50 ms", "swallows": "timeout of 50 ms"})
            column(self.other, "SELECT msg_purge(?)", self.topic)

    @needs("clock")
    def test_a_hung_handler_does_not_keep_its_job(self):
        def handler(job):
            clock.skip(LEASE_MS * 7 // 10)  # The job is given up after two thirds of its lease.
            asyncio.run(until(lambda: self.left("state") != [("claimed",)]))
            seen.extend(self.left("state"))  # The timeout would hide an error of the handler.

        seen = []
        self.enqueue(1)
        self.assertEqual(self.worker(handler, timeout_ms=50, lease_ms=LEASE_MS).run(), 0)
        self.assertEqual(seen, [("delayed",)])
        self.assert_failed({1: "timeout of 50 ms"})

    def test_concurrent_handlers_share_one_second_connection(self):
        async def handler(job):
            running.add(job.value)
            most.append(len(running))
            await until(lambda: len(most) >= 5)
            threads.append(len({t for t in threading.enumerate() if t.name == "sqlite-msg"} - earlier))
            running.remove(job.value)
            job.before_commit(lambda: self.record(job))
            if job.value == 3:
                raise ValueError("boom")
            if job.value == 4:
                self.record(job)

        running, most, threads, earlier = set(), [], [], set(threading.enumerate())
        self.enqueue(*range(12))
        self.assertEqual(asyncio.run(self.worker(handler, concurrency=5).run_async()), 10)
        self.assertEqual((max(most), set(threads)), (5, {1}))
        self.assertEqual(self.written(), [0, 1, 2, *range(5, 12)])
        self.assert_failed({3: "boom", 4: "before_commit"})

    @needs("clock")
    def test_concurrent_leases_are_renewed_while_the_worker_waits_for_more(self):
        async def handler(job):
            started.append(job)
            if len(started) == 2:
                await until(next_renewal(self.other, self.topic))
                worker.stop()
            await until(lambda: job.stopping)

        started = []
        self.enqueue(1, 2)
        worker = self.worker(handler, concurrency=3, lease_ms=LEASE_MS, idle_ms=None)
        self.assertEqual(asyncio.run(worker.run_async()), 2)

    def test_cancelling_a_concurrent_worker_refunds_its_jobs(self):
        async def main():
            running = asyncio.create_task(self.worker(handler, concurrency=2).run_async())
            await until(lambda: len(started) == 2)
            running.cancel()
            await running

        async def handler(job):
            started.append(job)
            await asyncio.sleep(PATIENCE_S)

        started = []
        self.enqueue(1, 2, 3)
        with self.assertRaises(asyncio.CancelledError):
            asyncio.run(main())
        self.assertEqual(self.left(), [(1, "ready", 0), (2, "ready", 0), (3, "ready", 0)])

    def test_an_exit_leaves_every_loop_after_costing_one_attempt(self):
        def handler(job):
            if job.value == 2:
                sys.exit(3)
            job.before_commit(lambda: self.record(job))

        self.enqueue(1, 2, 3)
        with self.assertRaises(SystemExit):
            self.worker(handler, batch=10).run()
        self.assertEqual(self.left(), [(2, "delayed", 1), (3, "ready", 0)])
        self.enqueue(2)
        with self.assertRaises(SystemExit):
            asyncio.run(self.worker(handler, concurrency=2).run_async())
        self.assertEqual((self.written(), self.left()), ([1, 3], [(2, "delayed", 1)] * 2))

    def test_only_a_signal_makes_keyboard_interrupt_free(self):
        def handler(job):
            if job.value == "raised":
                raise KeyboardInterrupt
            signal.raise_signal(signal.SIGINT)
            signal.raise_signal(signal.SIGINT)

        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        for value in self.enqueue("raised", "signalled"):
            with self.subTest(value), self.assertRaises(KeyboardInterrupt):
                self.worker(handler).run()
        self.assertEqual(self.left(), [("raised", "delayed", 1), ("signalled", "ready", 0)])

    def test_an_open_cursor_does_not_stop_the_other_jobs(self):
        def handler(job):
            if job.value == "returning":
                cursor.execute("INSERT INTO done VALUES (3), (4) RETURNING value").fetchone()
            else:
                cursor.execute("SELECT value FROM done").fetchone()
                self.other.execute("UPDATE done SET value = value + 10")
            if job.value == "callback":
                job.before_commit(cursor.fetchall)
            if job.value == "raises":
                raise ValueError("boom")

        cursor = self.db.cursor()
        self.other.execute("INSERT INTO done VALUES (1), (2)")
        self.enqueue("returning", "raises", "reads", "callback")
        self.worker(handler).run()
        reasons = {"returning": "in progress", "raises": "boom", "callback": "left a cursor open"}
        self.assertEqual(self.written(), [31, 32])
        self.assert_failed(reasons)

    def test_the_cursor_of_a_workers_caller_stays_open(self):
        self.enqueue(1)
        cursor = self.db.execute("VALUES (1), (2), (3)")
        self.worker(lambda job: 1 / 0).run()
        self.assertEqual(cursor.fetchall(), [(1,), (2,), (3,)])

    def run_two_workers(self, first, second):
        """Both handlers run at once on one connection. The second goes on once the first has written."""

        async def writing(job):
            await until(lambda: "second" in events)
            self.record(job)
            events.add("written")
            await until(lambda: "ended" in events)
            await asyncio.sleep(0.1)
            first(job)

        async def other(job):
            events.add("second")
            await until(lambda: "written" in events)
            events.add("ended")
            second(job)

        async def main():
            workers = self.worker(writing), self.worker(other, topic=".other")
            return await asyncio.gather(*(worker.run_async() for worker in workers))

        events = set()
        self.enqueue("first")
        msg.enqueue(self.other, f"{self.topic}.other", "second")
        return asyncio.run(main())

    def test_the_failure_of_another_worker_spares_a_handlers_writes(self):
        self.assertEqual(self.run_two_workers(str, lambda job: 1 / 0), [1, 0])
        self.assertEqual(self.written(), ["first"])
        self.assert_failed({"second": "ZeroDivision"})

    def test_the_success_of_another_worker_does_not_commit_a_handlers_writes(self):
        self.assertEqual(self.run_two_workers(lambda job: 1 / 0, str), [0, 1])
        self.assertEqual(self.written(), [])

    def test_writes_that_another_worker_rolled_back_are_not_acknowledged(self):
        self.assertEqual(self.run_two_workers(str, lambda job: (self.record(job), 1 / 0)), [0, 0])
        self.assertEqual(self.written(), [])
        self.assert_failed({"first": "rolled back", "second": "ZeroDivision"})

    def test_a_handlers_own_tasks_and_savepoints_and_the_applications_rollback(self):
        async def in_task(call):
            call()

        async def handler(job):
            if job.value == "savepoint":
                self.db.execute("BEGIN")
                self.db.execute("SAVEPOINT a")
                self.record(job)
                await asyncio.sleep(0)
                self.db.execute("ROLLBACK TO a")
            await asyncio.create_task(in_task(lambda: self.record(job)))
            if job.value == "undone":
                await asyncio.create_task(in_task(self.db.rollback))
            if job.value == "fails":
                raise ValueError("boom")

        self.enqueue("fails", "savepoint", "task", "undone")
        self.assertEqual(asyncio.run(self.worker(handler).run_async()), 2)
        self.assertEqual(self.written(), ["savepoint", "task"])
        self.assert_failed({"fails": "boom", "undone": "rolled back"})

    def test_results_keep_their_type(self):
        results = [None, True, 2**62, 0.1, "[1]", b"\0\xff", {"$binary": "AA=="}, [1, {"a": None}]]
        loop = []
        loop.append(loop)
        unstorable = [object(), {1}, 2**64, float("nan"), "\ud800", [b""], loop, self.db.cursor()]
        ids = self.enqueue(*range(len(results + unstorable)))
        self.assertEqual(self.worker(lambda job: (results + unstorable)[job.value]).run(), len(ids))
        expected = results + [None] * len(unstorable)
        self.assertEqual(repr([msg.result(self.other, id) for id in ids]), repr(expected))

    def test_a_result_that_cannot_be_stored_is_logged_once(self):
        def handler(job):
            return self.db.execute("INSERT INTO done VALUES (1)") if job.value == "cursor" else results[job.value]

        results = {"set": {1}, "nested": [b""], "huge": 2**64, "none": None, "good": 1}
        for batch in (1, 10):
            ids = self.enqueue(*results, "cursor")
            with self.assertLogs("sqlite_msg") as logs:
                self.worker(handler, batch=batch).run()
            warning = "WARNING:sqlite_msg:The result of job {} on {!r} cannot be stored"
            found = sorted(line.split(": ")[0] for line in logs.output)
            self.assertEqual(found, sorted(warning.format(id, self.topic) for id in ids[:3]))

    def test_reject_makes_a_dead_letter_at_once(self):
        def handler(job):
            self.record(job)
            if job.value == "callback":
                job.before_commit(reject)
            elif job.value == "handler":
                reject()

        def reject():
            raise msg.Reject("card declined") from KeyError("inner")

        ids = self.enqueue("callback", "good", "handler")
        self.assertEqual((self.worker(handler).run(), self.written()), (1, ["good"]))
        dead = ("dead", 1, "Reject: card declined")
        self.assertEqual(self.left("state, attempts, reason"), [dead, dead])
        self.assertRegex(msg.status(self.db, ids[2])["detail"], "(?s)inner.*in handler.*card declined")

    def test_reject_in_a_task_group_counts(self):
        async def reject():
            raise msg.Reject("card declined")

        async def handler(job):
            async with asyncio.TaskGroup() as group:
                group.create_task(reject())

        self.enqueue(1)
        self.assertEqual(asyncio.run(self.worker(handler).run_async()), 0)
        self.assertEqual(self.left("state, reason"), [("dead", "Reject: card declined")])

    def test_a_full_disk_ends_the_run_and_costs_no_attempt(self):
        def handler(job):
            self.db.execute("INSERT INTO done VALUES (zeroblob(?))", [job.value])

        self.enqueue(10_000_000, 1, max_attempts=1)
        self.db.execute(f"PRAGMA max_page_count = {column(self.db, 'PRAGMA page_count')[0] + 100}")
        for written in ([], [b"\0"]):  # The job goes behind the other, which the second run does first.
            self.assertRaisesRegex(sqlite3.OperationalError, "disk is full", self.worker(handler).run)
            self.assertEqual((self.written(), self.left()[-1]), (written, (10_000_000, "ready", 0)))

    def test_the_trouble_of_another_connection_or_of_python_costs_an_attempt(self):
        def handler(job):
            self.record(job)
            if job.value == "full":
                small.execute("INSERT INTO t VALUES (zeroblob(100000))")
            if job.value == "missing":
                sqlite3.connect(self.folder / "missing" / "file.db")
            raise MemoryError

        small = self.enterContext(closing(sqlite3.connect(":memory:")))
        small.executescript("CREATE TABLE t(x); PRAGMA max_page_count = 2")
        self.enqueue("full", "memory", "missing")
        self.assertEqual(self.worker(handler).run(), 0)
        self.assert_failed({"full": "disk is full", "memory": "MemoryError", "missing": "unable to open"})
        self.assertEqual(self.left("attempts"), [(1,)] * 3)

    def test_another_file_that_is_damaged_full_or_read_only_fails_only_its_job(self):
        def handler(job):
            with closing(sqlite3.connect(upload)) as source:
                if job.value == "copied":
                    self.db.executemany("INSERT INTO done VALUES (?)", source.execute("SELECT x FROM rows"))
                source.executescript("PRAGMA max_page_count = 1; PRAGMA query_only = " + str(job.value == "read-only"))
                if job.value != "attached":
                    source.execute("CREATE TABLE more(x)")
            self.db.execute("ATTACH ? AS upload", [str(upload)])
            self.db.execute("INSERT INTO done SELECT x FROM upload.rows")

        upload = self.folder / "upload.db"
        with closing(sqlite3.connect(upload)) as db:
            add_damaged_table(db, upload)
        self.enqueue("full", "read-only", "copied", "attached")
        self.assertEqual(self.worker(handler).run(), 0)
        reasons = {"full": "disk is full", "read-only": "readonly", "copied": "malformed", "attached": "malformed"}
        self.assert_failed(reasons)
        self.assertEqual((self.left("attempts"), self.written()), ([(1,)] * 4, []))

    def test_damage_in_the_queues_own_file_ends_the_run_and_costs_no_attempt(self):
        add_damaged_table(self.db, self.folder / "shop.db")
        self.db = self.connect()
        self.enqueue(1, max_attempts=1)
        worker = self.worker(lambda job: self.db.execute("SELECT * FROM rows").fetchall())
        self.assertRaisesRegex(sqlite3.DatabaseError, "malformed", worker.run)
        self.assertEqual(self.left(), [(1, "ready", 0)])

    def test_only_lost_jobs_run_alone(self):
        async def handler(job):
            running.add(job.value)
            if job.value.startswith("retried"):
                await until(lambda: {"retried 1", "retried 2"} <= running | company.keys())
            await asyncio.sleep(0.1)
            company[job.value] = running - {job.value}
            running.remove(job.value)
            if len(company) == 6:
                worker.stop()

        running, company = set(), {}
        self.enqueue("retried 1", "retried 2", "lost 1", "lost 2", "lost 3")
        claims = self.other.execute("SELECT id, token, value FROM msg_claim(?, 5, '1h')", [self.topic]).fetchall()
        for id, token, value in claims:
            ending = "msg_release(?1, ?2)" if value.startswith("retried") else "msg_extend(?1, 1, ?2)"
            column(self.other, f"SELECT {ending}", id, token)
        self.enqueue("new")
        worker = self.worker(handler, concurrency=8, idle_ms=PATIENCE_MS)
        self.assertEqual(asyncio.run(worker.run_async()), 6)
        self.assertEqual([company[f"lost {n}"] for n in (1, 2, 3)], [set()] * 3)
        self.assertEqual([value for value, others in company.items() if any("lost" in each for each in others)], [])

    @unittest.skipUnless(hasattr(asyncio, "TaskGroup"), "Python 3.10 has no TaskGroup.")
    def test_cancellations_inside_a_handler_do_not_stop_the_worker(self):
        async def fail():
            await asyncio.sleep(0.01)
            raise ConnectionError("refused")

        async def handler(job):
            requests.append(asyncio.current_task().cancelling())
            if job.value == "group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(fail())
            if job.value == "subtask":
                (task := asyncio.create_task(asyncio.sleep(PATIENCE_S))).cancel()
                await task
            if job.value == "itself":
                asyncio.current_task().cancel()
            if job.value != "fine":
                await asyncio.sleep(PATIENCE_S)

        requests = []
        self.enqueue("group", "subtask", "itself", "slow", "fine")
        worker = self.worker(handler)
        worker._timeout_of = lambda job: 50 if job.value == "slow" else None
        self.assertEqual((asyncio.run(worker.run_async()), requests), (1, [0] * 5))
        self.assert_failed({"group": "TaskGroup", "subtask": "Cancelled", "itself": "Cancelled", "slow": "timeout"})

    def test_a_handler_sees_that_its_worker_is_stopping(self):
        def handler(job):
            seen.append(job.stopping)
            worker.stop()
            seen.extend((job.stopping, job.cancelled))

        seen = []
        self.enqueue(1)
        worker = self.worker(handler)
        self.assertEqual((worker.run(), seen), (1, [False, True, False]))

    def test_a_cancelled_job_is_no_error(self):
        def handler(job):
            msg.cancel(self.other, job.id)
            if job.value == "notices":
                asyncio.run(until(lambda: job.cancelled))

        ids = self.enqueue("returns", "notices")
        with self.assertLogs("sqlite_msg") as logs:
            self.assertEqual(self.worker(handler).run(), 0)
        expected = [f"INFO:sqlite_msg:Job {id} on {self.topic!r} was cancelled in attempt 1." for id in ids]
        self.assertEqual(logs.output, expected)

    @needs("clock")
    def test_a_lease_outlasts_the_connection_of_a_handler_outside_a_transaction(self):
        class Reconnecting(msg.Worker):
            _handler_in_transaction = False

        def handler(job):
            worker.db.close()
            worker.db = self.connect()
            asyncio.run(until(next_renewal(self.other, self.topic)))

        self.enqueue(1)
        worker = Reconnecting(self.connect(), self.topic, handler, lease_ms=LEASE_MS, idle_ms=0)
        self.assertEqual((worker.run(), self.left()), (1, []))

    def test_status_result_and_cancel(self):
        def handler(job):
            raise ValueError("outer") from KeyError("inner")

        dead, cancelled = self.enqueue(1, 2, max_attempts=1)
        self.assertEqual(msg.status(self.db, dead)["state"], "ready")
        with self.assertRaisesRegex(TimeoutError, "still ready"):
            msg.result(self.db, dead, "10ms")
        with self.db:
            self.assertTrue(msg.cancel(self.db, cancelled))
        self.worker(handler).run()
        with self.db:
            self.assertEqual([msg.cancel(self.db, id) for id in (dead, cancelled)], [False, False])
        with self.assertRaisesRegex(msg.JobFailed, "ValueError: outer") as failed:
            msg.result(self.db, dead)
        self.assertRegex(pickle.loads(pickle.dumps(failed.exception)).status["detail"], "(?s)inner.*in handler.*outer")
        with self.assertRaises(msg.JobCancelled):
            msg.result(self.db, cancelled)
        self.assertIsNone(msg.status(self.db, "1" * 24))
        with self.assertRaisesRegex(TimeoutError, "keep_ms"):
            msg.result(self.db, "1" * 24)

    def test_result_waits(self):
        async def main():
            waiting = asyncio.create_task(msg.result_async(self.db, id, PATIENCE_MS))
            await asyncio.sleep(0.05)
            await self.worker(lambda job: job.value * 2).run_async()
            return await waiting

        [id] = self.enqueue(21)
        self.assertEqual(asyncio.run(main()), 42)

    def test_subscribe(self):
        async def read_async(subscription):
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(subscription.__anext__(), 0.05)
            with self.db:
                msg.send(self.db, f"{self.topic}.b", {"n": 3})
            async for message in subscription:
                return message.json()

        with msg.subscribe(self.db, f"{self.topic}.*") as subscription:
            for topic, value in ((".a", 1), ("-other", 0), (".b", b"2")):
                msg.send(self.other, self.topic + topic, value)
            received = [next(subscription) for _ in range(2)]
            self.assertEqual([(m.topic[-1], m.value) for m in received], [("a", 1), ("b", b"2")])
            self.assertEqual(asyncio.run(read_async(subscription)), {"n": 3})
        self.assertEqual(list(subscription), [])
        self.assertEqual(list(msg.subscribe(self.db, f"{self.topic}-quiet", idle_ms=10)), [])
        with self.assertRaisesRegex(sqlite3.Error, "unknown option"):
            msg.subscribe(self.db, self.topic, mach="x")


class Local(OnBothStores, Queue):
    def test_a_job_keeps_its_constructor_equality_and_pickling(self):
        def handler(job):
            job.before_commit(lambda: None)
            built = msg.Job(*dataclasses.astuple(job))
            for same in (built, pickle.loads(pickle.dumps(job)), copy.deepcopy(job)):
                self.assertEqual((same, hash(same), vars(same), same.cancelled), (job, hash(job), vars(job), False))

        self.enqueue(1)
        self.assertEqual(self.worker(handler).run(), 1)

    def test_the_pickles_of_earlier_versions_load(self):
        program = """if True:
            import pickle, sys
            for module, name in (each.split(".") for each in sys.argv[1:]):
                print(pickle.loads(f"csqlite_msg.{module}\\n{name}\\n.".encode()).__name__)"""
        names = "_attempt.Job _attempt.Snooze _worker.Job _worker.Snooze _worker.Worker _results.JobFailed "
        names += "_results.JobCancelled _subscription.Message _tasks.Task _tasks.TaskJob _tasks.Tasks _tasks.Call"
        found = self.run_program(sys.executable, "-c", program, *names.split())
        self.assertEqual(found.split(), [name.split(".")[1] for name in names.split()])
        self.assertEqual(pickle.loads(RELEASED_JOB), msg.Job("id", "token", "mail", 1, "shop", 2, None, None))

    def test_a_crash_with_concurrency_makes_one_dead_letter(self):
        program = """if True:
            import asyncio, os, sqlite3, sys, sqlite_msg
            async def handler(job):
                await asyncio.sleep(0.01 if job.value == 3 else 120 if job.attempts == 1 else 0.05)
                job.value == 3 and os._exit(9)
            db = sqlite3.connect("shop.db")
            sqlite_msg.load(db)
            asyncio.run(sqlite_msg.Worker(db, sys.argv[1], handler, concurrency=8, idle_ms=0).run_async())"""
        self.enqueue(*range(8), max_attempts=3)
        command = [sys.executable, "-c", program, self.topic]
        codes = [subprocess.run(command, cwd=self.folder, check=False).returncode for _ in range(4)]
        self.assertEqual((codes, self.left()), ([9, 9, 9, 0], [(3, "dead", 3)]))

    def test_a_job_that_cannot_be_settled_is_no_longer_renewed(self):
        def handler(job):
            self.db.create_function("msg_retry", 4, lambda *_: 1 / 0)
            claim.extend((job.id, job.token))
            worker.stop()  # Otherwise it could claim the job again.
            raise ValueError("boom")

        claim = []
        self.enqueue(1)
        worker = self.worker(handler, lease_ms=300)
        self.assertEqual(worker.run(), 0)
        self.assertEqual(column(self.other, "SELECT msg_claim_state(?, ?)", *claim), ["lost"])
        sql = "SELECT attempts, was_lost FROM msg_claim(?, 1, '1h', ?)"
        self.assertEqual(self.other.execute(sql, [self.topic, PATIENCE_MS]).fetchall(), [(2, 1)])

    def test_a_child_process_does_not_inherit_the_workers_signals_or_job(self):
        def handler(job):
            for _ in range(10):  # The signal may arrive before the child has run any code.
                child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[PATIENCE_S])
                child.start()
                child.terminate()
                child.join()
                self.assertEqual(child.exitcode, -signal.SIGTERM)
            if os.fork() == 0:
                sys.exit(0)
            os.wait()

        self.enqueue(1)
        pid = os.getpid()
        try:
            self.assertEqual(self.worker(handler).run(), 1)
        finally:
            if os.getpid() != pid:
                os._exit(0)

    def test_a_worker_outlives_the_main_thread(self):
        program = """if True:
            import asyncio, sqlite3, sys, threading, sqlite_msg
            def work():
                threading.main_thread().join()
                db = sqlite3.connect("shop.db")
                sqlite_msg.load(db)
                print(asyncio.run(sqlite_msg.Worker(db, sys.argv[1], str, idle_ms=0).run_async()))
            threading.Thread(target=work).start()"""
        self.enqueue(1, 2)
        self.assertEqual(self.run_program(sys.executable, "-c", program, self.topic), "2\n")

    def test_a_transaction_that_cannot_begin_costs_no_attempt(self):
        @contextmanager
        def atomic():
            if errors:
                raise errors.pop()
            with self.db:
                yield

        errors = [OSError("no connection"), sqlite3.OperationalError("database is locked")]
        self.enqueue(1, max_attempts=1)
        worker = self.worker(lambda job: worker.stop(), transaction=atomic, idle_ms=PATIENCE_MS)
        self.assertEqual((worker.run(), errors), (1, []))

    def test_a_finished_handler_waits_for_the_write_lock(self):
        async def handler(job):
            self.other.execute("BEGIN IMMEDIATE")
            asyncio.get_running_loop().call_later(0.2, self.other.commit)

        self.db.execute("PRAGMA busy_timeout = 0")
        self.enqueue(1, max_attempts=1)
        self.assertEqual(asyncio.run(self.worker(handler).run_async()), 1)

    def test_a_connection_that_a_handler_left_writing_does_not_block_the_worker(self):
        def handler(job):
            forgotten = sqlite3.connect(self.folder / "shop.db", timeout=PATIENCE_S)
            forgotten.execute("INSERT INTO done VALUES (1)")
            return 1 / job.value

        self.addCleanup(gc.enable)
        gc.disable()
        self.enqueue(0, 1)
        self.db = self.enterContext(closing(sqlite3.connect(self.folder / "shop.db", timeout=0)))
        msg.load(self.db, "local", busy_timeout_ms=10)
        self.assertEqual(self.worker(handler, lease_ms=PATIENCE_MS).run(), 1)
        self.assert_failed({0: "ZeroDivisionError"})

    def test_result_outlasts_a_locked_file(self):
        [id] = self.enqueue(1)
        self.worker(lambda job: 7).run()
        path = self.folder / "copy.db"
        self.db.execute("VACUUM INTO ?", [str(path)])
        with (
            closing(sqlite3.connect(path, timeout=0)) as db,
            closing(sqlite3.connect(path, check_same_thread=False)) as other,
        ):
            msg.load(db, "local", busy_timeout_ms=10)
            other.execute("BEGIN EXCLUSIVE")
            self.assertRaisesRegex(TimeoutError, "could not be read", msg.result, db, id, 0)
            unlock = threading.Timer(0.2, other.commit)
            unlock.start()
            self.assertEqual(msg.result(db, id, PATIENCE_MS), 7)
            unlock.join()

    def test_an_asynchronous_wait_has_closed_its_connection_when_it_returns(self):
        async def main():
            threads = set(threading.enumerate())
            await msg.result_async(self.db, id)
            return set(threading.enumerate()) - threads

        [id] = self.enqueue(1)
        self.worker(str).run()
        self.assertEqual(asyncio.run(main()), set())

    def test_any_text_factory(self):
        self.db.text_factory = bytes
        [id] = self.enqueue("ü")
        self.assertEqual(self.worker(lambda job: job.value).run(), 1)
        self.assertEqual((msg.result(self.db, id), self.db.text_factory), ("ü", bytes))

    def test_a_subscription_to_a_database_in_memory(self):
        with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
            msg.load(db, "local", sender_id="shop")
            with msg.subscribe(db, "news", idle_ms=0) as subscription:
                msg.send(db, "news", 1, recipient="shop")
                self.assertEqual([message.value for message in subscription], [1])

    @needs("clock")
    def test_concurrent_leases_are_renewed_in_a_database_in_memory(self):
        async def handler(job):
            await until(next_renewal(self.db, self.topic))

        with closing(sqlite3.connect(":memory:")) as self.db:
            msg.load(self.db, "local")
            self.enqueue(1)
            self.assertEqual(asyncio.run(self.worker(handler, concurrency=2, lease_ms=LEASE_MS).run_async()), 1)

    def test_options_are_converted_by_their_meaning(self):
        hour = timedelta(hours=1)
        start_ms = time.time() * 1000
        for delay in (datetime.now() + hour, 3_600_000.4, Decimal("3600000.4")):
            self.enqueue(1, delay_ms=delay)
        self.enqueue(1, deliver_at=hour)
        for (at,) in self.left("deliver_at"):
            self.assertAlmostEqual(at - start_ms, 3_600_000, delta=PATIENCE_MS)
        self.enqueue(2, deliver_at=date(2100, 1, 2))
        self.assertEqual(self.left("deliver_at")[-1], (datetime(2100, 1, 2).timestamp() * 1000,))
        for options in ({"ttl_ms": datetime.now()}, {"priority": hour}, {"map": {"a": [{1}]}}):
            with self.assertRaises(TypeError):
                self.enqueue(3, **options)
        with self.assertRaisesRegex(TypeError, "lease_ms is not a point in time"):
            msg.lock(self.db, "name", datetime.now())
        self.assertEqual(len(self.left()), 5)

    def test_any_snooze_settles_its_job(self):
        delays = [datetime.now() + timedelta(hours=1), "1.5h", 10**30, "soon", float("nan")]

        def handler(job):
            raise msg.Snooze(delays[job.value])

        self.enqueue(*range(len(delays)))
        self.worker(handler).run()
        self.assertEqual(self.left("state, attempts"), [("delayed", 0)] * 3 + [("delayed", 1)] * 2)

    def test_bad_options_are_refused(self):
        for options, text in (
            ({"batch": 2, "concurrency": 2}, "cannot be combined"),
            ({"concurrency": 2, "transaction": lambda: self.db}, "transaction="),
            ({"batch": 0}, "from 1 to 1000"),
            ({"concurrency": True}, "from 1 to 1000"),
            ({"timeout_ms": 0}, "at least 1"),
            ({"timeout_ms": "1 week"}, "'30s'"),
        ):
            with self.assertRaisesRegex(ValueError, text):
                self.worker(str, **options)
        with self.assertRaisesRegex(ValueError, "run_async"):
            self.worker(str, concurrency=2).run()
        self.assertEqual(self.worker(str, timeout_ms="1m 1.5s").timeout_ms, 61_500)

    def test_a_backlog_can_end_while_the_worker_computes_its_pause(self):
        claimer = Claimer(msg.Worker(self.db, "t", print), True, False, lambda: False)
        msg.enqueue(self.db, "t", 1)
        self.db.commit()
        self.assertEqual(len(claimer.claim(self.db, 1, 0)), 1)

        def claim_nothing():
            self.assertEqual(claimer.claim(self.db, 1, 0), [])
            return time.monotonic()

        with mock.patch("sqlite_msg._work.claimer.time", monotonic=claim_nothing):
            self.assertLess(claimer.pause_s(self.db), 1)
        self.assertEqual(claimer.pause_s(self.db), 0)


class MongoDB(OnBothStores, Queue):
    target = MONGODB


@unittest.skipUnless(sys.platform == "linux", "Only Linux lists the descriptors of a process.")
class SecondCopy(Queue):
    def test_a_worker_refuses_a_second_descriptor_of_the_wal_index_and_warns_of_a_deleted_one(self):
        db, index = self.connect(), self.folder / "shop.db-shm"
        with db:
            msg.enqueue(db, self.topic, 1)
        worker = msg.Worker(db, self.topic, lambda job: None, idle_ms=0)
        with index.open("rb"):
            self.assertRaisesRegex(sqlite3.OperationalError, "second copy", worker.run)
        self.assertEqual(worker.run(), 1)
        index.unlink()
        with self.assertLogs("sqlite_msg", "WARNING") as logs:
            worker.run()
        self.assertIn("was deleted", logs.output[0])
