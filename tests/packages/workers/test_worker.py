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
from contextlib import closing
from datetime import date, datetime, timedelta
from decimal import Decimal
from unittest import mock

import sqlite_msg as msg
from installed import LEASE_MS, MONGODB, PATIENCE_S, Case, clock, column, needs, next_renewal
from sqlite_msg._client.connection import query_messages
from sqlite_msg._tasks.worker import TaskWorker
from sqlite_msg._work.claimer import Claimer

PATIENCE_MS = PATIENCE_S * 1000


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


def claim_whole_batches(case: Case, slots: int | None = None) -> None:
    """Lets each claim take `batch` jobs for each free slot, however slow the machine is.

    Without `slots`, the engine neither sizes a claim nor gives back the jobs that start late. But only with them
    does it single out lost jobs and last attempts.
    """

    def claim(db, sql, pattern, most, lease_ms, wait_ms, _slots, *rest):
        return query_messages(db, sql, pattern, most, lease_ms, wait_ms, slots, *rest)

    case.enterContext(mock.patch("sqlite_msg._work.claimer.query_messages", claim))


class Queue(Case):
    def setUp(self):
        super().setUp()
        self.topic = self._testMethodName
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.db, self.other = self.connect(), self.connect(isolation_level=None, check_same_thread=False)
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

    def async_worker(self, handler, timeout_ms=None, **options):
        """Returns a worker of tasks that awaits handler(job) for each job of the topic."""
        tasks = msg.Tasks(self.folder / "shop.db", self.target)

        @tasks.handler(self.topic, timeout_ms=timeout_ms)
        async def handle(_):
            return await handler(tasks.current_job)

        return TaskWorker(tasks, self.enterContext(closing(tasks._connect_worker())), **{"idle_ms": 0, **options})

    def complete(self, job, value, result=None):
        """Commits a row together with the job, or with the step that is running."""
        with closing(sqlite3.connect(self.folder / "shop.db", timeout=PATIENCE_S)) as db:
            msg.load(db, self.target)
            with db:
                db.execute("INSERT INTO done VALUES (?)", [value])
                job.complete(db, result)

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
        def handler(job):
            self.db.execute("BEGIN")
            calls.append(column(self.db, "SELECT count(*) FROM done"))
            self.other.execute("INSERT INTO done VALUES ('web')")

        calls = []
        self.enqueue(0, 1)
        self.assertEqual(self.worker(handler).run(), 2)
        self.assertEqual((calls, self.written(), self.left()), ([[0], [1]], ["web", "web"], []))

    def test_a_timeout_cancels_an_async_handler(self):
        async def handler(job):
            try:
                await asyncio.sleep(PATIENCE_S)
            except asyncio.CancelledError:
                calls.append(job.cancelled)
                if job.value == "raises":
                    raise

        for concurrency in (1, 2):
            calls = []
            self.enqueue("raises", "swallows")
            worker = self.async_worker(handler, timeout_ms="50ms", concurrency=concurrency)
            self.assertEqual(worker.run(), 0)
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
            if job.value == 3:
                raise ValueError("boom")
            self.complete(job, job.value)

        running, most, threads, earlier = set(), [], [], set(threading.enumerate())
        self.enqueue(*range(12))
        self.assertEqual(self.async_worker(handler, concurrency=5).run(), 11)
        self.assertEqual((max(most), set(threads)), (5, {1}))
        self.assertEqual(self.written(), [0, 1, 2, *range(4, 12)])
        self.assert_failed({3: "boom"})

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
        worker = self.async_worker(handler, concurrency=3, lease_ms=LEASE_MS, idle_ms=None)
        self.assertEqual(worker.run(), 2)

    def test_an_exit_leaves_every_loop_after_costing_one_attempt(self):
        def handler(job):
            if job.value == 2:
                sys.exit(3)
            self.record(job)

        async def exits(job):
            sys.exit(3)

        self.enqueue(1, 2, 3)
        with self.assertRaises(SystemExit):
            self.worker(handler, batch=10).run()
        self.assertEqual((self.written(), self.left()), ([1], [(2, "delayed", 1), (3, "ready", 0)]))
        with self.assertRaises(SystemExit):
            self.async_worker(exits, concurrency=2).run()
        self.assertEqual(self.left(), [(2, "delayed", 1), (3, "delayed", 1)])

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
            if job.value == "raises":
                raise ValueError("boom")

        cursor = self.db.cursor()
        self.other.execute("INSERT INTO done VALUES (1), (2)")
        self.enqueue("returning", "raises", "reads")
        self.worker(handler).run()
        reasons = {"returning": "in progress", "raises": "boom"}
        self.assertEqual(self.written(), [21, 22])
        self.assert_failed(reasons)

    def test_the_cursor_of_a_workers_caller_stays_open(self):
        self.enqueue(1)
        cursor = self.db.execute("VALUES (1), (2), (3)")
        self.worker(lambda job: 1 / 0).run()
        self.assertEqual(cursor.fetchall(), [(1,), (2,), (3,)])

    def test_results_keep_their_type(self):
        results = [None, True, 2**62, 0.1, "[1]", b"\0\xff", {"$binary": "AA=="}, [1, {"a": None}]]
        loop = []
        loop.append(loop)
        unstorable = [object(), {1}, 2**64, float("nan"), "\ud800", [b""], loop, {7: 2}, {"$error": "mine"}]
        ids = self.enqueue(*range(len(results + unstorable)))
        self.assertEqual(self.worker(lambda job: (results + unstorable)[job.value]).run(), len(ids))
        self.assertEqual(repr([msg.result(self.other, id) for id in ids[: len(results)]]), repr(results))
        for id in ids[len(results) :]:
            self.assertRaises(msg.ResultLost, msg.result, self.other, id)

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
            if job.value == "handler":
                raise msg.Reject("card declined") from KeyError("inner")

        ids = self.enqueue("good", "handler")
        self.assertEqual((self.worker(handler).run(), self.written()), (1, ["good"]))
        dead = ("dead", 1, "Reject: card declined")
        self.assertEqual(self.left("state, attempts, reason"), [dead])
        self.assertRegex(msg.status(self.db, ids[1])["detail"], "(?s)inner.*in handler.*card declined")

    def test_reject_in_a_task_group_counts(self):
        async def reject():
            raise msg.Reject("card declined")

        async def handler(job):
            async with asyncio.TaskGroup() as group:
                group.create_task(reject())

        self.enqueue(1)
        self.assertEqual(self.async_worker(handler).run(), 0)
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
        self.enqueue("retried 1", "retried 2", "lost 1", "lost 2", "lost 3", max_attempts=3)
        claims = self.other.execute("SELECT id, token, value FROM msg_claim(?, 5, '1h')", [self.topic]).fetchall()
        for id, token, value in claims:
            ending = "msg_release(?1, ?2)" if value.startswith("retried") else "msg_extend(?1, 1, ?2)"
            column(self.other, f"SELECT {ending}", id, token)
        self.enqueue("new")
        worker = self.async_worker(handler, concurrency=8, idle_ms=PATIENCE_MS)
        self.assertEqual(worker.run(), 6)
        self.assertEqual([company[f"lost {n}"] for n in (1, 2, 3)], [set()] * 3)
        self.assertEqual([value for value, others in company.items() if any("lost" in each for each in others)], [])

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
        worker = self.async_worker(handler)
        worker._timeout_of = lambda job: 50 if job.value == "slow" else None
        self.assertEqual((worker.run(), requests), (1, [0] * 5))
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
            _shares_connection = _keeps_connection = False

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
            waiting = asyncio.create_task(msg.result_async(self.db, id, timeout_ms=PATIENCE_MS))
            await asyncio.sleep(0.05)
            self.worker(lambda job: job.value * 2).run()
            return await waiting

        [id] = self.enqueue(21)
        self.assertEqual(asyncio.run(main()), 42)


