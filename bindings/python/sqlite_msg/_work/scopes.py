"""Transaction scopes: on which connection a job runs, and how its writes commit with its acknowledgement.

A job that has neither writes nor callbacks leaves its scope unacknowledged, and settler.py settles it.
"""

import asyncio
import gc
import logging
import sqlite3
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress

from .._client.background import POLL_S, WAIT_MS
from .._client.connection import is_outage, is_temporary, query, require_server
from .attempt import Attempt
from .endings import DONE, NotStarted
from .handler import call_handler, run_callbacks
from .state import RunState
from .transaction import (
    LOCKED_S,
    TAKE_WRITE_LOCK,
    AsyncWrites,
    ImplicitTransactions,
    Marker,
    commit,
    has_open_cursor,
    inside,
    refusing_writes,
    reset_cursors,
    rollback,
    stepwise,
)

_log = logging.getLogger("sqlite_msg")

_WARN_AFTER_S = 10


class Scope:
    """The worker's own connection, which nothing else uses. A transaction begins at the handler's first write."""

    refusal_of_async: str | None = "An async handler needs `await worker.run_async()`."
    is_shared = False  # The running handler is in the transaction of earlier jobs of its batch.

    def __init__(self, state: RunState) -> None:
        self.state = state
        self._changes = 0  # This was the connection's total_changes before the job's transaction.
        # The cursors of other asyncio tasks and of the worker's caller must stay open.
        self._owns_cursors = not state.task and not (self.opened and has_open_cursor(self.db))

    @property
    def db(self) -> sqlite3.Connection:
        return self.state.worker.db

    @property
    def opened(self) -> sqlite3.Connection | None:
        """This is `db`, or None if that has yet to be opened."""
        return self.state.worker.db

    @property
    def watched(self) -> sqlite3.Connection | None:
        """This is `opened` if an open transaction there is the running job's. Any thread may read it."""
        return self.opened

    def has_writes(self) -> bool:
        """Tell whether the running handler has changed rows in the open transaction."""
        with suppress(sqlite3.ProgrammingError):  # The handler has closed the connection.
            return bool((db := self.opened) and db.in_transaction and db.total_changes != self._changes)
        return False

    def has_awaited_writes(self) -> bool:
        """Tell whether an async handler has itself written in a transaction that other asyncio tasks may share."""
        return False

    def adopt(self, callback: Callable[[], object]) -> Callable[[], object]:
        """Return what to call for a function that the handler passes to before_commit()."""
        return callback

    async def run(self, attempt: Attempt) -> list[Attempt]:
        """Execute the job, and commit it if it has to. Return the jobs that are finished, even if they have failed."""
        try:
            await self._execute(attempt)
            if attempt.completion:  # Its own transaction has made the job done, so this one must not commit.
                self._undo()
            elif not attempt.ending and not attempt.callbacks:
                attempt.keep_result()
        except BaseException as error:
            self._fail(attempt, error)
        return [attempt]

    async def commit(self, attempt: Attempt) -> None:
        """Commit by itself a job whose handler has ended outside a transaction."""
        if attempt.callbacks:
            attempt.assign(self)  # They must write on this connection.
        try:
            while not await self._try_commit(attempt):
                await self.state.pause(LOCKED_S)
                await self.wait_until_free()
                await self._wait_for_server()
        except BaseException as error:
            self._fail(attempt, error)

    def close(self) -> None:
        """Close a connection that the scope has opened."""

    def is_free(self) -> bool:
        return not self.db.in_transaction

    async def wait_until_free(self) -> None:
        """Wait until others have ended their transaction on the connection."""

    async def pause_for_lock(self, seconds: float) -> None:
        """Pause after a temporary error. Its cause may be a connection that a handler has left unclosed."""
        gc.collect()  # Only the garbage collector closes such a connection, and ends its transaction.
        await self.state.pause(seconds)

    def reset_cursors(self) -> bool:
        """Free the lock or snapshot of a cursor that a handler has left open. Tell whether there was one."""
        if not (self._owns_cursors and self.opened and has_open_cursor(self.db)):
            return False
        reset_cursors(self.db)
        return not has_open_cursor(self.db)

    async def acknowledge(self, attempt: Attempt, changes: int, has_pinged: bool = False) -> None:
        """Run the commit callbacks and acknowledge. `changes` is total_changes before the transaction."""
        db, callbacks = self.db, attempt.callbacks
        has_written = db.in_transaction and db.total_changes != changes
        tries = 0
        while True:
            if tries or (callbacks and not has_written and not has_pinged):
                await self._wait_for_server()
            if not db.in_transaction:
                query(db, "BEGIN")
            try:
                if not callbacks:
                    return attempt.acknowledge(db)
                query(db, TAKE_WRITE_LOCK)  # A callback that reads first could no longer wait for it.
                break
            except sqlite3.OperationalError as error:
                if has_written or not is_temporary(error) or (tries and self.state.stopped):
                    raise
            commit(db)  # The transaction has only read, and its snapshot may be too old for a write.
            if tries:
                if self.reset_cursors() and callbacks:  # A callback might have read the remaining rows.
                    raise sqlite3.OperationalError(
                        "The handler left a cursor open, which keeps its job from committing. "
                        "Fetch all its rows, or close it."
                    )
                await self.pause_for_lock(LOCKED_S)
                await self.wait_until_free()
            tries += 1
        run_callbacks(self.state, attempt)
        if not db.in_transaction:
            query(db, "BEGIN")
        attempt.acknowledge(db)

    async def _execute(self, attempt: Attempt) -> None:
        db = self.opened
        with ImplicitTransactions(db):
            self._changes = db.total_changes if db else 0
            await self._call(attempt)
            if not attempt.ending and (attempt.callbacks or ((db := self.opened) and db.in_transaction)):
                await self._commit(attempt)

    async def _call(self, attempt: Attempt) -> None:
        await call_handler(self.state, self, attempt, self.refusal_of_async)

    async def _commit(self, attempt: Attempt) -> None:
        await self.acknowledge(attempt, self._changes)
        self._end_transaction(attempt)
        attempt.end(DONE)

    def _end_transaction(self, attempt: Attempt) -> None:
        self.state.claimer.commit(self.db, [attempt])

    async def _try_commit(self, attempt: Attempt) -> bool:
        """Return False if an outage has failed a transaction that had nothing but the acknowledgement.

        A callback never runs twice, because it may have used up an iterator or the pending changes of an ORM.
        """
        await self.wait_until_free()
        self._changes = self.db.total_changes
        try:
            await self._commit(attempt)
        except sqlite3.Error as error:
            if attempt.callbacks or not is_outage(error) or self.state.stopped:
                raise
            self._undo()
        return attempt.ending is DONE

    async def _wait_for_server(self) -> None:
        """Wait outside a transaction until the server answers. An open transaction must have no writes."""
        has_waited = False
        while not self.state.claimer.is_local:
            try:
                return require_server(self.db)
            except sqlite3.DatabaseError as error:
                if self.state.stopped:
                    raise
                if not has_waited:
                    _log.warning("A finished job on %r waits for the server: %s", self.state.worker.topic, error)
            has_waited = True
            commit(self.db)
            await self.state.pause(LOCKED_S)
            await self.wait_until_free()

    def _fail(self, attempt: Attempt, error: BaseException) -> None:
        self.state.note_failure(attempt, error)
        self._undo()

    def _undo(self) -> None:
        with suppress(sqlite3.ProgrammingError):  # The handler has closed the connection.
            if db := self.opened:
                rollback(db)


