"""The application of task_queues.py: the same tasks on each product, with the product's own defaults.

The files are in the current folder. $BENCH_TARGET names our store, and $BENCH_SYNCHRONOUS is the setting of our file.
"""

import asyncio
import os
import sqlite3
import threading
import time

import sqlite_msg
from huey import SqliteHuey

ENDED = os.path.abspath("ended")  # Each task that waits adds a byte to this file.
COMMITS = os.path.abspath("commits")  # This has the seconds that each transaction with job.complete took.
WAIT_S = 0.05
_thread = threading.local()


def note_end(number: int) -> int:
    with open(ENDED, "ab", buffering=0) as file:
        file.write(b".")
    return number


def blocking(number: int) -> int:
    time.sleep(WAIT_S)
    return note_end(number)


async def awaiting(number: int) -> int:
    await asyncio.sleep(WAIT_S)
    return note_end(number)


def completing(number: int) -> None:
    time.sleep(WAIT_S)
    if not hasattr(_thread, "db"):
        _thread.db = sqlite3.connect(tasks.path, timeout=30)
    start = time.monotonic()
    with _thread.db as db:
        db.execute("INSERT INTO sent VALUES (?)", [number])
        tasks.current_job.complete(db, result=number)
    with open(COMMITS, "a") as file:
        print(time.monotonic() - start, file=file)
    note_end(number)


def now(_number: int) -> float:
    return time.monotonic()


def set_synchronous(db: sqlite3.Connection) -> None:
    db.execute(f"PRAGMA synchronous = {os.environ['BENCH_SYNCHRONOUS']}")


tasks = sqlite_msg.Tasks("tasks.db", os.environ.get("BENCH_TARGET"), on_connect=set_synchronous)
our_task = tasks.task(now)
huey = SqliteHuey(filename=os.path.abspath("huey.db"))
huey_task = huey.task()(now)
our_waiting = {function.__name__: tasks.task(function) for function in (blocking, awaiting, completing)}
huey_blocking = huey.task()(blocking)
