"""Taking one job from its claim to an ending that docs/guides/workers.md describes.

The steps are written once, as coroutines. Under Worker.run() they never suspend, because pause()
blocks instead, so they need no event loop.
"""

import asyncio
import gc
import inspect
import logging
import os
import sqlite3
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack, nullcontext, suppress
from contextvars import copy_context
from typing import Any

from .._client.background import POLL_S, WAIT_MS
from .._client.connection import is_outage, is_temporary, query, require_server
from .attempt import Attempt, Job, Outcome, Snooze, call_callbacks, refuse_awaitable, timeout_error
from .claimer import Claimer
from .endings import Ending, ending_of, is_dead
from .plan import Plan
from .signals import can_be_interrupted
from .transaction import (
    TAKE_WRITE_LOCK,
    AsyncWrites,
    Marker,
    commit,
    has_open_cursor,
    implicit_transactions,
    refusing_writes,
    reset_cursors,
    rollback,
    stepwise,
)

_log = logging.getLogger("sqlite_msg")

_WARN_AFTER_S = 10
_LOCKED_S = 0.11  # SQLite's busy handler sleeps for up to 100 ms between its attempts.


class Processor:
    """Runs the handlers of one call of Worker.run() or Worker.run_async(), and settles their jobs."""

    def __init__(self, plan: Plan, claimer: Claimer, is_async: bool) -> None:
        self._plan = plan
        self._claimer = claimer
        # This is the task of the worker's caller. No handler runs in it, so only a stop cancels it.
        self.task = _current_task() if is_async else None
        self._earlier_cancellations = self.task.cancelling() if self.task else 0
        # The cursors of other asyncio tasks and of the worker's caller must stay open.
        self._owns_cursors = not is_async and not has_open_cursor(self.db)
        self._pid = os.getpid()
        self.idle_since = time.monotonic()
        self.done = 0
        self.exit: BaseException | None = None  # The loop ends and raises this.

    @property
    def db(self) -> sqlite3.Connection:
        return self._plan.connection()

    @property
    def stopped(self) -> bool:
        return self._plan.is_stopped() or self.exit is not None

    def _is_cancelled(self) -> bool:
        return self.task is not None and self.task.cancelling() > self._earlier_cancellations

    def _is_stopping(self) -> bool:
        return self.stopped or self._is_cancelled()

    def is_original_process(self) -> bool:
        """Tell the worker's process from a child that a handler has forked."""
        return os.getpid() == self._pid

    def take_counts(self, other: "Processor") -> None:
        """Count what `other` has done on another connection as the work of this processor."""
        self.done, other.done = self.done + other.done, 0
        self.exit = self.exit or other.exit
        self.idle_since = max(self.idle_since, other.idle_since)

    async def pause(self, seconds: float) -> None:
        if self.task:
            await asyncio.sleep(seconds)
        else:
            time.sleep(seconds)

    async def pause_for_lock(self, seconds: float) -> None:
        """Pause after a temporary error. Its cause may be a connection that a handler has left unclosed."""
        gc.collect()  # Only the garbage collector closes such a connection, and ends its transaction.
        await self.pause(seconds)

    async def wait_outside_transaction(self) -> None:
        """Wait until other tasks have ended their transaction on the connection."""
        if not self.task:
            return
        warn_at = time.monotonic() + _WARN_AFTER_S
        while self.db.in_transaction:
            await asyncio.sleep(POLL_S)
            if time.monotonic() > warn_at:
                warn_at = float("inf")
                _log.warning("The worker on %r waits for a task that has left a transaction open.", self._plan.topic)

    async def _wait_for_server(self) -> None:
        """Wait outside a transaction until the server answers. An open transaction must have no writes."""
        has_waited = False
        while not self._claimer.is_local:
            try:
                return require_server(self.db)
            except sqlite3.DatabaseError as error:
                if self.stopped:
                    raise
                if not has_waited:
                    _log.warning("A finished job on %r waits for the server: %s", self._plan.topic, error)
            has_waited = True
            commit(self.db)
            await self.pause(_LOCKED_S)
            await self.wait_outside_transaction()

    def reset_cursors(self) -> bool:
        """Free the lock or snapshot of a cursor that a handler has left open. Tell whether there was one."""
        if not (self._owns_cursors and has_open_cursor(self.db)):
            return False
        reset_cursors(self.db)
        return not has_open_cursor(self.db)

    # --- One job ---

    async def process(self, attempt: Attempt, has_run: bool = False) -> None:
        """Run the job's handler, unless it `has_run`, and settle the job."""
        plan = self._plan
        try:
            if has_run:
                await self._transact(attempt, with_handler=False)
            elif attempt.is_lost():
                await self.wait_outside_transaction()
                self._claimer.release(self.db, [attempt])  # The engine remembers a claim until it is settled.
                attempt.leave_hooks(None)
                return
            elif plan.concurrency > 1 or not plan.handler_in_transaction:
                handler = self.call_handler(attempt)
                await (stepwise(handler, lambda: refusing_writes(self.db)) if plan.concurrency > 1 else handler)
                await self.wait_outside_transaction()
                await self._transact(attempt, with_handler=False)
            else:
                await self._transact(attempt, with_handler=True)
        except BaseException as error:
            await self.give_back(attempt, error)
        else:
            self.count_as_done(attempt)

    async def _transact(self, attempt: Attempt, with_handler: bool) -> None:
        """Commit the job's writes with its acknowledgement, or roll back and raise."""
        if self._plan.transaction and not with_handler:  # A framework may take the write lock when it begins.
            await self._wait_for_server()
        while not await self._try_transaction(attempt, with_handler):
            with_handler = False
            await self.pause(_LOCKED_S)
            await self.wait_outside_transaction()
            await self._wait_for_server()

    async def _try_transaction(self, attempt: Attempt, with_handler: bool) -> bool:
        """Return False if an outage has failed a transaction that had nothing but the acknowledgement.

        A callback never runs twice, because it may have used up an iterator or the pending changes of an ORM.
        """
        db, framework = self.db, self._plan.transaction
        marker = Marker(db, self._plan.slot) if framework else None
        is_ours, acknowledged = True, False  # The transaction is not ours if only other tasks wrote in it.
        can_repeat = False
        try:
            stack = ExitStack() if framework else None
            with stack or (implicit_transactions(db) if with_handler else nullcontext()):
                if stack and framework:
                    await self._begin(lambda: stack.enter_context(framework()), is_free=with_handler)
                changes = db.total_changes
                if with_handler and self.task:
                    with AsyncWrites(db, -self._plan.slot) as writes:
                        try:
                            await self._call_async_handler(attempt, writes)
                        except BaseException:
                            is_ours = writes.pending
                            raise
                elif with_handler:
                    await self.call_handler(attempt)
                can_repeat = not attempt.callbacks and not (with_handler and (framework or db.in_transaction))
                await self.acknowledge(attempt, changes, has_pinged=bool(framework) and not with_handler)
                if marker:
                    marker.set()
                    acknowledged = True
                else:
                    # After a deferred job, a claim could take the other finished jobs of its batch again.
                    self._claimer.commit(db, goes_on=with_handler and not self.stopped)
            commit(db)
        except BaseException as error:
            if is_ours and self.is_original_process():
                rollback(db)
            if not (marker and acknowledged and isinstance(error, Exception) and marker.is_present()):
                if can_repeat and is_outage(error) and not self.stopped:
                    return False
                raise
            _log.exception("Job %s is done, but its transaction failed after the commit.", attempt.job.id)
        if marker and not (acknowledged and marker.is_present()):
            raise sqlite3.OperationalError(
                "The job's transaction was rolled back although its handler returned. In Django, "
                "catch a database error only outside an inner atomic block."
            )
        return True

    async def _begin(self, begin: Callable[[], object], is_free: bool) -> None:
        """Begin a framework's transaction. If `is_free`, a failure costs the job no attempt."""
        while True:
            try:
                begin()
                return
            except Exception as error:
                _log.warning("A transaction for a job on %r could not begin: %s", self._plan.topic, error)
                if self.stopped or not is_temporary(error):
                    if is_free:
                        raise _NotStarted(WAIT_MS) from error
                    raise
            await self.pause(5 * POLL_S)
            await self.wait_outside_transaction()

    async def _call_async_handler(self, attempt: Attempt, writes: AsyncWrites) -> None:
        attempt.has_written = writes.is_certain
        attempt.protect_from_progress(self.db)
        try:
            await stepwise(self.call_handler(attempt), writes.step)
        finally:
            writes.running = False
        while writes.others_are_writing():
            await asyncio.sleep(POLL_S)
        if writes.undone:
            raise sqlite3.OperationalError(
                "Another task on this connection rolled back the handler's writes. Write after the "
                "last `await`, or through job.before_commit()."
            )

    async def call_handler(self, attempt: Attempt) -> None:
        """Run the handler in a copy of the worker's context, and raise if its job must not be acknowledged."""
        if attempt.context is None:
            attempt.context = copy_context()
        await stepwise(self._call_handler(attempt), context=attempt.context)

    async def _call_handler(self, attempt: Attempt) -> None:
        plan, job = self._plan, attempt.job
        timeout_ms = plan.timeout_of(job)
        plan.started(job, timeout_ms)
        attempt.is_stopping, attempt.pause_s = self._is_stopping, self._claimer.pause_s
        attempt.has_server = not self._claimer.is_local
        attempt.start(timeout_ms, plan.open_steps)
        started_at, cause = time.perf_counter(), None
        try:
            with plan.around(job), attempt:
                attempt.enter_hooks()
                attempt.result = plan.handler(job)
                if attempt.result is not None and inspect.isawaitable(attempt.result):
                    await self._await_handler(attempt)
        except (Exception, asyncio.CancelledError) as error:
            if not attempt.timed_out() or self._stops_worker(error):
                raise
            cause = error
        finally:
            attempt.finish()
        if plan.concurrency == 1:
            self._claimer.note_handler(self.db, time.perf_counter() - started_at)
        if timeout_ms is not None and attempt.timed_out():
            raise timeout_error(timeout_ms) from cause
        if attempt.told:
            raise sqlite3.IntegrityError("The job was cancelled or lost its lease while its handler ran.")

    async def _await_handler(self, attempt: Attempt) -> None:
        if not self.task:
            refuse_awaitable(attempt.result, "An async handler needs `await worker.run_async()`.")
        if self._plan.shares_commits:
            refuse_awaitable(attempt.result, "With batch, a handler that returns an awaitable must be an `async def`.")
        task, attempt.blocked_loop = _current_task(), None
        timer: asyncio.TimerHandle | None

        def cancel() -> None:
            nonlocal timer
            if attempt.timed_out():
                task.cancel()
            else:  # A step has paused the timeout, or the timer has fired slightly early.
                timer = task.get_loop().call_later(min(attempt.left_s(), _LOCKED_S), cancel)

        timer = None if attempt.timeout_ms is None else task.get_loop().call_later(attempt.timeout_ms / 1000, cancel)
        try:
            attempt.result = await attempt.result
        finally:
            if timer:
                timer.cancel()
            # A failed TaskGroup leaves its request behind too, which would confuse the next handler's timeouts.
            while task.cancelling() and not self._is_cancelled():
                task.uncancel()

    async def acknowledge(self, attempt: Attempt, changes: int, has_pinged: bool = False) -> None:
        """Run the commit callbacks and acknowledge. `changes` is total_changes before the transaction."""
        db = self.db
        callbacks = attempt.callbacks or []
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
                if has_written or not is_temporary(error) or (tries and self.stopped):
                    raise
            commit(db)  # The transaction has only read, and its snapshot may be too old for a write.
            if tries:
                if self.reset_cursors() and callbacks:  # A callback might have read the remaining rows.
                    raise sqlite3.OperationalError(
                        "The handler left a cursor open, which keeps its job from committing. "
                        "Fetch all its rows, or close it."
                    )
                await self.pause_for_lock(_LOCKED_S)
                await self.wait_outside_transaction()
            tries += 1
        attempt.in_context(self._run_callbacks, attempt.job, callbacks)
        if not db.in_transaction:
            query(db, "BEGIN")
        attempt.acknowledge(db)

    def _run_callbacks(self, job: Job, callbacks: list[Callable[[], object]]) -> None:
        with self._plan.around(job):
            call_callbacks(callbacks)

    # --- Endings ---

    def count_as_done(self, attempt: Attempt) -> None:
        self._claimer.forget(attempt)
        self.done += 1
        self.idle_since = time.monotonic()
        attempt.in_context(self._plan.ended, attempt.job, "done", None)
        attempt.leave_hooks(None)

    async def give_back(self, attempt: Attempt, error: BaseException) -> None:
        """Settle a job whose writes are undone."""
        if not self.is_original_process():
            raise error  # A child that the handler has forked is exiting, and the job is not its own.
        if self._ends_loop(error):
            self.exit = self.exit or error
        self.reset_cursors()
        outcome: Outcome = "released"  # If the error stops the worker, the loop gives the job back.
        if not self._stops_worker(error):
            ending = ending_of(self.db, attempt.job, error, self._plan.is_final)
            error, outcome = ending.error, await self._settle(attempt, ending)
            attempt.is_dead = outcome in ("failed", "lost") and is_dead(self.db, attempt.job)
            if ending.stops_worker:
                self.exit = self.exit or error
        if not isinstance(error, _NotStarted):
            self.idle_since = time.monotonic()
            attempt.in_context(self._plan.ended, attempt.job, outcome, error)
        attempt.leave_hooks(error)

    async def _settle(self, attempt: Attempt, ending: Ending) -> Outcome:
        """Settle a job, and outlast a locked file or an outage unless the worker is stopped."""
        while True:
            await self.wait_outside_transaction()
            try:
                was_ours = ending.settle(self.db, attempt.job)
                break
            except sqlite3.Error as error:
                if self.stopped or not is_temporary(error):
                    self._claimer.abandon([attempt], error)
                    return "lost"
                _log.warning("The release of job %s failed and will be repeated: %s", attempt.job.id, error)
            traceback.clear_frames(ending.error.__traceback__)  # The handler's variables may hold the lock.
            await self.pause_for_lock(_LOCKED_S)
        self._claimer.forget(attempt)
        if was_ours or attempt.timed_out():  # The engine fails the job of a handler that hangs.
            return ending.outcome
        attempt.lost = True
        return "cancelled" if _was_cancelled(self.db, attempt.job) else "lost"

    def _stops_worker(self, error: BaseException) -> bool:
        """A handler can raise these two errors by itself too, and they then fail its job."""
        if isinstance(error, asyncio.CancelledError):
            return self._is_cancelled()
        return isinstance(error, KeyboardInterrupt) and can_be_interrupted()

    def _ends_loop(self, error: BaseException) -> bool:
        """SystemExit and its like leave the loop too, but only after they have cost an attempt."""
        return self._stops_worker(error) or not isinstance(error, Exception | asyncio.CancelledError)


class _NotStarted(Snooze):
    """The job's transaction could not begin, so its handler did not run."""


def _current_task() -> Any:
    """Return the running task. On Python 3.10, give it the cancelling() and uncancel() of later versions."""
    task: Any = asyncio.current_task()
    if not hasattr(task, "uncancel"):
        requests: list[object] = []
        cancel = task.cancel

        def counted(msg: object = None) -> object:
            requests.append(msg)
            return cancel(msg)

        task.cancel, task.cancelling, task.uncancel = counted, requests.__len__, requests.pop
    return task


def _was_cancelled(db: sqlite3.Connection, job: Job) -> bool:
    """Without a history, a cancelled job is just gone."""
    with suppress(sqlite3.Error):
        return query(db, "SELECT json_extract(msg_status(?), '$.state')", job.id)[0][0] in ("cancelled", None)
    return False
