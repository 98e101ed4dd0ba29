"""Rules of the Python worker that worker_scenarios.json cannot express, and its full disk together with Node.js's."""

import ast
import asyncio
import shutil
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path
from unittest import mock

import sqlite_msg as msg
from installed import LEASE_MS, MONGODB, PATIENCE_S, SOURCE, Case, clock, column, costly, needs, until
from proxy import Proxy
from sqlite_msg._work import write_locks
from test_threads import Threaded

FILLING_PYTHON = """
import contextlib, logging, sqlite3, sqlite_msg, sys
def handler(job):
    with contextlib.suppress(OSError), open("disk/filler", "wb", 0) as filler:
        while True:
            filler.write(bytes(1 << 20))
    db.execute("INSERT INTO done VALUES (zeroblob(99999))")
logging.basicConfig(stream=sys.stdout)
sqlite_msg.load(db := sqlite3.connect("disk/shop.db"), "local")
sqlite_msg.Worker(db, "tasks.t", handler).run()
"""
FILLING_THREADS = """
import contextlib, logging, sqlite_msg, sys, threading
from sqlite_msg._tasks.worker import TaskWorker
def fill():
    with contextlib.suppress(OSError), open("disk/filler", "wb", 0) as filler:
        while True:
            filler.write(bytes(1 << 20))
tasks, before, after = sqlite_msg.Tasks("disk/shop.db", "local"), threading.Barrier(2, fill), threading.Barrier(2)
@tasks.task
def t():
    db = tasks.connect()
    before.wait()
    try:
        with db:
            db.execute("INSERT INTO done VALUES (zeroblob(99999))")
    finally:
        after.wait()
logging.basicConfig(stream=sys.stdout)
TaskWorker(tasks, tasks._connect_worker(), threads=2).run()
"""
FILLING_NODE = """
const [msg, fs, db] = [require("sqlite-msg"), require("node:fs"), require("./node_driver.js").open("disk/shop.db")];
function handler() {
  try {
    fs.writeFileSync("disk/filler", Buffer.alloc(20 << 20));
  } catch {}
  db.exec("INSERT INTO done VALUES (zeroblob(99999))");
}
msg.load(db, "local");
new msg.Worker(db, "tasks.t", handler, { batch: 5, onError: (error) => console.log(error.message) }).run();
"""
# A worker starts while another thread's query is inside a listener of the application.
STARTING = """
import sqlite3, sys, threading, sqlalchemy, sqlite_msg
from concurrent.futures import ThreadPoolExecutor
from sqlalchemy.orm import Session
def listener(*_):
    is_inside.set()
    has_started.wait()
def request():
    with Session(sqlalchemy.create_engine("sqlite://")) as session:
        return session.scalar(sqlalchemy.text("SELECT 7"))
is_inside, has_started = threading.Event(), threading.Event()
target = {"Engine": sqlalchemy.Engine, "Pool": sqlalchemy.Pool, "Session": Session}[sys.argv[1]]
sqlalchemy.event.listen(target, sys.argv[2], listener)
answer = ThreadPoolExecutor().submit(request)
is_inside.wait()
sqlite_msg.load(db := sqlite3.connect("shop.db"))
sqlite_msg.Worker(db, "t", print, idle_ms=0).run()
has_started.set()
print(answer.result())
"""


