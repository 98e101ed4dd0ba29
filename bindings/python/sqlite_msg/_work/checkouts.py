"""The connections that jobs take from SQLAlchemy's pools, and whether they have a write transaction open.

Public events of SQLAlchemy tell that, in the thread that uses the connection. No other thread may ask the
connection: in newer versions of SQLite, even `in_transaction` waits for a running statement, and keeps the GIL.
"""

import itertools
import sqlite3
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

from .._client.connection import loaded_by_job
from .._client.hosts import sqlite3_connection_of

_numbers = itertools.count(1)


@dataclass(eq=False)
class Checkout:
    db: sqlite3.Connection
    owner: list[int] | None  # This is Attempt.loaded of the job that has taken the connection.
    thread: int | None  # Only this thread may roll it back. It is None for an async engine.
    changes: int  # This was total_changes after its last statement.
    transaction: int = 0  # This numbers an open transaction that has written.
    user: Callable[[], Any] | None = None  # This is a weak reference to its Session, or else its Connection.


# The key is the id of the pool's `info` for the connection. Threads change this only by single operations.
checkouts: dict[int, Checkout] = {}


def follow_sqlalchemy() -> None:
    """Begin to listen, if the application has imported SQLAlchemy."""
    with suppress(ImportError):  # Another thread is still importing it.
        if "sqlalchemy" in sys.modules:
            _listen_to_engines()
        if "sqlalchemy.orm" in sys.modules:
            _listen_to_sessions()


@cache
def _listen_to_engines() -> None:
    from sqlalchemy import event  # An application may use version 1 for another database, which has these paths too.
    from sqlalchemy.engine import Engine
    from sqlalchemy.pool import Pool

    event.listen(Pool, "checkout", _note_checkout)
    for name in ("checkin", "close", "detach"):
        event.listen(Pool, name, lambda _, record: record and checkouts.pop(id(record.info), None))
    event.listen(Engine, "after_cursor_execute", _note_statement)
    for name in ("commit", "rollback"):
        event.listen(Engine, name, _note_end)


@cache
def _listen_to_sessions() -> None:
    from sqlalchemy import event
    from sqlalchemy.orm import Session

    event.listen(Session, "after_begin", _note_session)


def _note_checkout(_: object, record: Any, __: object) -> None:
    with suppress(Exception):  # The application's checkout must not fail for the sake of a warning.
        if db := sqlite3_connection_of(driver := record.driver_connection):
            owner = loaded_by_job.get()
            thread = threading.get_ident() if db is driver else None
            checkouts[id(record.info)] = Checkout(db, owner, thread, 0 if owner is None else db.total_changes)


def _checkout_of_job(connection: Any) -> Checkout | None:
    if loaded_by_job.get() is None or connection.invalidated or connection.closed:
        return None
    return checkouts.get(id(connection.info))


def _note_session(session: object, _: object, connection: Any) -> None:
    if checkout := _checkout_of_job(connection):
        checkout.user = weakref.ref(session)


def _note_statement(connection: Any, _cursor: object, _sql: str, _values: object, context: Any, _many: bool) -> None:
    if not (checkout := _checkout_of_job(connection)):
        return
    changes, checkout.changes = checkout.changes, checkout.db.total_changes
    # SQLite counts the rows of a statement with RETURNING only after they have been fetched.
    has_written = changes != checkout.changes or context and (context.isinsert or context.isupdate or context.isdelete)
    if not checkout.db.in_transaction:
        checkout.transaction = 0
    elif has_written and not checkout.transaction:
        checkout.transaction, checkout.user = next(_numbers), checkout.user or weakref.ref(connection)


def _note_end(connection: Any) -> None:
    if checkout := _checkout_of_job(connection):
        checkout.transaction = 0
