"""The application of task_queues.py: one task on each product, with the product's own defaults.

The files are in the current folder, and $BENCH_TARGET names our store.
"""

import os
import time

import sqlite_msg
from huey import SqliteHuey


def now(_number: int) -> float:
    return time.monotonic()


tasks = sqlite_msg.Tasks("tasks.db", os.environ.get("BENCH_TARGET"), journal_mode="wal")
our_task = tasks.task(now)
huey = SqliteHuey(filename=os.path.abspath("huey.db"))
huey_task = huey.task()(now)
