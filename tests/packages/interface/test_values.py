"""A value arrives equal or is refused, whichever way it travels. As a program, this file checks Django's tasks."""

import logging
import random
import sys
import uuid
from collections import OrderedDict, deque
from contextlib import closing, suppress
from datetime import date
from decimal import Decimal
from http import HTTPStatus
from itertools import product

import sqlite_msg as msg
from installed import MONGODB, Case, costly, needs

SEED = 7
PLAIN = [None, True, False, 0, -1, 2**53 + 1, -(2**63) + 1, 0.1, -0.0, 1.0, 1e300, 5e-324, "", "7", "[1]", "ü\0😀"]
DOUBTFUL = [2**64 + 1, float("nan"), float("inf"), "\ud800", b"text", b"\xff", bytearray(b"b"), HTTPStatus.OK]
DOUBTFUL += [Decimal("19.99"), date(2030, 5, 1), {1}, range(2), deque([1]), {7: 2}, {"$error": "mine"}]
PLAIN_KEYS, DOUBTFUL_KEYS = ["a", "", "a.b", "$date", "$binary", "\0"], [7, None, True, 0.5, (1,), b"k", "$error"]
WAL = {"init_command": "PRAGMA journal_mode = wal"}
REFUSALS = TypeError, ValueError, OverflowError


def random_value(chance, leaves, keys, depth):
    if not depth:
        return chance.choice(leaves)
    items = [random_value(chance, leaves, keys, chance.randrange(depth)) for _ in range(chance.randrange(4))]
    kind = chance.choice([list, tuple, dict, OrderedDict])
    return kind(items) if kind in (list, tuple) else kind((chance.choice(keys), item) for item in items)


chance = random.Random(SEED)
ACCEPTED = [random_value(chance, PLAIN, PLAIN_KEYS, 3) for _ in range(8)]
VALUES = [*ACCEPTED, *DOUBTFUL]
VALUES += [random_value(chance, PLAIN * 2 + DOUBTFUL, PLAIN_KEYS * 2 + DOUBTFUL_KEYS, 3) for _ in range(12)]
arrived = {}  # The key is the way and the value's index.
stepped = set()


def spelling(value):
    """Unlike ==, this tells 1 from 1.0 and True. A subclass counts as its base, and a tuple as a list."""
    if isinstance(value, dict):
        return {key: spelling(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [spelling(item) for item in value]
    if isinstance(value, HTTPStatus | bytearray):
        return repr(int(value) if isinstance(value, int) else bytes(value))
    return repr(value)


def relay(way, index, value=None):
    job = current_job()
    if way == "result":
        return VALUES[index]
    if way == "step":
        value = job.step("step", lambda: VALUES[index])
        if index not in stepped:
            stepped.add(index)
            raise msg.Snooze(0)  # The next run reads the step from the store.
    arrived[way, index] = job.wait("go") if way == "signal" else value
    return None


def send_through_tasks(enqueue, signal, drain, result):
    jobs = []
    for index, value in enumerate(VALUES):
        with suppress(*REFUSALS):
            enqueue("argument", index, value)
        job_id = enqueue("signal", index)
        with suppress(*REFUSALS):
            signal(job_id, value)
        enqueue("step", index)
        jobs.append(enqueue("result", index))
    drain()
    for index, job_id in enumerate(jobs):
        with suppress(msg.ResultLost):  # Any other error would mean that a finished task has failed.
            arrived["result", index] = result(job_id)


def check(case, *ways):
    for way, (index, value) in product(ways, enumerate(VALUES)):
        if index < len(ACCEPTED) or (way, index) in arrived:
            case.assertEqual(spelling(arrived[way, index]), spelling(value), way)


class Local(Case):
    def test_tasks_and_plain_sends(self):
        global current_job
        arrived.clear()
        stepped.clear()
        self.addCleanup(logging.disable, logging.NOTSET)
        logging.disable()
        tasks = msg.Tasks(self.folder / "shop.db", self.target, queue=f"q{uuid.uuid4().hex}")
        db = self.enterContext(closing(tasks.connect()))
        db.isolation_level = None
        task, current_job = tasks.task(relay), lambda: tasks.current_job

        def note(way, index, message):
            arrived[way, index] = message.json() if isinstance(VALUES[index], dict | list | tuple) else message.value

        tasks.handler("plain")(lambda message: note("payload", int(message.msg), message))
        tasks.responder("ask")(lambda call: VALUES[call.value])
        for index, value in enumerate(VALUES):
            with suppress(*REFUSALS):
                msg.enqueue(db, "plain", value, msg=str(index))
        send_through_tasks(
            lambda *args: task.enqueue(db, *args).id,
            lambda job_id, value: msg.signal(db, job_id, "go", value),
            tasks.drain,
            lambda job_id: msg.result(db, job_id),
        )
        with tasks.worker():
            for index in range(len(VALUES)):
                with suppress(msg.RemoteError):
                    note("answer", index, msg.call(db, "ask", index, "2m"))
        check(self, "payload", "answer", "argument", "signal", "step", "result")

    @costly
    def test_django(self):
        self.run_program(sys.executable, __file__, MSG_OPTIONS=f'{{"queue": "q{uuid.uuid4().hex}"}}')


@needs("slow")
class MongoDB(Local):
    target = MONGODB


if __name__ == "__main__":
    import django
    from django.conf import settings

    settings.configure(
        INSTALLED_APPS=["sqlite_msg.django"],
        TASKS={"default": {"BACKEND": "sqlite_msg.django.Backend"}},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "OPTIONS": WAL}},
    )
    django.setup()
    logging.disable()
    from sqlite_msg.django import current_job, drain, task

    relay = task(relay)
    send_through_tasks(
        lambda *args: relay.enqueue(*args).id,
        lambda job_id, value: relay.get_backend().signal(job_id, "go", value),
        drain,
        lambda job_id: relay.get_result(job_id).return_value,
    )
    check(Case(), "argument", "signal", "step", "result")
