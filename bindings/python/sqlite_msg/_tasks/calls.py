"""What a task layer needs besides a worker: arguments as JSON, a history, and dependencies."""

import asyncio
import json
import sqlite3
from collections.abc import Awaitable, Iterator
from contextlib import closing, contextmanager
from typing import TypeVar

from .._client.connection import load, query
from .._work.transaction import commit, is_autocommit, rollback
from .._work.worker import Job

T = TypeVar("T")

_KEEP = "7d"
_POLL_S = 0.02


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
    # In this order, the row of a process that starts at the same time cannot count as another policy.
    others = query(db, "SELECT 1 FROM msg_policies WHERE keep_ms IS NOT NULL")
    if policy_sets(db, topic, "keep_ms"):
        return
    row = f"[{topic[0]}]{topic[1:]}" if others else f"{pattern}*"
    query(db, "INSERT OR IGNORE INTO msg_policies(topic, keep_ms) VALUES (?, ?)", row, _KEEP)


def policy_sets(db: sqlite3.Connection, topic: str, column: str) -> bool:
    """Tell whether any policy that matches `topic` sets that column."""
    policies = query(db, f"SELECT topic, ? GLOB topic FROM msg_policies WHERE {column} IS NOT NULL", topic)
    return any(_matches_regex(topic, name) if name.startswith("/") else matches for name, matches in policies)


def _matches_regex(topic: str, pattern: str) -> bool:
    """Ask the extension on an empty queue, because Python's regular expressions differ."""
    with closing(sqlite3.connect(":memory:")) as db:
        load(db, "local", offline=False)
        query(db, "SELECT msg_enqueue(?, NULL)", topic)
        return bool(query(db, "SELECT msg_purge(?)", pattern)[0][0])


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
