"""The transaction of a connection that the worker shares with handlers, frameworks and other tasks."""

import gc
import itertools
import json
import sqlite3
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, TypeVar, cast
from weakref import WeakValueDictionary

from .._client.connection import LEGACY_TRANSACTION_CONTROL, query
from .._client.errors import has_failed_commit

T = TypeVar("T")

TAKE_WRITE_LOCK = "INSERT INTO main.msg_acks(id) SELECT NULL WHERE 0"
LOCKED_S = 0.11  # SQLite's busy handler sleeps for up to 100 ms between its attempts.
_DEFAULT_BUSY_MS = 5000  # This is the busy timeout of sqlite3.connect().

_numbers = itertools.count(1)


def commit(db: sqlite3.Connection, how: Callable[[], object] | None = None) -> None:
    """Commit, by a framework's `how` if it is given. Only a locked file leaves the transaction open."""
    try:
        if how:
            how()
        elif db.in_transaction:
            query(db, "COMMIT")
    except Exception:
        if has_failed_commit(db):
            rollback(db)
        raise


def rollback(db: sqlite3.Connection) -> None:
    if db.in_transaction:
        query(db, "ROLLBACK")


def undo_job(db: sqlite3.Connection) -> None:
    """Undo the running handler's writes, but not those of the earlier jobs in its batch."""
    try:
        query(db, "ROLLBACK TO msg_job")
    except sqlite3.OperationalError:  # batch.py sets that savepoint only in a shared transaction.
        rollback(db)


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


@contextmanager
def waiting_half_a_lease(db: sqlite3.Connection) -> Iterator[None]:
    """Let a task's writes wait longer for a busy file, unless the application has chosen a busy timeout.

    A failed write would repeat what the task has done. The worker's own calls keep the short wait, and try again.
    """
    if query(db, "PRAGMA busy_timeout") != [(_DEFAULT_BUSY_MS,)]:
        yield
        return
    half_ms = int(query(db, "SELECT msg_config('lease_ms')")[0][0]) // 2
    query(db, f"PRAGMA busy_timeout = {min(max(half_ms, _DEFAULT_BUSY_MS), 2**31 - 1)}")
    try:
        yield
    finally:
        with suppress(sqlite3.ProgrammingError):  # The task has closed the connection.
            query(db, f"PRAGMA busy_timeout = {_DEFAULT_BUSY_MS}")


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
            db.autocommit = LEGACY_TRANSACTION_CONTROL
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


class Marker:
    """A temporary row that tells whether others have rolled back the transaction that wrote it.

    The sqlite3 module has no rollback hook. Create a marker outside a transaction.
    """

    def __init__(self, db: sqlite3.Connection, slot: int) -> None:
        query(db, "CREATE TEMP TABLE IF NOT EXISTS _msg_markers(slot INTEGER PRIMARY KEY, number) WITHOUT ROWID")
        self._db, self._slot, self._number = db, slot, 0

    def set(self) -> None:
        self._number = next(_numbers)
        query(self._db, "REPLACE INTO temp._msg_markers VALUES (?, ?)", self._slot, self._number)

    def is_present(self) -> bool:
        sql = "SELECT 1 FROM temp._msg_markers WHERE slot = ? AND number = ?"
        return bool(query(self._db, sql, self._slot, self._number))


class _Shared:
    """The async handlers of one connection, and its state when one of them last looked."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.handlers: list[AsyncWrites] = []
        self.changes, self.was_open = db.total_changes, db.in_transaction


# The key is id(connection).
_shared: "WeakValueDictionary[int, _Shared]" = WeakValueDictionary()


class AsyncWrites:
    """Follows the uncommitted writes of an async handler, whose transaction any task can end.

    A write during a step of the handler is its own. A write between the steps may come from a task
    that it started, so it counts as a possible write of every handler on the connection.
    """

    def __init__(self, db: sqlite3.Connection, slot: int) -> None:
        self._db = db
        self._marker = Marker(db, slot)
        self._shared = _shared.setdefault(id(db), _Shared(db))
        self._certain = False  # The open transaction has a write from one of the handler's steps.
        self.running = True
        self.pending = False  # The open transaction may have writes of this handler.
        self.undone = False

    def __enter__(self) -> "AsyncWrites":
        self.look()
        self._shared.handlers.append(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._shared.handlers.remove(self)

    @contextmanager
    def step(self) -> Iterator[None]:
        self.look()
        try:
            yield
        finally:
            # What the handler has rolled back itself is not lost, but its marker may be.
            self._certain = self._db.in_transaction and (self._certain or self._has_changed())
            self.pending = self._db.in_transaction and (self._certain or self.pending)
            if self.pending:
                self._marker.set()
            self._note_state()

    def look(self) -> None:
        """Take note of what other tasks have written, committed or rolled back."""
        changed = self._db.in_transaction and self._has_changed()
        for handler in self._shared.handlers:
            if handler.pending and not handler._marker.is_present():
                handler.undone, handler.pending, handler._certain = True, False, False
            if not self._db.in_transaction:
                handler.pending = handler._certain = False
            elif changed:
                handler.pending = True
                handler._marker.set()
        self._note_state()

    def is_certain(self) -> bool:
        """Tell whether the open transaction has a write that the handler has made itself."""
        return self._certain

    def others_are_writing(self) -> bool:
        """Tell whether a commit would include writes of a handler that may still fail."""
        self.look()
        return any(handler.running and handler._certain for handler in self._shared.handlers)

    def _has_changed(self) -> bool:
        return self._db.total_changes != self._shared.changes or not self._shared.was_open

    def _note_state(self) -> None:
        self._shared.changes, self._shared.was_open = self._db.total_changes, self._db.in_transaction


@contextmanager
def refusing_writes(db: sqlite3.Connection) -> Iterator[None]:
    """Fail the step of a concurrent handler if it leaves a write uncommitted."""
    was_open, changes = db.in_transaction, db.total_changes
    try:
        yield
    finally:
        wrote = db.in_transaction and (not was_open or db.total_changes != changes)
        if not was_open:
            rollback(db)
    if wrote:
        raise sqlite3.ProgrammingError(
            "Concurrent handlers share the connection's transaction, so they cannot write on it. "
            "Pass a function with the writes to job.before_commit()."
        )


def inside(manager: Callable[[], AbstractContextManager[object]]) -> Callable[..., Any]:
    """Return a `run` for stepwise() that encloses each stretch in `manager()`."""

    def run(resume: Callable[[Any], Any], value: object) -> Any:
        with manager(), suppress(StopIteration):  # The manager must not take the coroutine's end for an error.
            return resume(value)
        raise StopIteration

    return run


@types.coroutine
def stepwise(coroutine: Coroutine[Any, Any, Any], run: Callable[..., Any]) -> Generator[Any, Any, None]:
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


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, because it works for a caller without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as returned:
        return cast(T, returned.value)
    raise AssertionError("A worker without an event loop has suspended.")
