"""A job's transaction commits once on offline nodes, although two workers of one file both run the job.

A worker's SPEC has its `name`, `target`, `topic` and `options`, and the `way` in which its handler writes a row and
a follow-up job. A way with "follow-up" writes no row. The worker waits for the test at the moment `stops_in`, which
is "handler" before its writes, or "commit" between its acknowledgement or step and the COMMIT.
"""

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import uuid
from contextlib import closing

import sqlite_msg as msg
from installed import LEASE_MS, MONGODB, PATIENCE_S, SOURCE, Case, clock, column, needs, until
from proxy import Proxy

HERE = SOURCE / "tests/packages/workers"
WAYS = (
    "transaction",
    "complete first",
    "complete last",
    "step",
    "follow-up",
    "complete with a follow-up",
    "step with a follow-up",
)
TASKS = """
import sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", offline=True)
echo = tasks.task(name="echo")(lambda: None)
"""


class Worker:
    def __init__(self, queue: "Queue", stops_in: str | None, **changes: object) -> None:
        case = queue.case
        self.path = case.folder / uuid.uuid4().hex
        spec = {"name": self.path.name, "target": case.target, "topic": queue.topic, "way": queue.way}
        spec |= {"stops_in": stops_in, "options": {"lease_ms": LEASE_MS, "idle_ms": 0}} | changes
        with self.path.open("w") as log:
            self.process = subprocess.Popen([*case.command(), json.dumps(spec)], cwd=case.folder, stderr=log)
        case.addCleanup(self.process.wait)
        case.addCleanup(self.process.kill)
        self.case, self.queue = case, queue

    def log(self) -> str:
        return f"{self.queue.way}: {self.path.read_text()}"

    def await_stop(self) -> None:
        until(lambda: self.path.with_suffix(".waiting").exists() or self.process.poll() is not None)
        self.case.assertIsNone(self.process.returncode, self.log())

    def await_job(self, observer: sqlite3.Connection) -> None:
        sql = "SELECT attempts FROM msg_jobs WHERE topic = ?"
        until(lambda: 2 in column(observer, sql, self.queue.topic) or self.process.poll() is not None)
        self.case.assertIsNone(self.process.returncode, self.log())

    def freeze(self) -> None:
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def go_on(self) -> None:
        self.path.with_suffix(".go").touch()
        self.process.send_signal(signal.SIGCONT)

    def await_end(self) -> None:
        self.case.assertEqual(self.process.wait(PATIENCE_S), 0, self.log())


class Queue:
    """A file and a topic with one job, which is written in one way."""

    def __init__(self, case: "Python", way: str) -> None:
        self.case, self.way, self.topic = case, way, f"t{uuid.uuid4().hex}"
        self.path = case.folder / f"{self.topic}.db"
        with closing(self.connect()) as db:
            db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
            msg.enqueue(db, self.topic, 1)
            case.assertEqual(column(db, "SELECT msg_flush()"), [0])

    def connect(self) -> sqlite3.Connection:
        db = sqlite3.connect(self.path, isolation_level=None, timeout=PATIENCE_S)
        msg.load(db, self.case.target)
        return db

    def is_locked(self) -> bool:
        with closing(sqlite3.connect(self.path, timeout=0)) as db:
            try:
                db.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError:
                return True
        return False

    def check(self, *workers: Worker) -> None:
        with closing(self.connect()) as db:
            self.case.assertEqual(column(db, "SELECT msg_flush(?)", PATIENCE_S * 1000), [0])
            jobs = "SELECT value FROM msg_jobs WHERE topic = ? ORDER BY value"
            rows = column(db, "SELECT value FROM done ORDER BY value")
            found = rows, column(db, jobs, f"{self.topic}.next"), column(db, jobs, self.topic)
        expected = [] if "follow-up" in self.way else [1], [1], []
        self.case.assertEqual(found, expected, "".join(worker.log() for worker in workers))


