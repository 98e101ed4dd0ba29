"""The worker that runs tasks."""

import asyncio
import inspect
import re
import sqlite3
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from .._client.background import POLL_S
from .._supervise.child import SupervisedWorker
from .._work.attempt import Attempt, Job, Outcome, Snooze
from .._work.loops import HandlerLoop, noting_threads
from .._work.plan import Dispatch, Plan
from .._work.worker import is_async
from .calls import PATTERN, PREFIX, UnknownTasks
from .running import Running, running
from .steps import TaskSteps
from .task import checked_timeout

if TYPE_CHECKING:
    from sqlalchemy import Engine

    from .session import TaskSession
    from .tasks import Tasks


class TaskWorker(SupervisedWorker):
    """Runs the registered function that a job's topic names.

    loop: the application's event loop, in another thread, on which the async tasks run.
    """

    def __init__(
        self,
        tasks: "Tasks",
        db: sqlite3.Connection,
        *,
        only: Sequence[str] = (),
        loop: asyncio.AbstractEventLoop | None = None,
        **options: Any,
    ) -> None:
        super().__init__(db, topic_of(tasks, only), self._run_task, **options)
        self._tasks = tasks
        self._unknown = UnknownTasks()
        self._loop = HandlerLoop(loop, in_thread=self.concurrency > 1)
        self._shares_loop = loop is not None or self.concurrency > 1
        self._blocks_loop = False  # The worker runs in a thread whose event loop is running.
        self._refused: str | None = None  # This task was async, and could therefore not run.
        self._engine: Engine | None = None
        self._session: TaskSession | None = None  # It belongs to the running attempt.
        self._in_handler = False  # Otherwise _around() encloses the commit callbacks.

    def run(self) -> int:
        with suppress(RuntimeError):
            self._blocks_loop = bool(asyncio.get_running_loop())
        try:
            if self.concurrency > 1:
                self._loop.get()  # Several threads will use it.
            done = asyncio.run(self.run_async()) if self.concurrency > 1 else super().run()
        finally:
            self._loop.release()
        if self._refused:
            raise RuntimeError(
                f"drain() cannot run the async task {self._refused!r} inside a running event loop, so its job "
                "still waits. Use `await tasks.drain_async()`."
            )
        return done

    def _plan(self) -> Plan:
        dispatch = Dispatch(self._loop, self._is_async_task, self._tasks._connect_worker)
        return replace(
            super()._plan(),
            dispatch=dispatch if self.concurrency > 1 else None,
            is_stopped=lambda: self._stopped or self._loop.is_closed(),
        )

    def _name_of(self, job: Job) -> str:
        return job.topic.removeprefix(PREFIX)

    def _is_async_task(self, job: Job) -> bool:
        task = self._tasks._tasks.get(job.topic)
        return task is not None and is_async(task._function)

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
        if not inspect.isawaitable(value):
            return value
        if self._blocks_loop:
            if inspect.iscoroutine(value):
                value.close()
            self._refused = self._name_of(job)
            self.stop()
            raise Snooze(0)
        if self.concurrency > 1 and self._is_async_task(job):
            return self._await_task(job, value)
        return self._loop.run(job, self._await_task(job, value))

    async def _await_task(self, job: Job, awaitable: Awaitable[object]) -> object:
        with noting_threads() as threads:
            try:
                return await awaitable
            finally:
                if current := running.get():
                    current.has_ended = True  # The worker's thread will know this too late for the loop's next step.
                # No cancellation ends a thread, so the supervisor has to see that the task still hangs.
                while self._child and job._attempt.timed_out() and threads:
                    await asyncio.sleep(POLL_S)

    @contextmanager
    def _around(self, job: Job) -> Iterator[None]:
        current = Running(self._tasks, job, self.db, self._open_session)
        token = running.set(current)
        try:
            with super()._around(job):
                yield
                if self._session:
                    current.has_ended = True  # What the task has left running must not use the session any more.
                    current = replace(current, has_ended=False)
                    running.set(current)
                    self._finish_session(job, self._session)
        finally:
            self._in_handler = False
            current.has_ended = True
            running.reset(token)

    def _open_steps(self, attempt: Attempt) -> TaskSteps:
        return TaskSteps(attempt, self.db, lambda: self._session, self._shares_loop)

    def _started(self, job: Job, timeout_ms: int | None) -> None:
        self._discard_session()  # A batch may have rolled back an attempt without ending it.
        self._in_handler = True
        super()._started(job, timeout_ms)

    def _ended(self, job: Job, outcome: Outcome, error: BaseException | None) -> None:
        self._discard_session()
        super()._ended(job, outcome, error)

    def _open_session(self) -> "TaskSession":
        if self.concurrency > 1:
            raise RuntimeError(
                "tasks.session() cannot be used with --concurrency, because its jobs have no transaction of "
                "their own. Run this task in a worker without it, which --only can select, and add --processes."
            )
        if not self._session:
            from .session import TaskSession, engine_on  # SQLAlchemy is optional.

            self._engine = self._engine or engine_on(self.db)
            self._session = TaskSession(self._engine, self.db)
        return self._session

    def _finish_session(self, job: Job, session: "TaskSession") -> None:
        callbacks = job._attempt.callbacks
        if self._in_handler and callbacks is not None and (callbacks or session.has_changes()):
            # The worker waits for the write lock before the callbacks, and comes here again after them.
            callbacks.insert(0, session.close)
        else:
            session.finish()

    def _discard_session(self) -> None:
        session, self._session = self._session, None
        if session:
            session.discard()


def topic_of(tasks: "Tasks", only: Sequence[str]) -> str:
    """Return the pattern of the topics whose tasks have a name that matches one of `only`."""
    patterns = [only] if isinstance(only, str) else list(only)
    names = [task.name for task in tasks._tasks.values()]
    for pattern in patterns:
        if not re.fullmatch(r"[\w.:*?-]+", pattern) or not any(fnmatchcase(name, pattern) for name in names):
            raise ValueError(
                f"The pattern {pattern!r} matches no task. Give a task's name, in which * and ? may stand "
                f"for other characters. The tasks are: {', '.join(names) or 'none'}."
            )
    if len(patterns) <= 1:
        return PREFIX + patterns[0] if patterns else PATTERN
    regex = str.maketrans({".": r"\.", "*": ".*", "?": "."})
    return f"/^{PREFIX.translate(regex)}({'|'.join(patterns).translate(regex)})$/"


def _parse(job: Job) -> tuple[list[Any], dict[str, Any], int | None]:
    """Return the positional arguments, the keyword arguments and the timeout in a job's value."""
    with suppress(ValueError, RecursionError):
        value = job.json()
        if isinstance(value, dict) and value.keys() <= {"args", "kwargs", "timeout_ms"}:
            args, kwargs = value.get("args", []), value.get("kwargs", {})
            if isinstance(args, list) and isinstance(kwargs, dict):
                return args, kwargs, checked_timeout(value.get("timeout_ms"))
    raise ValueError('The value of a task\'s job must be JSON like {"args": [], "kwargs": {}}.')
