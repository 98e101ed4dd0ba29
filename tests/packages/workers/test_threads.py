"""Sync tasks in threads, and the claims and commits that concurrent jobs share."""

import asyncio
import os
import sqlite3
import sys
import threading
import uuid
from contextlib import closing
from unittest import mock

import aiosqlite
import sqlite_msg as msg
import test_hooks
from installed import MONGODB, PATIENCE_S, Case, column, until
from proxy import Proxy
from sqlite_msg._tasks.worker import TaskWorker
from sqlite_msg._work.endings import Ending


class Threaded(test_hooks.WithTasks):
    def setUp(self):
        super().setUp()
        self.connections, self.statements = [], []
        self.tasks._on_connect = self.connections.append
        self.db.execute("CREATE TABLE done(value)")
        with self.db:
            self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")

    def task(self, function, **options):
        return self.tasks.task(name=f"t{uuid.uuid4().hex}", **options)(function)

    def record(self, value):
        """Commits a row together with the running job or step, whose result it is."""
        with closing(sqlite3.connect(self.tasks.path, timeout=PATIENCE_S)) as db, db:
            db.execute("INSERT INTO done VALUES (?)", [value])
            self.tasks.current_job.complete(db, value)

    def done(self):
        return column(self.db, "SELECT value FROM done ORDER BY 1")

    def drain(self, **options):
        """Runs a worker until it is idle, and keeps the statements of its own connection."""
        with closing(self.tasks._connect_worker()) as db:
            self.tasks._declare(db)
            self.connections.clear()
            db.set_trace_callback(self.trace)
            self.worker = TaskWorker(self.tasks, db, idle_ms=0, handle_signals=False, **options)
            self.worker._new_scope = self.new_scope
            return self.worker.run()

    def new_scope(self, state):
        self.state = state
        return TaskWorker._new_scope(self.worker, state)

    def trace(self, sql):
        self.statements.append(sql)

    def summary(self, jobs):
        return [(status["state"], status["attempts"]) for status in (job.status() for job in jobs)]