@needs("clock")
class Python(Case):
    target = MONGODB
    ways = (*WAYS, "async complete", "complete in a step")
    locked_ways: tuple[str, ...] = ()  # Their handlers begin with the write lock.

    def command(self) -> list[object]:
        return [sys.executable, HERE / "offline_worker.py"]

    def check(self, moment: str, *, second_waits: bool = False) -> None:
        """The first worker loses its lease at `moment`. With `second_waits`, it ends before the second one writes.

        Otherwise the second one ends first. Where the waiting worker has the write lock, both go on together.
        """
        observer, queues = self.connect(), [Queue(self, way) for way in self.ways]
        firsts = [Worker(queue, moment) for queue in queues]
        for first in firsts:
            first.await_stop()
            first.freeze()
        are_locked = [queue.is_locked() for queue in queues]
        clock.advance(2 * LEASE_MS)
        seconds = [Worker(queue, "handler") for queue in queues]
        for first, second, is_locked in zip(firsts, seconds, are_locked, strict=True):
            second.await_job(observer)
            early, late = (first, second) if second_waits else (second, first)
            early.go_on()
            if not (first.queue.way in self.locked_ways if second_waits else is_locked):
                early.await_end()
            late.go_on()
        for queue, first, second in zip(queues, firsts, seconds, strict=True):
            with self.subTest(queue.way):
                first.await_end()
                second.await_end()
                queue.check(first, second)

    def test_the_first_worker_stops_before_its_commit(self) -> None:
        self.check("commit")

    @needs("slow")
    def test_the_first_worker_commits_late_but_before_the_second(self) -> None:
        self.check("commit", second_waits=True)

    @needs("slow")
    def test_the_first_worker_stops_in_its_handler(self) -> None:
        self.check("handler")

    @needs("slow")
    def test_the_first_worker_writes_late_but_before_the_second(self) -> None:
        self.check("handler", second_waits=True)

    @needs("slow")
    def test_a_worker_that_starts_in_an_outage_waits(self) -> None:
        proxy, queue = Proxy(self), Queue(self, "transaction")
        proxy.down.set()
        worker = Worker(queue, "commit", target=proxy.target, options={})
        until(lambda: "UNAVAILABLE" in worker.log() or worker.process.poll() is not None)
        proxy.down.clear()
        worker.await_stop()
        worker.process.terminate()
        worker.go_on()
        worker.await_end()
        queue.check(worker)


@needs("slow")
class Commands(Case):
    """A site enqueues and its worker starts while the server is away, with `offline` spelled as in the guides."""

    target = MONGODB

    def check(self, enqueue: list[str], work: list[str], **environment: str) -> None:
        proxy, log = Proxy(self), self.folder / "log"
        proxy.down.set()
        environment["MSG_TARGET"] = proxy.target
        self.run_program(sys.executable, *enqueue, **environment)
        with log.open("w") as file:
            command = [sys.executable, *work]
            worker = subprocess.Popen(command, cwd=self.folder, env=os.environ | environment, stderr=file)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.terminate)
        until(lambda: "UNAVAILABLE" in log.read_text() or worker.poll() is not None)
        proxy.down.clear()
        until(lambda: " done after" in log.read_text() or worker.poll() is not None)
        self.assertIsNone(worker.returncode, log.read_text())
        self.assertNotRegex(log.read_text(), "Traceback|exited")

    def test_tasks(self) -> None:
        (self.folder / "shop.py").write_text(TASKS)
        enqueue = "from shop import *\nwith tasks.connect() as db: echo.enqueue(db)\ndb.close()"
        self.check(["-c", enqueue], ["-m", "sqlite_msg", "worker", "shop:tasks"])

    def test_django(self) -> None:
        project = {"PYTHONPATH": str(HERE.parent / "django_project"), "DJANGO_SETTINGS_MODULE": "settings"}
        enqueue = ["-m", "django", "shell", "-c", "import app.tasks; app.tasks.echo.enqueue(7)"]
        self.check(enqueue, ["-m", "django", "msg_worker"], MSG_OPTIONS='{"offline": true}', **project)


@needs("node")
class Node(Python):
    ways = (*WAYS, "callback")
    locked_ways = "transaction", "follow-up"

    def setUp(self) -> None:
        super().setUp()
        shutil.copy(HERE / "offline_worker.js", self.folder)

    def command(self) -> list[object]:
        return ["node", "offline_worker.js"]
