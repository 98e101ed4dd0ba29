"""job.complete(), which makes a job or a step done in the task's own transaction."""

import asyncio
import contextvars
import gc
import logging
import sqlite3
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from decimal import Decimal
from functools import partial
from unittest import mock

import aiosqlite
import sqlite_msg as msg
import test_supervisor
import test_threads
from installed import MONGODB, PATIENCE_S, column, until
from proxy import Proxy
from sqlalchemy import Integer, NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, scoped_session, sessionmaker
from sqlite_msg._work.write_locks import BlockedStep


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "done"
    value = mapped_column(Integer, primary_key=True)


def insert(value):
    return text(f"INSERT INTO done VALUES ({value})")


class WithEngine(test_threads.Threaded):
    def setUp(self):
        super().setUp()
        self.engine = self.new_engine()
        self.async_engine = create_async_engine(f"sqlite+aiosqlite:///{self.tasks.path}", poolclass=NullPool)

    def new_engine(self, **options):
        engine = create_engine(f"sqlite:///{self.tasks.path}", connect_args={"timeout": PATIENCE_S}, **options)
        self.addCleanup(engine.dispose)
        return engine

    def run_task(self, function, **options):
        """Returns the job of one attempt at function(job)."""

        async def call_async():
            return await function(self.tasks.current_job)

        is_async = asyncio.iscoroutinefunction(function)
        task_options = {name: options.pop(name) for name in ["timeout_ms"] if name in options}
        task = self.task(call_async if is_async else lambda: function(self.tasks.current_job), **task_options)
        job = self.enqueue(task)
        self.logs.clear()
        self.drain(**options)
        return job

    def complete(self, job, value=1):
        with Session(self.engine) as session, session.begin():
            session.add(Row(value=value))
            job.complete(session, result=value)

    def assertFailed(self, job, pattern, rows=(), state="delayed"):
        status = job.status()
        self.assertEqual((status["state"], status["attempts"], self.done()), (state, 1, list(rows)))
        self.assertRegex(status["error"], pattern)

    def assertDone(self, job, result=1, rows=(1,)):
        self.assertEqual((job.result("60s"), self.done()), (result, list(rows)))
        self.assertEqual([each.job_outcome for each in self.logs if hasattr(each, "job_outcome")], ["done"])

    def messages(self, level):
        return [record.getMessage() for record in self.logs if record.levelno == level]


