"""What a task may use while it runs, and what code that outlives it may not."""

import sqlite3
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from .._work.attempt import Job

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

    from .tasks import Tasks


@dataclass
class Running:
    """A task, or its commit callbacks. The asyncio tasks and threads that it starts inherit this."""

    tasks: "Tasks"
    job: Job
    db: sqlite3.Connection
    session: Callable[[], "Session"]
    has_ended: bool = False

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

    def guarded(*args: Any, **kwargs: Any) -> Any:
        if current := running.get():
            current.refuse_if_ended()
        elif not _in_worker.get():
            raise sqlite3.ProgrammingError(
                "tasks.db belongs to its task. In another thread, use tasks.connect() or asyncio.to_thread()."
            )
        return method(*args, **kwargs)

    return guarded


class WorkerConnection(sqlite3.Connection):
    """`tasks.db`. A late write would land in another job's transaction, or hold the write lock for ever."""

    def __init__(self, path: str) -> None:
        super().__init__(path, check_same_thread=False)  # A task and its worker may have different threads.
        _in_worker.set(True)

    cursor = _guarded("cursor")
    execute = _guarded("execute")
    executemany = _guarded("executemany")
    executescript = _guarded("executescript")
    commit = _guarded("commit")
    rollback = _guarded("rollback")
    __exit__ = _guarded("__exit__")
