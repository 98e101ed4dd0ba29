"""Concurrent jobs whose handlers run outside the worker's thread, which then only calls the store.

Async handlers run on another event loop, and the others one at a time in a thread. Threads cannot
share a transaction, so a handler that needs a connection borrows one, and its job commits on that.
"""

import asyncio
import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import replace
from functools import partial

from .attempt import Attempt
from .claimer import Claimer
from .plan import Dispatch, Plan
from .processor import Processor, run_blocking
from .transaction import rollback, stepwise


class Dispatcher:
    """Takes the place of Processor.process() for a worker with a Dispatch."""

    def __init__(self, plan: Plan, dispatch: Dispatch, claimer: Claimer, processor: Processor) -> None:
        self._plan, self._dispatch, self._claimer, self._processor = plan, dispatch, claimer, processor
        self._thread = ThreadPoolExecutor(1, "sqlite-msg-handler")
        self._unborrowed = self._processor_on(plan.connection())
        # Several threads change these two, but only by single operations.
        self._free: list[Processor] = []
        self._borrowed: dict[Attempt, Processor] = {}

    async def process(self, attempt: Attempt) -> None:
        attempt.context = copy_context()
        attempt.connection = lambda: self._borrow(attempt).db
        try:
            if attempt.is_lost():
                run_blocking(self._unborrowed.process(attempt))
            elif self._dispatch.is_async(attempt.job):
                await self._process_async(attempt)
            else:
                await asyncio.wrap_future(self._thread.submit(self._process_sync, attempt))
        finally:
            own = self._borrowed.pop(attempt, self._unborrowed)
            self._processor.take_counts(own)
            if own is not self._unborrowed:
                own.reset_cursors()
                self._free.append(own)

    def close(self) -> None:
        self._thread.shutdown()
        for own in self._free:
            own.db.close()

    def _process_sync(self, attempt: Attempt) -> None:
        if not self._processor.stopped:  # Otherwise the worker gives the job back.
            run_blocking(self._borrow(attempt).process(attempt))

    async def _process_async(self, attempt: Attempt) -> None:
        async def call_handler() -> None:
            await stepwise(self._processor.call_handler(attempt), partial(self._refusing_writes, attempt))

        error = None
        try:
            await self._dispatch.loop.run_async(attempt.job, call_handler())
        except BaseException as failure:
            error = failure
        own = self._borrowed.get(attempt, self._unborrowed)
        attempt.connection = lambda: own.db
        run_blocking(own.process(attempt, has_run=True) if error is None else own.give_back(attempt, error))

    def _borrow(self, attempt: Attempt) -> Processor:
        if attempt not in self._borrowed:
            try:
                self._borrowed[attempt] = self._free.pop()
            except IndexError:
                self._borrowed[attempt] = self._processor_on(self._dispatch.connect())
        return self._borrowed[attempt]

    def _processor_on(self, db: sqlite3.Connection) -> Processor:
        return Processor(replace(self._plan, connection=lambda: db, concurrency=1), self._claimer, is_async=False)

    @contextmanager
    def _refusing_writes(self, attempt: Attempt) -> Iterator[None]:
        """Fail an async handler that would keep the write lock from all others while it waits."""
        try:
            yield
        finally:
            own = self._borrowed.get(attempt)
            if wrote := own is not None and own.db.in_transaction:
                rollback(self._borrowed[attempt].db)
        if wrote:
            raise sqlite3.ProgrammingError(
                "With concurrency, an async task cannot write while it runs. Pass a function with "
                "the writes to tasks.current_job.before_commit()."
            )
