"""Runs one scenario of worker_scenarios.json with one kind of worker, and prints the number of jobs done.

Usage: scenario_worker.py KIND SPEC. The kinds are c (msg_work), sql (a loop of the protocol's statements),
python (Worker), asyncio (an async function of Tasks), django and celery.
test_scenarios.py describes SPEC and the steps.
"""

import asyncio
import inspect
import json
import logging
import os
import signal
import sqlite3
import sys
import time
import traceback
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path

import sqlite_msg as msg
from sqlite_msg._tasks.worker import TaskWorker

kind, spec = sys.argv[1], json.loads(sys.argv[2])
topic = spec["topic"]
worker, snoozed, cancelled = None, [], []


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


def sleep():
    """This exceeds the scenarios' timeouts, and makes a handler count as slow."""
    time.sleep(0.11)


def linger():
    """Waits while test_scenarios.py moves the clock or begins an outage."""
    waiting = Path(f"{spec['file']}.waiting")
    waiting.touch()
    sleep()
    while waiting.exists():
        time.sleep(0.01)


def work_with_msg_work():
    """Each step is a statement that acts only for the jobs that have this step at this position."""
    statements = {
        "write": "INSERT INTO done SELECT :value",
        "send": "INSERT INTO msg_jobs(topic, value) SELECT :topic || '.out', :value",
        "fail": "INSERT INTO failing SELECT 1",
        "violate": "INSERT INTO child SELECT 1",
        "reject": "SELECT msg_reject(:id, 'card declined')",
        "snooze": "SELECT msg_snooze(:id, '1h')",
        "linger": "SELECT linger()",
        "pause": "SELECT linger()",
        "kill": "SELECT kill()",
    }
    db.create_function("linger", 0, linger)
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


def note(value):
    with open(f"{spec['file']}.effects", "a") as file:
        print(value, file=file)


def effect(job):
    note(job.value)


def noted(result):
    async def later():
        note(await result)

    return later() if inspect.isawaitable(result) else note(result)


def record_late(job, connections, step, result, before="INSERT"):
    """Stores a step from another file, after the worker has found no such step. `before` is the worker's statement."""

    def trace(sql):
        nonlocal is_inserting
        is_inserting |= sql.startswith("INSERT INTO msg_steps") and f"'{step}'" in sql
        if is_inserting and sql.startswith(before):
            is_inserting = False
            with closing(sqlite3.connect(":memory:", isolation_level=None)) as other:
                msg.load(other, spec["target"])
                insert = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ?)"
                other.execute(insert, [job.id, job.token, step, result])

    is_inserting = False
    for db in connections:
        db.set_trace_callback(trace)


def wrap(action):
    try:
        try:
            action()
        except Exception as error:
            raise LookupError("inner") from error
    except LookupError as error:
        raise RuntimeError("outer") from error


def snooze_once():
    if not snoozed:
        snoozed.append(True)
        raise msg.Snooze(0)


def cancel_c(db):
    """Cancels the job "c", and notes its claim if it has one."""
    [(id,)] = db.execute("SELECT id FROM msg_jobs WHERE topic = ? AND value = 'c'", [topic]).fetchall()
    cancelled.extend(db.execute("SELECT id, token FROM msg_locks WHERE id = ?", [id]).fetchone() or ())
    db.execute("DELETE FROM msg_jobs WHERE id = ?", [id])


def await_sole_claim(job):
    """Waits, without the write lock, until no other job of the topic is claimed."""
    with closing(connect()) as other:
        while other.execute("SELECT id FROM msg_locks WHERE topic = ?", [topic]).fetchall() != [(job.id,)]:
            time.sleep(0.01)


def complete(job, real, end):
    with closing(connect()) as own:
        own.execute("INSERT INTO done VALUES (?)", [job.value])
        real.complete(own)
        end(own)


def commit_with(steps, job, real, db, result=None):
    """Takes steps whose writes have to commit with the job or its running step. A task needs job.complete for that."""
    if kind == "django":
        from django.db.transaction import atomic
    with atomic() if kind == "django" else db if kind == "asyncio" else nullcontext():
        for step in steps:
            take_step(step, job, db)
        if kind != "python":
            real.complete(db if kind == "asyncio" else None, result)


def is_for_the_commit(step, steps):
    """A task takes these steps in its last transaction. Lingering there holds the write lock."""
    writes = step in ("write", "send", "send_taken", "wrapped_send", "violate", "cancel_c", "linger")
    return writes or (step == "fail" and "linger" in steps)