class Local(Threaded):
    def held(self, task):
        return len(column(self.db, "SELECT id FROM msg_locks WHERE topic = ?", task.topic))

    def test_a_kind_of_task_without_room_is_neither_claimed_nor_in_the_way(self):
        def blocks():
            started.append("sync")
            may_end["sync"].wait(PATIENCE_S)

        async def waits():
            started.append("async")
            while not may_end["async"].is_set():
                await asyncio.sleep(0.01)

        tasks = {"sync": self.task(blocks), "async": self.task(waits)}
        for first, second, threads in ("sync", "async", 2), ("async", "sync", None):
            started, may_end = [], {kind: threading.Event() for kind in tasks}
            sizes = {"sync": threads or 1, "async": 5}
            jobs = [self.enqueue(tasks[kind]) for kind in (first, second) for _ in range(9)]
            with self.tasks.worker(threads=threads, concurrency=5):
                try:
                    until(lambda started=started, sizes=sizes: len(started) == sum(sizes.values()))
                    self.assertEqual({kind: self.held(task) for kind, task in tasks.items()}, sizes)
                    may_end[second].set()
                    [job.result(timeout_ms=PATIENCE_S * 1000) for job in jobs[9:]]
                    self.assertEqual(self.held(tasks[first]), sizes[first])
                finally:
                    [event.set() for event in may_end.values()]
                [job.result(timeout_ms=PATIENCE_S * 1000) for job in jobs]
            self.assertEqual(self.summary(jobs), [("done", 1)] * 18)

    def test_a_worker_with_one_kind_of_task_holds_only_what_it_runs(self):
        def count():
            with closing(self.tasks.connect()) as db:
                return len(column(db, "SELECT id FROM msg_locks WHERE topic = ?", task.topic))

        task = self.task(count)
        jobs = [self.enqueue(task) for _ in range(5)]
        self.assertEqual((self.drain(concurrency=50, batch=1), [job.result(0) for job in jobs]), (5, [1] * 5))

    def test_a_backlog_of_the_roomier_kind_is_claimed_together(self):
        async def waits():
            tokens.add(self.tasks.current_job.token)
            started.append(1)
            while len(started) < 20:
                await asyncio.sleep(0.01)

        tokens, started, task = set(), [], self.task(waits)
        self.task(lambda: None)
        for _ in range(20):
            self.enqueue(task)
        self.assertEqual(self.drain(threads=1, concurrency=20), 20)
        self.assertLess(len(tokens), 10)

    def test_lost_jobs_resume_together_unless_they_are_suspect(self):
        def note(name):
            running.add(name)
            if name != "last":
                meeting.wait()
            company[name] = len(running)
            if name != "last":
                meeting.wait()
            running.remove(name)

        running, company, meeting, task = set(), {}, threading.Barrier(3, timeout=PATIENCE_S), self.task(note)
        jobs = [self.enqueue(task, name) for name in "abc"] + [self.enqueue(task.using(max_attempts=3), "last")]
        with self.db:
            for claim in self.db.execute("SELECT id, token FROM msg_claim(?, 4, '1h')", [task.topic]).fetchall():
                column(self.db, "SELECT msg_extend(?, 1, ?)", *claim)
        self.work_on(jobs, threads=5)
        self.assertEqual(company, {"a": 3, "b": 3, "c": 3, "last": 1})

    def test_a_step_commits_although_something_beside_it_has_failed(self):
        async def charge(name):
            is_committing.set()
            await asyncio.to_thread(has_failed.wait, PATIENCE_S)
            self.record(name)

        async def look_up():
            await asyncio.to_thread(is_committing.wait, PATIENCE_S)
            asyncio.get_running_loop().call_later(0.1, has_failed.set)
            raise ConnectionError("planned")

        async def order(name):
            await asyncio.gather(self.tasks.current_job.step("charge", charge, name), look_up())

        task = self.task(order)
        for name in "concurrency", "threads":
            is_committing, has_failed = threading.Event(), threading.Event()
            job = self.enqueue(task, name)
            self.assertEqual(self.drain(**{name: 3}), 0)
            self.assertEqual(job.status()["error"], "ConnectionError: planned")
        self.assertEqual(self.done(), ["concurrency", "threads"])


