"""What a task may use while it runs, and what code that outlives it may not."""

import sqlite3
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from .._client import errors
from .._work.attempt import Job
from .._work.transaction import waiting_half_a_lease


@dataclass
class Running:
    """A task, or its commit callbacks. The asyncio tasks and threads that it starts inherit this."""

    tasks: object
    job: Job
    open_session: Callable[["Running"], Any]
    has_ended: bool = False
    has_used_db: bool = False
    cleanup: ExitStack | None = None  # This restores the connection when the task has ended.

    def connection(self) -> sqlite3.Connection:
        """Return `tasks.db`. A long wait for the file would stop the loop of an async task."""
        attempt = self.job._attempt
        db = attempt.scope.db
        self.has_used_db = True
        if not self.cleanup and attempt.is_in_handler() and not attempt.loop:
            self.cleanup = ExitStack()
            self.cleanup.enter_context(waiting_half_a_lease(db))
        return db

    def refuse_if_ended(self) -> None:
        if self.has_ended:
            raise RuntimeError(
                f"The task of job {self.job.id} has ended, so its job and connection are no longer available. "
                "Let a task await everything that it starts, or use tasks.connect()."
            )


running: ContextVar[Running | None] = ContextVar("running", default=None)
_in_worker = ContextVar("in_worker", default=False)


def _guarded(name: str) -> Callable[..., Any]:
    method = getattr(sqlite3.Connection, name)

    def guarded(self: "WorkerConnection", /, *args: Any, **kwargs: Any) -> Any:
        if current := running.get():
            current.refuse_if_ended()
            if self.owner and self.owner is not current.job._attempt.scope:
                raise sqlite3.ProgrammingError(
                    "This connection is the tasks.db of another thread. Read tasks.db in each task, and do not keep it."
                )
            if completion := current.job._attempt.completion:
                completion.protect(self)
        elif not _in_worker.get():
            raise sqlite3.ProgrammingError(
                "tasks.db belongs to its task. In another thread, use tasks.connect() or asyncio.to_thread()."
            )
        try:
            return method(self, *args, **kwargs)
        except sqlite3.OperationalError as error:
            if current and errors.result_code(error) == errors.READONLY:
                current.job._attempt.refuse_after_completion("The task cannot write on tasks.db")
            raise

    return guarded


class WorkerConnection(sqlite3.Connection):
    """`tasks.db`. A late write would land in another job's transaction, or hold the write lock for ever."""

    owner: object = None  # This is the scope of the only thread whose tasks may use the connection, if there is one.
    # tasks.session() sets these two. They have no types here, because SQLAlchemy is optional.
    engine: Any = None
    session: Any = None  # It belongs to the attempt that ran last.

    def __init__(self, path: str) -> None:
        super().__init__(path, check_same_thread=False)  # A task and its worker may have different threads.
        _in_worker.set(True)

    def close(self) -> None:
        if (current := running.get()) and (self.owner or self is current.job._attempt.scope.opened):
            raise sqlite3.ProgrammingError("A task cannot close tasks.db, which later tasks need. Leave it open.")
        super().close()

    cursor = _guarded("cursor")
    execute = _guarded("execute")
    executemany = _guarded("executemany")
    executescript = _guarded("executescript")
    commit = _guarded("commit")
    rollback = _guarded("rollback")
    __exit__ = _guarded("__exit__")


def session_of(job: Job) -> Any:
    """Return the TaskSession on the job's connection, or None."""
    return getattr(job._attempt.scope.opened, "session", None)