def use_job(step, job, real, db):
    """Takes a step that needs the package's Job, which is `real`. An async handler awaits what this returns."""

    def charge():
        effect(job)
        commit_with(["write"], job, real, db)

    def send_taken():
        commit_with(["send_taken"], job, real, db)

    def stop_early():
        await_signal(real)
        commit_with(["write"], job, real, db)

    async def fail_beside_step():
        async def slowly():
            await asyncio.sleep(0.2)
            charge()

        async def fail():
            await asyncio.sleep(0.1)
            raise ValueError("boom")

        await asyncio.gather(real.step("charge", slowly), fail())

    async def later(step):
        await asyncio.sleep(0.05)
        take_step(step, job, db)

    async def caught(awaitable):
        with suppress(BaseException):
            await awaitable

    def caught_wait():
        with suppress(BaseException):
            return caught(real.wait("go"))
        return None

    actions = {
        "step": lambda: real.step("charge", charge),
        "taken_step": lambda: real.step("send", send_taken),
        "noted_step": lambda: noted(real.step("charge", charge)),
        "partial_step": lambda: real.step("pages", stop_early),
        "unstorable_step": lambda: real.step("tags", lambda: {1}),
        "step_beside_failure": fail_beside_step,
        "failure_beside_wait": lambda: asyncio.gather(real.step("charge", later, "fail"), real.wait("go")),
        "rejection_beside_timeout": lambda: asyncio.gather(real.step("hang", asyncio.sleep, 999), later("reject")),
        "long_sleep": lambda: real.sleep("rest", "1h"),
        "past_sleep": lambda: real.sleep("rest", 0),
        "wait": lambda: real.wait("go", "1h"),
        "noted_wait": lambda: noted(real.wait("go", 0)),
        "caught_wait": caught_wait,
        "complete": lambda: complete(job, real, sqlite3.Connection.commit),
        "undone_complete": lambda: complete(job, real, sqlite3.Connection.rollback),
    }
    if spec["late"]:
        record_late(job, {db, worker.db}, **spec["late"])
    returned = actions[step]()
    return returned if inspect.isawaitable(returned) else None


def take_step(step, job, db, real=None):
    """Returns the handler's result, if this is its last step."""
    actions = {
        "write": lambda: db.execute("INSERT INTO done VALUES (?)", [job.value]),
        "send": lambda: msg.enqueue(db, f"{topic}.out", job.value),
        "send_taken": lambda: msg.enqueue(db, f"{topic}.out", job.value, id=job.id),
        "violate": lambda: db.execute("INSERT INTO child VALUES (1)"),
        "fail": lambda: throw(ValueError("boom")),
        "reject": lambda: throw(msg.Reject("card declined")),
        "snooze": lambda: throw(msg.Snooze(delay_ms=3600000.5)),
        "sleep": sleep,
        "linger": linger,
        "exit": lambda: sys.exit(3),
        "pause": linger,
        "kill": kill,
        "release": lambda: elsewhere(job, "SELECT msg_release(:id, :token)"),
        "cancel": lambda: elsewhere(job, "DELETE FROM msg_jobs WHERE id = :id"),
        "steal": lambda: elsewhere(job, "DELETE FROM msg_locks WHERE id = :id", "SELECT msg_claim(:topic, 1, '10m')"),
        "await_signal": lambda: await_signal(job),
        "effect": lambda: effect(job),
        "wrapped_send": lambda: wrap(actions["send"]),
        "wrapped_reject": lambda: wrap(actions["reject"]),
        "bad_snooze": lambda: throw(msg.Snooze("soon")),
        "snooze_once": snooze_once,
        "hang": linger,
        "outage": linger,
        "signal": lambda: elsewhere(job, "SELECT msg_signal(:id, 'go', 1)"),
        "cancel_c": lambda: cancel_c(db),
        "await_loss_of_c": lambda: cancelled and await_signal(PlainJob("c", *cancelled)),
        "await_sole_claim": lambda: await_sole_claim(job),
    }
    results = {"return": 42, "unstorable": {"tags": {"a"}}}
    if step in actions:
        actions[step]()
    elif step not in results:
        return use_job(step, job, real or job, db)
    return results.get(step)


def steps_of(job):
    spec["deliveries"] -= 1
    if spec["deliveries"] == 0 and worker:
        worker.stop()
    return spec["jobs"][job.value]


def handle(job):
    return [None, *(take_step(step, job, db) for step in steps_of(job))][-1]


async def handle_async(job):
    steps, result = steps_of(job), None
    for step in steps:
        if "linger" not in steps:  # The worker could cancel the task of a released job before it lingers.
            await asyncio.sleep(0)
        while step == "await_signal" and not job.cancelled:
            await asyncio.sleep(0.01)
        result = None if is_for_the_commit(step, steps) else take_step(step, job, db)
        if inspect.isawaitable(result):
            result = await result and None
    return finish_task(steps, job, job, db, result)


def finish_task(steps, job, real, db, result):
    last = [step for step in steps if is_for_the_commit(step, steps)]
    return commit_with(last, job, real, db, result) if last else result


def work_with_worker():
    global worker
    worker = msg.Worker(db, topic, handle, **spec["options"])
    return worker.run()


