"""Steps and progress in each way that a task can run."""

import asyncio
import logging
import sqlite3
import sys
import uuid
from contextlib import closing, suppress

import sqlite_msg as msg
from installed import MONGODB, Case, column, until
from sqlite_msg._tasks.embedded import EmbeddedWorker
from sqlite_msg._tasks.worker import TaskWorker

CRASHING = """
import os, sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", queue=os.environ["QUEUE"])

def write(name, crashes):
    with tasks.connect() as db:
        db.execute("INSERT INTO rows(name) VALUES (?)", [name])
        tasks.current_job.complete(db)
        if crashes:
            os._exit(1)

@tasks.task
def crashes():
    job = tasks.current_job
    job.step("a", write, "a", False)
    job.step("b", write, "b", job.attempts == 1)
    return job.attempts
"""


class Local(Case):
    def setUp(self):
        super().setUp()
        self.queue = f"q{uuid.uuid4().hex}"
        self.tasks = msg.Tasks(self.folder / "shop.db", self.target, queue=self.queue)
        self.db = self.enterContext(closing(self.tasks.connect()))
        self.db.executescript("PRAGMA journal_mode = wal; CREATE TABLE rows(name PRIMARY KEY, note)")
        with self.db:  # A failed job returns only through make_ready(), however long a drain takes.
            self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h'), ('tasks.crashes', 0)")
        handler = logging.NullHandler()
        logging.getLogger("sqlite_msg").addHandler(handler)
        self.addCleanup(logging.getLogger("sqlite_msg").removeHandler, handler)

    def enqueue(self, task, *args):
        with self.db:
            return task.enqueue(self.db, *args)

    def write(self, name):
        with closing(self.tasks.connect()) as db, db:
            db.execute("INSERT INTO rows(name) VALUES (?)", [name])
            self.tasks.current_job.complete(db, name)

    def written(self):
        return column(self.db, "SELECT name FROM rows ORDER BY name")

    def drain(self, on_application_loop=False, **options):
        if on_application_loop:
            return asyncio.run(EmbeddedWorker(self.tasks, idle_ms=0, **options).drain())
        with closing(self.tasks._connect_worker()) as db:
            self.tasks._declare(db)
            return TaskWorker(self.tasks, db, idle_ms=0, handle_signals=False, **options).run()

    def assert_done(self, count, **how):
        self.assertEqual(self.drain(**how), count, column(self.db, "SELECT reason FROM msg_jobs"))

    def make_ready(self):
        with self.db:
            self.db.execute("UPDATE msg_jobs SET state = 'ready' WHERE state = 'delayed'")

    def test_sync_and_async_tasks_resume_in_every_kind_of_worker(self):
        @self.tasks.task
        def sync(name):
            job = self.tasks.current_job
            job.progress(1)
            result = job.step("a", self.write, name)
            job.sleep("wait", 0)
            return job.attempts > 1 and result or 1 / 0

        async def function(name):
            await asyncio.sleep(0)
            self.write(name)

        @self.tasks.task
        async def parallel(name):
            job = self.tasks.current_job
            job.progress(1)
            results = await asyncio.gather(*(job.step(each, function, name + each) for each in "ab"))
            await asyncio.to_thread(job.step, "thread", int)
            await job.sleep("wait", 0)
            return job.attempts > 1 and results or 1 / 0

        @self.tasks.task
        async def sleeps():
            with suppress(Exception):
                await self.tasks.current_job.sleep("wait", "1h")

        for how in ({}, {"batch": 1}, {"concurrency": 3}, {"threads": 3}, {"on_application_loop": True}):
            with self.subTest(**how):
                self.db.executescript("DELETE FROM rows; DELETE FROM msg_jobs")
                jobs = [self.enqueue(sync, "s"), self.enqueue(parallel, "p"), self.enqueue(sleeps)]
                self.assert_done(0, **how)
                self.assertEqual(self.written(), ["pa", "pb", "s"])
                self.make_ready()
                self.assert_done(2, **how)
                self.assertEqual([job.result("60s") for job in jobs[:2]], ["s", ["pa", "pb"]])
                self.assertEqual([jobs[2].status()[key] for key in ("state", "attempts")], ["delayed", 0])

    def test_a_supervised_task_resumes_at_the_step_in_which_its_process_died(self):
        (self.folder / "shop.py").write_text(CRASHING)
        job = self.enqueue(self.tasks.task(name="crashes")(lambda: None))
        self.run_program(sys.executable, "-m", "sqlite_msg", "worker", "shop:tasks", "--burst", QUEUE=self.queue)
        self.assertEqual((job.result("60s"), self.written()), (2, ["a", "b"]))

    def test_a_step_waits_for_the_write_lock_outside_the_loop_of_the_application(self):
        application = self.enterContext(closing(sqlite3.connect(self.tasks.path, timeout=60)))

        async def function():
            application.execute("BEGIN IMMEDIATE")
            asyncio.get_running_loop().call_later(0.05, application.commit)
            return "step"

        @self.tasks.task
        async def waits():
            return await self.tasks.current_job.step("a", function)

        job = self.enqueue(waits)
        self.assert_done(1, on_application_loop=True)
        self.assertEqual(job.result("60s"), "step")

    def test_the_status_shows_the_progress_of_concurrent_tasks(self):
        def shows(job):
            return until(lambda: self.tasks.job(job.id).status()["progress"] == job.topic)

        @self.tasks.task
        def sync():
            self.tasks.current_job.progress("tasks.sync")
            shows(self.tasks.current_job)

        @self.tasks.task
        async def on_loop():
            self.tasks.current_job.progress("tasks.on_loop")
            await asyncio.to_thread(shows, self.tasks.current_job)

        self.enqueue(sync)
        self.enqueue(on_loop)
        self.assert_done(2, concurrency=2)


class MongoDB(Local):
    target = MONGODB
