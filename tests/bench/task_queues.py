"""`Tasks` beside huey and honker as a user meets them: with their own defaults, worker commands and stored results."""

import importlib
import os
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from types import ModuleType
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import sqlite_msg
from figures import FOLDER, VARIANTS, report

ROUNDS = 3
WAIT_S = 120
SLOTS = 50
WARM_UP_S, WINDOW_S = 1, 4


class Queue(NamedTuple):
    """An empty queue. The result of a task is the monotonic time at which it ran."""

    enqueue: Callable[[int], Any]
    result: Callable[[Any], Any]
    worker_commands: list[str]


class Rates(NamedTuple):
    enqueued: float
    run: float


Product = Callable[[], AbstractContextManager[Queue]]


@contextmanager
def import_in_new_folder(module: str) -> Iterator[ModuleType]:
    with tempfile.TemporaryDirectory(dir=FOLDER) as folder:
        os.chdir(folder)
        sys.modules.pop(module, None)
        yield importlib.import_module(module)
        os.chdir(FOLDER)


@contextmanager
def new_app(target: str, synchronous: str = "FULL") -> Iterator[ModuleType]:
    os.environ.update(BENCH_TARGET=target, BENCH_SYNCHRONOUS=synchronous)
    with import_in_new_folder("task_app") as app, closing(app.huey.storage):
        yield app


def new_database() -> str:
    return urlsplit(os.environ["MSG_TEST_MONGODB_URI"])._replace(path=f"/tasks_{uuid.uuid4().hex}").geturl()


@contextmanager
def ours(options: str, on_mongodb: bool = False, synchronous: str = "FULL") -> Iterator[Queue]:
    with new_app(new_database() if on_mongodb else "local", synchronous) as app, closing(app.tasks.connect()) as db:

        def enqueue(number: int) -> Any:
            with db:
                return app.our_task.enqueue(db, number)

        command = f"sqlite_msg worker task_app:tasks {options}"
        yield Queue(enqueue, lambda job: sqlite_msg.result(db, job.id, timeout_ms=WAIT_S * 1000), [command])


@contextmanager
def hueys() -> Iterator[Queue]:
    with new_app("local") as app:
        command = "huey.bin.huey_consumer task_app.huey --workers 2 --worker-type process"
        yield Queue(app.huey_task, lambda job: job.get(blocking=True, timeout=WAIT_S, max_delay=0.01), [command])


@contextmanager
def honkers() -> Iterator[Queue]:
    with import_in_new_folder("honker_app") as app, closing(app.db):

        def result(job: Any) -> Any:
            """Poll as for huey, because job.get() would wake at each commit and compete with the workers."""
            deadline = time.monotonic() + WAIT_S
            while (value := app.queue.get_result(job.id)[1]) is None:
                if time.monotonic() > deadline:
                    raise TimeoutError("honker has not run a task.")
                time.sleep(0.01)
            return value

        yield Queue(app.now, result, ["honker worker honker_app:db"] * 2)
        if app.db.query("SELECT id FROM _honker_live UNION ALL SELECT id FROM _honker_dead"):
            raise AssertionError("honker has not acknowledged every task.")


@contextmanager
def workers(*worker_commands: str) -> Iterator[int]:
    """Run the commands, and yield the process id of the last one."""
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent)}
    with ExitStack() as stack:
        for worker_command in worker_commands:
            command = [sys.executable, "-B", "-m", *worker_command.split()]
            process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.terminate)
        yield process.pid


def drain(product: Product, count: int) -> Rates:
    """Enqueue a backlog task by task, and then let the workers run it."""
    with product() as queue:
        queue.enqueue(0)  # The first task creates the tables.
        start = time.perf_counter()
        jobs = [queue.enqueue(number) for number in range(count)]
        seconds = time.perf_counter() - start
        with workers(*queue.worker_commands):
            # The last job comes first, because reading the others meanwhile would compete with the workers.
            times = [queue.result(job) for job in reversed(jobs)]
    return Rates(count / seconds, count / (max(times) - min(times)))


def drain_in_turn(count: int, *products: Product) -> list[Rates]:
    """Let the products take turns, and return the medians of each."""
    rounds = [[drain(product, count) for product in products] for _ in range(ROUNDS)]
    return [Rates(*map(median, zip(*turns, strict=True))) for turns in zip(*rounds, strict=True)]


def start_ms(product: Product) -> float:
    """Return the median time from an enqueue until the task runs, after half a second without a task."""
    with product() as queue, workers(*queue.worker_commands):
        queue.result(queue.enqueue(0))
        delays = []
        for number in range(9):
            time.sleep(0.5)
            start = time.monotonic()
            delays.append(queue.result(queue.enqueue(number)) - start)
    return float(median(delays)) * 1000


