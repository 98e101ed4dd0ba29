"""The part of Tasks that a worker needs: the registered functions, and what it stores for them when it starts."""

import json
import logging
import sqlite3
from contextlib import suppress
from functools import cached_property
from typing import Any

from .._client.connection import is_temporary, query
from .._client.coordination import schedule, unschedule
from .calls import PREFIX, keep_history
from .database import Database
from .receivers import Receiver, Responder, Subscriber, subscribe, unsubscribe
from .task import Task

_log = logging.getLogger("sqlite_msg")

# On the layout multi, each new subscriber creates its collections while the statement holds the write lock.
_ROWS_PER_COMMIT = 25


class Registry(Database):
    @cached_property
    def _tasks(self) -> dict[str, Task[..., Any]]:
        """The key is the topic."""
        return {}

    def _stored_signal(self, name: str, value: object) -> object:
        uses_pydantic = self._pydantic or any(task._conversion for task in self._tasks.values())
        if uses_pydantic and not isinstance(value, bytes | bytearray):
            from .conversion import dump_signal  # pydantic is optional.

            with suppress(RecursionError):  # signal() explains this one.
                return dump_signal(value, f"the signal {name!r}")
        return value

    def _result_in(self, status: dict[str, Any]) -> Any:
        task = self._tasks.get(status["topic"])
        if task and task._conversion:
            return task._conversion.result.load(status["result"], f"the stored result of the task {task.name!r}")
        return super()._result_in(status)

    def _declare_together(self, db: sqlite3.Connection) -> set[tuple[str, str]]:
        """Store the policies and subscriptions in few commits, and return the subscriptions that now exist.

        If the store refuses a row, _declare() tries it again, and can then name its task in the error.
        """
        tasks = [task for task in self._tasks.values() if not isinstance(task, Responder)]
        wanted = {(task.topic, pattern) for task in tasks if isinstance(task, Subscriber) for pattern in task.patterns}
        subscribed = set(query(db, "SELECT name, topic FROM msg_subscriptions")) if wanted else set()
        missing = sorted(wanted - subscribed)
        try:
            with db:
                keep_history(db, *(task.topic for task in tasks))
            for start in range(0, len(missing), _ROWS_PER_COMMIT):
                rows = missing[start : start + _ROWS_PER_COMMIT]
                with db:
                    subscribe(db, rows)
                subscribed.update(rows)
        except sqlite3.Error as error:
            if is_temporary(error):
                raise
        return subscribed

    def _declare_retries(self, db: sqlite3.Connection) -> None:
        """An error keeps the worker from starting, because it might run a job more often than its task allows."""
        retries = {topic: task._retries for topic, task in self._tasks.items() if not isinstance(task, Responder)}
        try:
            with db:
                query(db, "SELECT msg_task_retries(?)", json.dumps(retries))
        except sqlite3.Error as error:
            error.args = (f"{error} (while storing the tasks' max_attempts and backoff in msg_policies)",)
            raise

    def _declare(self, db: sqlite3.Connection) -> None:
        """Store the tasks' retries, schedules and subscriptions, and the policy that keeps their history."""
        stored = {name for (name,) in query(db, "SELECT name FROM msg_schedules")}
        self._declare_retries(db)
        subscribed = self._declare_together(db)
        for task in self._tasks.values():
            try:
                with db:
                    if isinstance(task, Receiver):
                        task._declare(db, subscribed)
                        continue
                    keep_history(db, task.topic)
                    if task._schedule is not None:
                        value = task.call()._value
                        schedule(db, task.topic, task._schedule, task.topic, value, **task._options)
                    elif task.topic in stored:
                        unschedule(db, task.topic)
            except sqlite3.Error as error:
                error.args = (f"{error} (while declaring the task {task.name!r})",)
                raise
        # All new patterns have committed by now, so no event falls between them and the former ones.
        subscribers = [task for task in self._tasks.values() if isinstance(task, Subscriber)]
        former = {(task.topic, pattern) for task in subscribers for pattern in task.former_patterns}
        with db:
            unsubscribe(db, sorted(former & subscribed))
        for name in sorted(stored - self._tasks.keys()):
            if name.startswith(PREFIX):
                # It may belong to a newer deployment, so only a person can decide to delete it.
                _log.warning("The schedule %r has no task. Remove it with unschedule().", name)
