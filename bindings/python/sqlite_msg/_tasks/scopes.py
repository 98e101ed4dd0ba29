"""The transaction scopes of tasks that run beside the worker, each on a connection that opens at its first use."""

import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing

from .._client import errors
from .._client.background import running_loop
from .._client.connection import is_temporary, query
from .._work.attempt import Attempt
from .._work.scopes import Scope
from .._work.state import RunState
from .._work.transaction import LOCKED_S, ImplicitTransactions, commit, rollback
from .running import WorkerConnection


class _OwnScope(Scope):
    def __init__(self, state: RunState, connect: Callable[[], WorkerConnection]) -> None:
        self._connect = connect
        self._db: WorkerConnection | None = None
        self._opening = threading.Lock()  # This guards the opening of `_db`, which a task's threads may use first.
        super().__init__(state)

    @property
    def db(self) -> WorkerConnection:
        if not self._db:
            with self._opening:
                self._db = self._db or self._open()
        return self._db

    @property
    def opened(self) -> WorkerConnection | None:
        return self._db

    def _open(self) -> WorkerConnection:
        raise NotImplementedError

    def _end_transaction(self, attempt: Attempt) -> None:
        commit(self.db)  # Only the worker's own connection claims.


class ThreadScope(_OwnScope):
    """The connection of one thread, on which each task behaves as on that of a worker without threads."""

    def __init__(self, state: RunState, connect: Callable[[], WorkerConnection]) -> None:
        super().__init__(state, connect)
        self._cleanup = ExitStack()

    def close(self) -> None:
        self._cleanup.close()

    def _fail(self, attempt: Attempt, error: BaseException) -> None:
        super()._fail(attempt, error)
        if _is_read_only(error):  # A task may have left query_only on, which would fail all later ones.
            self.close()
            self._db = None

    def _open(self) -> WorkerConnection:
        """A task that runs alone has its connection already, so a locked file or an outage must not fail this one."""
        while True:
            try:
                db = self._cleanup.enter_context(closing(self._connect()))
                break
            except sqlite3.Error as error:
                if not is_temporary(error) or self.state.stopped or running_loop():
                    raise
            time.sleep(LOCKED_S)
        self._cleanup.enter_context(ImplicitTransactions(db))
        self._changes, db.owner = db.total_changes, self
        return db


class ReadingScope(_OwnScope):
    """The connection that one concurrent async task borrows from `free`, and on which it may only read.

    A task that wrote would keep the write lock while it waits, and the next one to write would block the loop.
    """

    refusal_of_async = None

    def __init__(self, main: Scope, connect: Callable[[], WorkerConnection], free: list[WorkerConnection]) -> None:
        super().__init__(main.state, connect)
        self._main, self._free = main, free

    async def commit(self, attempt: Attempt) -> None:
        await (super().commit(attempt) if self._db else self._main.commit(attempt))

    def close(self) -> None:
        if self._db:
            self.reset_cursors()
            self._free.append(self._db)

    def _open(self) -> WorkerConnection:
        try:
            db = self._free.pop()
        except IndexError:
            db = self._connect()
        query(db, "PRAGMA query_only = 1")
        return db

    async def _execute(self, attempt: Attempt) -> None:
        needs_cursors = False
        try:
            await self._call(attempt)
            needs_cursors = bool(attempt.callbacks)
        except Exception as error:
            if self._db and _is_read_only(error):
                raise sqlite3.ProgrammingError(
                    "With concurrency, an async task cannot write while it runs. Pass a function with "
                    "the writes to tasks.current_job.before_commit()."
                ) from error
            raise
        finally:
            if self._db:
                rollback(self._db)
                query(self._db, "PRAGMA query_only = 0")
                if not needs_cursors:  # In some journal modes, a cursor would block the worker's commit.
                    self.reset_cursors()


def _is_read_only(error: BaseException) -> bool:
    return (cause := errors.driver_error(error)) is not None and errors.result_code(cause) == errors.READONLY
