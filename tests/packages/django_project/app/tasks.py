import asyncio
import os
import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import sqlite_msg
import sqlite_msg.django
from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.db import close_old_connections, connection, connections, transaction
from django.tasks import task
from sqlite_msg.django import current_job

from .models import Note


class Refused(Exception):
    pass


def not_a_task():
    Path("called").touch()


@task
def echo(value=None, **more):
    return more or value


@task
def note(text):
    return Note.objects.create(text=text).pk


@task
def fail():
    try:
        {}["cause"]
    except KeyError as error:
        raise Refused("first line\nValueError: second line") from error


@task
def return_object():
    return object()


@task(takes_context=True)
def succeed_at(context, attempt):
    if context.attempt < attempt:
        raise ValueError(context.attempt)
    return [context.task_result.id, context.task_result.status, context.attempt]


@task
async def note_async(text):
    await asyncio.sleep(0)
    await Note.objects.acreate(text=text)
    return (await echo.aenqueue(text)).id


@task
async def name_loop():
    await Note.objects.acount()
    return vars(asyncio.get_running_loop()).setdefault("first_job", current_job().id)


@task
def run_own_loop():
    return asyncio.run(asyncio.sleep(0, "own"))


@task
def snooze():
    raise sqlite_msg.Snooze("1h")


@task
def reject():
    raise sqlite_msg.Reject("card declined")


@task
def note_at_commit(text, fails):
    with transaction.atomic():
        Note.objects.create(text=text)
        current_job().complete()
        if fails:
            raise ValueError


@sqlite_msg.django.task(max_attempts=5)
def complete_after_commit(text):
    with transaction.atomic():
        Note.objects.create(text=text)
    current_job().complete()


@task
def use_the_orm():
    Note.objects.get_or_create(text="shared")
    close_old_connections()
    with transaction.atomic():
        shared = Note.objects.get(text="shared")
        shared.count += 1
        shared.save()
    connections.close_all()


@task
def let_another_write():
    Note.objects.count()
    Note.objects.create(text="before")
    with closing(sqlite3.connect("shop.db", timeout=120)) as other, other:
        other.execute("INSERT INTO app_note(text, count) VALUES ('between', 0)")
    return Note.objects.filter(text="between").count()


@task
def leave_transaction_open():
    transaction.atomic().__enter__()
    Note.objects.create(text="uncommitted")


@task
def leave_iterator_open():
    sys.rows = connection.cursor().execute("SELECT name FROM sqlite_master")
    return bool(sys.rows.fetchone())


@task
def close_the_drivers_connection():
    connection.connection.close()


@task
def stop_iteration():
    next(iter([]))


@task
def close_old():
    close_old_connections()
    return Note.objects.count()


@task
def call_exit():
    sys.exit(3)


@task(takes_context=True)
def crash_once(context):
    if context.attempt == 1:
        os._exit(1)


@task
def crash():
    os._exit(1)


@sqlite_msg.django.task
def hang():
    time.sleep(3600)


@sqlite_msg.django.task(timeout_ms="100ms")
async def hang_async():
    await asyncio.sleep(3600)


@sqlite_msg.django.task(schedule="0 9 * * *", queue_name="mail")
def morning():
    Note.objects.create(text="morning")


def note_in_step(text, fails=False):
    with transaction.atomic():
        Note.objects.create(text=text)
        current_job().complete(result=(text,))
        if fails:
            raise ZeroDivisionError


@task
def in_steps(duration):
    job = current_job()
    first = job.step("first", note_in_step, "sync")
    try:
        job.step("fails", note_in_step, "undone", fails=True)
    except ZeroDivisionError as error:
        has_resumed = isinstance(error, sqlite_msg.StepFailed)
    with suppress(Exception):
        job.sleep("wait", duration)
    assert has_resumed or duration == "50ms"  # A short sleep may be over before the job is postponed.
    return first + job.step("second", note_in_step, "sync again")


@task
def wait_for_approval():
    return current_job().wait("approval", "3d")


@task
def step_in_block():
    with suppress(RuntimeError), transaction.atomic(using="other"):
        current_job().step("in a block", note_in_step, "refused")


@task
async def report_while_reading():
    await Note.objects.abulk_create(Note(text=text) for text in "abc")
    async for _ in Note.objects.aiterator(chunk_size=1):
        current_job().progress(1)
        await asyncio.sleep(0.2)
        return await Note.objects.filter(text="a").aupdate(text="new")


@task
async def in_steps_async(duration):
    async def function(text):
        await Note.objects.acount()
        await sync_to_async(note_in_step)(text)

    job = current_job()
    job.progress(1)
    results = await asyncio.gather(job.step("a", function, "async a"), job.step("b", function, "async b"))
    await job.sleep("wait", duration)
    return results


@task(takes_context=True)
def show_progress(context):
    current_job().progress({"percent": 50})
    deadline = time.monotonic() + 120
    while context.task_result.progress is None and time.monotonic() < deadline:
        time.sleep(0.02)
        context.task_result.refresh()
    return context.task_result.progress


meeting = threading.Barrier(3, timeout=120)
async_meeting = []


@task
def meet(text):
    meeting.wait()
    return [current_job().step("note", note_in_step, text), threading.get_ident(), id(caches["default"])]


@task
async def meet_async(text):
    async_meeting.append(await Note.objects.acreate(text=text))
    while len(async_meeting) < 2:
        await asyncio.sleep(0.01)


@task
def count_cache_uses():
    client = caches["default"]
    client.uses = getattr(client, "uses", 0) + 1
    return [client.uses, connection.cursor().execute("PRAGMA busy_timeout").fetchall()[0][0]]


@task
def complete(how):
    job = current_job()
    if how == "outside":
        job.complete()
    with suppress(KeyError), transaction.atomic():
        Note.objects.create(text=how)
        if how == "refused":
            with suppress(ValueError), transaction.atomic():
                job.complete(connections["other"])
            return
        job.complete(connection if how == "connection" else None, result=[how])
        if how == "rolled back":
            raise KeyError
    if how == "fails later":
        raise Refused


@task
async def complete_in_thread():
    await sync_to_async(complete.call)("async")
    await asyncio.sleep(0.6)  # The worker looks at the claim every 0.25 s.
    await Note.objects.acreate(text="not cancelled")


@task(takes_context=True)
def complete_step(context, how):
    def book():
        if how == "left open":
            transaction.atomic().__enter__()
        complete.call(how)
        if how == "killed":
            os._exit(1)

    return [current_job().step("book", book), context.attempt]


@task
def keep_the_lock():
    with transaction.atomic():
        while "has held the write lock" not in Path("log").read_text():
            time.sleep(0.05)
