"""job.complete(), which adds the acknowledgement to a transaction that the handler commits itself.

From the first call on, only such a transaction can make the job done. The engine tells whether one has committed.
"""

import asyncio
import logging
import os
import sqlite3
import threading
from contextlib import suppress
from typing import Any

from .._client.connection import ask_engine, query
from .._client.hosts import call_async, end_with, is_async_host, roll_back
from .attempt import COMPLETED, Attempt
from .endings import DONE
from .reasons import timeout_error

_log = logging.getLogger("sqlite_msg")

_NOT_COMMITTED = (
    "The handler called job.complete(), but no transaction with that call has committed. "
    "Call it before the commit, inside the block that writes your rows, and do not catch its errors."
)
_OWN_CONNECTION = (
    "job.complete() needs a connection or session of your own. The writes on the worker's connection, which "
    "tasks.db and tasks.session() use, commit with the job anyway, so just return the result."
)
_OTHER_WRITES = (
    "job.complete() cannot commit {}, which would be lost. Make those writes in the transaction that you pass to it."
)


class NotCommittedError(RuntimeError):
    """The handler has returned, although no transaction with its call of job.complete() has committed."""


class Completion:
    """The calls of job.complete() in one attempt. Tasks and Django subclass this for their connections."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt, self._job = attempt, attempt.job
        self.is_accepted = False  # A call has succeeded, although its transaction may yet be rolled back.
        self._is_committed = False
        self._has_result = False
        self._host: Any = None  # The call that succeeded has used this,
        self._thread = 0  # in this thread.
        self._pid = os.getpid()
        self._is_protected = False
        self._read_only: sqlite3.Connection | None = None  # The worker's connection may write again at the end.

    def complete(self, host: Any, result: object) -> None:
        if is_async_host(host):
            raise TypeError("job.complete() cannot use an async session or connection. Await job.complete_async().")
        try:
            self._check(host)
            end_with(host, lambda db: self._acknowledge(db, result))
        except BaseException:
            roll_back(host)
            raise
        self._accept(host)

    async def complete_async(self, host: Any, result: object) -> None:
        if not is_async_host(host):
            raise TypeError(
                "job.complete_async() needs an AsyncSession, an AsyncConnection or an aiosqlite connection. "
                "Otherwise call job.complete()."
            )
        host = host() if callable(host) else host  # An async_scoped_session has a session for each asyncio task.
        try:
            self._check(host)
            await call_async(host, lambda inner: end_with(inner, lambda db: self._acknowledge(db, result)))
        except (Exception, asyncio.CancelledError):
            with suppress(Exception):
                await call_async(host, roll_back)
            raise
        self._accept(host)

    def state(self) -> str | None:
        """Return what msg_completion_state() says."""
        if self._is_committed:
            return "committed"
        state: str | None = ask_engine("SELECT msg_completion_state(?, ?)", self._job.id, self._job.token)
        self._is_committed |= state == "committed"
        return state

    def is_committed(self) -> bool:
        return self.state() == "committed"

    def protect(self, db: sqlite3.Connection) -> None:
        """Refuse writes on the worker's connection, which could no longer commit."""
        if self.is_accepted and not self._is_protected:
            self._is_protected = True
            with suppress(sqlite3.ProgrammingError):  # It belongs to another thread, and close() reports its writes.
                if query(db, "PRAGMA query_only") == [(0,)]:
                    query(db, "PRAGMA query_only = 1")
                    self._read_only = db

    async def roll_back_async(self) -> None:
        """Do for an async handler what close() does for a transaction that it has left open."""
        if is_async_host(self._host) and self.state() == "pending":
            with suppress(Exception):
                await call_async(self._host, roll_back)
        self._roll_back_left_open()

    def close(self, error: BaseException | None) -> None:
        """Note that the handler has returned or raised `error`. A job whose completion has committed is done."""
        attempt = self._attempt
        if os.getpid() != self._pid:
            return
        self._roll_back_left_open()
        self._host, self._is_protected = None, True
        if self._read_only:
            with suppress(sqlite3.ProgrammingError):  # The handler has closed the connection.
                query(self._read_only, "PRAGMA query_only = 0")
        if not self.is_committed():
            if error is None:
                raise NotCommittedError(_NOT_COMMITTED)
            return
        attempt.end(DONE)
        if error is None and self._has_writes():
            raise RuntimeError(COMPLETED.format("The later writes on the worker's connection were undone"))
        if error is None and attempt.result is not None and not self._has_result:
            _log.warning("The return value of job %s is not stored. Pass it to job.complete(result=...).", self._job.id)

    def forget(self) -> None:
        ask_engine("SELECT msg_completion_state(?, ?, 1)", self._job.id, self._job.token)

    def _check(self, host: object) -> None:
        attempt = self._attempt
        if not (steps := attempt.open_steps()):
            raise RuntimeError("job.complete() works only while the handler runs.")
        steps.require_none_running()
        if self._is_own(host):
            raise sqlite3.ProgrammingError(_OWN_CONNECTION)
        if attempt.timed_out():
            raise timeout_error(attempt.timeout_ms)
        if attempt.told:
            raise sqlite3.IntegrityError("The job was cancelled or lost its lease before job.complete().")
        if attempt.callbacks:
            raise RuntimeError(_OTHER_WRITES.format("the functions that were given to before_commit()"))
        if self._has_writes():
            raise RuntimeError(_OTHER_WRITES.format("the writes on the worker's connection or tasks.db"))

    def _acknowledge(self, db: sqlite3.Connection, result: object) -> None:
        if self._is_own(db):  # An engine may use the worker's connection.
            raise sqlite3.ProgrammingError(_OWN_CONNECTION)
        self._prepare(db)
        self._attempt.complete(db, self._stored_form(result))
        self._has_result = result is not None

    def _accept(self, host: Any) -> None:
        self._host, self._thread, self.is_accepted = host, threading.get_ident(), True
        if db := self._connection_to_protect():
            self.protect(db)

    def _roll_back_left_open(self) -> None:
        """An open transaction would keep the write lock. One in another thread may be about to commit."""
        is_here = self._thread == threading.get_ident() and not is_async_host(self._host)
        if self._host is not None and is_here and self.state() == "pending":
            roll_back(self._host)

    # --- What the subclasses override ---

    def _is_own(self, host: object) -> bool:
        return host is not None and host is self._attempt.scope.opened

    def _connection_to_protect(self) -> sqlite3.Connection | None:
        return self._attempt.scope.watched

    def _has_writes(self) -> bool:
        return self._attempt.scope.has_writes()

    def _prepare(self, db: sqlite3.Connection) -> None:
        """Open the queue on the handler's connection."""

    def _stored_form(self, result: object) -> object:
        return result
