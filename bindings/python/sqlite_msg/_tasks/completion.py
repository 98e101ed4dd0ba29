"""job.complete() in a task, which loads the extension itself and converts the result."""

import sqlite3

from .._work.attempt import Attempt
from .._work.completion import Completion, RecordStep
from .database import open_queue
from .registry import Registry


class TaskCompletion(Completion):
    def __init__(self, attempt: Attempt, record_step: RecordStep | None, tasks: Registry) -> None:
        super().__init__(attempt, record_step)
        self._tasks = tasks

    def _prepare(self, db: sqlite3.Connection) -> None:
        open_queue(self._tasks, db, announce=False)

    def _stored_form(self, result: object) -> object:
        return self._tasks._tasks[self._job.topic]._stored_result(self._attempt, result)
