"""The worker that runs tasks."""

import asyncio
import inspect
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from .._supervise.child import SupervisedWorker
from .._work.worker import Job
from .calls import PATTERN, PREFIX, UnknownTasks, until_cancelled
from .task import checked_timeout

if TYPE_CHECKING:
    from .tasks import Tasks


class TaskWorker(SupervisedWorker):
    """Runs the registered function that a job's topic names."""

    def __init__(self, tasks: "Tasks", db: sqlite3.Connection, **options: Any) -> None:
        super().__init__(db, PATTERN, self._run_task, **options)
        self._tasks = tasks
        self._unknown = UnknownTasks()

    def _name_of(self, job: Job) -> str:
        return job.topic.removeprefix(PREFIX)

    def _timeout_of(self, job: Job) -> int | None:
        with suppress(ValueError, TypeError):  # _run_task fails such a job.
            if (timeout_ms := _parse(job)[2]) is not None:
                return timeout_ms
        task = self._tasks._tasks.get(job.topic)
        return task._timeout_ms if task else None

    def _run_task(self, job: Job) -> object:
        task = self._tasks._tasks.get(job.topic)
        if task is None:
            self._unknown.refuse(job.topic, LookupError(f"This worker has no task named {self._name_of(job)!r}."))
        args, kwargs, _ = _parse(job)
        value = task(*args, **kwargs)
        return asyncio.run(until_cancelled(job, value)) if inspect.isawaitable(value) else value

    @contextmanager
    def _around(self, job: Job) -> Iterator[None]:
        running = self._tasks._running.set((job, self.db))
        try:
            with super()._around(job):
                yield
        finally:
            self._tasks._running.reset(running)


def _parse(job: Job) -> tuple[list[Any], dict[str, Any], int | None]:
    """Return the positional arguments, the keyword arguments and the timeout in a job's value."""
    with suppress(ValueError, RecursionError):
        value = job.json()
        if isinstance(value, dict) and value.keys() <= {"args", "kwargs", "timeout_ms"}:
            args, kwargs = value.get("args", []), value.get("kwargs", {})
            if isinstance(args, list) and isinstance(kwargs, dict):
                return args, kwargs, checked_timeout(value.get("timeout_ms"))
    raise ValueError('The value of a task\'s job must be JSON like {"args": [], "kwargs": {}}.')
