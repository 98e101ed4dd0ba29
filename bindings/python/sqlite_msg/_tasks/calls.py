"""What a task layer needs besides a worker: arguments as JSON, a history, unknown tasks, and dependencies."""

import asyncio
import json
import logging
import sqlite3
import time
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import NoReturn, TypeVar

from .._client.connection import query
from .._work.attempt import Snooze
from .._work.transaction import commit, is_autocommit, rollback
from .._work.worker import Job

T = TypeVar("T")

_log = logging.getLogger("sqlite_msg")

PREFIX = "tasks."
PATTERN = PREFIX + "*"

_KEEP = "7d"
_POLL_S = 0.02
_UNKNOWN_S = 3600
_UNKNOWN_DELAY_MS = 60_000


def json_copy(value: T, what: str) -> T:
    """Return `value` as a worker would read it. Refuse what JSON cannot hold or would change."""
    try:
        copy: T = json.loads(json.dumps(value, ensure_ascii=False, allow_nan=False).encode())
        _refuse_other_keys(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise TypeError(
            f"JSON cannot hold {what}: {error}. Use strings, finite numbers, booleans, None, "
            "lists, and dicts with string keys."
        ) from None
    return copy


def _refuse_other_keys(value: object) -> None:
    if isinstance(value, dict):
        for key in value:
            if not isinstance(key, str):
                raise TypeError(f"the key {key!r} would arrive as a string")
        value = list(value.values())
    if isinstance(value, list | tuple):
        for item in value:
            _refuse_other_keys(item)


def keep_history(db: sqlite3.Connection, topic: str, pattern: str) -> None:
    """Keep the runs of `topic` for seven days, unless a policy gives it a keep_ms.

    One row serves all topics of `pattern`, which matches the topic and ends with "*". The topic gets
    a row of its own if other policies set keep_ms, since the pattern's row might override them.
    Both rows have an unusual spelling, which leaves the usual one to the application and loses to it.
    """
    if query(db, "SELECT msg_policy(?, 'keep_ms')", topic) != [(None,)]:
        return
    # msg_policy() may not show a row that another process has just added, but the table does.
    matches = query(db, "SELECT msg_topic_matches(topic, ?) FROM msg_policies WHERE keep_ms IS NOT NULL", topic)
    if (1,) not in matches:
        row = f"[{topic[0]}]{topic[1:]}" if matches else f"{pattern}*"
        query(db, "INSERT OR IGNORE INTO msg_policies(topic, keep_ms) VALUES (?, ?)", row, _KEEP)


class UnknownTasks:
    """The names that a worker has met without having a task for them. A newer worker may have one."""

    def __init__(self) -> None:
        self._met_at: dict[str, float] = {}

    def refuse(self, name: str, error: LookupError) -> NoReturn:
        """Postpone the job at no cost for an hour after the first job with this name. Then fail it."""
        now = time.monotonic()
        if name not in self._met_at:
            _log.warning("%s For an hour, its jobs wait for a newer worker without losing an attempt.", error)
        if now - self._met_at.setdefault(name, now) < _UNKNOWN_S:
            raise Snooze(_UNKNOWN_DELAY_MS) from error
        raise error


@contextmanager
def all_or_nothing(db: sqlite3.Connection) -> Iterator[None]:
    """Undo the body's sends if it fails. They commit when a single send would have committed."""
    if not db.in_transaction:
        query(db, "BEGIN IMMEDIATE")
        if is_autocommit(db):
            try:
                yield
                commit(db)
            finally:
                rollback(db)
            return
    query(db, "SAVEPOINT sqlite_msg")
    try:
        yield
    except BaseException:
        if db.in_transaction:
            query(db, "ROLLBACK TO sqlite_msg")
        raise
    finally:
        if db.in_transaction:
            query(db, "RELEASE sqlite_msg")


async def until_cancelled(job: Job, awaitable: Awaitable[T]) -> T:
    """Await an async task, and cancel it when its job has timed out or is cancelled."""
    task = asyncio.ensure_future(awaitable)
    while not task.done() and not job.cancelled:
        await asyncio.wait([task], timeout=_POLL_S)
    task.cancel()
    return await task
