"""Tasks: registered functions whose calls are jobs on the topic `tasks.NAME`."""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any, overload
from weakref import WeakSet

from .._client.messages import Message
from .._client.options import Duration
from .._work.attempt import Job
from .._work.base import DEFAULT_BATCH
from .database import shares_queue
from .embedded import EmbeddedWorker
from .receivers import Handler, Receiver, Responder, Subscriber, checked_patterns
from .registry import Registry
from .running import running
from .task import Task
from .task_job import TaskJob
from .worker import TaskWorker

_MAX_TOPIC_BYTES = 255

_in_use: WeakSet[Tasks] = WeakSet()  # These objects of the process have tasks.


class Tasks(Registry):
    """The tasks of an application, and the database file and queue that hold their jobs.

    target and settings: as for load(). Without journal_mode, the file is switched to WAL when that is possible.
    on_connect: prepares each connection that this object opens, for example with pragmas.
    pydantic: converts the tasks' arguments, results and step results by their annotations.
    """

    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def task[**P, R](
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
        options: timeout_ms, backoff_ms, backoff_max_ms, and the options of a send. A starting worker stores
            max_attempts and the backoff as a policy, so that they hold for the jobs of every sender.
        """

        def register[**P, R](function: Callable[P, R]) -> Task[P, R]:
            task = Task(self, function, name, schedule, self._pydantic if pydantic is None else pydantic, options)
            self._refuse_namesake(task)
            if not self._register(task):
                raise ValueError(f"A task named {task.name!r} exists. Give one of them a name=.")
            _in_use.add(self)
            return task

        return register if function is None else register(function)

    def handler[F: Callable[[Message], object]](
        self,
        topic: str,
        /,
        *,
        timeout_ms: Duration | None = None,
        max_attempts: int | None = None,
        backoff_ms: Duration | None = None,
        backoff_max_ms: Duration | None = None,
        pydantic: bool | None = None,
    ) -> Callable[[F], F]:
        """Register a function for the jobs that any program enqueues on `topic`. It takes each as a Message."""
        retries = {"max_attempts": max_attempts, "backoff_ms": backoff_ms, "backoff_max_ms": backoff_max_ms}
        return self._receiving(Handler, topic, pydantic, {"timeout_ms": timeout_ms, **retries})

    def responder[F: Callable[[Message], object]](
        self, topic: str, /, *, timeout_ms: Duration | None = None, pydantic: bool | None = None
    ) -> Callable[[F], F]:
        """Register a function that answers the calls on `topic`. It takes a Message, and returns the answer.

        To commit rows with the answer, pass it to job.complete(). If it raises, the caller gets a RemoteError.
        """
        return self._receiving(Responder, topic, pydantic, {"timeout_ms": timeout_ms})

    def subscriber[F: Callable[[Message], object]](
        self,
        pattern: str | Sequence[str],
        /,
        *,
        name: str,
        former_patterns: str | Sequence[str] = (),
        timeout_ms: Duration | None = None,
        max_attempts: int | None = None,
        backoff_ms: Duration | None = None,
        backoff_max_ms: Duration | None = None,
        pydantic: bool | None = None,
    ) -> Callable[[F], F]:
        """Register a function that handles each broadcast on a topic, a pattern or a list of them as a job.

        It takes the event as a Message. A worker creates the durable subscription when it starts.
        name: the topic of the jobs. All workers with this name share them, so do not change it later.
        former_patterns: what earlier code subscribed to. A starting worker deletes these, and acknowledges the jobs
            that match only them without calling the function.
        """
        patterns, former = checked_patterns(name, pattern, former_patterns)
        retries = {"max_attempts": max_attempts, "backoff_ms": backoff_ms, "backoff_max_ms": backoff_max_ms}
        options = {"timeout_ms": timeout_ms, **retries}

        def register(function: F) -> F:
            subscriber = Subscriber(self, function, name, self._pydantic if pydantic is None else pydantic, options)
            subscriber.patterns, subscriber.former_patterns = patterns, former
            self._add(subscriber)
            return function

        return register

    def _receiving[F: Callable[[Message], object]](
        self, kind: type[Receiver], topic: str, pydantic: bool | None, options: dict[str, object]
    ) -> Callable[[F], F]:
        if callable(topic):
            name = kind.__name__.lower()
            raise TypeError(f'A {name} needs its topic. Write @tasks.{name}("topic").')

        def register(function: F) -> F:
            self._add(kind(self, function, topic, self._pydantic if pydantic is None else pydantic, options))
            return function

        return register

    def _register(self, task: Task[..., Any]) -> bool:
        """Return False if another task has the topic."""
        if (excess := len(task.topic.encode()) - _MAX_TOPIC_BYTES) > 0:
            raise ValueError(f"The name {task.name!r} is too long for a topic. Shorten it by {excess} bytes.")
        return self._tasks.setdefault(task.topic, task) is task

    def _refuse_namesake(self, task: Task[..., Any]) -> None:
        for other in _in_use:
            rival = other._tasks.get(task.topic)
            if rival and other is not self and rival._source != task._source and shares_queue(self, other):
                raise ValueError(
                    f"The modules {rival._source} and {task._source} both have a task named {task.name!r} on one "
                    "queue, so their workers would run each other's jobs. Give one of them another name=."
                )

    def _add(self, receiver: Receiver) -> None:
        if not self._register(receiver):
            raise ValueError(
                f"A handler, responder or subscriber named {receiver.name!r} exists. Give each its own name, "
                "and give one subscriber a list if it needs several patterns."
            )

    @property
    def current_job(self) -> Job:
        """The job of the task that is running."""
        if not (current := running.get()) or current.tasks is not self:
            raise RuntimeError(
                "tasks.current_job exists only while a worker runs a task, and not in the task's own threads. "
                "In a test, enqueue the task and call tasks.drain()."
            )
        if current.has_ended:
            raise RuntimeError(
                f"The task of job {current.job.id} has ended, so its job is no longer available. "
                "Let a task await everything that it starts."
            )
        return current.job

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
        batch: int = DEFAULT_BATCH,
        only: str | Sequence[str] = (),
    ) -> EmbeddedWorker:
        """Return a worker that runs in a thread of this process during a `with` or `async with` block.

        With `async with`, the async tasks run on the caller's event loop. Leaving the block waits for
        the running jobs. The arguments are the flags of the worker command.
        """
        return EmbeddedWorker(self, threads=threads, concurrency=concurrency, batch=batch, only=only)
