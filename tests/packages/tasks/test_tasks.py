"""Tasks in one process: enqueueing, drain(), results, schedules and dependencies."""

import asyncio
import json
import runpy
import sqlite3
import time
import uuid
from contextlib import closing, nullcontext
from datetime import date, timedelta
from functools import partial
from unittest.mock import patch

import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, column, stores_differ

WEEK_MS = 7 * 86_400_000


class Local(Case):
    def setUp(self):
        super().setUp()
        self.queue = f"q{uuid.uuid4().hex}"
        self.tasks = self.new_tasks()
        self.db = self.plain()
        self.db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.calls = []

        @self.tasks.task
        def echo(value=None):
            self.calls.append(value)
            return value

        self.echo = echo

    def new_tasks(self, **options):
        return msg.Tasks(self.folder / "shop.db", self.target, queue=self.queue, **options)

    def plain(self, name="shop.db", **how):
        return self.enterContext(closing(sqlite3.connect(self.folder / name, **how)))

    def sql(self, sql, *parameters):
        with closing(self.tasks.connect()) as db, db:
            return db.execute(sql, parameters).fetchall()

    def enqueue(self, task, *args, **kwargs):
        with self.db:
            return task.enqueue(self.db, *args, **kwargs)

    def test_a_job_commits_and_rolls_back_with_the_application(self):
        self.db.execute("INSERT INTO done VALUES ('undone')")
        undone = self.echo.enqueue(self.db, "undone")
        self.db.rollback()
        kept = self.enqueue(self.echo, "kept")
        self.assertEqual(kept.status()["state"], "ready")
        with self.assertRaises(TimeoutError):
            kept.result(timeout_ms=0)
        self.assertEqual(self.tasks.drain(), 1)
        self.assertEqual(self.calls, ["kept"])
        self.assertEqual(self.tasks.job(kept.id).result(timeout_ms="10s"), "kept")
        self.assertEqual(asyncio.run(kept.result_async()), "kept")
        self.assertIsNone(undone.status())

    def test_the_first_enqueue_may_be_in_a_transaction_on_a_new_file(self):
        tasks = self.new_tasks(journal_mode="wal")
        tasks.path = self.folder / "new.db"
        with self.plain("new.db") as db:
            db.executescript("BEGIN; CREATE TABLE orders(id)")
            tasks.task(name="first")(lambda: None).enqueue(db)
        self.assertEqual(tasks.drain(), 1)

    def test_arguments_and_results_keep_their_type(self):
        values = [None, True, 2**62, 0.1, 1.0, "7", "[1]", "ü\0", [], {"": {"$oid": [2**70, False]}}]
        jobs = [self.enqueue(self.echo, value=value) for value in values]
        self.tasks.drain()
        self.assertEqual(repr(self.calls), repr(values))
        self.assertEqual(repr([job.result() for job in jobs]), repr(values))

    def test_a_result_that_cannot_be_stored_raises_and_holds_up_no_waiting_job(self):
        results = {"type date": [date.today()], "the key 7": {7: 3}, "too large": 2**64, "another key": {"$error": ""}}
        give = self.tasks.task(name="give")(lambda reason: results[reason])
        last = self.enqueue(self.echo.after(map(give.call, results)), {"$error": "an ordinary key", "code": 7})
        with self.assertLogs("sqlite_msg", "WARNING") as logs:
            self.assertEqual(self.tasks.drain(), 5)
        self.assertEqual(["cannot be stored" in line for line in logs.output], [True] * 4)
        for reason, job in zip(results, last.dependencies, strict=True):
            with self.assertRaisesRegex(msg.ResultLost, reason) as raised:
                job.result()
            self.assertEqual(job.status()["result"], {"$error": raised.exception.reason})
        self.assertRaises(msg.ResultLost, asyncio.run, job.result_async())
        self.assertEqual(last.result(), {"$error": "an ordinary key", "code": 7})

    def test_every_send_refuses_what_would_change(self):
        db = self.enterContext(closing(self.tasks.connect()))
        for send in (
            partial(msg.enqueue, db, "t"),
            partial(msg.send, db, "t"),
            partial(msg.reply, db, "1" * 24),
            partial(msg.schedule, db, "s", "@daily", "t"),
            partial(msg.call, db, "t", timeout_ms="1s"),
            lambda value, **options: msg.enqueue_many(db, "t", [value], **options),
        ):
            self.assertRaisesRegex(TypeError, "the key 7", send, {7: 2})
            self.assertRaisesRegex(TypeError, "type date", send, date.today())
            self.assertRaisesRegex(TypeError, "'map': the key 7", send, 1, map={7: 2})
            self.assertRaisesRegex(TypeError, "'additional': the key 7", send, 1, additional=[{7: 2}])

    def test_a_result_that_history_has_cut_raises(self):
        values = [b"%" * 2_000_000, "x" * 2_000_000, ["row"] * 300_000]
        export = self.tasks.task(name="export")(lambda n: values[n])
        jobs = [self.enqueue(export, n) for n in range(3)]
        self.assertEqual(self.tasks.drain(), 3)
        for job in jobs:
            with self.assertRaises(msg.ResultTruncated) as raised:
                job.result()
            self.assertEqual((raised.exception.id, raised.exception.status["state"]), (job.id, "done"))
        self.assertNotIsInstance(raised.exception, msg.JobFailed)
        self.assertRaises(msg.ResultTruncated, asyncio.run, job.result_async())

    def test_a_rejected_job_is_dead_at_once(self):
        @self.tasks.task
        def charge():
            raise msg.Reject("card declined") from KeyError("cause")

        job = self.enqueue(charge)
        with self.assertLogs("sqlite_msg", "ERROR"):
            self.assertEqual(self.tasks.drain(), 0)
        self.assertRaisesRegex(msg.JobFailed, "card declined", job.result, 0)
        self.assertEqual(job.status()["attempts"], 1)
        self.assertIn("KeyError: 'cause'", job.status()["detail"])

    def test_a_task_may_have_arguments_that_are_named_like_ours(self):
        task = self.tasks.task(name="any")(lambda **kwargs: kwargs)
        with self.db:
            job = task.enqueue(self.db, db=1, self=2, priority=3)
        self.tasks.drain()
        self.assertEqual(job.result(), {"db": 1, "self": 2, "priority": 3})

    def test_bad_arguments_are_refused_at_the_call(self):
        cycle = []
        cycle.append(cycle)
        for value in ({1}, b"x", date.today(), float("nan"), [{"a": {1: 2}}], object(), cycle, "\ud800"):
            with self.subTest(value=value), self.assertRaisesRegex(TypeError, "JSON cannot hold.*'echo'"):
                self.echo.enqueue(self.db, value)
        with self.assertRaisesRegex(TypeError, "'echo' cannot be called this way"):
            self.echo.enqueue(self.db, 1, 2)
        with self.assertRaisesRegex(TypeError, "needs a sqlite3.Connection as its first"):
            self.echo.enqueue(7)
        self.assertFalse(self.db.in_transaction)
        with self.assertRaisesRegex(sqlite3.Error, "did you mean 'delay_ms'"):
            self.enqueue(self.echo.using(dealy_ms=1))
        self.assertEqual(self.sql("SELECT id FROM msg_jobs"), [])

    def test_bad_declarations_are_refused(self):
        task = self.tasks.task
        for message, declare in {
            "'echo' exists": lambda: task(name="echo")(lambda: 1),
            "cannot name a task": lambda: task(lambda: 1),
            "Shorten it by 1 bytes": lambda: task(name="ü" * 125)(lambda: 1),
            "Shorten it by 2 bytes": lambda: self.tasks.handler("a" * 257)(lambda job: 1),
            "generator": lambda: task(name="a")(lambda: (yield)),
            "timeout_ms must be": lambda: task(name="a", timeout_ms="soon")(lambda: 1),
            "not '1m30'": lambda: task(name="a", timeout_ms="1m30")(lambda: 1),
            "did you mean 'max_attempts'": lambda: task(name="a", max_atempts=1)(lambda: 1),
            "max_attempts must be": lambda: task(name="a", max_attempts=0)(lambda: 1),
            "backoff_ms must be": lambda: self.tasks.handler("a", backoff_ms="soon")(lambda job: 1),
            "must not be below": lambda: task(name="a", backoff_ms="1h", backoff_max_ms="1m")(lambda: 1),
            "unexpected keyword": lambda: self.tasks.subscriber("a", name="b", priority=1),
            "missing a required argument": lambda: task(name="a", schedule="@daily")(lambda day: 1),
            "takes a function": lambda: task("a"),
            "path of a database file": lambda: msg.Tasks(":memory:"),
            "not enqueued yet": lambda: self.echo.after([self.tasks.job("0" * 24)]),
        }.items():
            with self.subTest(message), self.assertRaisesRegex((TypeError, ValueError), message):
                declare()

    def test_a_connection_to_another_queue_is_refused(self):
        other_queue, other_store = self.plain(), self.plain("other.db")
        msg.load(other_queue, self.target, queue="other")
        msg.load(other_store, "local", queue=self.queue)
        for db in (other_queue, other_store):
            with self.assertRaisesRegex(sqlite3.ProgrammingError, "the workers of these tasks use"):
                self.echo.enqueue(db)

    def test_send_options(self):
        urgent = self.tasks.task(name="urgent", priority=1, key="k")(self.calls.append)
        later = self.enqueue(self.echo.using(delay_ms=timedelta(hours=1)), "later")
        self.enqueue(self.echo, "plain")
        self.enqueue(urgent, "urgent")
        self.enqueue(urgent, "duplicate")
        self.enqueue(urgent.using(priority=2000, key=None), "last")
        self.tasks.drain()
        self.assertEqual(self.calls, ["urgent", "plain", "last"])
        self.assertEqual(later.status()["state"], "delayed")

    def test_cancel_before_any_worker_has_started(self):
        job = self.enqueue(self.echo)
        self.assertEqual([job.cancel(), job.cancel()], [True, False])
        self.assertRaises(msg.JobCancelled, job.result)

    def test_cancel_joins_the_transaction_of_a_request(self):
        job = self.enqueue(self.echo)
        self.assertTrue(job.cancel(self.db))
        self.db.rollback()
        self.assertEqual(job.status()["state"], "ready")
        with self.plain() as db:
            db.execute("INSERT INTO done VALUES ('cancelled')")
            self.assertEqual([job.cancel(db), job.cancel(db)], [True, False])
        self.assertRaises(msg.JobCancelled, job.result, "10s")

    def test_cancel_async_takes_an_async_session(self):
        from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

        async def cancel(job):
            engine = create_async_engine(f"sqlite+aiosqlite:///{self.tasks.path}")
            async with AsyncSession(engine) as session, session.begin():
                self.assertRaisesRegex(TypeError, "cancel_async", job.cancel, session)
                self.assertTrue(await job.cancel_async(session))
            await engine.dispose()

        asyncio.run(cancel(job := self.enqueue(self.echo)))
        self.assertRaises(msg.JobCancelled, job.result, "10s")

    def test_connect_sets_a_busy_timeout_that_on_connect_may_change(self):
        self.assertEqual(self.sql("PRAGMA busy_timeout"), [(30_000,)])
        self.tasks = self.new_tasks(on_connect=lambda db: db.execute("PRAGMA busy_timeout = 70"))
        self.assertEqual(self.sql("PRAGMA busy_timeout"), [(70,)])

    def test_a_policy_among_the_options_shows_the_row_to_write(self):
        advice = r"INSERT INTO msg_policies\(topic, rate_per_s\) VALUES \('tasks.mail', "
        self.assertRaisesRegex(TypeError, advice, self.tasks.task(name="mail", rate_per_s=5), lambda: None)

    def test_database_work_commits_with_the_job(self):
        tasks = self.new_tasks(on_connect=lambda db: db.create_function("twice", 1, lambda n: 2 * n))

        @tasks.task(max_attempts=1)
        def write(n):
            job = tasks.current_job
            with closing(tasks.connect()) as db, db:
                db.execute("INSERT INTO done VALUES (?1), (twice(?1))", (n,))
                self.echo.using(delay_ms="1h").enqueue(db, n)
                job.complete(db, 1 / n)

        good, bad = self.enqueue(write, 4), self.enqueue(write, 0)
        with self.assertLogs("sqlite_msg", "INFO") as logs:
            self.assertEqual(tasks.drain(), 1)
        self.assertEqual(len(logs.output), 2)
        self.assertIn(f"write {good.id} (attempt 1) done", logs.output[0])
        self.assertEqual(column(self.db, "SELECT value FROM done"), [4, 8])
        self.assertEqual(self.sql("SELECT value ->> 'args' FROM msg_jobs WHERE state = 'delayed'"), [("[4]",)])
        with self.assertRaisesRegex(msg.JobFailed, "ZeroDivisionError"):
            bad.result()
        self.assertIn("1 / n", bad.status()["detail"])
        with self.assertRaisesRegex(RuntimeError, "only while a worker runs a task"):
            write(1)

    def test_bad_values_are_retried(self):
        self.sql("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
        for value in ("nonsense", b"\x80", None, "[1]", '{"args": 1}', '{"timeout_ms": []}', '{"to": 1}'):
            self.sql("INSERT INTO msg_jobs(topic, value) VALUES ('tasks.echo', ?)", value)
        with self.assertLogs("sqlite_msg", "ERROR"):
            self.assertEqual(self.tasks.drain(), 0)
        self.assertEqual(self.calls, [])
        self.assertEqual(self.sql("SELECT state, attempts FROM msg_jobs"), [("delayed", 1)] * 7)

    def test_two_modules_cannot_use_one_name_on_one_queue(self):
        def define(module, tasks, decorator="tasks.task", run_name=None):
            file = self.folder / f"{module}.py"
            file.write_text(f"@{decorator}\ndef cleanup(): pass")
            runpy.run_path(str(file), {"tasks": tasks}, run_name or module)

        define("billing", self.tasks)
        with self.assertRaisesRegex(ValueError, r"billing\.py and .*mail\.py both .* 'cleanup'"):
            define("mail", self.new_tasks())
        define("billing", self.new_tasks(), run_name="__main__")  # A script may also be imported.
        define("mail", msg.Tasks(self.folder / "shop.db", self.target, queue="other"))
        define("mail", self.new_tasks(), "tasks.task(name='mail.cleanup')")

    @stores_differ
    def test_the_tasks_of_two_files_share_their_names_only_on_mongodb(self):
        other = msg.Tasks(self.folder / "other.db", self.target, queue=self.queue)
        with self.assertRaisesRegex(ValueError, "both") if self.target == MONGODB else nullcontext():
            other.task(name="echo")(json.dumps)

    def test_a_worker_claims_only_the_jobs_of_its_own_tasks(self):
        foreign = ["mail", "tasks.other", "tasks.own.0.", "tasks.own.0000", "tasks.ownx0"]
        self.sql("INSERT INTO msg_jobs(topic, value) SELECT value, '{}' FROM json_each(?)", json.dumps(foreign))
        for count in 0, 1, 2, 1000:  # The names of the last worker do not fit into a pattern.
            tasks = self.new_tasks()
            own = [tasks.task(name=f"own.{n}")(lambda: None) for n in range(count)]
            jobs = [self.enqueue(task) for task in own[:1] + own[-1:]]
            with self.subTest(count), self.assertNoLogs("sqlite_msg", "WARNING"):
                self.assertEqual(tasks.drain(), len(jobs))
        self.assertCountEqual(self.sql("SELECT topic, state FROM msg_jobs"), [(topic, "ready") for topic in foreign])

    def test_with_more_than_1000_tasks_an_unknown_one_costs_no_attempt_for_an_hour(self):
        for n in range(1000):
            self.tasks.task(name=f"{('first', 'second')[n % 2]}{n}")(lambda: None)
        newer = self.new_tasks()
        first, second = (newer.task(name=name)(lambda: None).using(max_attempts=1) for name in ("first1", "second2"))
        clock = self.enterContext(patch("sqlite_msg._tasks.calls.time")).monotonic
        clock.return_value = 0
        advance = self.tasks.task(name="advance")(lambda now: clock.configure_mock(return_value=now))
        jobs = []
        for now, task in ((0, first), (3599, first), (3600, first), (3600, second)):
            self.enqueue(advance, now)
            jobs.append(self.enqueue(task))
        with self.assertLogs("sqlite_msg", "WARNING") as logs:
            self.assertEqual(self.tasks.drain(), 4)
        self.assertEqual([record.levelname for record in logs.records], ["WARNING", "ERROR", "WARNING"])
        self.assertIn("no task named 'first1'", logs.output[0])
        found = [(job.status()["state"], job.status()["attempts"]) for job in jobs]
        self.assertEqual(found, [("delayed", 0), ("delayed", 0), ("dead", 1), ("delayed", 0)])
        self.assertEqual(jobs[2].status()["error"], "LookupError: This worker has no task named 'first1'.")

    def test_timeouts_and_async_tasks(self):
        @self.tasks.task(timeout_ms="1h", max_attempts=1)
        async def nap(seconds):
            await asyncio.sleep(seconds)
            return self.tasks.current_job.id

        @self.tasks.task(timeout_ms=20, max_attempts=1)
        def polls():
            while not self.tasks.current_job.cancelled:
                time.sleep(0.01)

        quick = self.enqueue(nap, 0)
        late = [self.enqueue(nap.using(timeout_ms=20), 10 * PATIENCE_S), self.enqueue(polls)]
        with self.assertLogs("sqlite_msg", "ERROR"):
            self.tasks.drain()
        self.assertEqual(quick.result(), quick.id)
        for job in late:
            self.assertRaisesRegex(msg.JobFailed, "timeout of 20 ms", job.result)

    def test_history_is_kept_for_a_week_unless_a_policy_says_otherwise(self):
        self.tasks.task(name="other")(lambda: None)
        for before, added in (
            ([], [("tasks.**", WEEK_MS, 0)]),
            ([("tasks.*", None, 1)], [("tasks.**", WEEK_MS, 0)]),
            ([("*", 0, 0)], []),
            ([("/^tasks[[:punct:]]/", 5, 0)], []),
            ([("*cho", 5, 0), ("/mail/", 5, 0)], [("tasks.**", WEEK_MS, 0)]),
        ):
            with self.subTest(before=before):
                self.sql("DELETE FROM msg_policies")
                for row in before:
                    self.sql("INSERT INTO msg_policies(topic, keep_ms, paused) VALUES (?, ?, nullif(?, 0))", *row)
                self.tasks.drain()
                self.assertCountEqual(self.sql("SELECT topic, keep_ms, paused FROM msg_policies"), before + added)
        self.assertEqual(self.sql("SELECT msg_policy(?, 'keep_ms')", self.echo.topic), [(5,)])

    def test_a_later_policy_decides_how_long_history_is_kept(self):
        self.tasks.drain()
        self.sql("INSERT INTO msg_policies(topic, keep_ms) VALUES ('tasks.*', 0)")
        job = self.enqueue(self.echo)
        self.assertEqual(self.tasks.drain(), 1)
        self.assertEqual(self.sql("SELECT id FROM msg_runs WHERE id = ?", job.id), [])

    def test_keeping_history_changes_no_limit(self):
        job = self.enqueue(self.echo)
        for paused in ("*", "tasks.*"):
            self.sql("DELETE FROM msg_policies")
            self.sql("INSERT INTO msg_policies(topic, paused) VALUES (?, 1)", paused)
            self.assertEqual(self.tasks.drain(), 0)
        self.sql("SELECT msg_resume_topic('tasks.*')")
        self.assertEqual(self.tasks.drain(), 1)
        self.assertEqual(job.status()["state"], "done")

    def test_schedules_follow_the_code(self):
        cron = "CRON_TZ=Europe/Berlin 30 3 29 2 *"
        self.tasks.task(name="nightly", schedule=cron, priority=7)(lambda: self.calls.append("night"))
        self.assertEqual(self.tasks.drain(), 0)
        self.assertEqual(self.sql("SELECT schedule, options ->> 'priority' FROM msg_schedules"), [(cron, 7)])
        self.sql("UPDATE msg_schedules SET next_at = datetime('now', '-1 minute')")
        self.assertEqual([self.tasks.drain(), self.tasks.drain()], [1, 0])
        self.assertEqual(self.calls, ["night"])
        self.sql("UPDATE msg_schedules SET paused = 1")
        deployed = self.new_tasks()
        deployed.task(name="nightly", schedule="@hourly")(lambda: None)
        deployed.drain()
        self.assertEqual(self.sql("SELECT schedule, next_at, paused FROM msg_schedules"), [("@hourly", None, 1)])
        later = self.new_tasks()
        with self.assertLogs("sqlite_msg", "WARNING") as logs:
            later.drain()
        self.assertIn("'tasks.nightly' has no task", logs.output[0])
        later.task(name="nightly")(lambda: None)
        later.drain()
        self.assertEqual(self.sql("SELECT name FROM msg_schedules"), [])
        later.task(name="typo", schedule="61 * * * *")(lambda: None)
        self.assertRaisesRegex(sqlite3.Error, "the task 'typo'", later.drain)

    def test_after_all_of_these(self):
        urgent = self.echo.using(priority=1)
        middle = urgent.after(self.echo.call(n) for n in range(3)).call("middle")
        last = self.enqueue(urgent.after([middle]), "last")
        self.assertEqual(last.status()["state"], "blocked")
        self.assertEqual(self.tasks.drain(), 5)
        self.assertEqual(self.calls, [0, 1, 2, "middle", "last"])
        self.assertEqual([job.result() for job in last.dependencies[0].dependencies], [0, 1, 2])
        self.enqueue(self.echo.using(on_failure="run").after([]))
        self.assertEqual(self.tasks.drain(), 1)

    def test_after_a_failure(self):
        fails = self.tasks.task(name="fails", max_attempts=1)(lambda: 1 / 0)
        dead = self.enqueue(self.echo.after([fails.call()]), "never")
        self.enqueue(self.echo.using(on_failure="run").after([fails.call()]), "anyway")
        with self.assertLogs("sqlite_msg", "ERROR"):
            self.tasks.drain()
        self.assertEqual(self.calls, ["anyway"])
        self.assertRaisesRegex(msg.JobFailed, dead.dependencies[0].id, dead.result, timeout_ms=PATIENCE_S * 1000)

    def test_after_adds_all_jobs_or_none(self):
        waiting = self.echo.after([self.echo.call(1)])
        for db in (self.db, self.plain(isolation_level=None)):
            self.assertRaisesRegex(sqlite3.Error, "typo", waiting.using(typo=1).enqueue, db)
            db.commit()
        waiting.enqueue(self.db)
        self.db.rollback()
        self.assertEqual(self.sql("SELECT id FROM msg_jobs"), [])
        waiting.enqueue(db)
        self.assertEqual(self.tasks.drain(), 2)


class MongoDB(Local):
    target = MONGODB
