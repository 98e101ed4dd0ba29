"""job.complete() in a task, which loads the extension itself and knows of tasks.session()."""

import sqlite3

from .._work.attempt import Attempt
from .._work.completion import Completion
from .database import open_queue
from .registry import Registry
from .running import running, session_of


def has_writes(attempt: Attempt) -> bool:
    session = session_of(attempt.job)
    return attempt.scope.has_writes() or bool(session and session.has_changes())


class TaskCompletion(Completion):
    def __init__(self, attempt: Attempt, tasks: Registry) -> None:
        super().__init__(attempt)
        self._tasks = tasks

    def _check(self, host: object) -> None:
        if self._attempt.is_answering:
            raise RuntimeError(
                "A responder cannot use job.complete(), because its return value is the answer. "
                "Write on tasks.db or tasks.session(), or commit your own transaction before you return."
            )
        super()._check(host)

    def _is_own(self, host: object) -> bool:
        return super()._is_own(host) or (host is not None and host is session_of(self._job))

    def _connection_to_protect(self) -> sqlite3.Connection | None:
        """Protecting makes SQLite compile all statements again, so tasks.db does it itself at a first use."""
        current = running.get()
        return self._attempt.scope.opened if current and current.has_used_db else None

    def _has_writes(self) -> bool:
        return has_writes(self._attempt)

    def _prepare(self, db: sqlite3.Connection) -> None:
        open_queue(self._tasks, db, announce=False)

    def _stored_form(self, result: object) -> object:
        return self._tasks._tasks[self._job.topic]._stored_result(self._attempt, result)