class Local(Threaded):
    def test_each_thread_records_its_steps_on_a_connection_of_its_own(self):
        def meet(number):
            meeting.wait()
            return 1 / number

        meeting = threading.Barrier(3, timeout=PATIENCE_S)
        task = self.task(lambda number: self.tasks.current_job.step("meet", meet, number))
        jobs = [self.enqueue(task, number) for number in range(6)]
        self.assertEqual((self.drain(threads=3), len(self.connections)), (5, 3))
        for db in self.connections:
            self.assertRaisesRegex(sqlite3.ProgrammingError, "closed", db.execute, "SELECT 1")
        self.assertEqual(jobs[2].result(0), 0.5)

    def run_behind_one_commit(self, count, end):
        """Job 0 finishes first. The others call `end` and finish while the worker acknowledges it."""

        def wait(number):
            tokens.add(self.tasks.current_job.token)
            calls.append(number)
            started.wait()
            if number:
                is_settling.wait(PATIENCE_S)
                end(number)
            return number

        def trace(sql):
            self.statements.append(sql)
            if sql == "BEGIN" and not is_settling.is_set():
                is_settling.set()
                until(lambda: len(self.state.finished) == count - 1)

        tokens, calls, self.trace = set(), [], trace
        started, is_settling, task = threading.Barrier(count, timeout=PATIENCE_S), threading.Event(), self.task(wait)
        jobs = [self.enqueue(task, number) for number in range(count)]
        self.drain(threads=count)
        self.assertEqual((len(tokens), sorted(calls)), (1, list(range(count))))
        return jobs

    def test_one_claim_fills_all_slots_and_jobs_without_writes_share_a_commit(self):
        jobs = self.run_behind_one_commit(20, int)
        self.assertEqual((self.statements.count("COMMIT"), self.connections), (2, []))
        self.assertEqual([job.result(0) for job in jobs], list(range(20)))

    def test_a_cancelled_job_neither_holds_up_nor_repeats_its_group(self):
        jobs = self.run_behind_one_commit(5, lambda n: n == 2 and self.tasks.job(self.tasks.current_job.id).cancel())
        self.assertEqual([state for state, _ in self.summary(jobs)], ["done", "done", "cancelled", "done", "done"])
        self.assertEqual(sorted(record.job_outcome for record in self.logs), ["cancelled", *["done"] * 4])

    def test_ordinary_retries_share_a_claim_and_a_lost_job_runs_alone(self):
        def note(name):
            running.add(name)
            tokens[name] = self.tasks.current_job.token
            if name.startswith("retried"):
                meeting.wait()
            company[name] = running - {name}
            running.remove(name)

        running, tokens, company, meeting = set(), {}, {}, threading.Barrier(2, timeout=PATIENCE_S)
        task = self.task(note)
        jobs = [self.enqueue(task, name) for name in ("retried 1", "retried 2")]
        jobs.append(self.enqueue(task.using(max_attempts=3), "lost"))
        with self.db:
            claims = self.db.execute("SELECT id, token FROM msg_claim(?, 3, '1h')", [task.topic]).fetchall()
        for claim, ending in zip(claims, ["msg_release(?, ?)"] * 2 + ["msg_extend(?, 1, ?)"], strict=True):
            column(self.db, f"SELECT {ending}", *claim)
        jobs += [self.enqueue(task.using(max_attempts=1), "once"), self.enqueue(task, "new")]
        self.work_on(jobs, threads=5)
        self.assertEqual((tokens["retried 1"], len(set(tokens.values()))), (tokens["retried 2"], 4))
        self.assertEqual((company["lost"], [name for name in company if "lost" in company[name]]), (set(), []))

    def test_threads_and_concurrency_each_limit_their_own_tasks(self):
        def enter(kind):
            running[kind].append(1)
            most[kind].append(len(running[kind]))

        def all_have_met():
            return len(most["sync"]) >= 2 and len(most["async"]) >= concurrency

        def blocks():
            enter("sync")
            until(all_have_met)
            running["sync"].pop()

        async def waits():
            enter("async")
            await asyncio.to_thread(until, all_have_met)
            running["async"].pop()

        concurrency, running, most = 3, {"sync": [], "async": []}, {"sync": [], "async": []}
        for task, count in (self.task(blocks), 2), (self.task(waits), 8), (self.task(blocks), 6):
            for _ in range(count):
                self.enqueue(task)
        self.assertEqual(self.drain(threads=2, concurrency=concurrency), 16)
        self.assertEqual((max(most["sync"]), max(most["async"])), (2, 3))

    def test_without_concurrency_async_tasks_run_one_at_a_time(self):
        async def write(number):
            running.append(number)
            await asyncio.sleep(0.01)
            self.record(running.pop() + len(running))

        running, task = [], self.task(write)
        jobs = [self.enqueue(task, number) for number in range(4)]
        self.assertEqual(self.drain(threads=4), 4)
        self.assertEqual(([job.result(0) for job in jobs], self.done()), ([0, 1, 2, 3], [0, 1, 2, 3]))

    def test_a_hook_begins_and_ends_in_the_thread_of_its_task(self):
        def watch(job):
            began = threading.current_thread()
            try:
                yield
            finally:
                threads.append({began, threading.current_thread(), ran_in[job.id]})

        def act(number):
            ran_in[self.tasks.current_job.id] = threading.current_thread()
            return 1 / number

        threads, ran_in, task = [], {}, self.task(act)
        self.add(msg.around_run, watch)
        for number in range(6):
            self.enqueue(task, number)
        self.assertEqual((self.drain(threads=3), [len(each) for each in threads]), (5, [1] * 6))

    def test_a_stopping_worker_waits_for_a_failing_store_once_and_not_for_each_job(self):
        def fail(*_):
            calls.append(1)
            until(lambda: len(calls) > 1 or len(self.state.finished) == 4)
            raise sqlite3.OperationalError("database is locked")

        calls, meeting = [], threading.Barrier(5, lambda: self.worker.stop(), PATIENCE_S)
        task = self.task(lambda: meeting.wait() / 0)
        for _ in range(5):
            self.enqueue(task)
        with mock.patch.object(Ending, "settle", fail):
            self.assertEqual(self.drain(threads=5), 0)
        outcomes = [record.job_outcome for record in self.logs if hasattr(record, "job_outcome")]
        self.assertEqual((len(calls), outcomes), (1, ["lost"] * 5))

    def test_an_exit_ends_the_run_after_the_other_threads_have_finished(self):
        def act(exits):
            meeting.wait()
            if exits:
                sys.exit(3)
            until(lambda: self.tasks.current_job.stopping)

        meeting, task = threading.Barrier(2, timeout=PATIENCE_S), self.task(act)
        jobs = [self.enqueue(task, exits) for exits in (True, False, False)]
        self.assertRaises(SystemExit, self.drain, threads=2)
        self.assertEqual(self.summary(jobs), [("delayed", 1), ("done", 1), ("ready", 0)])

    def test_a_forked_child_keeps_its_exit_status_and_leaves_the_job_alone(self):
        def forks():
            if (pid := os.fork()) == 0:
                sys.exit(7)
            return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

        job = self.enqueue(self.task(forks))
        self.assertEqual((self.drain(threads=2), job.result(0)), (1, 7))

    def test_bad_options_are_refused(self):
        for options in {"threads": 0}, {"threads": "2"}, {"threads": 1001}:
            with self.assertRaisesRegex(ValueError, "threads"), self.tasks.worker(**options):
                pass


