"""What a task layer needs besides a worker: options, a history, unknown tasks, and dependencies."""

import json
import logging
import sqlite3
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NoReturn

from .._client.connection import query, refusal_of_option
from .._work.endings import UnknownTask
from .._work.transaction import commit, is_autocommit, rollback

_log = logging.getLogger("sqlite_msg")

PREFIX = "tasks."

_UNKNOWN_S = 3600
_UNKNOWN_DELAY_MS = 60_000


def refuse_unknown(options: Iterable[str], topic: str, others: str) -> None:
    """Raise for a name that is no option of msg_enqueue. `others` lists what a task takes besides those."""
    for name in options:
        if refusal_of_option(name):
            raise TypeError(f"{refusal_of_option(name, topic)} (Besides the options of a send, a task takes {others}.)")


def keep_history(db: sqlite3.Connection, *topics: str) -> None:
    """Keep the runs of these topics for seven days, unless a policy gives them a keep_ms."""
    query(db, "SELECT msg_task_history(?)", json.dumps(topics))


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
            raise UnknownTask(_UNKNOWN_DELAY_MS, error) from error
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