class SharedScope(Scope):
    """The connection of run_async(), on which the application's other asyncio tasks have transactions too."""

    refusal_of_async = None
    _owns_transaction = False  # An open transaction may have writes of the current job.
    _writes: AsyncWrites | None = None  # These belong to the job that started last.
    watched = None

    def has_awaited_writes(self) -> bool:
        return bool(self._writes and self._writes.is_certain())

    async def wait_until_free(self) -> None:
        warn_at = time.monotonic() + _WARN_AFTER_S
        self._owns_transaction = False
        while self.db.in_transaction:
            if self.state.is_cancelled():
                raise asyncio.CancelledError
            await asyncio.sleep(POLL_S)
            if time.monotonic() > warn_at:
                warn_at, topic = float("inf"), self.state.worker.topic
                _log.warning("The worker on %r waits for a task that has left a transaction open.", topic)
        self._owns_transaction = True

    async def _call(self, attempt: Attempt) -> None:
        with AsyncWrites(self.db, -id(self.state.worker)) as writes:
            self._writes = writes
            attempt.protect_from_progress(self.db)
            try:
                await stepwise(super()._call(attempt), inside(writes.step))
                if attempt.ending:
                    self._owns_transaction = writes.pending
                    return
                writes.running = False
                while writes.others_are_writing():
                    await asyncio.sleep(POLL_S)
                if writes.undone:
                    raise sqlite3.OperationalError(
                        "Another task on this connection rolled back the handler's writes. Write after the "
                        "last `await`, or through job.before_commit()."
                    )
            except BaseException:
                self._owns_transaction = writes.pending
                raise

    def _undo(self) -> None:
        if self._owns_transaction:
            super()._undo()


