"""job.complete(), which adds the job's end, or the record of a step, to a transaction that the handler commits itself.

From the first call on, only such a transaction can finish the job or the step. The engine tells whether that of a job
has committed, and steps.py looks the record of a step up.
"""

import asyncio
import logging
import os
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .._client.connection import ask_engine, begin_implicitly, query
from .._client.errors import driver_error, engine_code
from .._client.hosts import call_async, end_with, is_async_host, is_engine, roll_back
from .attempt import COMPLETED, Attempt
from .endings import DONE

_log = logging.getLogger("sqlite_msg")

_OWN_CONNECTION = (
    "job.complete() needs a connection or session of your own. The writes on the worker's connection commit with the "
    "job or the step anyway, so just return the result."
)
_OTHER_WRITES = (
    "job.complete() cannot commit the writes on the worker's connection, which would be lost. "
    "Make those writes in the transaction that you pass to it."
)
_AUTOCOMMIT = (
    "job.complete() cannot use a connection in autocommit mode, because it would not commit together with your rows. "
    "Begin a transaction before the first write."
)
_NOT_COMMITTED = (
    "{} called job.complete(), but no transaction with that call has committed. "
    "Call it before the commit, inside the block that writes your rows, and do not catch its errors. "
    "Before you retry the job, check whether its rows were written."
)

RecordStep = Callable[[sqlite3.Connection, object], None]


class Completion:
    """The calls of job.complete() for one attempt, or for one step, whose record `record_step` inserts.

    Tasks and Django subclass this for their connections.
    """

    def __init__(self, attempt: Attempt, record_step: RecordStep | None = None) -> None:
        self._attempt, self._job, self._record_step = attempt, attempt.job, record_step
        self.is_accepted = False  # A call has succeeded, although its transaction may yet be rolled back.
        self._is_committed = False
        self._has_result = False
        self._was_outside_transaction = False  # A call has failed for that reason, and none has succeeded since.
        self._host: Any = None  # The call that succeeded has used this,
        self._thread = 0  # in this thread.
        self._pid = os.getpid()
        self._read_only: sqlite3.Connection | None = None  # The worker's connection may write again at the end.

    def complete(self, host: Any, result: object) -> None:
        if is_async_host(host):
            raise TypeError("job.complete() cannot use an async session or connection. Await job.complete_async().")
        try:
            self._check()
            with self._noting_missing_transaction(host):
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
            self._check()
            with self._noting_missing_transaction(host):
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

    def roll_back(self) -> None:
        """End a transaction that was left open and would keep the write lock. One in another thread may yet commit."""
        if self._host is not None and self._thread == threading.get_ident() and not is_async_host(self._host):
            roll_back(self._host)

    async def roll_back_async(self) -> None:
        """Do what roll_back() does, also for an async session or connection."""
        if is_async_host(self._host):
            with suppress(Exception):
                await call_async(self._host, roll_back)
        self.roll_back()

    def close(self, error: BaseException | None) -> None:
        """Note that the handler has returned or raised `error`. A job whose completion has committed is done."""
        attempt = self._attempt
        if os.getpid() != self._pid:
            return
        if self.state() == "pending":
            self.roll_back()
        self._host = None
        if self._read_only:
            with suppress(sqlite3.ProgrammingError):  # The handler has closed the connection.
                query(self._read_only, "PRAGMA query_only = 0")
        if not self.is_committed():
            if (failure := self.failure("The handler", error)) is not error:
                raise failure
            return
        attempt.end(DONE)
        if error is None and attempt.scope.has_writes():
            raise RuntimeError(COMPLETED.format("The later writes on the worker's connection were undone"))
        if error is None and attempt.result is not None and not self._has_result:
            _log.warning("The return value of job %s is not stored. Pass it to job.complete(result=...).", self._job.id)

    def failure(self, subject: str, error: BaseException | None) -> BaseException:
        """Return the error of code that has returned or raised `error` without committing a completion.

        Unless it has failed for another reason, it may have committed its rows, which each retry would write again.
        """
        failure = error or RuntimeError(_NOT_COMMITTED.format(subject))
        if error is None or self._was_outside_transaction:
            self._attempt.decide(failure, is_final=True)
        return failure

    def forget(self) -> None:
        ask_engine("SELECT msg_completion_state(?, ?, 1)", self._job.id, self._job.token)

    def _check(self) -> None:
        attempt = self._attempt
        if not (steps := attempt.open_steps()):
            raise RuntimeError("job.complete() works only while the handler runs.")
        if not self._record_step:
            steps.require_none_running()
        attempt.refuse_if_told()

    def _acknowledge(self, db: sqlite3.Connection, result: object) -> None:
        attempt = self._attempt
        if db is attempt.scope.handler_db:
            raise sqlite3.ProgrammingError(_OWN_CONNECTION)
        if attempt.scope.has_writes():
            raise RuntimeError(_OTHER_WRITES)
        self._prepare(db)
        with self._noting_missing_transaction(db):
            if self._record_step or attempt.is_answering:  # The engine checks this only for the acknowledgement.
                begin_implicitly(db)
                if not db.in_transaction:
                    raise sqlite3.ProgrammingError(_AUTOCOMMIT)
            if self._record_step:
                return self._record_step(db, result)
            attempt.complete(db, self._stored_form(result))
        self._has_result = result is not None

    @contextmanager
    def _noting_missing_transaction(self, host: Any) -> Iterator[None]:
        """Note an error of a call on a host without a transaction, unless the file or the server has caused it."""
        try:
            yield
        except Exception as error:
            cause = driver_error(error)
            if cause is None or isinstance(cause, sqlite3.ProgrammingError) or engine_code(cause) == "MISUSE":
                self._was_outside_transaction |= _lacks_transaction(host)
            raise

    def _accept(self, host: Any) -> None:
        """Note the call, and refuse writes on the worker's connection, which could no longer commit with the job."""
        self._host, self._thread, self.is_accepted = host, threading.get_ident(), True
        self._was_outside_transaction = False
        if not self._record_step and (db := self._attempt.scope.handler_db):
            with suppress(sqlite3.ProgrammingError):  # It belongs to another thread, and close() reports its writes.
                if query(db, "PRAGMA query_only") == [(0,)]:
                    query(db, "PRAGMA query_only = 1")
                    self._read_only = db

    # --- What the subclasses override ---

    def _prepare(self, db: sqlite3.Connection) -> None:
        """Open the queue on the handler's connection."""

    def _stored_form(self, result: object) -> object:
        return result


def _lacks_transaction(host: Any) -> bool:
    """Return False for a host that cannot tell, such as Django's connection. Its sqlite3 connection is asked too."""
    try:
        state = getattr(host, "in_transaction", not (host is None or is_engine(host)))
    except (sqlite3.ProgrammingError, ValueError):  # A closed connection of sqlite3 or aiosqlite raises these.
        return True
    return not (state() if callable(state) else state)
