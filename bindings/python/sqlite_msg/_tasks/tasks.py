"""Tasks: registered functions whose calls are jobs on the topic `tasks.NAME`."""

import logging
import os
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

from .._client.connection import query
from .._client.coordination import schedule, unschedule
from .._work.worker import Job
from .calls import PATTERN, PREFIX, keep_history
from .embedded import EmbeddedWorker
from .running import Running, WorkerConnection, running
from .task import Task, open_queue
from .task_job import TaskJob
from .worker import TaskWorker

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

P = ParamSpec("P")
R = TypeVar("R")

_log = logging.getLogger("sqlite_msg")


class Tasks:
    """The tasks of an application, and the database file and queue that hold their jobs.

    target and settings: as for load().
    on_connect: prepares each connection that this object opens, for example with pragmas.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        target: str | None = None,
        *,
        on_connect: Callable[[sqlite3.Connection], object] | None = None,
        **settings: object,
    ) -> None:
        if os.fspath(path) in ("", ":memory:") or "://" in os.fspath(path):
            raise ValueError(
                "Tasks() needs the path of a database file, which workers can open too. "
                "A MongoDB URI goes into the second argument."
            )
        self.path = os.path.abspath(path)
        self.target = target
        self._on_connect = on_connect
        self._settings = settings
        self._tasks: dict[str, Task[..., Any]] = {}  # The key is the topic.

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def task(
        self, function: None = None, /, *, name: str | None = None, schedule: str | None = None, **options: object
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...

    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        schedule: str | None = None,
        **options: object,
    ) -> object:
        """Register a function. Use this as a decorator, with or without arguments.

        name: what jobs call the task. The default is the function's name, without its module.
        schedule: a cron expression. Workers then call the function without arguments at each tick.
        options: timeout_ms, and the options of a send.
        """

        def register(function: Callable[P, R]) -> Task[P, R]:
            task = Task(self, function, name, schedule, options)
            if self._tasks.setdefault(task.topic, task) is not task:
                raise ValueError(f"A task named {task.name!r} exists. Give one of them a name=.")
            return task

        return register if function is None else register(function)

    @property
    def current_job(self) -> Job:
        """The job of the task that is running."""
        return self._current("current_job").job

    @property
    def db(self) -> sqlite3.Connection:
        """The running task's connection. Its writes commit with the job's acknowledgement."""
        current = self._current("db")
        own = current.job._attempt.connection
        return own() if own else current.db

    def session(self) -> "Session":
        """Return the running task's SQLAlchemy session. Its changes commit with the job's acknowledgement."""
        return self._current("session()").session()

    def connect(self) -> sqlite3.Connection:
        """Open a new connection to the file, with the extension loaded."""
        return self._prepared(sqlite3.connect(self.path))

    def _connect_worker(self) -> sqlite3.Connection:
        return self._prepared(WorkerConnection(self.path))

    def _prepared(self, db: sqlite3.Connection) -> sqlite3.Connection:
        try:
            if self._on_connect:
                self._on_connect(db)
            open_queue(self, db)
        except BaseException:
            db.close()
            raise
        return db

    def job(self, id: str) -> TaskJob:
        """Return the job with this id, for example in a later request."""
        return TaskJob(self, id)

    def drain(self) -> int:
        """Run jobs in this thread until none is ready, and return how many succeeded."""
        with closing(self._connect_worker()) as db:
            self._declare(db)
            return TaskWorker(self, db, idle_ms=0, handle_signals=False).run()

    async def drain_async(self) -> int:
        """Do what drain() does without blocking the event loop, on which the async tasks run."""
        return await EmbeddedWorker(self, idle_ms=0).drain()

    def worker(self, *, concurrency: int = 1, batch: int = 1, only: str | Sequence[str] = ()) -> EmbeddedWorker:
        """Return a worker that runs in a thread of this process during a `with` or `async with` block.

        With `async with`, the async tasks run on the caller's event loop. Leaving the block waits for
        the running jobs. The arguments are the flags of the worker command.
        """
        return EmbeddedWorker(self, concurrency=concurrency, batch=batch, only=only)

    def _declare(self, db: sqlite3.Connection) -> None:
        """Store the tasks' schedules, and the policy that keeps their history."""
        stored = {name for (name,) in query(db, "SELECT name FROM msg_schedules")}
        for task in self._tasks.values():
            try:
                with db:
                    keep_history(db, task.topic, PATTERN)
                    if task._schedule is not None:
                        value = task.call()._value
                        schedule(db, task.topic, task._schedule, task.topic, value, **task._options)
                    elif task.topic in stored:
                        unschedule(db, task.topic)
            except sqlite3.Error as error:
                error.args = (f"{error} (while declaring the task {task.name!r})",)
                raise
        for name in sorted(stored - self._tasks.keys()):
            if name.startswith(PREFIX):
                # It may belong to a newer deployment, so only a person can decide to delete it.
                _log.warning("The schedule %r has no task. Remove it with unschedule().", name)

    def _current(self, attribute: str) -> Running:
        if (current := running.get()) and current.tasks is self:
            current.refuse_if_ended()
            return current
        raise RuntimeError(
            f"tasks.{attribute} exists only while a worker runs a task. "
            "In a test, enqueue the task and call tasks.drain()."
        )
