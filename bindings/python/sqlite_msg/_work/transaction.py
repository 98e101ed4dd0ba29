"""The transaction of a connection that the worker shares with its handlers, and running their coroutines."""

import gc
import json
import os
import sqlite3
import types
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from typing import Any, cast

from .._client.connection import query

LOCKED_S = 0.11  # SQLite's busy handler sleeps for up to 100 ms between its attempts.


def commit(db: sqlite3.Connection) -> None:
    """Commit. If that fails, only a locked file leaves the transaction open."""
    if db.in_transaction:
        query(db, "COMMIT")


def rollback(db: sqlite3.Connection) -> None:
    if db.in_transaction:
        query(db, "ROLLBACK")


def has_open_cursor(db: sqlite3.Connection) -> bool:
    """Tell whether a cursor has unread rows."""
    with suppress(sqlite3.Error):  # The connection may be closed.
        return bool(json.loads(query(db, "SELECT msg_connection_state()")[0][0])["open_statements"])
    return False


def reset_cursors(db: sqlite3.Connection) -> None:
    """Discard the unread rows of all cursors, which stay usable. The sqlite3 module does not list them."""
    for cursor in gc.get_referrers(db):
        if isinstance(cursor, sqlite3.Cursor):
            with suppress(sqlite3.Error):
                sqlite3.Cursor.execute(cursor, "")


def is_same_file(one: str, other: str) -> bool:
    try:
        return os.path.samefile(one, other)
    except OSError:
        return False


def is_autocommit(db: sqlite3.Connection) -> bool:
    return db.isolation_level is None or getattr(db, "autocommit", None) is True


class ImplicitTransactions:
    """Begin at the first write, also in autocommit mode, so that slow work holds no lock."""

    def __init__(self, db: Any) -> None:
        self._db = db

    def __enter__(self) -> None:
        db = self._db
        self._had_autocommit = getattr(db, "autocommit", None) is True
        self._had_no_level = db is not None and db.isolation_level is None
        if self._had_autocommit:
            db.autocommit = sqlite3.LEGACY_TRANSACTION_CONTROL
        if self._had_no_level:
            db.isolation_level = "DEFERRED"

    def __exit__(self, *_: object) -> None:
        try:
            if self._had_autocommit or self._had_no_level:
                rollback(self._db)  # Returning to autocommit would commit an open transaction.
        finally:
            if self._had_no_level:
                self._db.isolation_level = None
            if self._had_autocommit:
                self._db.autocommit = True


@types.coroutine
def stepwise(coroutine: Coroutine[Any, Any, Any], run: Callable[..., Any]) -> Generator[Any, Any]:
    """Await `coroutine`, and call each stretch between two of its suspensions through `run`, such as Context.run."""
    resume: Callable[[Any], Any] = coroutine.send
    value: Any = None
    try:
        while True:
            try:
                waiting_for = run(resume, value)
            except StopIteration:
                return
            try:
                resume, value = coroutine.send, (yield waiting_for)
            except BaseException as error:
                resume, value = coroutine.throw, error
    finally:
        coroutine.close()


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, because it works for a caller without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as returned:
        return cast(T, returned.value)
    raise AssertionError("A worker without an event loop has suspended.")