class Local(WithEngine):
    def hosts(self):
        """Returns functions that each commit the row 1 with the result 1 in another way."""

        def session(job):
            self.complete(job)

        def scoped(job):
            session = scoped_session(sessionmaker(self.engine))
            session.add(Row(value=1))
            job.complete(session, result=1)
            session.commit()

        def connection(job):
            with self.engine.begin() as connection:
                connection.execute(insert(1))
                job.complete(connection, result=1)

        def driver(job):
            with closing(sqlite3.connect(self.tasks.path)) as db, db:
                db.execute("INSERT INTO done VALUES (1)")
                job.complete(db, result=1)

        async def async_session(job):
            async with AsyncSession(self.async_engine) as session, session.begin():
                session.add(Row(value=1))
                await job.complete_async(session, result=1)

        async def async_driver(job):
            async with aiosqlite.connect(self.tasks.path) as db:
                await db.execute("INSERT INTO done VALUES (1)")
                await job.complete_async(db, result=1)
                await db.commit()

        async def in_thread(job):
            await asyncio.to_thread(self.complete, job)

        return session, scoped, connection, driver, async_session, async_driver, in_thread

    def test_each_host_commits_its_rows_with_the_job_in_each_kind_of_worker(self):
        for function in self.hosts():
            for options in {}, {"threads": 2}, {"concurrency": 2}, {"batch": 1}:
                with self.subTest(function=function.__name__, **options):
                    self.assertDone(self.run_task(function, **options))
                    self.assertEqual(self.messages(logging.WARNING) + self.messages(logging.ERROR), [])
                with self.db:
                    self.db.execute("DELETE FROM done")

    def test_a_connection_that_only_completes_is_no_participant(self):
        def complete(job):
            with closing(self.tasks.connect()) as observer, closing(sqlite3.connect(self.tasks.path)) as db:
                nodes.append(column(observer, "SELECT node FROM msg_participants"))
                with db:
                    db.execute("INSERT INTO done VALUES (1)")
                    job.complete(db, result=1)
                nodes.append(column(observer, "SELECT node FROM msg_participants"))

        nodes = []
        self.assertDone(self.run_task(complete))
        self.assertCountEqual(*nodes)

    def test_a_connection_that_a_task_opens_does_not_become_a_participant(self):
        def complete(job):
            with closing(self.tasks.connect()) as db, db:
                nodes.append(column(db, "SELECT count(*) FROM msg_participants WHERE node = msg_config('sender_id')"))
                db.execute("INSERT INTO done VALUES (1)")
                job.complete(db, result=1)

        nodes = []
        self.assertDone(self.run_task(complete))
        self.assertEqual(nodes, [[0]])

    def test_opening_the_queue_leaves_a_deferred_transaction_able_to_write(self):
        class Contended(sqlite3.Connection):
            """Another connection commits just after the package has opened the queue."""

            def cursor(self):
                if "FROM msg_cursors" in "".join(statements) and not other.total_changes:
                    other.execute("INSERT INTO done VALUES (0)")
                return super().cursor()

        def complete(job):
            with closing(sqlite3.connect(self.tasks.path, factory=Contended)) as db, db:
                db.set_trace_callback(statements.append)
                db.execute("BEGIN")
                job.complete(db, result=1)
                db.execute("INSERT INTO done VALUES (1)")

        statements = []
        other = self.enterContext(closing(sqlite3.connect(self.tasks.path, timeout=PATIENCE_S, isolation_level=None)))
        other.execute("PRAGMA journal_mode = wal")
        self.assertDone(self.run_task(complete), rows=(0, 1))

    def test_many_threads_commit_each_row_once(self):
        task = self.task(lambda number: self.complete(self.tasks.current_job, number))
        jobs = [self.enqueue(task, number) for number in range(60)]
        self.assertEqual(self.drain(threads=12), 60)
        self.assertEqual(([job.result(0) for job in jobs], self.done()), (list(range(60)), list(range(60))))

    def test_a_plain_worker_needs_no_history(self):
        def handler(job):
            with closing(self.tasks.connect()) as own, own:
                own.execute("INSERT INTO done VALUES (1)")
                job.complete(own)
            with self.assertRaisesRegex(sqlite3.OperationalError, "readonly"):
                self.db.execute("INSERT INTO done VALUES (2)")

        with self.db:
            id = msg.enqueue(self.db, "plain", 1)
        self.assertEqual(msg.Worker(self.db, "plain", handler, idle_ms=0).run(), 1)
        self.assertEqual((msg.status(self.db, id), self.done(), self.logs), (None, [1], []))
        self.assertEqual(column(self.db, "PRAGMA query_only"), [0])

    def uncommitted(self):
        """Returns functions that each call job.complete() without a commit."""
        kept = []

        def rolls_back(job):
            with Session(self.engine) as session:
                session.add(Row(value=1))
                job.complete(session)

        def leaves_open(job):
            kept.append(session := Session(self.engine))
            session.add(Row(value=1))
            job.complete(session)

        async def leaves_open_async(job):
            kept.append(session := AsyncSession(self.async_engine))
            session.add(Row(value=1))
            await job.complete_async(session)

        def catches_the_refusal(job):
            with suppress(TypeError):
                job.complete(self.engine)

        def rolls_a_savepoint_back(job):
            with closing(self.tasks.connect()) as db, db:
                db.executescript("BEGIN; SAVEPOINT inner")
                job.complete(db)
                db.execute("ROLLBACK TO inner")

        return rolls_back, leaves_open, leaves_open_async, catches_the_refusal, rolls_a_savepoint_back

    def test_the_job_is_a_dead_letter_unless_a_transaction_commits(self):
        for function in self.uncommitted():
            for options in {}, {"threads": 2, "concurrency": 2}:
                with self.subTest(function=function.__name__, **options):
                    self.assertFailed(self.run_task(function, **options), "no transaction with that call", state="dead")

    def test_a_call_after_the_commit_makes_a_dead_letter(self):
        def closed_driver(job):
            with closing(self.tasks.connect()) as db, db:
                db.execute("INSERT INTO done VALUES (1)")
            job.complete(db)

        def closed_connection(job):
            with self.engine.begin() as connection:
                connection.execute(insert(1))
            job.complete(connection)

        def committed_block(job):
            with Session(self.engine) as session, session.begin():
                session.add(Row(value=1))
                session.commit()
                job.complete(session)

        def autocommit(job):
            with Session(self.new_engine(isolation_level="AUTOCOMMIT")) as session:
                session.add(Row(value=1))
                try:
                    job.complete(session)
                except sqlite3.Error as error:
                    raise OSError from error

        async def closed_async_driver(job):
            async with aiosqlite.connect(self.tasks.path) as db:
                await db.execute("INSERT INTO done VALUES (1)")
                await db.commit()
            await job.complete_async(db)

        async def closed_async_connection(job):
            async with self.async_engine.begin() as connection:
                await connection.execute(insert(1))
            await job.complete_async(connection)

        sync = closed_driver, closed_connection, committed_block, autocommit
        for function in *sync, closed_async_driver, closed_async_connection:
            for task in function, self.in_step(function):
                with self.subTest(function.__name__, in_step=task is not function):
                    self.assertFailed(self.run_task(task), "Error", rows=[1], state="dead")
                with self.db:
                    self.db.execute("DELETE FROM done")

    def test_an_error_of_the_flush_or_the_commit_is_retried(self):
        def flush(job):
            with Session(self.engine) as session:
                session.add(Row(value=object()))
                job.complete(session)

        def commit(job):
            with closing(sqlite3.connect(self.tasks.path, isolation_level=None)) as db:
                self.assertRaisesRegex(sqlite3.Error, "autocommit", job.complete, db)
                db.executescript(
                    "PRAGMA foreign_keys = on; CREATE TEMP TABLE t(id PRIMARY KEY, parent REFERENCES t DEFERRABLE "
                    "INITIALLY DEFERRED); BEGIN; INSERT INTO t VALUES (1, 2)"
                )
                job.complete(db)
                db.execute("COMMIT")

        for pattern, task in ("binding parameter", flush), ("FOREIGN KEY", commit):
            with self.subTest(pattern):
                self.assertFailed(self.run_task(task), pattern)

    def test_a_late_task_that_was_not_told_to_stop_is_done(self):
        def late(job):
            job._attempt.expire()
            self.complete(job)

        async def blocks_the_loop(job):
            late(job)

        async def returns(job):
            job._attempt.expire()
            return 1

        for task in late, blocks_the_loop, self.in_step(late):
            self.assertDone(self.run_task(task, timeout_ms="1h"))
            with self.db:
                self.db.execute("DELETE FROM done")
        self.assertDone(self.run_task(returns, timeout_ms="1h"), rows=[])

    def test_a_rolled_back_call_may_be_repeated_but_a_committed_one_may_not(self):
        def task(job):
            with Session(self.engine) as session:
                session.add(Row(value=5))
                job.complete(session, result=5)
            self.complete(job)
            with self.assertRaisesRegex(sqlite3.OperationalError, "completed already"):
                self.complete(job, 2)

        self.assertDone(self.run_task(task))
        self.assertEqual(self.messages(logging.ERROR), [])

    def test_a_refusal_rolls_the_transaction_back(self):
        def after(prepare):
            def task(job):
                with Session(self.engine) as session:
                    session.add(Row(value=1))
                    try:
                        prepare(job, session)
                        job.complete(session)
                    finally:
                        session.commit()  # Nothing must be left to commit.

            return task

        def time_out(job, _):
            job._attempt.expire()
            self.assertTrue(job.cancelled)

        for pattern, prepare in (
            ("begin_nested", lambda _, session: (session.execute(insert(3)), session.begin_nested())),
            ("timeout", time_out),
        ):
            with self.subTest(pattern):
                self.assertFailed(self.run_task(after(prepare), timeout_ms="1h"), pattern)

    def test_autocommit_and_wrong_hosts_are_refused(self):
        autocommit = self.new_engine(isolation_level="AUTOCOMMIT")

        def on(connect):
            def task(job):
                with closing(connect()) as host:
                    job.complete(host)

            return task

        def other_queue():
            db = sqlite3.connect(self.tasks.path)
            msg.load(db, self.target, queue="other")
            db.execute("BEGIN")
            return db

        async def without_await(job):
            job.complete(AsyncSession(self.async_engine))

        async def sync_host(job):
            await job.complete_async(Session(self.engine))

        for pattern, function, state in (
            ("autocommit", on(lambda: sqlite3.connect(self.tasks.path, isolation_level=None)), "dead"),
            ("autocommit", on(lambda: Session(autocommit)), "dead"),
            ("the queue 'other'", on(other_queue), "delayed"),
            ("An engine has no transaction", lambda job: job.complete(self.engine), "dead"),
            ("needs a sqlite3.Connection", lambda job: job.complete(), "dead"),
            ("Await job.complete_async", without_await, "delayed"),
            ("Otherwise call job.complete", sync_host, "delayed"),
        ):
            with self.subTest(pattern):
                self.assertFailed(self.run_task(function), pattern, state=state)

    def test_a_job_that_is_no_longer_ours_commits_no_row(self):
        def task(job):
            self.tasks.job(job.id).cancel()
            self.complete(job)

        job = self.run_task(task)
        self.assertEqual((job.status()["state"], self.done()), ("cancelled", []))

    def test_a_call_after_the_handler_has_ended_commits_no_row(self):
        jobs = []
        job = self.run_task(lambda job: jobs.append(job) or 7)
        self.assertRaisesRegex(RuntimeError, "only while the handler runs", self.complete, jobs[0])
        self.assertEqual((job.result(0), self.done()), (7, []))

    def test_whatever_follows_the_commit_is_only_logged(self):
        def raises(error):
            raise error

        for pattern, later in (
            ("mail", lambda job: raises(OSError("mail"))),
            ("Snooze", lambda job: raises(msg.Snooze(0))),
            ("Reject", lambda job: raises(msg.Reject())),
            ("The step 'a' cannot run", lambda job: job.step("a", self.fail)),
            ("The step 'a' cannot run", lambda job: job.sleep("a", "1s")),
        ):
            for options in {}, {"threads": 2}:
                with self.subTest(pattern, **options):
                    self.assertDone(self.run_task(lambda job, later=later: self.complete(job) or later(job), **options))
                    [record] = [each for each in self.logs if each.levelno > logging.INFO]
                    self.assertRegex(repr(record.exc_info[1]), pattern)
                with self.db:
                    self.db.execute("DELETE FROM done")

    def test_a_plain_worker_loses_no_write_on_its_own_connection_silently(self):
        def handler(job):
            if job.value == "before":
                self.db.execute("INSERT INTO done VALUES (2)")
            with closing(self.tasks.connect()) as own, own:
                job.complete(self.db if job.value == "same" else own)

        with self.db:
            msg.enqueue_many(self.db, "plain", ["before", "same"])
        self.assertEqual((msg.Worker(self.db, "plain", handler, idle_ms=0).run(), self.done()), (0, []))
        reasons = column(self.db, "SELECT reason FROM msg_jobs ORDER BY value")
        self.assertRegex("|".join(reasons), "would be lost.*\\|.*of your own")

    def test_a_completed_job_is_never_cancelled(self):
        async def task(job):
            await asyncio.to_thread(self.complete, job)
            job._attempt.expire()
            await asyncio.sleep(0.8)  # The worker looks at the claim every 0.25 s.
            seen.append(job.cancelled)

        seen = []
        self.assertDone(self.run_task(task, timeout_ms="1h"))
        self.assertEqual((seen, self.messages(logging.ERROR)), ([False], []))

    def test_a_thread_that_commits_after_its_handler_has_failed_makes_the_job_done(self):
        def task(job):
            def commit_late():
                with Session(self.engine) as session, session.begin():
                    session.add(Row(value=1))
                    job.complete(session, result=1)
                    has_completed.set()
                    until(lambda: not job._attempt.is_in_handler() and job._attempt.error)

            threads.append(threading.Thread(target=commit_late))
            threads[0].start()
            has_completed.wait(PATIENCE_S)
            raise OSError("gave up")

        threads, has_completed = [], threading.Event()
        job = self.run_task(task)
        threads[0].join()
        self.assertDone(job)

    def test_a_result_that_is_not_stored_is_reported(self):
        def unstorable(job):
            with Session(self.engine) as session, session.begin():
                job.complete(session, result=Decimal(1))

        def returns(job):
            self.complete(job, None)
            return 5

        self.assertRaisesRegex(msg.ResultLost, "Decimal", self.run_task(unstorable).result, "60s")
        [warning] = self.messages(logging.WARNING)
        self.assertIn("cannot be stored", warning)
        self.assertIsNone(self.run_task(returns).result("60s"))
        [warning] = self.messages(logging.WARNING)
        self.assertIn("Pass it to", warning)

    def test_pydantic_converts_the_result(self):
        def price() -> Decimal:
            with self.engine.begin() as connection:
                self.tasks.current_job.complete(connection, result=Decimal("9.90"))
            return Decimal("9.90")

        job = self.enqueue(self.task(price, pydantic=True))
        self.drain()
        self.assertEqual((repr(job.result("60s")), self.messages(logging.WARNING)), ("Decimal('9.90')", []))

    def test_a_step_whose_result_cannot_be_stored_makes_a_dead_letter(self):
        def task(job):
            with suppress(TypeError):
                job.step("charge", lambda: calls.append(1) or Decimal(1))

        for result in Decimal(1), "x" * 2**21:
            status = self.run_task(lambda job, result=result: job.step("charge", lambda: result)).status()
            self.assertEqual((status["state"], status["attempts"]), ("dead", 1))
            self.assertIn("charge", status["error"])
        calls = []
        self.assertEqual((self.run_task(task).status()["state"], calls), ("dead", [1]))

    # --- In a step ---

    def in_step(self, function):
        """Returns a task that runs function(job) as a step, and returns the step's result."""

        async def task(job):
            return await job.step("book", function, job)

        return task if asyncio.iscoroutinefunction(function) else lambda job: job.step("book", function, job)

    def steps_of(self, job):
        return self.db.execute("SELECT name, result FROM msg_steps WHERE id = ? ORDER BY 1", [job.id]).fetchall()

    def test_each_host_commits_its_rows_with_a_step_in_each_kind_of_worker(self):
        for function in self.hosts():
            for options in {}, {"threads": 2}, {"concurrency": 2}, {"batch": 1}:
                with self.subTest(function=function.__name__, **options):
                    self.assertDone(self.run_task(self.in_step(function), **options))
                    self.assertEqual(self.messages(logging.WARNING) + self.messages(logging.ERROR), [])
                with self.db:
                    self.db.execute("DELETE FROM done")

    def test_a_completed_step_is_not_repeated_and_leaves_the_job_unfinished(self):
        def task(job):
            results.append(job.step("book", lambda: self.complete(job) or "ignored"))
            self.complete(job, 2 // (job.attempts - 1))

        results = []
        job = self.run_task(task)
        self.assertFailed(job, "ZeroDivisionError", rows=[1])
        self.assertEqual(self.steps_of(job), [("book", 1)])
        with self.db:
            self.db.execute("UPDATE msg_jobs SET state = 'ready'")
        self.assertEqual((self.drain(), job.result("60s"), results, self.done()), (1, 2, [1, 1], [1, 2]))

    def test_the_job_is_a_dead_letter_unless_the_transaction_of_a_step_commits(self):
        def catches(job):
            with suppress(RuntimeError):
                job.step("book", self.uncommitted()[0], job)

        for task in *map(self.in_step, self.uncommitted()), catches:
            for options in {}, {"threads": 2, "concurrency": 2}:
                with self.subTest(**options):
                    job = self.run_task(task, **options)
                    self.assertFailed(job, "The step 'book' called job.complete.*no transaction", state="dead")
                    self.assertEqual(self.steps_of(job), [])

    def test_an_error_before_the_commit_of_a_step_reaches_the_handler(self):
        def fails(job):
            kept.append(session := Session(self.engine))
            session.add(Row(value=5))
            job.complete(session, result=5)
            raise OSError("mail")

        def task(job):
            self.assertRaisesRegex(OSError, "mail", job.step, "fails", fails, job)
            self.assertEqual(job.step("book", self.complete, job), 1)
            self.assertEqual([name for name, _ in self.steps_of(job)], ["book", "failed:fails"])
            return 1

        kept = []
        self.assertDone(self.run_task(task))

    def test_an_error_after_the_commit_of_a_step_is_only_logged(self):
        def fails(job):
            self.complete(job)
            raise OSError("mail")

        async def snoozes(job):
            await asyncio.to_thread(self.complete, job)
            raise msg.Snooze("1h")

        def completes_again(job):
            self.complete(job)
            self.complete(job, 2)

        for pattern, function in ("mail", fails), ("Snooze", snoozes), ("EXISTS", completes_again):
            with self.subTest(pattern):
                self.assertDone(self.run_task(self.in_step(function)))
                [record] = [each for each in self.logs if each.levelno > logging.INFO]
                self.assertRegex(f"{record.getMessage()} {record.exc_info[1]!r}", f"'book' .* is done.*{pattern}")
            with self.db:
                self.db.execute("DELETE FROM done")

    def test_parallel_steps_each_complete_their_own_record(self):
        async def book(job, value):
            async with AsyncSession(self.async_engine) as session, session.begin():
                session.add(Row(value=value))
                await job.complete_async(session, result=value)
                await asyncio.sleep(0.05)

        async def task(job):
            steps = [job.step(f"book {value}", book, job, value) for value in (1, 2)]
            return await asyncio.gather(*steps, job.step("plain", asyncio.sleep, 0.02, 3))

        self.assertDone(self.run_task(task), result=[1, 2, 3], rows=[1, 2])

    def test_a_refusal_in_a_step_commits_neither_a_row_nor_the_step(self):
        def told_of_timeout(job):
            job._attempt.expire()
            self.assertTrue(job.cancelled)
            self.complete(job)

        def in_other_thread(job):
            with ThreadPoolExecutor() as pool:
                pool.submit(self.complete, job).result()

        def ignores_its_thread(job):
            with ThreadPoolExecutor() as pool:
                pool.submit(self.complete, job)

        async def ignores_its_executor(job):
            with suppress(RuntimeError):
                await asyncio.get_running_loop().run_in_executor(None, self.complete, job)

        def after_the_step(job):
            contexts = []
            job.step("first", lambda: contexts.append(contextvars.copy_context()))
            contexts[0].run(self.complete, job)

        for pattern, task, steps in (
            ("beside the step 'book'", self.in_step(in_other_thread), []),
            ("beside the step 'book'", self.in_step(ignores_its_thread), []),
            ("beside the step 'book'", self.in_step(ignores_its_executor), []),
            ("timeout", self.in_step(told_of_timeout), []),
            ("'first' has left running", after_the_step, [("first", None)]),
        ):
            with self.subTest(pattern):
                self.assertFailed(job := self.run_task(task, timeout_ms="1h"), pattern)
                self.assertEqual(self.steps_of(job), steps)

    def test_a_return_value_that_a_step_does_not_store_is_reported(self):
        def book(job):
            with self.engine.begin() as connection:
                connection.execute(insert(1))
                job.complete(connection)
            return "receipt"

        self.assertDone(self.run_task(self.in_step(book)), result=None)
        [warning] = self.messages(logging.WARNING)
        self.assertRegex(warning, "return value of the step 'book' .* is not stored")

    def test_a_step_of_a_job_that_is_no_longer_ours_commits_no_row(self):
        job = self.run_task(self.in_step(lambda job: self.tasks.job(job.id).cancel() and self.complete(job)))
        self.assertEqual((job.status()["state"], self.done()), ("cancelled", []))

    def test_the_result_of_a_completed_step_is_converted_like_any_other(self):
        def price() -> Decimal:
            with self.engine.begin() as connection:
                connection.execute(insert(1))
                self.tasks.current_job.complete(connection, result=Decimal("9.90"))

        plain = self.enqueue(self.task(lambda: self.tasks.current_job.step("price", price)))
        typed = self.enqueue(self.task(lambda: repr(self.tasks.current_job.step("price", price)), pydantic=True))
        self.drain()
        self.assertEqual((plain.status()["state"], typed.result("60s"), self.done()), ("dead", "Decimal('9.90')", [1]))


class MongoDB(Local):
    target = MONGODB

    def test_a_thread_that_commits_after_its_handler_has_failed_makes_the_job_done(self):
        self.skipTest("On MongoDB the worker's retry needs no write lock, so either side may win.")

    def test_a_step_refuses_a_connection_without_the_workers_outbox(self):
        def book(path, outbox, job):
            with closing(sqlite3.connect(path)) as db, db:
                msg.load(db, self.target, **self.tasks._settings, outbox=outbox)
                job.complete(db)

        for pattern, path, outbox in ("worker's file", self.folder / "b.db", True), ("outbox", self.tasks.path, False):
            job = self.run_task(self.in_step(partial(book, path, outbox)))
            self.assertFailed(job, f"'book' needs .*{pattern}")
            self.assertEqual(self.steps_of(job), [])

    def test_a_step_that_has_committed_outlasts_an_outage(self):
        def book(job):
            self.complete(job)
            proxy.down.set()
            recovery.start()

        proxy = Proxy(self)
        self.tasks.target, recovery = proxy.target, threading.Timer(2, proxy.down.clear)
        self.assertDone(self.run_task(self.in_step(book)))
        recovery.join()

    def test_an_outage_commits_no_row(self):
        def task(job):
            with Session(self.engine) as session:
                session.add(Row(value=5))
                proxy.down.set()
                with self.assertRaisesRegex(sqlite3.OperationalError, "UNAVAILABLE"):
                    job.complete(session)
                session.commit()
            proxy.down.clear()
            until(is_up)
            self.complete(job)

        def is_up():
            with suppress(sqlite3.OperationalError), closing(self.tasks.connect()) as db:
                return db.execute("SELECT msg_ping()").fetchall()

        proxy = Proxy(self)
        self.tasks.target = proxy.target
        self.assertDone(self.run_task(task))


class Locks(WithEngine):
    def warnings(self):
        return [line for line in self.messages(logging.WARNING) if "write lock" in line]

    def test_a_job_that_keeps_the_write_lock_is_named_while_it_does(self):
        def on_engine(job):
            with self.new_engine().begin() as connection:
                connection.execute(insert(1))
                until(self.warnings)

        def without_a_write(job):
            with closing(self.tasks.connect()) as db:
                db.execute("BEGIN IMMEDIATE")
                until(self.warnings)

        async def on_async_engine(job):
            async with self.async_engine.begin() as connection:
                await connection.execute(insert(1))
                await asyncio.to_thread(until, self.warnings)

        for function in on_engine, without_a_write, on_async_engine:
            with self.subTest(function.__name__):
                job = self.run_task(function)
                [warning] = self.warnings()
                self.assertRegex(warning, f"{job.id} has held .* job.complete")
                self.assertEqual(job.status()["state"], "done")

    def test_jobs_that_wait_for_the_lock_or_only_read_are_not_named(self):
        def holds():
            with closing(self.tasks.connect()) as db, db:
                db.execute("INSERT INTO done VALUES (0)")
                is_locked.set()
                until(self.warnings)
                time.sleep(1)  # This leaves the time for a wrong warning.
            is_over.set()

        def waits(write):
            is_locked.wait(PATIENCE_S)
            write()

        def reads():
            with closing(self.tasks.connect()) as db:
                db.executescript("BEGIN; SELECT * FROM done")
                is_over.wait(PATIENCE_S)

        is_locked, is_over = threading.Event(), threading.Event()
        others = lambda: waits(lambda: self.record(1)), lambda: waits(lambda: self.complete(self.tasks.current_job, 2))
        holder, *_ = [self.enqueue(self.task(function)) for function in (holds, reads, *others)]
        self.assertEqual(self.drain(threads=4), 4)
        self.assertEqual([holder.id in warning for warning in self.warnings()], [True])

    def test_a_step_that_its_own_task_blocks_fails_with_the_remedy(self):
        def on_engine(job):
            with self.engine.begin() as connection:
                connection.execute(insert(1))
                job.step("charge", int)

        def on_driver(job):
            with closing(sqlite3.connect(self.tasks.path)) as db:
                db.execute("INSERT INTO done VALUES (1)")
                job.step("charge", int)

        self.tasks._on_connect = lambda db: db.execute("PRAGMA busy_timeout = 50")
        self.enterContext(mock.patch("sqlite_msg._work.write_locks._SUSPECT_S", 0.2))
        for block, state in (on_engine, "dead"), (on_driver, "delayed"):
            for options in {}, {"threads": 2}:
                status = self.run_task(block, **options).status()
                self.assertEqual((status["state"], self.done()), (state, []))
                self.assertRegex(status["error"], "'charge' cannot commit.*Commit that transaction before")

    def test_a_step_outlasts_the_lock_of_a_request(self):
        def request():
            with self.engine.begin() as connection:
                connection.execute(insert(1))
                is_locked.set()
                time.sleep(1)

        def task(job):
            thread.start()
            is_locked.wait(PATIENCE_S)
            return job.step("charge", lambda: 1)

        self.tasks._on_connect = lambda db: db.execute("PRAGMA busy_timeout = 50")
        is_locked, thread = threading.Event(), threading.Thread(target=request)
        self.assertDone(self.run_task(task))
        thread.join()

    def test_a_step_is_not_blamed_for_a_transaction_that_began_during_its_wait(self):
        def task(job):
            with closing(self.tasks.connect()) as db:
                blocked = BlockedStep(job._attempt, "charge")
                for _ in range(2):
                    db.commit()
                    db.execute("INSERT INTO done VALUES (1)")
                    blocked.refuse_own_lock()
                self.assertRaisesRegex(RuntimeError, "its own task", blocked.refuse_own_lock)
            return 1

        self.assertDone(self.run_task(task))

    def test_the_thread_that_looks_for_locks_never_touches_a_connection(self):
        """With a newer SQLite that would wait for a running statement, and stop all threads meanwhile."""

        class Watched(sqlite3.Connection):
            def __getattribute__(self, name):
                threads.add(threading.current_thread().name)
                return super().__getattribute__(name)

        def task(job):
            with engine.begin() as connection:
                connection.execute(insert(1))
                until(self.warnings)
            return 1

        threads, engine = set(), create_engine(f"sqlite:///{self.tasks.path}", connect_args={"factory": Watched})
        self.addCleanup(engine.dispose)
        self.assertDone(self.run_task(task))
        self.assertEqual(threads, {threading.current_thread().name})

    def test_a_transaction_that_a_failed_task_leaves_open_is_rolled_back(self):
        def in_scoped_session(job):
            scoped.add(Row(value=5))
            scoped.flush()
            raise OSError("mail")

        def on_connection(job):
            kept.append(self.engine.connect())
            kept[-1].execute(insert(5))
            raise OSError("mail")

        def commits(job):
            scoped.add(Row(value=1))
            scoped.commit()
            return 1

        scoped, kept = scoped_session(sessionmaker(self.engine)), []
        for function in in_scoped_session, on_connection:
            for options in {}, {"threads": 2}:
                job = self.run_task(function, **options)
                self.assertFailed(job, "mail")
                [warning] = self.messages(logging.WARNING)
                self.assertRegex(warning, f"{job.id} has left .* was rolled back")
        self.assertDone(self.run_task(commits))

    def test_a_task_that_returns_without_committing_its_session_fails(self):
        def task(job):
            scoped.add(Row(value=5))
            scoped.flush()
            return 1

        async def async_task(job):
            return task(job)

        scoped = scoped_session(sessionmaker(self.engine))
        for function, options in (task, {}), (task, {"threads": 2}), (async_task, {}):
            self.assertFailed(self.run_task(function, **options), "without committing")

    def test_an_async_session_that_is_left_open_frees_the_lock(self):
        async def task(job):
            session = AsyncSession(self.async_engine)
            session.add(Row(value=5))
            await session.flush()

        self.enterContext(warnings.catch_warnings(action="ignore"))
        gc.disable()
        self.addCleanup(gc.enable)
        for options in {}, {"concurrency": 2}:
            with self.assertLogs("sqlalchemy.pool", "ERROR"):
                self.assertFailed(self.run_task(task, **options), "without committing")
            self.assertIn("was rolled back", self.messages(logging.WARNING)[0])

    def test_a_session_that_has_committed_through_its_driver_may_stay_open(self):
        def task(job):
            session.add(Row(value=1))
            session.flush()
            session.connection().connection.commit()
            return 1

        session = self.enterContext(Session(self.engine))
        self.assertDone(self.run_task(task))

    def test_an_async_task_that_has_blocked_past_its_timeout_can_reject_its_job(self):
        async def task(job):
            time.sleep(0.2)
            raise msg.Reject("declined")

        for options in {}, {"concurrency": 2}:
            self.assertFailed(self.run_task(task, timeout_ms=100, **options), "declined", state="dead")

    def test_a_plain_worker_names_a_handler_that_keeps_the_lock(self):
        def handler(job):
            self.db.execute("INSERT INTO done VALUES (1)")
            until(self.warnings)

        with self.db:
            id = msg.enqueue(self.db, "plain", 1)
        self.assertEqual(msg.Worker(self.db, "plain", handler, idle_ms=0).run(), 1)
        self.assertEqual([id in warning for warning in self.warnings()], [True])

    def test_a_plain_worker_reports_discarded_writes_once(self):
        def handler(job):
            if job.value:
                self.db.execute("INSERT INTO done VALUES (1)")
            raise error

        for batch in 1, 9:
            for error in msg.Snooze("1h"), msg.Reject():
                for count in 1, 0:
                    with self.db:
                        msg.enqueue_many(self.db, "plain", [count] * 3)
                    self.logs.clear()
                    msg.Worker(self.db, "plain", handler, idle_ms=0, batch=batch).run()
                    expected = f"raised {type(error).__name__}, which discards"
                    self.assertEqual([expected in line for line in self.messages(logging.WARNING)], [True] * count)


APPLICATION = """
import os, sqlite3, time
import sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", os.environ["TARGET"], queue=os.environ["QUEUE"], lease_ms="1h")

@tasks.task(max_attempts=3)
def ends(when):
    job, db = tasks.current_job, sqlite3.connect("shop.db", timeout=60)
    with db:
        db.execute("INSERT INTO done VALUES (?)", [when])
        job.complete(db, result=job.attempts)
        if when == "before" and job.attempts == 1:
            os._exit(9)
    if when == "after":
        os._exit(9)
    if when == "hangs":
        time.sleep(9999)

@tasks.task(max_attempts=3)
def in_step(when):
    return [tasks.current_job.step("book", ends, when), tasks.current_job.attempts]
"""


class Kills(test_supervisor.Command):
    def test_rows_commit_once_whenever_the_process_ends(self):
        (self.folder / "shop.py").write_text(APPLICATION)
        jobs = [self.enqueue("ends", "before"), self.enqueue("ends", "after")]
        jobs.append(self.enqueue("ends", "hangs", timeout_ms=3000, delay_ms=0))
        self.burst()
        self.assertEqual([job.result("60s") for job in jobs][:2], [2, 1])
        self.assertEqual(column(self.db, "SELECT value FROM done ORDER BY 1"), ["after", "before", "hangs"])
        for job in jobs[1:]:
            self.assertRegex(self.log(), f"{job.id} .* done: The job was completed, but its handler did not return")

    def test_the_rows_of_a_step_commit_once_whenever_the_process_ends(self):
        (self.folder / "shop.py").write_text(APPLICATION)
        jobs = [self.enqueue("in_step", "before"), self.enqueue("in_step", "after")]
        self.burst()
        self.assertEqual([job.result("60s") for job in jobs], [[2, 2], [1, 2]])
        self.assertEqual(column(self.db, "SELECT value FROM done ORDER BY 1"), ["after", "before"])


class KillsOnMongoDB(Kills):
    target = MONGODB
