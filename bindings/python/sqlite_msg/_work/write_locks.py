"""Finding the job that holds the write lock: for a warning, and for a step that its own task blocks.

A job's connections are that of its scope, those that it loads the extension into, and those that it takes
from a pool of SQLAlchemy. The engine knows whether a loaded connection has the lock. Of any other, Python
can tell only whether it has changed rows and is in a transaction.
"""

import gc
import logging
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from typing import Any, NamedTuple

from .._client.connection import ask_engine, loaded_by_job, serial_of
from .._client.hosts import sqlite3_connection_of
from .attempt import Attempt

_log = logging.getLogger("sqlite_msg")

_LOOK_S = 0.2
_WARN_AFTER_S = 1.0
_SUSPECT_S = 10.0
_REMEDY = (
    "Commit before slow work, or do that work before the first write. Writes on the worker's own connection, "
    "which tasks.db and tasks.session() use, keep the lock until the job ends, even after session.commit(). "
    "Write on a connection or engine of your own instead, and end with job.complete()."
)


class _Checkout(NamedTuple):
    db: sqlite3.Connection
    changes: int  # This was its total_changes when it left the pool.
    owner: list[int] | None  # This is Attempt.loaded of the job that has taken it.


# The key is the id of the pool's record. Threads change this only by single operations.
_checkouts: dict[int, _Checkout] = {}


def _follow_pools() -> None:
    if "sqlalchemy" in sys.modules:
        _listen_to_pools()


@cache
def _listen_to_pools() -> None:
    from sqlalchemy import event, pool

    def note(_: object, record: Any, __: object) -> None:
        with suppress(Exception):  # The application's checkout must not fail for the sake of a warning.
            if db := sqlite3_connection_of(record.driver_connection):
                _checkouts[id(record)] = _Checkout(db, db.total_changes, loaded_by_job.get())

    def forget(_: object, record: object) -> None:
        _checkouts.pop(id(record), None)

    event.listen(pool.Pool, "checkout", note)
    for name in ("checkin", "close", "detach"):
        event.listen(pool.Pool, name, forget)


def _write_transactions(attempt: Attempt, with_scope: bool = True) -> dict[object, int | None]:
    """Return what msg_write_transaction() says of each of the job's connections. Any thread may call this."""
    serials, of_scope = set(attempt.loaded), serial_of(attempt.scope.watched)
    found: dict[object, int | None] = {}
    for key, checkout in _checkouts.copy().items():
        if checkout.owner is attempt.loaded:
            if serial := serial_of(checkout.db):
                serials.add(serial)
            elif _checkouts.get(key) is checkout:  # Its pool may close it as soon as it is back.
                found[key, checkout.changes] = _has_written(checkout.db, checkout.changes)
    (serials.add if with_scope else serials.discard)(of_scope)
    return found | {serial: ask_engine("SELECT msg_write_transaction(?)", serial) for serial in serials if serial}


def _has_written(db: sqlite3.Connection, changes: int) -> bool:
    with suppress(sqlite3.ProgrammingError):  # The connection is closed.
        return db.in_transaction and db.total_changes != changes
    return False


@contextmanager
def warning_of_long_locks(held: Callable[[], list[Attempt]], name_of: Callable[[Any], str]) -> Iterator[None]:
    """While the body runs, a thread warns of each of the `held` jobs whose own code keeps the write lock."""
    ended = threading.Event()

    def watch() -> None:
        locks: dict[tuple[Attempt, object], tuple[int, float]] = {}
        while not ended.wait(_LOOK_S):
            _follow_pools()
            locks = _look(held(), locks, name_of)

    _follow_pools()
    thread = threading.Thread(target=watch, name="sqlite-msg-locks", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _look(
    attempts: list[Attempt], earlier: dict[tuple[Attempt, object], tuple[int, float]], name_of: Callable[[Any], str]
) -> dict[tuple[Attempt, object], tuple[int, float]]:
    """Return the write transaction of each job and connection, and the time when it was first seen."""
    locks, now = {}, time.monotonic()
    for attempt in attempts:
        if attempt.has_kept_lock or not (attempt.is_in_handler() or attempt.is_in_callbacks):
            continue
        for connection, transaction in _write_transactions(attempt).items():
            known, since = earlier.get((attempt, connection), (0, now))
            if transaction not in (None, known):  # A connection that is running a statement gives no answer.
                known, since = transaction or 0, now
            if known:
                locks[attempt, connection] = known, since
                attempt.has_kept_lock |= now - since >= _WARN_AFTER_S
        if attempt.has_kept_lock:
            job, name = attempt.job, name_of(attempt.job)
            line = "The job %s %s has held the write lock for more than a second, so all other writers wait. %s"
            _log.warning(line, name, job.id, _REMEDY)
    return locks


class BlockedStep:
    """Decides whether a step that has met a locked file would wait for its own task, and so for ever."""

    def __init__(self, attempt: Attempt, name: str) -> None:
        self._attempt, self._name = attempt, name
        self._suspects: dict[tuple[int, int], float] = {}  # These were first seen at this time.
        self._own = self._own_transactions()

    def refuse_own_lock(self) -> None:
        """Raise if one transaction of the task has had the lock during the whole wait, unlike a parallel branch."""
        earlier, self._own = self._own, self._own_transactions()
        if earlier & self._own:
            # Each further attempt would call the step's function, and then fail in the same way.
            error = self._attempt.fatal_error = self._error("its own task has")
            raise error

    def refuse_lock_of_process(self) -> None:
        """Raise if a connection that nobody is known to own has had the same writes open for a long time."""
        pooled, now = {id(checkout.db) for checkout in _checkouts.copy().values()}, time.monotonic()
        unknown = [
            each
            for each in gc.get_objects()
            if issubclass(type(each), sqlite3.Connection) and id(each) not in pooled and not serial_of(each)
        ]
        suspects = [(id(db), db.total_changes) for db in unknown if _has_written(db, 0)]
        self._suspects = {suspect: self._suspects.get(suspect, now) for suspect in suspects}
        if any(now - since >= _SUSPECT_S for since in self._suspects.values()):
            raise self._error("its task, or other code of this process, has")

    def _own_transactions(self) -> set[tuple[object, int | None]]:
        return {each for each in _write_transactions(self._attempt, with_scope=False).items() if each[1]}

    def _error(self, subject: str) -> RuntimeError:
        return RuntimeError(
            f"The step {self._name!r} cannot commit, because {subject} a write transaction open on another "
            "connection. Commit that transaction before job.step() or job.sleep(), or begin it after them."
        )