class Local(OnBothStores, Queue):
    def test_a_job_keeps_its_constructor_equality_and_pickling(self):
        def handler(job):
            built = msg.Job(*dataclasses.astuple(job))
            for same in (built, pickle.loads(pickle.dumps(job)), copy.deepcopy(job)):
                self.assertEqual((same, hash(same), vars(same), same.cancelled), (job, hash(job), vars(job), False))

        self.enqueue(1)
        self.assertEqual(self.worker(handler).run(), 1)

    def test_a_crash_with_concurrency_makes_one_dead_letter(self):
        program = """if True:
            import asyncio, os, sys, sqlite_msg
            from sqlite_msg._tasks.worker import TaskWorker
            tasks = sqlite_msg.Tasks("shop.db")
            @tasks.handler(sys.argv[1])
            async def handler(job):
                await asyncio.sleep(0.01 if job.value == 3 else 120 if tasks.current_job.attempts == 1 else 0.05)
                job.value == 3 and os._exit(9)
            TaskWorker(tasks, tasks._connect_worker(), concurrency=8, idle_ms=0).run()"""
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
            import sqlite3, sys, threading, sqlite_msg
            def work():
                threading.main_thread().join()
                db = sqlite3.connect("shop.db")
                sqlite_msg.load(db)
                print(sqlite_msg.Worker(db, sys.argv[1], str, idle_ms=0, batch=2).run())
            threading.Thread(target=work).start()"""
        self.enqueue(1, 2)
        self.assertEqual(self.run_program(sys.executable, "-c", program, self.topic), "2\n")

    def test_a_finished_handler_waits_for_the_write_lock(self):
        def handler(job):
            self.other.execute("BEGIN IMMEDIATE")
            unlock.start()

        unlock = threading.Timer(0.2, self.other.commit)
        self.db.execute("PRAGMA busy_timeout = 0")
        self.enqueue(1, max_attempts=1)
        self.assertEqual(self.worker(handler).run(), 1)
        unlock.join()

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
            self.assertEqual(msg.result(db, id, timeout_ms=PATIENCE_MS), 7)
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
            raise msg.Snooze(delay_ms=delays[job.value])

        self.enqueue(*range(len(delays)))
        self.worker(handler).run()
        self.assertEqual(self.left("state, attempts"), [("delayed", 0)] * 3 + [("delayed", 1)] * 2)

    def test_bad_options_are_refused(self):
        for options, text in (
            ({"batch": 0}, "from 1 to 1000"),
            ({"batch": True}, "from 1 to 1000"),
            ({"timeout_ms": 0}, "at least 1"),
            ({"timeout_ms": "1 week"}, "'30s'"),
        ):
            with self.assertRaisesRegex(ValueError, text):
                self.worker(str, **options)
        self.assertRaisesRegex(TypeError, "tasks.handler", self.worker, asyncio.sleep)
        self.assertEqual(self.worker(str, timeout_ms="1m 1.5s").timeout_ms, 61_500)

    def test_a_backlog_can_end_while_the_worker_computes_its_pause(self):
        claimer = Claimer(msg.Worker(self.db, "t", print), True, lambda: False)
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
    def test_a_worker_refuses_a_second_descriptor_of_the_wal_index_and_a_deleted_one(self):
        db, index = self.connect(), self.folder / "shop.db-shm"
        with db:
            msg.enqueue(db, self.topic, 1)
        worker = msg.Worker(db, self.topic, lambda job: None, idle_ms=0)
        with index.open("rb"):
            self.assertRaisesRegex(sqlite3.OperationalError, "second copy", worker.run)
        self.assertEqual(worker.run(), 1)
        index.unlink()
        self.assertRaisesRegex(sqlite3.OperationalError, "was deleted", worker.run)
