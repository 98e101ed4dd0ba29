"""Tasks: registered functions whose calls are jobs on the topic `tasks.NAME`."""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

from .._client.messages import Message
from .._client.options import Duration
from .._work.attempt import Job
from .._work.base import Isolation
from .embedded import EmbeddedWorker
from .receivers import Receiver, Responder, Subscriber, checked_patterns
from .registry import Registry
from .running import Running, running
from .task import Task
from .task_job import TaskJob
from .worker import TaskWorker

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

P = ParamSpec("P")
R = TypeVar("R")
Handler = TypeVar("Handler", bound=Callable[[Message], object])


class Tasks(Registry):
    """The tasks of an application, and the database file and queue that hold their jobs.

    target and settings: as for load().
    on_connect: prepares each connection that this object opens, for example with pragmas.
    pydantic: converts the tasks' arguments, results and step results by their annotations.
    """

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def task(
        self,
        function: None = None,
        /,
        *,
        name: str | None = None,
        schedule: str | None = None,
        pydantic: bool | None = None,
        **options: object,
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...

    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        schedule: str | None = None,
        pydantic: bool | None = None,
        **options: object,
    ) -> object:
        """Register a function. Use this as a decorator, with or without arguments.

        name: what jobs call the task. The default is the function's name, without its module.
        schedule: a cron expression. Workers then call the function without arguments at each tick.
        pydantic: whether to convert this task's values by their annotations. The default is that of Tasks().
        options: timeout_ms, and the options of a send.
        """

        def register(function: Callable[P, R]) -> Task[P, R]:
            task = Task(self, function, name, schedule, self._pydantic if pydantic is None else pydantic, options)
            if self._tasks.setdefault(task.topic, task) is not task:
                raise ValueError(f"A task named {task.name!r} exists. Give one of them a name=.")
            return task

        return register if function is None else register(function)

    def responder(
        self, topic: str, /, *, timeout_ms: Duration | None = None, pydantic: bool | None = None
    ) -> Callable[[Handler], Handler]:
        """Register a function that answers the calls on `topic`. It takes a Message, and returns the answer.

        The answer commits with the function's writes. If it raises, the caller gets a RemoteError.
        """
        if callable(topic):
            raise TypeError('A responder needs its topic. Write @tasks.responder("topic").')

        def register(function: Handler) -> Handler:
            self._add(Responder(self, function, topic, self._pydantic if pydantic is None else pydantic, timeout_ms))
            return function

        return register

    def subscriber(
        self,
        pattern: str | Sequence[str],
        /,
        *,
        name: str,
        former_patterns: str | Sequence[str] = (),
        timeout_ms: Duration | None = None,
        pydantic: bool | None = None,
    ) -> Callable[[Handler], Handler]:
        """Register a function that handles each broadcast on a topic, a pattern or a list of them as a job.

        It takes the event as a Message. A worker creates the durable subscription when it starts.
        name: the topic of the jobs. All workers with this name share them, so do not change it later.
        former_patterns: what earlier code subscribed to. A starting worker deletes these, and acknowledges the jobs
            that match only them without calling the function.
        """
        patterns, former = checked_patterns(name, pattern, former_patterns)

        def register(function: Handler) -> Handler:
            subscriber = Subscriber(self, function, name, self._pydantic if pydantic is None else pydantic, timeout_ms)
            subscriber.patterns, subscriber.former_patterns = patterns, former
            self._add(subscriber)
            return function

        return register

    def _add(self, receiver: Receiver) -> None:
        if self._tasks.setdefault(receiver.topic, receiver) is not receiver:
            raise ValueError(
                f"A responder or subscriber named {receiver.name!r} exists. Give each its own name, "
                "and give one subscriber a list if it needs several patterns."
            )

    @property
    def current_job(self) -> Job:
        """The job of the task that is running."""
        return self._current("current_job").job

    @property
    def db(self) -> sqlite3.Connection:
        """The running task's connection. Its writes commit with the job's acknowledgement."""
        return self._current("db").connection()

    def session(self) -> "Session":
        """Return the running task's SQLAlchemy session. Its changes commit with the job's acknowledgement."""
        current = self._current("session()")
        session: Session = current.open_session(current)
        return session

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

    def worker(
        self,
        *,
        threads: int | None = None,
        concurrency: int = 1,
        batch: int = 1,
        only: str | Sequence[str] = (),
        isolate: Isolation = "lost",
    ) -> EmbeddedWorker:
        """Return a worker that runs in a thread of this process during a `with` or `async with` block.

        With `async with`, the async tasks run on the caller's event loop. Leaving the block waits for
        the running jobs. `isolate` is as for Worker, and the other arguments are the flags of the worker command.
        """
        return EmbeddedWorker(self, threads=threads, concurrency=concurrency, batch=batch, only=only, isolate=isolate)

    def _current(self, attribute: str) -> Running:
        if (current := running.get()) and current.tasks is self:
            current.refuse_if_ended()
            return current
        raise RuntimeError(
            f"tasks.{attribute} exists only while a worker runs a task, and not in the task's own threads. "
            "In a test, enqueue the task and call tasks.drain()."
        )