def bench_tasks() -> None:
    counts = (1, 4) if VARIANTS else ()
    options = ("--processes 2", *(f"--processes {count}" for count in counts))
    like_honker = partial(ours, options[0], synchronous="NORMAL")
    products = hueys, honkers, like_honker, *(partial(ours, each) for each in options)
    huey, honker, normal, two, *others = drain_in_turn(5000, *products)
    report("Tasks enqueued : huey", two.enqueued, huey.enqueued, "/s")
    report("Tasks enqueued : honker", two.enqueued, honker.enqueued, "/s")
    report("Tasks enqueued, NORMAL : honker", normal.enqueued, honker.enqueued, "/s")
    report("Tasks run by two processes : huey", two.run, huey.run, "/s")
    report("Tasks run by two processes : honker", two.run, honker.run, "/s")
    report("Tasks run by two processes, NORMAL : honker", normal.run, honker.run, "/s")
    for count, other in zip(counts, others, strict=True):
        report(f"Tasks run with --processes {count} : with 2", other.run, two.run, "/s")
    huey_ms, honker_ms, normal_ms, two_ms = map(start_ms, products[:4])
    report("Until an idle worker starts a task : huey", two_ms, huey_ms, "ms")
    report("Until an idle worker starts a task : honker", two_ms, honker_ms, "ms")
    report("The same, NORMAL : honker", normal_ms, honker_ms, "ms")


def bench_mongo_tasks() -> None:
    local, two = drain_in_turn(1000, partial(ours, "--processes 2"), partial(ours, "--processes 2", on_mongodb=True))
    report("tasks run by 2 processes : the local store", two.run, local.run, "/s")
    report("tasks enqueued : the local store", two.enqueued, local.enqueued, "/s")


class Waiting(NamedTuple):
    """One process that runs SLOTS tasks at a time, each of which waits 50 ms."""

    rate: float
    megabytes: float
    slowest_commit_s: float


def megabytes(pid: int) -> float:
    """Return the resident memory of a process and its children."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGESIZE") / 1e6 + sum(megabytes(int(child)) for child in children)


def waiting(task: str, on_mongodb: bool) -> Waiting:
    """Count the tasks that end within WINDOW_S. `task` is a key of our_waiting, or "huey"."""
    with new_app(new_database() if on_mongodb and task != "huey" else "local") as app:
        numbers = range(1200 * (WARM_UP_S + WINDOW_S))
        if task == "huey":
            command = f"huey.bin.huey_consumer task_app.huey --workers {SLOTS} --worker-type thread"
            for number in numbers:
                app.huey_blocking(number)
        else:
            command = f"sqlite_msg worker task_app:tasks --{'concurrency' if task == 'awaiting' else 'threads'} {SLOTS}"
            with closing(app.tasks.connect()) as db, db:
                db.execute("CREATE TABLE sent(number)")
                for number in numbers:
                    app.our_waiting[task].enqueue(db, number)
        with workers(command) as pid:
            deadline = time.monotonic() + WAIT_S
            while not os.path.exists(app.ENDED) and time.monotonic() < deadline:
                time.sleep(0.02)
            time.sleep(WARM_UP_S)
            before = os.path.getsize(app.ENDED)
            time.sleep(WINDOW_S)
            rate, memory = (os.path.getsize(app.ENDED) - before) / WINDOW_S, megabytes(pid)
        commits = Path(app.COMMITS).read_text().split() if task == "completing" else []
        return Waiting(rate, memory, max(map(float, commits), default=0))


def bench_waiting(on_mongodb: bool = False) -> None:
    tasks = "huey", "blocking", "completing", *(("awaiting",) if VARIANTS else ())
    rounds = [[waiting(task, on_mongodb) for task in tasks] for _ in range(ROUNDS)]
    medians = (Waiting(*map(median, zip(*turns, strict=True))) for turns in zip(*rounds, strict=True))
    huey, blocking, completing, *others = medians
    report("Tasks with --threads 50 : huey", blocking.rate, huey.rate, "/s")
    report("Resident memory of the whole command : huey", blocking.megabytes, huey.megabytes, "MB")
    report("Tasks that commit a row with job.complete : huey without", completing.rate, huey.rate, "/s")
    report("The slowest of those transactions", completing.slowest_commit_s, 0, "s")
    for awaiting in others:
        report("Async tasks with --concurrency 50 : huey", awaiting.rate, huey.rate, "/s")


def bench_mongo_waiting() -> None:
    bench_waiting(on_mongodb=True)
