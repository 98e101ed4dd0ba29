"""The scopes of Django's tasks. A task commits its own writes, so none of them waits for the job's end."""

import sqlite3
from contextlib import suppress
from typing import cast

from django.core.cache import caches
from django.db import connections, transaction

from .._work.attempt import Attempt
from .._work.endings import DONE
from .._work.scopes import Scope
from .._work.state import RunState


class DjangoScope(Scope):
    """Django's connection in the thread that creates this scope."""

    def __init__(self, state: RunState, alias: str) -> None:
        self._alias, self._wrapper = alias, connections[alias]
        super().__init__(state)
        # Django keeps its cache clients in the context, so one that a job created would end with that job.
        for name in caches:
            with suppress(Exception):  # Only a task that uses a misconfigured cache should fail.
                caches[name] = caches.create_connection(name)

    @property
    def opened(self) -> sqlite3.Connection | None:
        return cast(sqlite3.Connection | None, connections[self._alias].connection)

    @property
    def watched(self) -> sqlite3.Connection | None:
        return cast(sqlite3.Connection | None, self._wrapper.connection)

    def close(self) -> None:
        connections.close_all()


class DrainScope(Scope):
    """The connection of a test, whose own transaction must neither commit nor roll back."""

    watched = None

    def __init__(self, state: RunState, alias: str) -> None:
        super().__init__(state)
        self._alias, self._owns_cursors = alias, False

    def is_free(self) -> bool:
        return True

    def _execute(self, attempt: Attempt) -> None:
        self._call(attempt)
        if not attempt.ending:
            with transaction.atomic(using=self._alias):
                attempt.acknowledge(self.db)
            attempt.end(DONE)

    def _fail(self, attempt: Attempt, error: BaseException) -> None:
        self._undo()
        if isinstance(error, KeyboardInterrupt):
            self.state.note_failure(attempt, error)
        else:
            attempt.fail(error)  # A task that exits fails, and the test goes on.

    def _undo(self) -> None:
        # The ORM marks a TestCase's transaction as broken after an error, but SQLite undoes only the statement.
        if connections[self._alias].in_atomic_block:
            transaction.set_rollback(False, using=self._alias)
