"""Runs one scenario of worker_scenarios.json with msg_work, Worker.run or Worker.run_async.

Usage: scenario_worker.py c|python|asyncio SPEC. It prints the number of jobs done.
test_scenarios.py describes SPEC and the steps.
"""

import asyncio
import json
import logging
import os
import signal
import sqlite3
import sys
import time
from contextlib import closing

import sqlite_msg as msg
from sqlite_msg._work import batch as _batch

_batch._QUICK_NEEDED = 0  # Jobs that write share a transaction from the start.

kind, spec = sys.argv[1], json.loads(sys.argv[2])
topic = spec["topic"]


def connect(**how):
    db = sqlite3.connect(spec["file"], timeout=60, **how)
    db.execute("PRAGMA foreign_keys = on")
    msg.load(db, spec["target"])
    return db


def elsewhere(job, *statements):
    with closing(connect(isolation_level=None)) as other:
        for sql in statements:
            other.execute(sql, vars(job)).fetchall()


def kill():
    os.kill(os.getpid(), signal.SIGKILL)


def work_in_sql():
    """Each step is a statement that acts only for the jobs that have this step at this position."""
    statements = {
        "write": "INSERT INTO done SELECT :value",
        "send": "INSERT INTO msg_jobs(topic, value) SELECT :topic || '.out', :value",
        "fail": "INSERT INTO failing SELECT 1",
        "violate": "INSERT INTO child SELECT 1",
        "snooze": "SELECT msg_snooze(:id, '1h')",
        "sleep": "SELECT sleep(1.5)",
        "kill": "SELECT kill()",
    }
    db.create_function("sleep", 1, time.sleep)
    db.create_function("kill", 0, kill)
    db.executescript(
        "CREATE TEMP TABLE failing(x);"
        "CREATE TEMP TRIGGER fail BEFORE INSERT ON failing BEGIN SELECT RAISE(ABORT, 'boom'); END"
    )
    jobs = spec["jobs"].items()
    handler = [f"{statements[s]} WHERE :value = '{value}'" for value, steps in jobs for s in steps if s != "return"]
    returning = ", ".join(f"'{value}'" for value, steps in jobs if "return" in steps)
    handler.append(f"SELECT 42 WHERE :value IN ({returning})")
    return msg.work(db, topic, ";".join(handler), max=spec["deliveries"], idle_ms="1m", **spec["options"])


def throw(error):
    raise error


def await_signal(job):
    while not job.cancelled:
        time.sleep(0.01)


def take_step(step, job):
    """Returns the handler's result, if this is its last step."""
    actions = {
        "write": lambda: db.execute("INSERT INTO done VALUES (?)", [job.value]),
        "send": lambda: msg.enqueue(db, f"{topic}.out", job.value),
        "violate": lambda: db.execute("INSERT INTO child VALUES (1)"),
        "fail": lambda: throw(ValueError("boom")),
        "snooze": lambda: throw(msg.Snooze(3600000.5)),
        "sleep": lambda: time.sleep(1.5),
        "exit": lambda: sys.exit(3),
        "kill": kill,
        "release": lambda: elsewhere(job, "SELECT msg_release(:id, :token)"),
        "cancel": lambda: elsewhere(job, "DELETE FROM msg_jobs WHERE id = :id"),
        "steal": lambda: elsewhere(job, "DELETE FROM msg_locks WHERE id = :id", "SELECT msg_claim(:topic, 1, '10m')"),
        "await_signal": lambda: await_signal(job),
    }
    results = {"return": 42, "unstorable": {"tags": {"a"}}}
    if step not in results:
        actions[step]()
    return results.get(step)


def steps_of(job):
    spec["deliveries"] -= 1
    if spec["deliveries"] == 0:
        worker.stop()
    return spec["jobs"][job.value]


def handle(job):
    return [take_step(step, job) for step in steps_of(job)][-1]


async def handle_async(job):
    for step in steps_of(job):
        await asyncio.sleep(0)
        while step == "await_signal" and not job.cancelled:
            await asyncio.sleep(0.01)
        result = take_step(step, job)
    return result


logging.basicConfig(stream=sys.stdout)
with closing(connect()) as db:
    if kind == "c":
        print(work_in_sql())
    else:
        worker = msg.Worker(db, topic, handle_async if kind == "asyncio" else handle, **spec["options"])
        print(asyncio.run(worker.run_async()) if kind == "asyncio" else worker.run())