class MongoDB(Local):
    target = MONGODB

    @needs("clock")
    def test_a_hang_releases_no_job_that_an_outage_has_kept_waiting(self):
        def await_a_round():
            """The third call of the renewal's thread from now on begins after one of its rounds has ended."""
            sql = "SELECT value FROM msg_stats WHERE name = 'store_calls'"
            before = column(db, sql)[0]
            until(lambda: column(db, sql)[0] >= before + 3)

        proxy, db = Proxy(self), self.enterContext(closing(sqlite3.connect(":memory:", isolation_level=None)))
        msg.load(db, proxy.target, queue="hang", write_timeout_ms=1000)
        msg.enqueue_many(db, "t", ["hung", "finished"])
        claim = "SELECT id, token FROM msg_claim('t', 2, ?) WHERE renew = 1 AND release_on_hang = 1"
        hung, finished = db.execute(claim, [LEASE_MS]).fetchall()
        proxy.down.set()
        column(db, "SELECT msg_claim_timeout(?, ?, ?)", *hung, LEASE_MS // 3)
        for _ in range(2):
            clock.skip(LEASE_MS // 5)
            await_a_round()
        self.assertEqual(column(db, "SELECT msg_claim_state(?, ?)", *hung), ["timed_out"])
        self.assertEqual(column(db, "SELECT msg_claim_state(?, ?)", *finished), ["held"])
        proxy.down.clear()


class Process(Case):
    def test_only_its_own_methods_assign_the_attributes_of_an_attempt(self):
        found = [
            f"{file.name}: {ast.unparse(node)}"
            for file in Path(msg.__file__).parent.rglob("*.py")
            for node in ast.walk(ast.parse(file.read_text()))
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
            if ast.unparse(node.value).endswith("attempt")
        ]
        self.assertEqual(found, [])

    def test_the_thread_that_looks_for_locks_sleeps_without_a_job(self):
        db = self.connect()
        self.enterContext(mock.patch.object(write_locks, "_LOOK_S", 0))
        with mock.patch.object(write_locks, "follow_sqlalchemy") as follow:
            msg.Worker(db, "t", print, idle_ms=300).run()
            self.assertEqual(follow.call_count, 1)  # The worker itself makes this call.
            with db:
                msg.enqueue(db, "t", 1)
            self.assertEqual(msg.Worker(db, "t", lambda _: until(lambda: follow.call_count > 9), idle_ms=0).run(), 1)

    @costly
    def test_a_starting_worker_fails_no_query_of_another_thread(self):
        for event in "Engine after_cursor_execute", "Engine engine_connect", "Pool checkout", "Session after_begin":
            self.assertEqual(self.run_program(sys.executable, "-c", STARTING, *event.split()), "7\n", event)

    def check_full_disk(self, *command):
        (disk := self.folder / "disk").mkdir()
        try:
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", disk], check=True, capture_output=True)
        except (OSError, subprocess.CalledProcessError):
            self.skipTest("This needs the right to mount a tmpfs.")
        self.addCleanup(subprocess.run, ["umount", "-l", disk], check=True)
        db = self.enterContext(closing(sqlite3.connect(disk / "shop.db")))
        db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        msg.load(db, "local")
        with db:
            msg.enqueue_many(db, "tasks.t", [{}, {}], max_attempts=2)
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(command, cwd=self.folder, text=True, **pipes) as worker:
            try:
                self.assertIn("The disk is full", worker.stdout.readline())
                (disk / "filler").unlink()
                self.assertIn("disk is full", worker.communicate(timeout=PATIENCE_S)[1])
            finally:
                worker.kill()
        self.assertEqual(db.execute("SELECT state, attempts FROM msg_jobs").fetchall(), [("ready", 0)] * 2)

    def test_a_full_disk_costs_no_attempt(self):
        self.check_full_disk(sys.executable, "-u", "-c", FILLING_PYTHON)

    def test_a_full_disk_costs_concurrent_jobs_no_attempt(self):
        self.check_full_disk(sys.executable, "-u", "-c", FILLING_THREADS)

    @needs("node")
    def test_a_full_disk_costs_no_attempt_in_node(self):
        shutil.copy(SOURCE / "tests/packages/node_driver.js", self.folder)
        self.check_full_disk("node", "-e", FILLING_NODE)
