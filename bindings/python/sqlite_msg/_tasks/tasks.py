"""Tasks: registered functions whose calls are jobs on the topic `tasks.NAME`."""

import asyncio
import inspect
import logging
import os
import re
import sqlite3
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass, field
from functools import cache, update_wrapper
from typing import Any, Generic, ParamSpec, TypeVar, overload

from .._client.connection import _opened, load, query
from .._client.coordination import schedule, unschedule
from .._client.messages import enqueue
from .._client.options import Duration, duration_ms
from .._client.results import cancel, result_async, status, wait_for_result
from .._supervise.child import SupervisedWorker
from .._work.worker import Job
from .calls import UnknownTasks, all_or_nothing, json_copy, keep_history, until_cancelled

P = ParamSpec("P")
R = TypeVar("R")

_log = logging.getLogger("sqlite_msg")

_PREFIX = "tasks."
_PATTERN = _PREFIX + "*"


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
        self._running: ContextVar[tuple[Job, sqlite3.Connection]] = ContextVar("running")

    @overload
    def task(self, function: Callable[P, R], /) -> "Task[P, R]": ...

    @overload
    def task(
        self, function: None = None, /, *, name: str | None = None, schedule: str | None = None, **options: object
    ) -> "Callable[[Callable[P, R]], Task[P, R]]": ...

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
        return self._current("current_job")[0]

    @property
    def db(self) -> sqlite3.Connection:
        """The running task's connection. Its writes commit with the job's acknowledgement."""
        return self._current("db")[1]

    def connect(self) -> sqlite3.Connection:
        """Open a new connection to the file, with the extension loaded."""
        db = sqlite3.connect(self.path)
        try:
            if self._on_connect:
                self._on_connect(db)
            self._load(db)
        except BaseException:
            db.close()
            raise
        return db

    def job(self, id: str) -> "TaskJob":
        """Return the job with this id, for example in a later request."""
        return TaskJob(self, id)

    def drain(self) -> int:
        """Run jobs in this thread until none is ready, and return how many succeeded."""
        with closing(self.connect()) as db:
            self._declare(db)
            return _TaskWorker(self, db, idle_ms=0, handle_signals=False).run()

    def _declare(self, db: sqlite3.Connection) -> None:
        """Store the tasks' schedules, and the policy that keeps their history."""
        stored = {name for (name,) in query(db, "SELECT name FROM msg_schedules")}
        for task in self._tasks.values():
            try:
                with db:
                    keep_history(db, task.topic, _PATTERN)
                    if task._schedule is not None:
                        value = task.call()._value
                        schedule(db, task.topic, task._schedule, task.topic, value, **task._options)
                    elif task.topic in stored:
                        unschedule(db, task.topic)
            except sqlite3.Error as error:
                error.args = (f"{error} (while declaring the task {task.name!r})",)
                raise
        for name in sorted(stored - self._tasks.keys()):
            if name.startswith(_PREFIX):
                # It may belong to a newer deployment, so only a person can decide to delete it.
                _log.warning("The schedule %r has no task. Remove it with unschedule().", name)

    def _load(self, db: sqlite3.Connection) -> None:
        """Open the tasks' queue on `db`. Refuse a connection whose jobs no worker would see."""
        if id(db) not in _opened:
            settings = dict(self._settings)
            if getattr(db, "in_transaction", False):
                settings.pop("journal_mode", None)  # It cannot change now. The workers will set it.
            load(db, self.target, **settings)
        [(store, queue)] = query(db, "SELECT store, msg_config('queue') FROM msg_cursors WHERE is_current")
        target = self.target or os.environ.get("MSG_TARGET") or "local"
        is_file = store == ":memory:" or os.path.isabs(store)
        if target == "local" and store != self.path and not _is_same_file(store, self.path):
            found, wanted = store if is_file else "MongoDB", self.path
        elif target.startswith("mongodb") and is_file:
            found, wanted = store, "MongoDB"
        elif queue != self._settings.get("queue", queue if "MSG_OPTIONS" in os.environ else "msg"):
            found, wanted = f"the queue {queue!r}", f"the queue {self._settings.get('queue', 'msg')!r}"
        else:
            return
        raise sqlite3.ProgrammingError(
            f"This connection sends jobs to {found}, but the workers of these tasks use {wanted}. "
            "Give Tasks() the same file, target and queue as the connection."
        )

    def _current(self, attribute: str) -> tuple[Job, sqlite3.Connection]:
        if running := self._running.get(None):
            return running
        raise RuntimeError(
            f"tasks.{attribute} exists only while a worker runs a task. "
            "In a test, enqueue the task and call tasks.drain()."
        )


