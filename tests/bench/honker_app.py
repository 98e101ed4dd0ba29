"""The empty task of task_app.py on honker. It is apart, so that the other products' workers do not load honker."""

import os
import time

import honker

db = honker.open("honker.db")
queue = db.queue("default")


# Each round imports this module again in a new folder, and honker refuses a name that the process has already used.
@queue.task(name=os.path.basename(os.getcwd()))
def now(_number: int) -> float:
    return time.monotonic()