class MongoDB(Local):
    target = MONGODB


class Outage(Threaded):
    target = MONGODB

    def test_finished_jobs_and_a_first_use_of_the_connection_outlast_an_outage(self):
        def act(number):
            calls.append(number)
            meeting.wait()
            if number == 0:
                self.tasks.current_job.step("first", int)

        proxy, calls = Proxy(self), []
        meeting, task = threading.Barrier(4, proxy.down.set, PATIENCE_S), self.task(act)
        jobs = [self.enqueue(task, number) for number in range(4)]
        self.tasks.target = proxy.target
        with self.tasks.worker(threads=4):
            try:
                until(lambda: any("waits for the server" in record.getMessage() for record in self.logs))
            finally:
                proxy.down.clear()
            until(lambda: sum(hasattr(record, "job_outcome") for record in self.logs) == 4)
        self.tasks.target = self.target
        self.assertEqual((sorted(calls), self.summary(jobs)), ([0, 1, 2, 3], [("done", 1)] * 4))


class Libraries(Case):
    def test_a_private_name_that_is_gone_is_explained(self):
        async def main():
            async with aiosqlite.connect(":memory:") as db:
                with mock.patch.object(aiosqlite.Connection, "_execute", property()):
                    await msg.load_async(db)

        self.assertRaisesRegex(RuntimeError, "'_execute' of aiosqlite", asyncio.run, main())

    def test_tasks_with_a_timeout_are_defined_in_a_python_that_loads_no_extension(self):
        program = """if True:
            import functools, sqlite3
            class Plain(sqlite3.Connection):
                enable_load_extension = property()
            sqlite3.connect = functools.partial(sqlite3.connect, factory=Plain)
            import django, django.conf, sqlite_msg
            backend = "django.tasks.backends.immediate.ImmediateBackend"
            django.conf.settings.configure(TASKS={"default": {"BACKEND": backend}})
            django.setup()
            import sqlite_msg.django
            def double(n):
                return 2 * n
            print(sqlite_msg.Tasks("shop.db").task(timeout_ms="30s")(double).using(timeout_ms="1m")(1))
            print(sqlite_msg.django.task(timeout_ms="30s")(double).call(2))"""
        self.assertEqual(self.run_program(sys.executable, "-c", program), "2\n4\n")
