"""A worker on an offline node. Usage: offline_worker.py SPEC, which test_offline_workers.py describes."""

import json
import logging
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

import sqlite_msg as msg
from sqlite_msg._tasks.worker import TaskWorker

spec = json.loads(sys.argv[1])
way, topic = spec["way"], spec["topic"]


def reach(moment: str) -> None:
    if moment == spec["stops_in"]:
        Path(f"{spec['name']}.waiting").touch()
        while not Path(f"{spec['name']}.go").exists():
            time.sleep(0.02)


def connect() -> sqlite3.Connection:
    def trace(sql: str) -> None:
        nonlocal has_settled
        has_settled |= sql.startswith(("INSERT INTO msg_acks(id, token", "INSERT INTO msg_steps", "SELECT msg_ack"))
        if has_settled and sql == "COMMIT":
            reach("commit")

    has_settled = False
    db = sqlite3.connect(f"{topic}.db", timeout=120)
    msg.load(db, spec["target"], offline=True)
    db.set_trace_callback(trace)
    return db


def write(db: sqlite3.Connection, job: msg.Job) -> None:
    if "follow-up" in way:
        if not db.in_transaction:
            db.execute("BEGIN")
        db.execute("SELECT msg_enqueue(?, ?)", [f"{topic}.next", job.value]).fetchall()  # This takes no write lock.
    else:
        db.execute("INSERT INTO done VALUES (?)", [job.value])
        msg.enqueue(db, f"{topic}.next", job.value)


def handle(job: msg.Job) -> None:
    if "step" in way:
        job.step("write", work, job)
    else:
        work(job)


def work(job: msg.Job) -> None:
    reach("handler")
    if "complete" in way:
        with closing(connect()) as own, own:
            if way == "complete first":
                job.complete(own)
            write(own, job)
            if way != "complete first":
                job.complete(own)
    else:
        write(db, job)


tasks = msg.Tasks(f"{topic}.db", spec["target"], offline=True)


@tasks.handler(topic)
async def handle_async(_: msg.Message) -> None:
    handle(tasks.current_job)


logging.basicConfig()
with closing(connect()) as db:
    if way.startswith("async"):
        TaskWorker(tasks, db, concurrency=2, **spec["options"]).run()
    else:
        msg.Worker(db, topic, handle, **spec["options"]).run()