class ConcurrentScope(Scope):
    """The connection of run_async() while several handlers run. They cannot write, and `main` commits for them."""

    refusal_of_async = watched = None

    def __init__(self, main: Scope) -> None:
        super().__init__(main.state)
        self._main = main

    def has_writes(self) -> bool:
        return False

    async def commit(self, attempt: Attempt) -> None:
        await self._main.commit(attempt)

    async def _execute(self, attempt: Attempt) -> None:
        await stepwise(self._call(attempt), inside(lambda: refusing_writes(self.db)))

    def _undo(self) -> None:
        """An open transaction belongs to another task."""


class FrameworkScope(Scope):
    """The transaction of a framework, which begins, commits and rolls back by its own rules."""

    def __init__(self, state: RunState, transaction: Callable[[], AbstractContextManager[object]]) -> None:
        super().__init__(state)
        self._transaction = transaction

    async def _execute(self, attempt: Attempt) -> None:
        if self.state.worker._handler_in_transaction:
            return await self._transact(attempt, with_handler=True)
        await self._call(attempt)
        if attempt.callbacks:
            await self._wait_for_server()  # The framework may take the write lock when it begins.
            await self._transact(attempt, with_handler=False)

    async def _transact(self, attempt: Attempt, with_handler: bool) -> None:
        db = self.db
        marker, is_marked = Marker(db, id(self.state.worker)), False
        try:
            with ExitStack() as stack:
                await self._begin(stack, is_free=with_handler)
                changes = self._changes = db.total_changes
                if with_handler:
                    await self._call(attempt)
                await self.acknowledge(attempt, changes, has_pinged=not with_handler)
                marker.set()
                is_marked = True
            commit(db)
        except Exception:
            if is_marked:
                rollback(db)
            if not (is_marked and marker.is_present()):
                raise
            _log.exception("Job %s is done, but its transaction failed after the commit.", attempt.job.id)
        if not (is_marked and marker.is_present()):
            raise sqlite3.OperationalError(
                "The job's transaction was rolled back although its handler returned. In Django, "
                "catch a database error only outside an inner atomic block."
            )
        attempt.end(DONE)

    async def _begin(self, stack: ExitStack, is_free: bool) -> None:
        """Begin the framework's transaction. If `is_free`, a failure costs the job no attempt."""
        while True:
            try:
                stack.enter_context(self._transaction())
                return
            except Exception as error:
                _log.warning("A transaction for a job on %r could not begin: %s", self.state.worker.topic, error)
                if self.state.stopped or not is_temporary(error):
                    if is_free:
                        raise NotStarted(WAIT_MS) from error
                    raise
            await self.state.pause(5 * POLL_S)
            await self.wait_until_free()


class SharedFrameworkScope(FrameworkScope, SharedScope):
    """A framework's transaction on the connection of run_async()."""