class Task(Generic[P, R]):
    """A registered function. Calling it runs the function here, and enqueue() in a worker."""

    def __init__(
        self,
        tasks: Tasks,
        function: Callable[P, R],
        name: str | None,
        schedule: str | None,
        options: dict[str, object],
    ) -> None:
        if not callable(function):
            raise TypeError("task() takes a function. Give a name as task(name=...).")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError("The task is a generator, which would never run. Remove its `yield`.")
        update_wrapper(self, function, updated=())
        self.name: str = getattr(function, "__name__", "") if name is None else name
        if not isinstance(self.name, str) or not re.fullmatch(r"[\w.:-]+", self.name):
            raise ValueError(
                f"{self.name!r} cannot name a task. Give it a name= of letters, digits and _.:-"
            )
        self.topic = _PREFIX + self.name
        self._tasks = tasks
        self._function = function
        self._signature = inspect.signature(function)
        self._schedule = schedule
        self._timeout_ms = _checked_timeout(options.pop("timeout_ms", None))
        self._options = options
        self._call_timeout_ms: int | None = None
        self._after: tuple[Call, ...] | None = None
        if schedule is not None:
            self._check_arguments((), {})

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def enqueue(self, db: sqlite3.Connection, /, *args: P.args, **kwargs: P.kwargs) -> "TaskJob":
        """Add a job that calls the function. Like an INSERT, it needs a commit."""
        if not hasattr(db, "cursor"):
            raise TypeError(f"enqueue() needs a sqlite3.Connection as its first argument, not {type(db).__qualname__}.")
        return self.call(*args, **kwargs).enqueue(db)

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> "Call":
        """Describe a call for another task's after(), without enqueueing it."""
        self._check_arguments(args, kwargs)
        value: dict[str, object] = {"args": args, "kwargs": kwargs}
        if self._call_timeout_ms is not None:
            value["timeout_ms"] = self._call_timeout_ms
        return Call(self, json_copy(value, f"the arguments of the task {self.name!r}"))

    def using(self, **options: object) -> "Task[P, R]":
        """Return this task with another timeout_ms or other options of a send."""
        task = copy(self)
        task._call_timeout_ms = _checked_timeout(options.pop("timeout_ms", self._call_timeout_ms))
        task._options = self._options | options
        return task

    def after(self, calls: Iterable["Call"]) -> "Task[P, R]":
        """Return this task such that enqueue() adds `calls` too, and its job waits for them."""
        task = copy(self)
        task._after = (*(self._after or ()), *([calls] if isinstance(calls, Call) else calls))
        if not all(isinstance(call, Call) for call in task._after):
            raise TypeError(
                "after() takes calls that are not enqueued yet. Write task.call(...) for each."
            )
        return task

    def _check_arguments(self, args: tuple[object, ...], kwargs: dict[str, object]) -> None:
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"The task {self.name!r} cannot be called this way: {error}.") from None


@dataclass(frozen=True)
class Call:
    """A task with its arguments and options."""

    _task: Task[..., Any]
    _value: dict[str, object]

    def enqueue(self, db: sqlite3.Connection) -> "TaskJob":
        """Add the job, and those that it waits for. Like an INSERT, it needs a commit."""
        self._task._tasks._load(db)
        with all_or_nothing(db) if self._task._after else nullcontext():
            return self._send(db, {})

    def _send(self, db: sqlite3.Connection, membership: dict[str, object]) -> "TaskJob":
        task = self._task
        options = task._options | membership
        if membership and task._options.get("part_of"):
            raise ValueError("A call in after() cannot have part_of: a job is part of one set only.")
        members: tuple[TaskJob, ...] = ()
        if task._after:
            name = options["wait_for"] = options.get("wait_for") or uuid.uuid4().hex
            members = tuple(call._send(db, {"part_of": name}) for call in task._after)
        elif task._after is not None and not options.get("wait_for"):
            options.pop("on_failure", None)
        return TaskJob(task._tasks, enqueue(db, task.topic, self._value, **options), members)


@dataclass(frozen=True)
class TaskJob:
    """An enqueued call. Its methods use a connection of their own, so commit before them.

    dependencies: the jobs that after() enqueued with it, in their order.
    """

    _tasks: Tasks = field(repr=False)
    id: str
    dependencies: tuple["TaskJob", ...] = field(default=(), repr=False, compare=False)

    def status(self) -> dict[str, Any] | None:
        """Return what msg_status says of the job, or None if it is unknown."""
        with closing(self._tasks.connect()) as db:
            return status(db, self.id)

    def result(self, timeout_ms: Duration | None = None) -> Any:
        """Wait for the function's return value. Raise JobFailed, ResultTruncated or TimeoutError without it."""
        with ExitStack() as stack:
            connection = cache(lambda: stack.enter_context(closing(self._tasks.connect())))
            return wait_for_result(connection, self.id, timeout_ms)

    async def result_async(self, timeout_ms: Duration | None = None) -> Any:
        """Do what result() does without blocking the event loop."""
        with closing(self._tasks.connect()) as db:
            return await result_async(db, self.id, timeout_ms)

    def cancel(self) -> bool:
        """Cancel the job at once, and return whether it was unfinished."""
        with closing(self._tasks.connect()) as db, db:
            # No worker may have started yet, and without history the job would become unknown.
            for (topic,) in query(db, "SELECT topic FROM msg_jobs WHERE id = ?", self.id):
                keep_history(db, topic, _PATTERN)
            db.commit()
            return cancel(db, self.id)


class _TaskWorker(SupervisedWorker):
    """Runs the registered function that a job's topic names."""

    def __init__(self, tasks: Tasks, db: sqlite3.Connection, **options: Any) -> None:
        super().__init__(db, _PATTERN, self._run_task, **options)
        self._tasks = tasks
        self._unknown = UnknownTasks()

    def _name_of(self, job: Job) -> str:
        return job.topic.removeprefix(_PREFIX)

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
                return args, kwargs, _checked_timeout(value.get("timeout_ms"))
    raise ValueError('The value of a task\'s job must be JSON like {"args": [], "kwargs": {}}.')


def _checked_timeout(value: object) -> int | None:
    return None if value is None else duration_ms("timeout_ms", value, 1)


def _is_same_file(one: str, other: str) -> bool:
    try:
        return os.path.samefile(one, other)
    except OSError:
        return False
