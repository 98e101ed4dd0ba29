"""The steps of a task, which may write through tasks.session() and may run on the application's event loop."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from .._client.background import running_loop
from .._client.connection import query
from .._work.attempt import Attempt
from .._work.steps import Steps
from .running import session_of
from .scopes import ReadingScope
from .task import Task

T = TypeVar("T")


class TaskSteps(Steps):
    """With `shares_loop`, other tasks or the application use the event loop, so a step must not block it."""

    _shares_connection = False
    _json_advice = "Or annotate the return value of the step's function, and give Tasks() or this task pydantic=True."

    def __init__(self, attempt: Attempt, task: Task[..., Any] | None, shares_loop: bool) -> None:
        super().__init__(attempt)
        self._task, self._shares_loop = task, shares_loop

    def _dump(self, name: str, function: Callable[[], object], result: object) -> object:
        if self._task and self._task._conversion:
            return self._task._conversion.result_of(function).dump(result, f"the result of the step {name!r}")
        return result

    def _load(self, name: str, function: Callable[[], object], stored: Any) -> Any:
        if self._task and self._task._conversion:
            return self._task._conversion.result_of(function).load(stored, f"the stored result of the step {name!r}")
        return stored

    def _progress_connection(self) -> sqlite3.Connection | None:
        return None if self._shares_loop and running_loop() else super()._progress_connection()

    def _in_thread(self, function: Callable[[], T]) -> Awaitable[T] | None:
        return asyncio.to_thread(function) if self._shares_loop else None

    def _has_writes(self) -> bool:
        session = session_of(self._job)
        return super()._has_writes() or bool(session and session.is_unfinished())

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        db = self._connection()
        only_reads = isinstance(self._attempt.scope, ReadingScope)
        if only_reads:
            query(db, "PRAGMA query_only = 0")
        try:
            with super()._transaction():
                yield
        finally:
            if only_reads:
                query(db, "PRAGMA query_only = 1")
        if session := session_of(self._job):
            session.start_over()

    def _write(self, callbacks: list[Callable[[], object]]) -> None:
        if session := session_of(self._job):
            session.close()  # The callbacks see the function's changes.
        super()._write(callbacks)
        if session := session_of(self._job):
            session.finish()

    def _undo(self) -> None:
        super()._undo()
        if session := session_of(self._job):
            session.start_over()
