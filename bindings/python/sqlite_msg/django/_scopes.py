"""The transaction scopes of Django's tasks, whose commit callbacks and acknowledgement share an atomic block."""

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import cast

from django.core.cache import caches
from django.db import connections, transaction

from .._work.attempt import Attempt
from .._work.endings import DONE
from .._work.handler import run_callbacks
from .._work.scopes import FrameworkScope, Scope
from .._work.state import RunState
from ._private_names import atomic_depth, follow_block


class _InBlocks(Scope):
    """A task runs in autocommit mode or in its own atomic blocks, so no write of it waits for the job's end."""

    test_depths: dict[str, int]  # This counts the atomic blocks around drain(), for each alias.

    def has_writes(self) -> bool:
        return False

    def adopt(self, callback: Callable[[], object]) -> Callable[[], object]:
        """Drop the callback if an atomic block around its registration rolls back, as on_commit() does."""
        survivals = [
            follow_block(each, is_test=each.alias in self.test_depths)
            for each in connections.all(initialized_only=True)
            if each.in_atomic_block and atomic_depth(each) > self.test_depths.get(each.alias, 0)
        ]
        if not survivals:
            return callback
        return lambda: callback() if all([has_survived() for has_survived in survivals]) else None


class DjangoScope(_InBlocks, FrameworkScope):
    """Django's connection in the thread that creates this scope."""

    def __init__(self, state: RunState, alias: str) -> None:
        self._alias, self._wrapper, self.test_depths = alias, connections[alias], {}
        super().__init__(state, partial(transaction.atomic, using=alias))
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


class DrainScope(_InBlocks):
    """The connection of a test, whose own transaction must neither commit nor roll back."""

    watched = None

    def __init__(self, state: RunState, alias: str, test_depths: dict[str, int]) -> None:
        super().__init__(state)
        self._alias, self._owns_cursors, self.test_depths = alias, False, test_depths

    def is_free(self) -> bool:
        return True

    async def _execute(self, attempt: Attempt) -> None:
        await self._call(attempt)
        if not attempt.ending:
            with transaction.atomic(using=self._alias):
                run_callbacks(self.state, attempt)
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
