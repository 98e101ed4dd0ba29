"""What a task layer needs besides a worker: options, a history, unknown tasks, and dependencies."""

import json
import logging
import sqlite3
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import NoReturn

from .._client.connection import query, refusal_of_option
from .._work.endings import UnknownTask
from .._work.transaction import commit, is_autocommit, rollback

_log = logging.getLogger("sqlite_msg")

PREFIX = "tasks."
PATTERN = PREFIX + "*"

_KEEP = "7d"
_UNKNOWN_S = 3600
_UNKNOWN_DELAY_MS = 60_000


def refuse_unknown(options: Iterable[str], topic: str, others: str) -> None:
    """Raise for a name that is no option of msg_enqueue. `others` lists what a task takes besides those."""
    for name in options:
        if refusal_of_option(name):
            raise TypeError(f"{refusal_of_option(name, topic)} (Besides the options of a send, a task takes {others}.)")


def own_row(topic: str) -> str:
    """Return the pattern of a task's own policy row, which a row for the exact topic overrides.

    Node.js spells it in the same way. A task's topic has no wildcards.
    """
    return f"[{topic[0]}]{topic[1:]}"


def keep_history(db: sqlite3.Connection, topic: str, pattern: str | None = None) -> None:
    """Keep the runs of `topic` for seven days, unless a policy gives it a keep_ms.

    One row serves all topics of `pattern`, which matches the topic and ends with "*". Without a pattern, the topic
    gets a row of its own.
    The engine knows both rows by their spelling (policy_set.c), and lets any other keep_ms override them.
    """
    keep_histories(db, {topic: pattern})


def keep_histories(db: sqlite3.Connection, patterns: Mapping[str, str | None]) -> None:
    """Do what keep_history() does for each topic and its pattern, in a fixed number of statements."""
    sql = "SELECT value FROM json_each(?) WHERE msg_policy(value, 'keep_ms') IS NULL"
    topics = [topic for (topic,) in query(db, sql, json.dumps(list(patterns)))]
    if not topics:
        return
    # msg_policy() may not show a row that another process has just added, but the table does.
    kept = [row for (row,) in query(db, "SELECT topic FROM msg_policies WHERE keep_ms IS NOT NULL")]
    sql = "SELECT 1 FROM json_each(?) WHERE msg_topic_matches(value, ?)"
    rows = {
        f"{patterns[topic]}*" if patterns[topic] else own_row(topic)
        for topic in topics
        if not query(db, sql, json.dumps(kept), topic)
    }
    if rows:
        sql = "INSERT OR IGNORE INTO msg_policies(topic, keep_ms) SELECT value, ? FROM json_each(?)"
        query(db, sql, _KEEP, json.dumps(sorted(rows)))
        # A task's own row may exist already for its retries.
        sql = "UPDATE msg_policies SET keep_ms = ? WHERE keep_ms IS NULL AND +topic IN (SELECT value FROM json_each(?))"
        query(db, sql, _KEEP, json.dumps(sorted(rows)))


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
