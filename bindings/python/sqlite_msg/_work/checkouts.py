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
from typing import Any, cast

from .._client.connection import loaded_by_job
from .._client.hosts import sqlite3_connection_of

_numbers = itertools.count(1)
_followed: set[str] = set()  # These modules have our listeners.
_following = threading.Lock()  # This guards `_followed`.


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


def follow_sqlalchemy(has_no_queries: bool = False) -> None:
    """Begin to listen, if the application has imported SQLAlchemy.

    Adding a listener fails the query of a thread that is inside another listener of the same class and event. So
    while other threads may have queries, this leaves such events alone.
    """
    is_safe = has_no_queries or threading.active_count() == 1
    with suppress(ImportError), _following:  # Another thread is still importing it.
        for module, listen in ("sqlalchemy", _listen_to_engines), ("sqlalchemy.orm", _listen_to_sessions):
            if module in sys.modules and module not in _followed and listen(is_safe):
                _followed.add(module)


def _listen_to_engines(is_safe: bool) -> bool:
    from sqlalchemy import event  # An application may use version 1 for another database, which has these paths too.
    from sqlalchemy.engine import Engine, default, make_url
    from sqlalchemy.pool import NullPool, Pool

    pool, names = NullPool(cast(Any, object)), ("checkin", "close", "detach")  # It has only its class's listeners.
    engine = Engine(pool, default.DefaultDialect(), make_url("sqlite://"))
    others = engine.dispatch.engine_connect, *(getattr(pool.dispatch, name) for name in ("checkout", *names))
    if any(others) and not is_safe:
        return False
    event.listen(Pool, "checkout", _note_checkout)
    for name in names:
        event.listen(Pool, name, lambda _, record: record and checkouts.pop(id(record.info), None))
    event.listen(Engine, "engine_connect", _listen_to_connection, named=True)
    return True


def _listen_to_connection(conn: Any, **_: object) -> None:
    """Applications often log by listeners of these events on the class Engine, so ours are on the job's connection."""
    if _checkout_of_job(conn):
        from sqlalchemy import event

        for name, listener in ("after_cursor_execute", _note_statement), ("commit", _note_end), ("rollback", _note_end):
            event.listen(conn, name, listener)


def _listen_to_sessions(is_safe: bool) -> bool:
    from sqlalchemy import event
    from sqlalchemy.orm import Session

    if is_safe := is_safe or not Session().dispatch.after_begin:
        event.listen(Session, "after_begin", _note_session)
    return is_safe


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
