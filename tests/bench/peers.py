"""The Python package beside huey and litequeue, on files in WAL mode with synchronous=NORMAL.

`make bench` runs `peers.py NAME FOLDER` through peers.c, which reads one line for each figure.
"""

import multiprocessing
import os
import shutil
import sqlite3
import sys
import threading
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median, quantiles

import bus
import queries
import scale
import sqlite_msg
import task_queues
from children import processes
from figures import FOLDER, report
from huey import SqliteHuey
from huey.consumer import Worker as HueyWorker
from litequeue import LiteQueue

VALUE = "x" * 256
ROUNDS = 7
IDLE_WORKERS = 50
BUSY_WORKERS = 4


def compare(figure, ours, baseline, unit, rounds=ROUNDS):
    """Lets the two take turns after a turn to warm up, and reports their medians."""
    turns = [(ours(), baseline()) for _ in range(rounds + 1)][1:]
    report(figure, *map(median, zip(*turns, strict=True)), unit)


def rate(count, work):
    start = time.perf_counter()
    work()
    return count / (time.perf_counter() - start)


def repeat(count, call):
    for _ in range(count):
        call()


def connect(name, load=True):
    db = sqlite3.connect(FOLDER / name, isolation_level=None, timeout=60)
    db.execute("PRAGMA synchronous = NORMAL")
    if load:
        sqlite_msg.load(db)
    return db


def create(name, load=True):
    db = connect(name, load)
    db.execute("PRAGMA journal_mode = wal")
    db.execute("CREATE TABLE orders(item)")
    return db


def open_huey(name):
    huey = SqliteHuey(filename=str(FOLDER / name), timeout=60)
    huey.storage.conn.execute("PRAGMA synchronous = NORMAL")
    return huey


def enqueue_together(db, count):
    db.execute("BEGIN IMMEDIATE")
    sqlite_msg.enqueue_many(db, "t", [VALUE] * count)
    db.execute("COMMIT")


def put_together(lite, count):
    with lite.transaction("IMMEDIATE"):
        repeat(count, lambda: lite.put(VALUE))


def bench_enqueue():
    db, lite, huey = create("enqueue.db"), LiteQueue(FOLDER / "enqueue-lite.db"), open_huey("enqueue-huey.db")

    def singly(call):
        return lambda: rate(2000, lambda: repeat(2000, call))

    def by_100(call):
        return lambda: rate(10000, lambda: repeat(100, call))

    ours = singly(lambda: sqlite_msg.enqueue(db, "t", VALUE))
    compare("enqueue singly : litequeue", ours, singly(lambda: lite.put(VALUE)), "/s")
    compare("enqueue singly : huey", ours, singly(lambda: huey.storage.enqueue(VALUE.encode())), "/s")
    ours = by_100(lambda: enqueue_together(db, 100))
    compare("enqueue by 100 : litequeue", ours, by_100(lambda: put_together(lite, 100)), "/s")


def bench_request():
    def request_ms(name, load, sql):
        start = time.perf_counter()
        with closing(connect(name, load)) as db:
            db.execute(sql, (VALUE,))
        return (time.perf_counter() - start) * 1000

    # Another connection stays open, as in a server. The last one to close would checkpoint the file.
    with closing(create("request.db")) as db, closing(create("request-plain.db", load=False)):
        sqlite_msg.enqueue(db, "t", VALUE)
        ours = partial(request_ms, "request.db", True, "INSERT INTO msg_jobs(topic, value) VALUES ('t', ?)")
        plain = partial(request_ms, "request-plain.db", False, "INSERT INTO orders VALUES (?)")
        compare("open, load, enqueue, close : a plain connection", ours, plain, "ms", rounds=500)


