"""The worker that runs tasks."""

import asyncio
import inspect
import sqlite3
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, cast

from .._client.background import POLL_S, running_loop
from .._client.options import duration_ms
from .._supervise.child import SupervisedWorker
from .._work.attempt import Attempt, Job
from .._work.base import Kind
from .._work.completion import RecordStep
from .._work.endings import Snooze
from .._work.executors import EventLoop, Executor
from .._work.loops import HandlerLoop, noting_threads, with_steps
from .._work.scopes import Scope
from .._work.state import RunState
from .._work.worker import is_async
from .calls import PREFIX, UnknownTasks
from .completion import TaskCompletion
from .receivers import Receiver
from .registry import Registry
from .running import Running, running
from .scopes import PooledScope
from .selection import chosen_tasks, pattern_of
from .steps import TaskSteps

_MOST_TOPICS = 1000  # A claim tests up to this many topics before it leases a job.


class TaskWorker(SupervisedWorker):
    """Runs the registered function that a job's topic names.

    loop: the application's event loop, in another thread, on which the async tasks run.
    """

    def __init__(
        self,
        tasks: Registry,
        db: sqlite3.Connection,
        *,
        only: Sequence[str] = (),
        loop: asyncio.AbstractEventLoop | None = None,
        **options: Any,
    ) -> None:
        self._chosen = {task.topic: task for task in chosen_tasks(tasks, only)}
        pattern, only_topics = pattern_of(list(self._chosen))
        super().__init__(db, pattern, self._run_task, **options)
        self._tasks, self._only_topics = tasks, only_topics if len(only_topics) <= _MOST_TOPICS else ()
        self._unknown = UnknownTasks()  # Only a worker with more than _MOST_TOPICS claims the jobs of other tasks.
        self._loop = HandlerLoop(loop, in_thread=self._slots() > 1)
        self._blocks_loop = False  # The worker runs in a thread whose event loop is running.
        self._refused: str | None = None  # This task was async, and could therefore not run.
        self._pool: list[sqlite3.Connection] = []  # The steps of concurrent tasks borrow these.

    def run(self) -> int:
        self._blocks_loop = running_loop() is not None
        outer = running.set(None)  # A task may have started this worker.
        try:
            done = super().run()
        finally:
            while self._pool:
                self._pool.pop().close()
            running.reset(outer)
        if self._refused:
            raise RuntimeError(
                f"drain() cannot run the async task {self._refused!r} inside a running event loop, so its job "
                "still waits. Use `await tasks.drain_async()`."
            )
        return done

    def _new_thread_scope(self, state: RunState) -> Scope:
        return PooledScope(state, self._tasks._connect_worker, self._pool)

    def _new_async_executor(self, scope: Scope) -> Executor:
        if self.concurrency == 1:
            return super()._new_async_executor(scope)
        new_scope = partial(self._new_thread_scope, scope.state)
        return EventLoop(scope.state, self.concurrency, self._loop.get(), new_scope)

    def _name_of(self, job: Job) -> str:
        return job.topic.removeprefix(PREFIX)

    def _is_async_job(self, job: Job) -> bool:
        task = self._chosen.get(job.topic)
        return task is not None and is_async(task._function)

    def _kinds(self) -> dict[bool, Kind]:
        topics: dict[bool, list[str]] = {}
        for task in self._chosen.values():
            topics.setdefault(is_async(task._function), []).append(task.topic)
        if any(len(each) > _MOST_TOPICS for each in topics.values()):
            return {}
        sizes = self.threads or 1, self.concurrency
        return {key: Kind(sizes[key], *pattern_of(each)) for key, each in topics.items()}

    def _timeout_of(self, job: Job) -> int | None:
        task = self._chosen.get(job.topic)
        may_have_own = not isinstance(job.value, str) or "timeout_ms" in job.value  # Most jobs are parsed only once.
        if may_have_own and not isinstance(task, Receiver):
            with suppress(ValueError, TypeError):  # _run_task fails such a job.
                if (timeout_ms := _parse(job)[2]) is not None:
                    return timeout_ms
        return cast("int | None", task._timeout_ms) if task else None  # It is text only where no worker can run.

    def _run_task(self, job: Job) -> object:
        task = self._chosen.get(job.topic)
        if task is None:
            self._unknown.refuse(job.topic, LookupError(f"This worker has no task named {self._name_of(job)!r}."))
        if isinstance(task, Receiver):
            value = task._receive(job)
        else:
            args, kwargs, _ = _parse(job)
            value = task._run(args, kwargs)
        if not inspect.isawaitable(value):
            return value
        if self._blocks_loop:
            if inspect.iscoroutine(value):
                value.close()
            self._refused = self._name_of(job)
            self.stop()
            raise Snooze(0)
        if self.concurrency > 1 and job._attempt.is_async:  # This call is on the loop already.
            return self._await_task(job, value)
        return self._loop.run(job, self._await_task(job, value))

    async def _await_task(self, job: Job, awaitable: Awaitable[object]) -> object:
        with noting_threads() as threads:
            try:
                return await with_steps(job._attempt, awaitable)
            finally:
                if current := running.get():
                    current.has_ended = True  # The worker's thread will know this too late for the loop's next step.
                # No cancellation ends a thread, so the supervisor has to see that the task still hangs.
                while self._child and job._attempt.timed_out() and threads:
                    await asyncio.sleep(POLL_S)

    @contextmanager
    def _around(self, job: Job) -> Iterator[None]:
        token = running.set(current := Running(self._tasks, job))
        try:
            with super()._around(job):
                yield
        finally:
            current.has_ended = True
            running.reset(token)

    def _open_steps(self, attempt: Attempt) -> TaskSteps:
        return TaskSteps(attempt, self._open_completion, self._chosen.get(attempt.job.topic))

    def _open_completion(self, attempt: Attempt, record_step: RecordStep | None = None) -> TaskCompletion:
        return TaskCompletion(attempt, record_step, self._tasks)


def _parse(job: Job) -> tuple[list[Any], dict[str, Any], int | None]:
    """Return the positional arguments, the keyword arguments and the timeout in a job's value."""
    with suppress(ValueError, RecursionError):
        value = job.json()
        if isinstance(value, dict) and value.keys() <= {"args", "kwargs", "timeout_ms"}:
            args, kwargs = value.get("args", []), value.get("kwargs", {})
            if isinstance(args, list) and isinstance(kwargs, dict):
                timeout_ms = value.get("timeout_ms")
                return args, kwargs, None if timeout_ms is None else duration_ms("timeout_ms", timeout_ms, 1)
    raise ValueError('The value of a task\'s job must be JSON like {"args": [], "kwargs": {}}.')
