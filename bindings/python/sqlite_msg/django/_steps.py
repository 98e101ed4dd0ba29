"""The steps of a Django task, which are recorded on Django's connection."""

import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import cast

from asgiref.sync import sync_to_async
from django.db import connections, transaction

from .._work.attempt import Attempt
from .._work.steps import OpenCompletion, Steps
from ._database import in_transaction_of_task, queue_connection


class DjangoSteps(Steps):
    """`test_depths` has the number of atomic blocks that enclose drain(), for each database alias."""

    def __init__(
        self, attempt: Attempt, new_completion: OpenCompletion, alias: str, test_depths: dict[str, int]
    ) -> None:
        super().__init__(attempt, new_completion)
        self._alias, self._test_depths = alias, test_depths

    def _connection(self) -> sqlite3.Connection:
        with queue_connection(self._alias) as db:  # The task may have closed its connection.
            return db

    def _progress_connection(self) -> sqlite3.Connection | None:
        return cast(sqlite3.Connection | None, connections[self._alias].connection)

    def _in_thread[T](self, function: Callable[[], T]) -> Awaitable[T]:
        return cast(Awaitable[T], sync_to_async(function)())

    def _has_writes(self) -> bool:
        """Look at all databases, because a block that rolls back in any of them would undo a recorded step."""
        opened = connections.all(initialized_only=True)
        return any(in_transaction_of_task(each, self._test_depths.get(each.alias, 0)) for each in opened)

    def _around_function(self) -> AbstractContextManager[object]:
        return nullcontext()  # The function runs in autocommit mode, as the rest of its task does.

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        connection = connections[self._alias]
        with transaction.atomic(using=self._alias):
            yield
        if not connection.in_atomic_block:
            connection.commit()  # The project may have turned AUTOCOMMIT off.

    def _undo(self) -> None:
        if not connections[self._alias].in_atomic_block:
            connections[self._alias].rollback()
