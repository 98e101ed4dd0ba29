"""The task backend. A call of a task is a job on the topic `django.QUEUE_NAME`."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections
from django.tasks import Task as DjangoTask
from django.tasks import TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask
from django.tasks.signals import task_enqueued
from django.utils import timezone

from .._client.job_signals import signal
from .._client.json_values import check_json
from .._client.messages import enqueue
from .._client.options import duration_ms, milliseconds
from ._database import not_sqlite, queue_connection
from ._results import new_result, read_result
from ._task import PREFIX, Task, find_task

_OPTIONS = ("database", "timeout_ms", "max_attempts")
_DEFAULT_PRIORITY = 1000  # The queue hands out lower numbers first, and Django higher ones.


class Backend(BaseTaskBackend):
    """Stores tasks in a SQLite database of the project, or in the MongoDB that MSG_TARGET names.

    Its OPTIONS are `database`, an alias in DATABASES, and the tasks' default `timeout_ms` and
    `max_attempts`.
    """

    task_class = Task
    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    @property
    def database(self) -> str:
        return str(self.options.get("database", DEFAULT_DB_ALIAS))

    def enqueue(self, task: DjangoTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Add a job in the database's current transaction, or at once if there is none."""
        self.validate_task(task)
        try:
            find_task(task.module_path)
        except LookupError as error:
            raise InvalidTask(f"A worker could not find this task: {error}") from error
        now = timezone.now()
        now = now.replace(microsecond=now.microsecond // 1000 * 1000)  # The later times are in milliseconds too.
        topic, value, options = self._job_of(task, args, kwargs, enqueued_at=now.isoformat())
        with queue_connection(self.database) as db:
            job_id = enqueue(db, topic, value, **options)
        result = new_result(task, job_id, json.loads(value), self.alias, now)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        with queue_connection(self.database) as db:
            return read_result(db, result_id)

    def signal(self, result_id: str, name: str, value: object = True) -> bool:
        """Do what sqlite_msg.signal() does in the database's current transaction, or at once if there is none."""
        with queue_connection(self.database) as db:
            return signal(db, result_id, name, value)

    async def asignal(self, result_id: str, name: str, value: object = True) -> bool:
        return bool(await sync_to_async(self.signal)(result_id, name, value))

    def check(self, **_: object) -> Iterator[checks.CheckMessage]:
        if not apps.is_installed("sqlite_msg.django"):
            yield self._error(1, "Add 'sqlite_msg.django' to INSTALLED_APPS.")
        if self.database not in connections or connections[self.database].vendor != "sqlite":
            yield self._error(2, not_sqlite(self.database))
        for name, value in self.options.items():
            if name not in _OPTIONS:
                known = f"The OPTIONS are {', '.join(_OPTIONS)}. MSG_TARGET and MSG_OPTIONS choose the queue."
                yield self._error(3, f"The option {name!r} is unknown. {known}")
            elif name == "max_attempts" and (type(value) is not int or value < 1):
                yield self._error(3, f"max_attempts must be an integer of at least 1, not {value!r}.")
            elif name == "timeout_ms" and value is not None:
                try:
                    duration_ms(name, value, 1)
                except (TypeError, ValueError) as error:
                    yield self._error(3, str(error))

    def _error(self, number: int, text: str) -> checks.Error:
        return checks.Error(text, obj=f"TASKS[{self.alias!r}]", id=f"sqlite_msg.E00{number}")

    def _job_of(
        self, task: DjangoTask, args: Sequence[Any], kwargs: Mapping[str, Any], enqueued_at: str | None = None
    ) -> tuple[str, str, dict[str, Any]]:
        """Return the topic, the value and the send options of a call."""
        check_json((args, kwargs), f"the arguments of the task {task.module_path!r}")
        options = {**self.options, **getattr(task, "options", {})}
        options = {name: value for name, value in options.items() if name != "database" and value is not None}
        timeout_ms = options.pop("timeout_ms", None)
        options["priority"] = _DEFAULT_PRIORITY - int(task.priority)
        if "key" in options:
            options["key"] = _key_of(task, options["key"])
        if task.run_after:
            options["delay_ms"] = task.run_after
        call = {
            "task": task.module_path,
            "backend": self.alias,
            "priority": task.priority,
            "enqueued_at": enqueued_at,
            "run_after": task.run_after and task.run_after.isoformat(),
            "timeout_ms": None if timeout_ms is None else duration_ms("timeout_ms", timeout_ms, 1),
            "max_attempts": options.get("max_attempts"),
            "args": args,  # The arguments come last, because history may cut them off.
            "kwargs": kwargs,
        }
        # The value is text, so that MongoDB converts none of the arguments.
        return PREFIX + task.queue_name, json.dumps(call), options


def _key_of(task: DjangoTask, key: object) -> object:
    """All tasks of a queue share a topic, so only the task's path keeps their keys apart."""
    key = milliseconds("key", key)
    if isinstance(key, float) and key.is_integer() and abs(key) < 2**53:
        key = int(key)
    if key == "" or isinstance(key, bool) or not isinstance(key, str | int):
        return key  # The extension ignores an empty key, and refuses the others.
    return f"{task.module_path}:" + (key if isinstance(key, str) else json.dumps(key))