def bench_worker():
    db, lite, huey = create("worker.db"), LiteQueue(FOLDER / "worker-lite.db"), open_huey("worker-huey.db")
    jobs = 2000

    def ours():
        enqueue_together(db, jobs)
        return rate(jobs, sqlite_msg.Worker(db, "t", lambda job: None, idle_ms=0).run)

    def litequeue():
        lite.prune()
        put_together(lite, jobs // 2)
        return rate(jobs // 2, lambda: repeat(jobs // 2, lambda: lite.done(lite.pop().message_id)))

    def hueys():
        repeat(jobs, lambda: huey.storage.enqueue(VALUE.encode()))
        return rate(jobs, lambda: repeat(jobs, huey.storage.dequeue))

    compare("Worker, empty handler : litequeue", ours, litequeue, "/s")
    compare("The same : huey, which has no leases", ours, hueys, "/s")


def cpu_seconds(children):
    threads = (thread for child in children for thread in Path(f"/proc/{child.pid}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def measure_idle(name, children, enqueue, started):
    """Returns the workers' cores during unrelated commits, and the median time until a job starts."""
    with closing(connect(name, load=False)) as db:

        def place_order():
            db.execute("INSERT INTO orders VALUES (1)")
            time.sleep(0.02)

        time.sleep(2)
        used, start = cpu_seconds(children), time.perf_counter()
        repeat(200, place_order)
        cores = (cpu_seconds(children) - used) / (time.perf_counter() - start)
        delays = []
        for _ in range(25):
            sent = time.monotonic()
            enqueue()
            repeat(5, place_order)
            delays.append((started.get(timeout=60) - sent) * 1000)
    return cores, median(delays)


def bench_idle():
    started = multiprocessing.Queue()

    def note_start(*_):
        started.put(time.monotonic())

    def our_worker(ready):
        worker = sqlite_msg.Worker(connect("idle.db"), "t", note_start)
        ready()
        worker.run()

    def huey_worker(ready):
        huey = open_huey("idle-huey.db")
        huey.task()(note_start)
        # These are the defaults of huey's consumer.
        worker = HueyWorker(huey, threading.Event(), default_delay=0.1, max_delay=10, backoff=1.15)
        ready()
        while True:
            worker.loop()

    # No connection is open during a fork.
    create("idle.db").close()
    with processes(IDLE_WORKERS, our_worker) as children, closing(connect("idle.db")) as db:
        ours = measure_idle("idle.db", children, lambda: sqlite_msg.enqueue(db, "t", VALUE), started)
    create("idle-huey.db", load=False).close()
    with processes(IDLE_WORKERS, huey_worker) as children:
        hueys = measure_idle("idle-huey.db", children, open_huey("idle-huey.db").task()(note_start), started)
    report("50 idle workers beside 50 commits a second : huey", ours[0], hueys[0], "cores")
    report("until one of them starts a job : huey", ours[1], hueys[1], "ms")


def write_p99_ms(backlog, drain):
    """Times an application's writes for 8 s, while four processes drain a copy of the file `backlog`."""
    name = "draining.db"
    shutil.copy(FOLDER / backlog, FOLDER / name)
    os.sync()
    with processes(BUSY_WORKERS, partial(drain, name)), closing(connect(name, load=False)) as db:
        times, end = [], time.monotonic() + 8
        while (start := time.monotonic()) < end:
            db.execute("INSERT INTO orders VALUES (1)")
            times.append((time.monotonic() - start) * 1000)
            time.sleep(0.01)
    for path in FOLDER.glob(name + "*"):
        path.unlink()
    return quantiles(times, n=100, method="inclusive")[98]


def bench_fairness():
    def python_worker(name, ready):
        worker = sqlite_msg.Worker(connect(name), "t", lambda job: None, idle_ms=0)
        ready()
        worker.run()

    def sql_worker(name, ready):
        db = connect(name)
        ready()
        sqlite_msg.work(db, "t", "SELECT 1")

    def huey_worker(name, ready):
        storage = open_huey(name).storage
        ready()
        while storage.dequeue():
            pass

    with closing(create("backlog.db")) as db:
        repeat(150, lambda: enqueue_together(db, 10000))
    create("backlog-huey.db", load=False).close()
    with closing(open_huey("backlog-huey.db").storage) as storage:
        repeat(300000, lambda: storage.enqueue(VALUE.encode()))
    hueys = write_p99_ms("backlog-huey.db", huey_worker)
    for kind, drain in (("Worker", python_worker), ("msg_work", sql_worker)):
        report(f"a write's p99 beside 4 {kind} : huey", write_p99_ms("backlog.db", drain), hueys, "ms")


if __name__ == "__main__":
    multiprocessing.set_start_method("fork")
    {**vars(bus), **vars(queries), **vars(scale), **vars(task_queues), **globals()}["bench_" + sys.argv[1]]()
