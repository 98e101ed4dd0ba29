"""A registered function, and enqueueing its calls."""

import inspect
import os
import re
import sqlite3
import sys
import uuid
import weakref
from collections.abc import Awaitable, Callable, Iterable, Mapping
from copy import copy
from dataclasses import dataclass
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, cast

from .._client.connection import query
from .._client.hosts import AwaitableHost, Host, write_on, write_on_async
from .._client.json_values import check_json, json_copy
from .._client.messages import enqueue_checked
from .._client.options import checked_duration, encode_options
from .._work.attempt import Attempt, is_write_cursor
from .._work.endings import Reject
from .calls import PREFIX, all_or_nothing, refuse_unknown
from .database import Database, open_queue
from .parameters import UnusableAnnotation, argument_check
from .retries import take_retries
from .running import Running, running
from .task_job import TaskJob

if TYPE_CHECKING:
    from .conversion import Conversion

_ADVICE = "Or annotate the parameters, and give Tasks() or this task pydantic=True."
_OTHER_OPTIONS = "name, schedule, pydantic, timeout_ms, backoff_ms and backoff_max_ms"


class Task[**P, R]:
    """A registered function. Calling it runs the function here, and enqueue() in a worker."""

    def __init__(
        self,
        tasks: Database,
        function: Callable[P, R],
        name: str | None,
        schedule: str | None,
        pydantic: bool,
        options: Mapping[str, object],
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
        self._arguments_name = f"the arguments of the task {self.name!r}"
        self._tasks = tasks
        self._function = function
        # A script that is also imported has two module names, but one file.
        file = getattr(sys.modules.get(self.__module__), "__file__", None)
        self._source: str = os.path.realpath(file) if file else self.__module__
        self._check_arguments = argument_check(self.name, function)
        self._conversion: Conversion | None = None
        if pydantic:
            from . import conversion  # pydantic is optional.

            self._conversion = conversion.Conversion(self.name, function)
        self._schedule = schedule
        self._options = dict(options)  # One decorator may register several functions.
        self._timeout_ms = checked_timeout(self._options.pop("timeout_ms", None))
        self._retries = take_retries(self._options)
        refuse_unknown(self._options, self.topic, _OTHER_OPTIONS)
        self._call_timeout_ms: int | str | None = None
        self._after: tuple[Call, ...] | None = None
        if schedule is not None:
            self._check_arguments(0)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def enqueue(self, db: Host, /, *args: P.args, **kwargs: P.kwargs) -> TaskJob:
        """Add a job that calls the function. Like an INSERT, it needs a commit."""
        return write_on(db, lambda inner: self._check_and_enqueue(inner, args, kwargs))

    async def enqueue_async(self, db: AwaitableHost, /, *args: P.args, **kwargs: P.kwargs) -> TaskJob:
        """Do what enqueue() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
        return await write_on_async(db, lambda inner: self._check_and_enqueue(inner, args, kwargs))

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> Call:
        """Describe a call for another task's after(), without enqueueing it."""
        return Call(self, json_copy(self._value_of(args, kwargs), self._arguments_name, _ADVICE))

    def using(self, **options: object) -> Task[P, R]:
        """Return this task with another timeout_ms or other options of a send."""
        task = copy(self)
        task._call_timeout_ms = checked_timeout(options.pop("timeout_ms", self._call_timeout_ms))
        task._options = self._options | options
        return task

    def after(self, calls: Iterable[Call]) -> Task[P, R]:
        """Return this task such that enqueue() adds `calls` too, and its job waits for them."""
        task = copy(self)
        task._after = (*(self._after or ()), *([calls] if isinstance(calls, Call) else calls))
        if not all(isinstance(call, Call) for call in task._after):
            raise TypeError(
                "after() takes calls that are not enqueued yet. Write task.call(...) for each."
            )
        return task

    def _run(self, args: list[Any], kwargs: dict[str, Any]) -> object:
        """Call the function with a job's stored arguments, and return the job's result or an awaitable of it."""
        if not self._conversion:
            return self(*args, **kwargs)
        try:
            self._check_arguments(len(args), *kwargs)
            args, kwargs = self._conversion.arguments(args, kwargs, dump=False)
        except UnusableAnnotation:
            raise  # A later deployment can mend this, so the job is retried.
        except TypeError as error:
            raise Reject(str(error)) from None
        return self._finish(cast(Running, running.get()).job._attempt, self(*args, **kwargs))

    def _finish(self, attempt: Attempt, value: object) -> object:
        """Return the job's result for what the function has returned, or an awaitable of it."""
        if not inspect.isawaitable(value):
            return self._job_result(attempt, value)
        awaitable = self._await_job_result(attempt, value)
        if inspect.iscoroutine(value):
            weakref.finalize(awaitable, value.close)  # The worker may close `awaitable` without starting it.
        return awaitable

    async def _await_job_result(self, attempt: Attempt, value: Awaitable[object]) -> object:
        return self._job_result(attempt, await value)

    def _job_result(self, attempt: Attempt, value: object) -> object:
        return value if attempt.completion or is_write_cursor(value) else self._stored_result(attempt, value)

    def _stored_result(self, attempt: Attempt, value: object) -> object:
        """Return the stored form of a result. One that does not fit is lost, because an error would rerun the job."""
        try:
            form = self._conversion and self._conversion.result
            if not form or value is None or not (form.adapter or form.problem):
                return value
            return form.dump(value, f"the result of the task {self.name!r}")
        except Exception as error:  # The conversion runs the application's validators.
            return attempt.lose_result(error)

    def _value_of(self, args: tuple[object, ...], kwargs: dict[str, object]) -> dict[str, object]:
        self._check_arguments(len(args), *kwargs)
        value: dict[str, object] = {"args": args, "kwargs": kwargs}
        if self._conversion:
            value["args"], value["kwargs"] = self._conversion.arguments(args, kwargs, dump=True)
        if self._call_timeout_ms is not None:
            value["timeout_ms"] = self._call_timeout_ms
        return value

    def _check_and_enqueue(
        self, db: sqlite3.Connection, args: tuple[object, ...], kwargs: dict[str, object]
    ) -> TaskJob:
        value = self._value_of(args, kwargs)
        check_json((value["args"], value["kwargs"]), self._arguments_name, _ADVICE)
        return self._enqueue(db, value)

    def _enqueue(self, db: sqlite3.Connection, value: dict[str, object]) -> TaskJob:
        open_queue(self._tasks, db)
        if not self._after:
            return self._send(db, value, {})
        with all_or_nothing(db):
            return self._send(db, value, {})

    def _send(self, db: sqlite3.Connection, value: dict[str, object], membership: dict[str, object]) -> TaskJob:
        options = self._options | membership
        if membership and self._options.get("part_of"):
            raise ValueError("A call in after() cannot have part_of: a job is part of one set only.")
        members: tuple[TaskJob, ...] = ()
        if self._after:
            name = options["wait_for"] = options.get("wait_for") or uuid.uuid4().hex
            if options.get("key") is not None:
                # The job's own send would tell too late: it follows the members, which may be in its group.
                [(first,)] = query(db, "SELECT msg_duplicate_of(?, ?)", self.topic, encode_options(options))
                if first and not (options.get("on_duplicate") == "keep" and _is_running(first)):
                    return TaskJob(self._tasks, first)
            members = tuple(call._task._send(db, call._value, {"part_of": name}) for call in self._after)
        elif self._after is not None and not options.get("wait_for"):
            options.pop("on_failure", None)
        return TaskJob(self._tasks, enqueue_checked(db, self.topic, value, options), members)


@dataclass(frozen=True)
class Call:
    """A task with its arguments and options."""

    _task: Task[..., Any]
    _value: dict[str, object]

    def enqueue(self, db: Host) -> TaskJob:
        """Add the job, and those that it waits for. Like an INSERT, it needs a commit."""
        return write_on(db, lambda inner: self._task._enqueue(inner, self._value))

    async def enqueue_async(self, db: AwaitableHost) -> TaskJob:
        """Do what enqueue() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
        return await write_on_async(db, self.enqueue)


def _is_running(id: str) -> bool:
    """Tell whether the caller is this job's task, whose transaction may yet complete the job and so free its key."""
    current = running.get()
    return current is not None and current.job.id == id


def checked_timeout(value: object) -> int | str | None:
    return None if value is None else checked_duration("timeout_ms", value, 1)
