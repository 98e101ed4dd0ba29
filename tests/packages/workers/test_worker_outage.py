"""Workers whose server goes away between the end of a handler or step and its commit."""

import sqlite3
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, column, needs, until
from proxy import Proxy
from sqlite_msg._tasks.worker import TaskWorker


class Scenario:
    """One worker with a file of its own and a single job, whose work waits until the outage has begun."""

    def __init__(self, case, name):
        self.case, self.name, self.path = case, name, case.folder / f"{name}.db"
        self.calls, self.pings, self.locked_pings = 0, 0, 0

    def work(self):
        self.calls += 1
        self.case.all_working.wait(PATIENCE_S)

    def trace(self, sql):
        if "msg_ping" in sql:
            self.pings += 1
            self.locked_pings += self.db.in_transaction

    def handle(self, job):
        return job.step("s", self.work) if "step" in self.name else self.work()

    def run(self):
        tasks = msg.Tasks(self.path, self.case.proxy.target, journal_mode="wal")

        @tasks.handler(self.name)
        async def handle_async(_):
            if step := self.handle(tasks.current_job):
                await step

        with closing(tasks._connect_worker()) as self.db:
            with self.db:
                msg.enqueue(self.db, self.name, 1, max_attempts=1)
            self.db.set_trace_callback(self.trace)
            options = {"idle_ms": 0, "lease_ms": "1h", "batch": 2 if "batch" in self.name else 1}
            if "async" in self.name:
                return TaskWorker(tasks, self.db, **options).run(), self.calls
            return msg.Worker(self.db, self.name, self.handle, **options).run(), self.calls


class MongoDB(Case):
    target = MONGODB

    def setUp(self):
        super().setUp()
        self.proxy = Proxy(self)
        self.enterContext(self.assertLogs("sqlite_msg", "WARNING"))

    def test_finished_work_waits_without_the_write_lock_and_runs_once(self):
        scenarios = [Scenario(self, way) for way in ("plain", "step", "batch", "async", "async.step")]
        self.all_working = threading.Barrier(len(scenarios), self.proxy.down.set)
        with ThreadPoolExecutor(len(scenarios)) as pool:
            runs = [pool.submit(each.run) for each in scenarios]
            try:
                for each, run in zip(scenarios, runs, strict=True):
                    until(lambda each=each, run=run: each.pings - each.locked_pings > 2 or run.done())
                    with closing(sqlite3.connect(each.path, timeout=0)) as application:
                        application.execute("BEGIN IMMEDIATE")
            finally:
                self.proxy.down.clear()
        for each, run in zip(scenarios, runs, strict=True):
            self.assertEqual(run.result(), (1, 1), each.name)

    def test_a_commit_that_has_only_the_acknowledgement_is_repeated(self):
        def trace(sql):
            if sql == "COMMIT" and not pings:
                self.proxy.down.set()
            elif "msg_ping" in sql:
                pings.append(sql)
                if len(pings) == 2:
                    self.proxy.down.clear()

        calls, pings = [], []
        db = self.enterContext(closing(sqlite3.connect(self.folder / "shop.db", isolation_level=None)))
        msg.load(db, self.proxy.target)
        msg.enqueue(db, "repeated", 1, max_attempts=1)
        db.set_trace_callback(trace)
        self.assertEqual(msg.Worker(db, "repeated", calls.append, idle_ms=0, lease_ms="1h").run(), 1)
        self.assertEqual((len(calls), column(db, "SELECT state FROM msg_jobs WHERE topic = 'repeated'")), (1, []))


TASKS = """
import asyncio, os, pathlib, time
import sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", queue=os.environ["QUEUE"])

def charge():
    pathlib.Path(tasks.current_job.id).touch(exist_ok=False)
    while not os.path.exists("outage"):
        time.sleep(0.01)

@tasks.task(timeout_ms="5s")
def blocking():
    tasks.current_job.step("charge", charge)
    time.sleep(3600)

@tasks.task(timeout_ms="5s")
async def waiting():
    await tasks.current_job.step("charge", asyncio.to_thread, charge)
    await asyncio.sleep(3600)

@tasks.task()
async def late():
    await asyncio.to_thread(charge)
    await tasks.current_job.step("first", lambda: 1)
"""


@needs("slow")
class Timeouts(Case):
    target = MONGODB

    def test_the_timeout_pauses_while_a_step_waits_for_the_server_and_then_goes_on(self):
        proxy, queue = Proxy(self), f"q{uuid.uuid4().hex}"
        (self.folder / "shop.py").write_text(TASKS)
        db = self.enterContext(closing(msg.Tasks(self.folder / "shop.db", self.target, queue=queue).connect()))
        command = [sys.executable, "-m", "sqlite_msg", "worker", "shop:tasks", "--processes", "1", "--burst"]
        for task, flags in ("blocking", []), ("waiting", []), ("waiting", ["--concurrency", "2"]):
            with self.subTest(task, flags=flags), ThreadPoolExecutor(1) as pool:
                with db:
                    job = msg.enqueue(db, f"tasks.{task}", {"args": [], "kwargs": {}}, max_attempts=1)
                self.assertEqual(column(db, "SELECT msg_flush()"), [0])
                run = pool.submit(self.run_program, *command, *flags, MSG_TARGET=proxy.target, QUEUE=queue)
                until((self.folder / job).exists)
                proxy.down.set()
                (self.folder / "outage").touch()
                time.sleep(8)  # The supervisor's clock cannot be moved.
                (self.folder / "outage").unlink()
                proxy.down.clear()
                run.result()
                self.assertEqual(column(db, "SELECT name FROM msg_steps WHERE id = ?", job), ["charge"])
                self.assertIn("timeout of 5000 ms", column(db, "SELECT reason FROM msg_jobs WHERE id = ?", job)[0])

    def test_a_first_step_waits_until_it_can_open_its_connection(self):
        proxy, queue = Proxy(self), f"q{uuid.uuid4().hex}"
        (self.folder / "shop.py").write_text(TASKS)
        db = self.enterContext(closing(msg.Tasks(self.folder / "shop.db", self.target, queue=queue).connect()))
        with db:
            job = msg.enqueue(db, "tasks.late", {"args": [], "kwargs": {}}, max_attempts=1)
        command = [sys.executable, "-m", "sqlite_msg", "worker", "shop:tasks", "--processes=1", "--concurrency=2"]
        with ThreadPoolExecutor(1) as pool:
            run = pool.submit(self.run_program, *command, "--burst", MSG_TARGET=proxy.target, QUEUE=queue)
            until((self.folder / job).exists)
            proxy.down.set()
            (self.folder / "outage").touch()
            time.sleep(15)  # Opening a connection fails sooner.
            proxy.down.clear()
            run.result()
        self.assertEqual(column(db, "SELECT outcome FROM msg_runs"), ["done"])