def work_with_tasks():
    global worker
    tasks, options = msg.Tasks(spec["file"], spec["target"]), spec["options"]

    @tasks.handler(topic, timeout_ms=options.pop("timeout_ms", None))
    async def handle(_):
        return await handle_async(tasks.current_job)

    with closing(tasks._connect_worker()) as own:
        worker = TaskWorker(tasks, own, **options)
        return worker.run()


@dataclass
class PlainJob:
    """A job as the steps need it, for the workers that have no Job of the package."""

    value: str
    id: str = ""
    token: str = ""
    topic: str = topic

    @property
    def state(self):
        return db.execute("SELECT msg_claim_state(:id, :token)", vars(self)).fetchone()[0]

    @property
    def cancelled(self):
        return self.state != "held"


def work_with_the_protocol():
    """This is all that a worker in a language without a package has to do."""
    lease_ms, timeout_ms, done = spec["options"].get("lease_ms", "30s"), spec["options"].get("timeout_ms"), 0
    claim = "SELECT value, id, token FROM msg_claim(?, 1, ?, '1m') WHERE renew = 1"
    settle = "INSERT OR IGNORE INTO msg_acks(id, token, action, error, detail, delay_ms) VALUES (?, ?, ?, ?, ?, ?)"
    while spec["deliveries"]:
        [job] = [PlainJob(*row) for row in db.execute(claim, [topic, lease_ms])]
        db.execute("SELECT msg_claim_timeout(?, ?, ?)", [job.id, job.token, timeout_ms]).fetchall()
        try:
            with db:
                result = handle(job)
                if job.state == "timed_out":
                    raise TimeoutError(f"The handler exceeded its timeout of {timeout_ms} ms.")
                db.execute("INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ?)", [job.id, job.token, result])
            done += 1
        except BaseException as error:
            ending = "reject" if isinstance(error, msg.Reject) else "retry", repr(error), traceback.format_exc(), None
            if isinstance(error, msg.Snooze) or str(error).endswith("[WOULD_WAIT]"):
                ending = "snooze", None, None, "1h"
            with db:
                db.execute(settle, [job.id, job.token, *ending])
            if not isinstance(error, Exception):
                raise
    return done


def django_task(name):
    from django.db import connection
    from sqlite_msg.django import current_job

    job = current_job()
    plain = PlainJob(name, job.id, job.token)
    steps, result = steps_of(plain), None
    for step in steps:
        result = None
        if step == "await_signal":
            await_signal(job)
        elif not is_for_the_commit(step, steps):
            result = take_step(step, plain, connection.connection, job)
    return finish_task(steps, plain, job, connection.connection, result)


def work_with_django():
    global worker, django_task
    import django
    from django.conf import settings

    queue, options = topic.removeprefix("django."), spec["options"]
    os.environ["MSG_TARGET"] = spec["target"]
    os.environ["MSG_OPTIONS"] = json.dumps({"lease_ms": options.get("lease_ms", "30s")})
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": spec["file"]}
    settings.configure(
        INSTALLED_APPS=["sqlite_msg.django"],
        DATABASES={"default": database | {"OPTIONS": {"timeout": 60, "transaction_mode": "IMMEDIATE"}}},
        TASKS={"default": {"BACKEND": "sqlite_msg.django.Backend", "QUEUES": [queue]}},
    )
    django.setup()
    from sqlite_msg.django import task
    from sqlite_msg.django._worker import TaskWorker, our_backend

    limits = {"timeout_ms": options.get("timeout_ms"), "max_attempts": spec["max_attempts"] or 20}
    django_task = task(django_task, queue_name=queue, **limits)
    for name in spec["jobs"]:
        django_task.enqueue(name)
    worker = TaskWorker(our_backend("default"), [queue])  # msg_worker would replace a process that dies.
    return worker.run()


def work_with_celery():
    import sqlite_msg.celery  # noqa: F401 (This registers the URL.)
    from celery import Celery
    from celery.exceptions import Reject
    from celery.worker import state

    app, done = Celery(broker=f"sqlitemsg:///{spec['file']}"), []
    app.conf.update(task_acks_late=True, task_default_queue=topic, worker_enable_remote_control=False)
    app.conf.broker_transport_options = {"target": spec["target"], **spec["options"]}

    @app.task(bind=True)
    def run(self):
        job = PlainJob(self.request.id)
        try:
            with db:
                handle(job)
        except msg.Reject as error:
            raise Reject(error, requeue=False) from error
        finally:
            state.should_stop = None if spec["deliveries"] else 0
        done.append(job)

    for name in spec["jobs"]:
        run.apply_async(task_id=name)
    app.Worker(pool="solo", quiet=True, redirect_stdouts=False, without_heartbeat=True).start()
    return len(done)


KINDS = {
    "c": work_with_msg_work,
    "sql": work_with_the_protocol,
    "python": work_with_worker,
    "asyncio": work_with_tasks,
    "django": work_with_django,
    "celery": work_with_celery,
}

logging.basicConfig(stream=sys.stdout)
with closing(connect()) as db:
    print(KINDS[kind]())
