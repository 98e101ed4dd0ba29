"""A registered function, and enqueueing its calls."""

import inspect
import os
import re
import sqlite3
import uuid
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from copy import copy
from dataclasses import dataclass
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar

from .._client.connection import _opened, load, query
from .._client.messages import enqueue
from .._client.options import duration_ms
from .calls import PREFIX, all_or_nothing, json_copy
from .task_job import TaskJob

if TYPE_CHECKING:
    from .tasks import Tasks

P = ParamSpec("P")
R = TypeVar("R")


class Task(Generic[P, R]):
    """A registered function. Calling it runs the function here, and enqueue() in a worker."""

    def __init__(
        self,
        tasks: "Tasks",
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
        self.topic = PREFIX + self.name
        self._tasks = tasks
        self._function = function
        self._signature = inspect.signature(function)
        self._schedule = schedule
        self._timeout_ms = checked_timeout(options.pop("timeout_ms", None))
        self._options = options
        self._call_timeout_ms: int | None = None
        self._after: tuple[Call, ...] | None = None
        if schedule is not None:
            self._check_arguments((), {})

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def enqueue(self, db: sqlite3.Connection, /, *args: P.args, **kwargs: P.kwargs) -> TaskJob:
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
        task._call_timeout_ms = checked_timeout(options.pop("timeout_ms", self._call_timeout_ms))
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

    def enqueue(self, db: sqlite3.Connection) -> TaskJob:
        """Add the job, and those that it waits for. Like an INSERT, it needs a commit."""
        open_queue(self._task._tasks, db)
        with all_or_nothing(db) if self._task._after else nullcontext():
            return self._send(db, {})

    def _send(self, db: sqlite3.Connection, membership: dict[str, object]) -> TaskJob:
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


def open_queue(tasks: "Tasks", db: sqlite3.Connection) -> None:
    """Open the tasks' queue on `db`. Refuse a connection whose jobs no worker would see."""
    if id(db) not in _opened:
        settings = dict(tasks._settings)
        if getattr(db, "in_transaction", False):
            settings.pop("journal_mode", None)  # It cannot change now. The workers will set it.
        load(db, tasks.target, **settings)
    [(store, queue)] = query(db, "SELECT store, msg_config('queue') FROM msg_cursors WHERE is_current")
    target = tasks.target or os.environ.get("MSG_TARGET") or "local"
    is_file = store == ":memory:" or os.path.isabs(store)
    if target == "local" and store != tasks.path and not _is_same_file(store, tasks.path):
        found, wanted = store if is_file else "MongoDB", tasks.path
    elif target.startswith("mongodb") and is_file:
        found, wanted = store, "MongoDB"
    elif queue != tasks._settings.get("queue", queue if "MSG_OPTIONS" in os.environ else "msg"):
        found, wanted = f"the queue {queue!r}", f"the queue {tasks._settings.get('queue', 'msg')!r}"
    else:
        return
    raise sqlite3.ProgrammingError(
        f"This connection sends jobs to {found}, but the workers of these tasks use {wanted}. "
        "Give Tasks() the same file, target and queue as the connection."
    )


def checked_timeout(value: object) -> int | None:
    return None if value is None else duration_ms("timeout_ms", value, 1)


def _is_same_file(one: str, other: str) -> bool:
    try:
        return os.path.samefile(one, other)
    except OSError:
        return False
