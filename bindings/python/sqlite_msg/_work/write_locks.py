"""Finding the job that holds the write lock: for a warning, and for a step that its own task blocks.

A job's connections are that of its scope, those that it loads the extension into, and those that it takes
from a pool of SQLAlchemy. The engine knows whether a loaded connection has the lock, and checkouts.py follows the rest.
"""

import gc
import logging
import sqlite3
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakSet

from .._client.connection import ask_engine, open_serials, query, serial_of
from .._client.hosts import roll_back
from .attempt import Attempt
from .checkouts import Checkout, checkouts, follow_sqlalchemy

_log = logging.getLogger("sqlite_msg")

_LOOK_S = 0.2
_WARN_AFTER_S = 1.0
_SUSPECT_S = 20.0
_REMEDY = (
    "Commit before slow work, or do that work before the first write. A write on the connection of a Worker "
    "keeps the lock until the job ends. To commit earlier, use a step, or a connection of your own with job.complete()."
)


def _checkouts_of(attempt: Attempt) -> list[Checkout]:
    return [each for each in checkouts.copy().values() if each.owner is attempt.loaded]


def _write_transactions(attempt: Attempt, with_scope: bool = True) -> dict[object, int | None]:
    """Return what msg_write_transaction() says of each of the job's connections. Any thread may call this."""
    serials, of_scope = set(attempt.loaded), serial_of(attempt.scope.watched)
    found: dict[object, int | None] = {}
    for checkout in _checkouts_of(attempt):
        if serial := serial_of(checkout.db):
            serials.add(serial)
        else:
            found[checkout] = checkout.transaction
    (serials.add if with_scope else serials.discard)(of_scope)
    return found | {serial: ask_engine("SELECT msg_write_transaction(?)", serial) for serial in serials if serial}


def end_open_transactions(attempt: Attempt, name: str, error: BaseException | None) -> None:
    """Roll back the write transactions that a handler has left open when it returned or raised `error`.

    They keep the lock, which the job's own settlement may need. This raises if the job would be done without its rows.
    """
    pooled, loaded = _writing_checkouts(attempt), _writing_connections(attempt)
    if not (pooled or loaded):
        return
    for checkout in pooled:
        if checkout.thread == threading.get_ident() and (user := checkout.user and checkout.user()):
            roll_back(user)
    if error:
        traceback.clear_frames(error.__traceback__)  # The handler's variables would keep its connections.
    gc.collect()  # Only this closes an async session or a connection that nobody uses any more.
    closed = loaded - open_serials()
    is_kept = _writing_checkouts(attempt) or loaded - closed
    effect = "keeps the write lock until it ends" if is_kept else "was rolled back"
    line = "The job %s %s has left a write transaction open, which %s. Commit in a `with` block."
    _log.warning(line, name, attempt.job.id, effect)
    # A connection that the application has kept may be shared, so its transaction can be that of another job.
    if (pooled or closed) and error is None and not attempt.completion:
        raise RuntimeError("The handler has returned without committing its writes. Commit them before it returns.")


def _writing_checkouts(attempt: Attempt) -> list[Checkout]:
    own = attempt.scope.opened
    return [
        each
        for each in _checkouts_of(attempt)
        if each.transaction and each.db is not own and serial_of(each.db) != (serial_of(own) or None)
        if each.thread != threading.get_ident() or each.db.in_transaction  # SQLAlchemy misses the driver's commit.
    ]


def _writing_connections(attempt: Attempt) -> set[int]:
    """Return the serial numbers of those with the write lock, among the connections that the job has opened itself."""
    pooled = (serial_of(checkout.db) for checkout in checkouts.copy().values())
    serials = set(attempt.loaded) - {0, serial_of(attempt.scope.opened), *pooled}
    return {serial for serial in serials if ask_engine("SELECT msg_write_transaction(?)", serial)}


class LockWatcher:
    """During its `with` block, a thread warns of each of the `held` jobs whose own code keeps the write lock."""

    def __init__(self, held: Callable[[], list[Attempt]], name_of: Callable[[Any], str]) -> None:
        self._held, self._name_of = held, name_of
        self._ended, self._has_jobs = threading.Event(), threading.Event()
        self.wake = self._has_jobs.set  # The thread sleeps from the moment when no job is held until this is called.
        self._thread = threading.Thread(target=self._watch, name="sqlite-msg-locks", daemon=True)
        # This has the write transaction of each job and connection, and the time when it was first seen.
        self._locks: dict[tuple[Attempt, object], tuple[int, float]] = {}
        self._warned: WeakSet[Attempt] = WeakSet()

    def __enter__(self) -> None:
        follow_sqlalchemy()
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self.wake()
        self._thread.join()

    def _watch(self) -> None:
        while not self._ended.is_set() and self._has_jobs.wait() and not self._ended.wait(_LOOK_S):
            self._has_jobs.clear()
            follow_sqlalchemy()
            earlier, self._locks = self._locks, {}
            for attempt in self._held():
                self.wake()
                if attempt.is_in_handler() and attempt not in self._warned:
                    self._look(attempt, earlier)

    def _look(self, attempt: Attempt, earlier: dict[tuple[Attempt, object], tuple[int, float]]) -> None:
        now = time.monotonic()
        for connection, transaction in _write_transactions(attempt).items():
            known, since = earlier.get((attempt, connection), (0, now))
            if transaction not in (None, known):  # A connection that is running a statement gives no answer.
                known, since = transaction or 0, now
            if known and now - since >= _WARN_AFTER_S:
                self._warned.add(attempt)
                line = "The job %s %s has held the write lock for more than a second, so all other writers wait. %s"
                return _log.warning(line, self._name_of(attempt.job), attempt.job.id, _REMEDY)
            if known:
                self._locks[attempt, connection] = known, since


class BlockedStep:
    """Decides whether a step that has met a locked file would wait for its own task, and so for ever.

    An async step may have blocked the very branch that has the lock, so that gets a second chance.
    """

    def __init__(self, attempt: Attempt, name: str, is_async: bool = False) -> None:
        self._attempt, self._name = attempt, name
        self._own = set() if is_async else self._own_transactions()
        self._version: object = None  # The file has had this data_version,
        self._since = time.monotonic()  # since this time.

    def refuse_own_lock(self) -> None:
        """Raise if one transaction of the task has had the lock during the whole wait."""
        earlier, self._own = self._own, self._own_transactions()
        if earlier & self._own:
            raise self._error("its own task has")

    def refuse_unknown_lock(self, db: sqlite3.Connection, version_before_wait: object = None) -> None:
        """Raise if nobody has committed for a long time, and the process has a connection that cannot be asked."""
        self._version = self._version or version_before_wait
        with suppress(sqlite3.OperationalError):  # The lock may keep readers out too.
            version = query(db, "PRAGMA data_version")
            if self._version not in (None, version):
                self._since = time.monotonic()
            self._version = version
        if time.monotonic() - self._since < _SUSPECT_S:
            return
        pooled = {id(checkout.db) for checkout in checkouts.copy().values()}
        for each in gc.get_objects():
            if issubclass(type(each), sqlite3.Connection) and id(each) not in pooled and not serial_of(each):
                raise self._error("its task or another program has")

    def _own_transactions(self) -> set[tuple[object, int | None]]:
        return {each for each in _write_transactions(self._attempt, with_scope=False).items() if each[1]}

    def _error(self, subject: str) -> RuntimeError:
        return RuntimeError(
            f"The step {self._name!r} cannot commit, because {subject} a write transaction open on another "
            "connection. Commit that transaction before job.step() or job.sleep(), or begin it after them."
        )
