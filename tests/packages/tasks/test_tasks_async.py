"""Async tasks: the process's event loop, concurrency, and a worker inside the application."""

import asyncio
import os
import signal
import sqlite3
import sys
import threading
from contextlib import closing, suppress
from functools import partial

import sqlite_msg as msg
import test_hooks
from installed import MONGODB, PATIENCE_S, column, until


async def until_async(condition):
    await asyncio.to_thread(until, condition)


class Local(test_hooks.WithTasks):
    def setUp(self):
        super().setUp()
        self.db.execute("CREATE TABLE done(value)")

    def record(self, value):
        with closing(self.tasks.connect()) as db, db:
            db.execute("INSERT INTO done VALUES (?)", [value])

    def done(self):
        return column(self.db, "SELECT value FROM done ORDER BY 1")

    def test_a_process_keeps_one_loop_and_a_sync_task_may_run_its_own(self):
        @self.tasks.task
        async def note_loop():
            loops.append(asyncio.get_running_loop())

        @self.tasks.task(max_attempts=1)
        def own_loop():
            self.record(asyncio.run(asyncio.sleep(0, "own")))

        loops = []
        for mode in (None, *test_hooks.MODES):
            jobs = [self.enqueue(task) for task in (note_loop, own_loop, note_loop)]
            self.tasks.drain() if mode is None else self.work_on(jobs, **mode)
        self.assertEqual(loops, [loops[0]] * 10)
        self.assertEqual(self.done(), ["own"] * 5)

    def test_concurrent_tasks_overlap_beside_a_slow_sync_task(self):
        @self.tasks.task
        async def meet(n):
            running.append(n)
            most.append(len(running))
            while len(most) < 3:
                await asyncio.sleep(0.01)
            self.record(n)
            running.remove(n)

        @self.tasks.task
        def slow():
            may_end.wait(PATIENCE_S)
            self.record(9)

        running, most, may_end = [], [], threading.Event()
        self.enqueue(slow)
        for n in range(8):
            self.enqueue(meet, n)
        with self.tasks.worker(concurrency=4):
            try:
                until(lambda: self.done() == [*range(8)])
            finally:
                may_end.set()
        self.assertEqual((max(most), self.done()), (3, [*range(8), 9]))

    def test_a_timeout_or_cancellation_cancels_a_task_once(self):
        @self.tasks.task(max_attempts=1)
        async def hang(how):
            try:
                if how == "cancelled":
                    await asyncio.to_thread(self.tasks.job(self.tasks.current_job.id).cancel)
                await asyncio.sleep(PATIENCE_S)
            finally:
                await asyncio.sleep(0.3)
                cleaned.append(how)

        for concurrency in (1, 2):
            cleaned = []
            late, cancelled = self.enqueue(hang.using(timeout_ms=20), "late"), self.enqueue(hang, "cancelled")
            self.work_on([late, cancelled], concurrency=concurrency)
            self.assertRaisesRegex(msg.JobFailed, "timeout of 20 ms", late.result)
            self.assertRaises(msg.JobCancelled, cancelled.result)
            self.assertCountEqual(cleaned, ["late", "cancelled"])

    def test_only_async_tasks_run_on_the_applications_loop_even_while_the_file_is_locked(self):
        @self.tasks.task
        async def on_loop():
            writer.execute("BEGIN IMMEDIATE")
            asyncio.get_running_loop().call_later(0.1, writer.rollback)  # A blocked loop would never do this.
            return id(asyncio.get_running_loop())

        @self.tasks.task
        def off_loop():
            threads.append(threading.current_thread())

        async def application(concurrency):
            handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
            jobs = [self.enqueue(on_loop)]
            async with self.tasks.worker(concurrency=concurrency):
                self.assertEqual(await jobs[0].result_async(f"{PATIENCE_S}s"), id(asyncio.get_running_loop()))
                while writer.in_transaction:  # On MongoDB, the acknowledgement does not wait for the lock.
                    await asyncio.sleep(0.01)
                await self.enqueue(off_loop).result_async(timeout_ms=PATIENCE_S * 1000)
                self.assertEqual([signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)], handlers)

        threads = []
        writer = self.enterContext(closing(sqlite3.connect(self.tasks.path, timeout=PATIENCE_S)))
        for concurrency in (1, 2):
            asyncio.run(application(concurrency))
        self.assertEqual([thread is threading.current_thread() for thread in threads], [False] * 2)
        self.assertEqual([record.levelname for record in self.logs], ["INFO"] * 4)

    def test_leaving_waits_for_the_running_jobs_only(self):
        @self.tasks.task
        async def waits():
            started.append(1)
            while not self.tasks.current_job.stopping:
                await asyncio.sleep(0.01)

        @self.tasks.task
        def blocks():
            started.append(1)
            until(lambda: self.tasks.current_job.stopping)

        async def application(running, **mode):
            async with self.tasks.worker(**mode):
                await until_async(lambda: len(started) == running)

        for task, mode, running in (
            (waits, {}, 1),
            (waits, {"batch": 3}, 1),
            (waits, {"concurrency": 2}, 2),
            (blocks, {"concurrency": 2}, 1),
        ):
            with self.subTest(task=task.name, **mode):
                started = []
                jobs = [self.enqueue(task) for _ in range(4)]
                asyncio.run(application(running, **mode))
                found = [(job.status()["state"], job.status()["attempts"]) for job in jobs]
                self.assertEqual(found, [("done", 1)] * running + [("ready", 0)] * (4 - running))
                for job in jobs:
                    job.cancel()

    def test_a_task_under_which_the_loop_ends_loses_its_attempt_as_in_a_crash(self):
        @self.tasks.task(max_attempts=1)
        async def hang():
            started.append(1)
            await asyncio.sleep(PATIENCE_S)

        async def serve(concurrency):
            async with self.tasks.worker(concurrency=concurrency):
                await until_async(lambda: started)
                asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)

        for concurrency in (1, 2):
            started, job = [], self.enqueue(hang)
            with suppress(asyncio.CancelledError):
                asyncio.run(serve(concurrency))
            until(lambda: "sqlite-msg-worker" not in [thread.name for thread in threading.enumerate()])
            self.assertEqual((job.status()["state"], job.status()["attempts"]), ("dead", 1))

    def test_an_exit_in_a_task_ends_neither_the_application_nor_its_worker(self):
        @self.tasks.task(max_attempts=1)
        async def leave(status):
            return sys.exit(status) if status else "stayed"

        async def application(concurrency):
            async with self.tasks.worker(concurrency=concurrency):
                with self.assertRaisesRegex(msg.JobFailed, "SystemExit: 3"):
                    await self.enqueue(leave, 3).result_async(timeout_ms=PATIENCE_S * 1000)
                return await self.enqueue(leave, 0).result_async(timeout_ms=PATIENCE_S * 1000)

        self.assertEqual([asyncio.run(application(concurrency)) for concurrency in (1, 2)], ["stayed"] * 2)

    def test_draining_inside_a_running_loop(self):
        @self.tasks.task(max_attempts=1)
        async def later():
            self.record("async")
            return id(asyncio.get_running_loop())

        async def test():
            self.enqueue(self.tasks.task(name="now")(partial(self.record, "sync")))
            job = self.enqueue(later)
            self.assertRaisesRegex(RuntimeError, "'later'.*drain_async", self.tasks.drain)
            self.assertEqual((self.done(), job.status()["state"], job.status()["attempts"]), (["sync"], "ready", 0))
            self.assertEqual(await self.tasks.drain_async(), 1)
            self.assertEqual((self.done(), job.result()), (["async", "sync"], id(asyncio.get_running_loop())))

        asyncio.run(test())

    def test_what_outlives_a_task_cannot_use_its_job(self):
        async def straggle(use):
            await may_go_on.wait()
            use()

        @self.tasks.task
        async def start():
            nonlocal may_go_on
            job, may_go_on = self.tasks.current_job, asyncio.Event()
            for use in (lambda: self.tasks.current_job, lambda: job.step("late", int), lambda: job.complete(None)):
                stragglers.append(asyncio.create_task(straggle(use)))

        @self.tasks.task(max_attempts=1)
        async def wait():
            may_go_on.set()
            await asyncio.wait(stragglers)

        async def application(jobs):
            async with self.tasks.worker():
                await jobs[1].result_async()

        runs = [partial(self.work_on, **mode) for mode in test_hooks.MODES]
        runs += [lambda jobs: self.tasks.drain(), lambda jobs: asyncio.run(application(jobs))]
        for run in runs:
            stragglers, may_go_on = [], None
            last = self.enqueue(wait.after([start.call()]))
            jobs = [*last.dependencies, last]
            run(jobs)
            self.assertEqual([job.status()["state"] for job in jobs], ["done"] * 2)
            self.assertEqual([type(each.exception()) for each in stragglers], [RuntimeError] * 3)

    def test_only_chooses_tasks_by_name(self):
        names = ("mail.now", "mail.later", "mailxnow", "sms")
        tasks = [self.tasks.task(name=name)(os.getpid) for name in names]
        for only, chosen in (("mail.*", (0, 1)), (["mail.now", "s?s"], (0, 3))):
            jobs = [self.enqueue(task) for task in reversed(tasks)][::-1]
            self.work_on([jobs[n] for n in chosen], only=only)
            self.assertEqual([job.cancel() for job in jobs], [n not in chosen for n in range(4)])

    def test_a_worker_that_cannot_start_raises_at_once(self):
        self.tasks.task(name="tick")(os.getpid)
        for options, text in (
            ({"only": "tock"}, "matches no task.*: tick"),
            ({"concurrency": 0}, "concurrency must be"),
            ({"batch": 0}, "batch must be"),
        ):
            with self.assertRaisesRegex(ValueError, text), self.tasks.worker(**options):
                pass
        self.tasks.task(name="bad", schedule="never")(lambda: None)
        with self.assertRaisesRegex(sqlite3.Error, "the task 'bad'"), self.tasks.worker():
            pass


class MongoDB(Local):
    target = MONGODB
