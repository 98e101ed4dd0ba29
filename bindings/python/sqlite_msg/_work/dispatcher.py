"""Concurrent jobs whose handlers run outside the worker's thread, which then only calls the store.

Async handlers run on another event loop, and the others one at a time in a thread. Threads cannot
share a transaction, so a handler that needs a connection borrows one, and its job commits on that.
"""

import asyncio
import re
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import replace
from functools import cache

from .._client.connection import query
from .attempt import Attempt
from .claimer import Claimer
from .plan import Dispatch, Plan
from .processor import Processor
from .transaction import rollback, run_blocking

_READ_ONLY = re.compile("readonly database|msg: READONLY")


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
        try:
            if attempt.is_lost():
                run_blocking(self._unborrowed.process(attempt))
            elif self._dispatch.is_async(attempt.job):
                await self._process_async(attempt)
            else:
                await asyncio.wrap_future(self._thread.submit(copy_context().run, self._process_sync, attempt))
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
        attempt.connection = lambda: self._borrow(attempt).db
        if not self._processor.stopped:  # Otherwise the worker gives the job back.
            run_blocking(self._borrow(attempt).process(attempt))

    async def _process_async(self, attempt: Attempt) -> None:
        """The handler may only read, because it would keep the write lock from all others while it waits."""

        @cache
        def borrow_to_read() -> sqlite3.Connection:
            db = self._borrow(attempt).db
            query(db, "PRAGMA query_only = 1")
            return db

        attempt.connection, error = borrow_to_read, None
        try:
            await self._dispatch.loop.run_async(attempt.job, self._processor.call_handler(attempt))
        except BaseException as failure:
            error = failure
        own = self._borrowed.get(attempt, self._unborrowed)
        attempt.connection = lambda: own.db
        if own is not self._unborrowed:
            rollback(own.db)
            query(own.db, "PRAGMA query_only = 0")
            error = error and _explained(error)
        run_blocking(own.process(attempt, has_run=True) if error is None else own.give_back(attempt, error))

    def _borrow(self, attempt: Attempt) -> Processor:
        if attempt not in self._borrowed:
            try:
                own = self._free.pop()
            except IndexError:
                own = self._processor_on(self._dispatch.connect())
            if self._borrowed.setdefault(attempt, own) is not own:  # A step's thread has borrowed one meanwhile.
                self._free.append(own)
        return self._borrowed[attempt]

    def _processor_on(self, db: sqlite3.Connection) -> Processor:
        return Processor(replace(self._plan, connection=lambda: db, concurrency=1), self._claimer, is_async=False)


def _explained(error: BaseException) -> BaseException:
    """Replace the error of a refused write, which would pass for that of a read-only file."""
    if not any(isinstance(each, sqlite3.Error) and _READ_ONLY.search(str(each)) for each in (error, error.__cause__)):
        return error
    refusal = sqlite3.ProgrammingError(
        "With concurrency, an async task cannot write while it runs. Pass a function with "
        "the writes to tasks.current_job.before_commit()."
    )
    refusal.__context__ = error
    return refusal
