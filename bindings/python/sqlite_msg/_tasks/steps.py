"""The steps of a task, which may write through tasks.session() and may run on the application's event loop."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeVar

from .._client.connection import query
from .._work.attempt import Attempt
from .._work.steps import Steps

if TYPE_CHECKING:
    from .session import TaskSession

T = TypeVar("T")


class TaskSteps(Steps):
    """With `shares_loop`, other tasks or the application use the event loop, so a step must not block it."""

    _shares_connection = False

    def __init__(
        self, attempt: Attempt, db: sqlite3.Connection, session: Callable[[], "TaskSession | None"], shares_loop: bool
    ) -> None:
        super().__init__(attempt, db)
        self._session, self._shares_loop = session, shares_loop

    def _connection(self) -> sqlite3.Connection:
        return self._attempt.connection() if self._attempt.connection else self._db

    def _progress_connection(self) -> sqlite3.Connection | None:
        return None if self._shares_loop and asyncio._get_running_loop() else self._connection()

    def _in_thread(self, function: Callable[[], T]) -> Awaitable[T] | None:
        return asyncio.to_thread(function) if self._shares_loop else None

    def _has_writes(self) -> bool:
        session = self._session()
        return super()._has_writes() or bool(session and session.is_unfinished())

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        db = self._connection()
        # The dispatcher lends an async task a connection that can only read.
        only_reads = self._attempt.connection and query(db, "PRAGMA query_only") == [(1,)]
        if only_reads:
            query(db, "PRAGMA query_only = 0")
        try:
            with super()._transaction():
                yield
        finally:
            if only_reads:
                query(db, "PRAGMA query_only = 1")
        if session := self._session():
            session.start_over()

    def _write(self, callbacks: list[Callable[[], object]]) -> None:
        if session := self._session():
            session.close()  # The callbacks see the function's changes.
        super()._write(callbacks)
        if session := self._session():
            session.finish()

    def _undo(self) -> None:
        super()._undo()
        if session := self._session():
            session.start_over()
