"""The transaction scopes of Django's tasks, whose commit callbacks and acknowledgement share an atomic block."""

import sqlite3
from contextlib import suppress
from functools import partial
from typing import cast

from django.core.cache import caches
from django.db import connections, transaction

from .._work.attempt import Attempt
from .._work.handler import run_callbacks
from .._work.scopes import FrameworkScope, Scope
from .._work.state import RunState


class DjangoScope(FrameworkScope):
    """Django's connection in the thread that creates this scope."""

    def __init__(self, state: RunState, alias: str) -> None:
        self._alias = alias
        super().__init__(state, partial(transaction.atomic, using=alias))
        # Django keeps its cache clients in the context, so one that a job created would end with that job.
        for name in caches:
            with suppress(Exception):  # Only a task that uses a misconfigured cache should fail.
                caches[name] = caches.create_connection(name)

    @property
    def opened(self) -> sqlite3.Connection | None:
        return cast(sqlite3.Connection | None, connections[self._alias].connection)

    def close(self) -> None:
        connections.close_all()


class DrainScope(Scope):
    """The connection of a test, whose own transaction must neither commit nor roll back."""

    def __init__(self, state: RunState, alias: str) -> None:
        super().__init__(state)
        self._alias, self._owns_cursors = alias, False

    def is_free(self) -> bool:
        return True

    async def _execute(self, attempt: Attempt) -> None:
        await self._call(attempt)
        with transaction.atomic(using=self._alias):
            run_callbacks(self.state, attempt)
            attempt.acknowledge(self.db)
        attempt.acknowledged = True

    def _fail(self, attempt: Attempt, error: BaseException) -> None:
        # The ORM marks a TestCase's transaction as broken after an error, but SQLite undoes only the statement.
        if connections[self._alias].in_atomic_block:
            transaction.set_rollback(False, using=self._alias)
        attempt.error = error  # A task that exits fails, and the test goes on.
        if isinstance(error, KeyboardInterrupt):
            self.state.note_failure(attempt, error)
