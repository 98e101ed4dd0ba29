"""The worker loop: claim jobs, run their handlers, and settle them as docs/workers.md describes.

The loop is written once, as coroutines. Under Worker.run() they never suspend, because _pause()
and _claim() block instead, so they need no event loop.
"""

import asyncio
import gc
import inspect
import logging
import os
import re
import sqlite3
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, Literal

from ._attempt import Attempt, Snooze, detail_of, reason_of, snooze_ms, timeout_error
from ._background import POLL_S, WAIT_MS, Background
from ._connection import is_temporary, query
from ._leases import Leases, Ours
from ._options import duration_ms
from ._signals import can_be_interrupted, on_shutdown_signal
from ._transaction import (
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

if TYPE_CHECKING:
    from ._worker import Worker

Outcome = Literal["done", "failed", "lost", "snoozed", "released"]

_log = logging.getLogger("sqlite_msg")

# These are the errors of a send that would have been admitted after a wait (on_full = 'wait').
_NEEDS_ROOM = re.compile("msg: FULL: .*(would block the consumers|did not drain within wait_ms)")
_FULL_DELAY_MS = 250
_TAKE_WRITE_LOCK = "INSERT INTO msg_acks(id) SELECT NULL WHERE 0"
_WARN_AFTER_S = 10
_YIELD_PERIOD_S = 2
_YIELD_S = 0.11  # SQLite's busy handler sleeps for up to 100 ms between its attempts.


class Run:
    """One call of Worker.run() or Worker.run_async()."""

    def __init__(self, worker: "Worker", is_async: bool) -> None:
        if worker.db.in_transaction:
            raise sqlite3.ProgrammingError(
                "A worker cannot start inside a transaction. Commit first, and do not open its "
                "connection with autocommit=False."
            )
        lease_ms = worker.lease_ms or query(worker.db, "SELECT msg_config('lease_ms')")[0][0]
        self._worker = worker
        self._task = _current_task() if is_async else None
        # The cursors of other asyncio tasks and of the worker's caller must stay open.
        self._owns_cursors = not is_async and not has_open_cursor(worker.db)
        self._leases = Leases(worker.topic, duration_ms("lease_ms", lease_ms))
        self._idle_ms = None if worker.idle_ms is None else duration_ms("idle_ms", worker.idle_ms)
        self._idle_since = time.monotonic()
        self._pid = os.getpid()
        self._done = 0
        self._exit: BaseException | None = None  # The loop ends and raises this.
        self._background = Background(worker.db, self._leases.maintain)

    @property
    def _db(self) -> sqlite3.Connection:
        return self._worker.db  # A subclass replaces the connection when its framework has closed it.

    @property
    def _stopped(self) -> bool:
        return self._worker._stopped or self._exit is not None

    # --- The loop ---

    def work_blocking(self) -> int:
        try:
            self.work().send(None)
        except StopIteration as returned:
            return int(returned.value)
        raise AssertionError("A worker without an event loop has suspended.")

    async def work(self) -> int:
        with ExitStack() as stack:
            stack.callback(self._close)
            if self._worker.handle_signals:
                stack.enter_context(on_shutdown_signal(self._worker.stop))
            if not self._task and not self._background.refusal:
                self._background.submit(lambda _: None).result()  # Fail before claiming, if at all.
            await (self._work_concurrently() if self._worker.concurrency > 1 else self._work_in_turn())
        if self._exit:
            raise self._exit
        return self._done

    async def _work_in_turn(self) -> None:
        worker = self._worker
        shares_commit = not worker.transaction and worker._handler_in_transaction
        busy_since = time.monotonic()
        while not self._stopped:
            attempts = await self._claim(worker.batch)
            if not attempts and self._idle_left_ms() == 0:
                break
            if len(attempts) > 1 and shares_commit:
                await self._wait_outside_transaction()
                attempts = await self._process_batch(attempts)
                busy_since = await self._yield_write_lock(busy_since)
            else:
                busy_since = time.monotonic()
            for attempt in attempts:
                await self._wait_outside_transaction()
                if not self._stopped:
                    await self._process(attempt)

    async def _work_concurrently(self) -> None:
        running: set[asyncio.Task[None]] = set()
        try:
            while not self._stopped:
                was_idle, room = not running, self._worker.concurrency - len(running)
                attempts = await self._claim(room) if room else []
                if not self._stopped:
                    running.update(asyncio.create_task(self._process(attempt)) for attempt in attempts)
                if was_idle and not attempts and self._idle_left_ms() == 0:
                    break
                if running and not attempts and (not room or self._idle_left_ms() == 0):
                    await asyncio.wait(running, timeout=5 * POLL_S if room else None, return_when="FIRST_COMPLETED")
                for task in [task for task in running if task.done()]:
                    running.remove(task)
                    task.result()
        except asyncio.CancelledError:
            for task in running:
                task.cancel()
            raise
        finally:
            await asyncio.gather(*running, return_exceptions=True)

    def _close(self) -> None:
        """Give back the jobs that were not started."""
        if os.getpid() != self._pid:
            return
        leases = self._leases
        with suppress(sqlite3.ProgrammingError):  # A handler may have closed the connection.
            if not self._db.in_transaction:
                leases.snooze(self._db, leases.held())
        if self._task or leases.held():  # The claim of a cancelled worker may still succeed.
            self._background.submit(lambda db: leases.snooze(db, leases.held()))
        self._background.close(wait_s=0 if self._task else 1)

    def _idle_left_ms(self) -> int:
        if self._idle_ms is None:
            return WAIT_MS
        return max(0, self._idle_ms - int((time.monotonic() - self._idle_since) * 1000))

    async def _pause(self, seconds: float) -> None:
        if self._task:
            await asyncio.sleep(seconds)
        else:
            time.sleep(seconds)

    async def _pause_for_lock(self, seconds: float) -> None:
        """Pause after a temporary error. Its cause may be a connection that a handler has left unclosed."""
        gc.collect()  # Only the garbage collector closes such a connection, and ends its transaction.
        await self._pause(seconds)

    async def _wait_outside_transaction(self) -> None:
        """Wait until other tasks have ended their transaction on the connection."""
        if not self._task:
            return
        warn_at = time.monotonic() + _WARN_AFTER_S
        while self._db.in_transaction:
            await asyncio.sleep(POLL_S)
            if time.monotonic() > warn_at:
                warn_at = float("inf")
                _log.warning("The worker on %r waits for a task that has left a transaction open.", self._worker.topic)

    def _reset_cursors(self) -> bool:
        """Free the lock or snapshot of a cursor that a handler has left open. Tell whether there was one."""
        if not (self._owns_cursors and has_open_cursor(self._db)):
            return False
        reset_cursors(self._db)
        return not has_open_cursor(self._db)

    async def _claim(self, count: int) -> list[Attempt]:
        """Return the next jobs, or none after a short wait. Outlast a locked file or an outage."""
        wait_ms = min(WAIT_MS, self._idle_left_ms())
        while not self._stopped:
            try:
                if not self._task:
                    return self._leases.claim(self._db, count, wait_ms)
                if not self._background.refusal:
                    claim = self._background.submit(lambda db: self._leases.claim(db, count, wait_ms))
                    return await asyncio.wrap_future(claim)
                await asyncio.sleep(0)
                attempts = []
                if not self._db.in_transaction:
                    self._leases.maintain(self._db)  # Otherwise this claim could take a running job again.
                    attempts = self._leases.claim(self._db, count, 0)
                await asyncio.sleep(0 if attempts else POLL_S)
                return attempts
            except sqlite3.OperationalError as error:
                if not self._reset_cursors() and not is_temporary(error):
                    raise
                _log.warning("A claim on %r failed and will be repeated: %s", self._worker.topic, error)
                await self._pause_for_lock(WAIT_MS / 1000)
        return []

    # --- One job ---

    async def _process(self, attempt: Attempt) -> None:
        worker = self._worker
        try:
            if attempt.lost:
                self._leases.forget(attempt)
                return
            if worker.concurrency > 1 or not worker._handler_in_transaction:
                handler = self._call_handler(attempt)
                await (stepwise(handler, lambda: refusing_writes(self._db)) if worker.concurrency > 1 else handler)
                await self._wait_outside_transaction()
                await self._transact(attempt, with_handler=False)
            else:
                await self._transact(attempt, with_handler=True)
        except BaseException as error:
            await self._give_back(attempt, error)
        else:
            self._count_as_done(attempt)

    async def _transact(self, attempt: Attempt, with_handler: bool) -> None:
        """Commit the job's writes with its acknowledgement, or roll back and raise."""
        db, framework = self._db, self._worker.transaction
        marker = Marker(db, id(self._worker)) if framework else None
        is_ours, acknowledged = True, False  # The transaction is not ours if only other tasks wrote in it.
        try:
            with ExitStack() as stack:
                if framework:
                    await self._begin(lambda: stack.enter_context(framework()), is_free=with_handler)
                elif with_handler:
                    stack.enter_context(implicit_transactions(db))
                changes = db.total_changes
                if with_handler and self._task:
                    with AsyncWrites(db, -id(self._worker)) as writes:
                        try:
                            await self._call_async_handler(attempt, writes)
                        except BaseException:
                            is_ours = writes.pending
                            raise
                elif with_handler:
                    await self._call_handler(attempt)
                await self._acknowledge(attempt, changes)
                if marker:
                    marker.set()
                    acknowledged = True
                else:
                    commit(db)
            commit(db)
        except BaseException as error:
            if is_ours and os.getpid() == self._pid:
                rollback(db)
            if not (marker and acknowledged and isinstance(error, Exception) and marker.is_present()):
                raise
            _log.exception("Job %s is done, but its transaction failed after the commit.", attempt.job.id)
        if marker and not (acknowledged and marker.is_present()):
            raise sqlite3.OperationalError(
                "The job's transaction was rolled back although its handler returned. In Django, "
                "catch a database error only outside an inner atomic block."
            )

    async def _begin(self, begin: Callable[[], object], is_free: bool) -> None:
        """Begin a framework's transaction. If `is_free`, a failure costs the job no attempt."""
        while True:
            try:
                begin()
                return
            except Exception as error:
                _log.warning("A transaction for a job on %r could not begin: %s", self._worker.topic, error)
                if self._stopped or not is_temporary(error):
                    if is_free:
                        raise _NotStarted(WAIT_MS) from error
                    raise
            await self._pause(5 * POLL_S)
            await self._wait_outside_transaction()

    async def _call_async_handler(self, attempt: Attempt, writes: AsyncWrites) -> None:
        try:
            await stepwise(self._call_handler(attempt), writes.step)
        finally:
            writes.running = False
        while writes.others_are_writing():
            await asyncio.sleep(POLL_S)
        if writes.undone:
            raise sqlite3.OperationalError(
                "Another task on this connection rolled back the handler's writes. Write after the "
                "last `await`, or through job.before_commit()."
            )

    async def _call_handler(self, attempt: Attempt) -> None:
        """Run the handler, and raise if its job must not be acknowledged."""
        worker, job = self._worker, attempt.job
        timeout_ms = worker._timeout_of(job)
        worker._started(job, timeout_ms)
        attempt.start(timeout_ms)
        cause = None
        try:
            with worker._around(job):
                attempt.result = worker.handler(job)
                if attempt.result is not None and inspect.isawaitable(attempt.result):
                    await self._await_handler(attempt)
        except (Exception, asyncio.CancelledError) as error:
            if not attempt.timed_out() or self._stops_worker(error):
                raise
            cause = error
        finally:
            attempt.finish()
        if attempt.timed_out():
            raise timeout_error(timeout_ms) from cause
        if attempt.told:
            raise sqlite3.IntegrityError("The job was cancelled or lost its lease while its handler ran.")

    async def _await_handler(self, attempt: Attempt) -> None:
        if not self._task or self._worker.batch > 1:
            _refuse(attempt.result, "An async handler needs `await worker.run_async()` without batch.")
        if attempt.timeout_ms is None:
            attempt.result = await attempt.result
            return
        task, fired = _current_task(), False

        def cancel() -> None:
            nonlocal fired
            fired = task.cancel()
            attempt.expire()

        timer = task.get_loop().call_later(attempt.timeout_ms / 1000, cancel)
        try:
            attempt.result = await attempt.result
        finally:
            timer.cancel()
            if fired:
                task.uncancel()

    async def _acknowledge(self, attempt: Attempt, changes: int) -> None:
        """Run the commit callbacks and acknowledge. `changes` is total_changes before the transaction."""
        db = self._db
        callbacks = attempt.callbacks or []
        has_written = db.in_transaction and db.total_changes != changes
        tries = 0
        while True:
            if not db.in_transaction:
                query(db, "BEGIN")
            try:
                if not callbacks:
                    return attempt.acknowledge(db)
                query(db, _TAKE_WRITE_LOCK)  # A callback that reads first could no longer wait for it.
                break
            except sqlite3.OperationalError as error:
                if has_written or not is_temporary(error) or (tries and self._stopped):
                    raise
            commit(db)  # The transaction has only read, and its snapshot may be too old for a write.
            if tries:
                if self._reset_cursors() and callbacks:  # A callback might have read the remaining rows.
                    raise sqlite3.OperationalError(
                        "The handler left a cursor open, which keeps its job from committing. "
                        "Fetch all its rows, or close it."
                    )
                await self._pause_for_lock(_YIELD_S)
                await self._wait_outside_transaction()
            tries += 1
        with self._worker._around(attempt.job):
            for callback in callbacks:  # A callback may add more callbacks.
                if inspect.isawaitable(returned := callback()):
                    _refuse(returned, "A function given to before_commit() must not be async.")
        if not db.in_transaction:
            query(db, "BEGIN")
        attempt.acknowledge(db)

    # --- A batch ---

    async def _process_batch(self, attempts: list[Attempt]) -> list[Attempt]:
        """Run jobs in one transaction. Return those that were rolled back with it and must run again."""
        db = self._db
        marker = Marker(db, id(self._worker))
        acknowledged: list[Attempt] = []
        committed: list[Attempt] = []
        repeat: list[Attempt] = []
        failures: list[tuple[Attempt, BaseException]] = []
        renewed_at = attempts[0].claimed_at
        with implicit_transactions(db):
            try:
                for position, attempt in enumerate(attempts):
                    if self._stopped or (failures and self._ends_loop(failures[-1][1])):
                        break
                    if attempt.lost:
                        self._leases.forget(attempt)
                        continue
                    if acknowledged and time.monotonic() >= renewed_at + self._leases.interval_s:
                        renewed_at = time.monotonic()  # Our write lock may block the second connection.
                        with suppress(sqlite3.OperationalError):
                            self._leases.extend(db, [failed for failed, _ in failures] + attempts[position:])
                    error, is_intact = await self._process_in_batch(attempt, is_first=not acknowledged)
                    if acknowledged and not is_intact:  # The handler or SQLite has ended the transaction.
                        (committed if marker.is_present() else repeat).extend(acknowledged)
                        acknowledged.clear()
                    if error:
                        failures.append((attempt, error))
                        continue
                    if not acknowledged:
                        marker.set()
                    acknowledged.append(attempt)
                commit(db)
                committed += acknowledged
            except sqlite3.Error as error:  # A refused commit does not name the job at fault.
                _log.warning("A batch on %r is repeated job by job: %s", self._worker.topic, error)
                ended = {*committed, *(failed for failed, _ in failures)}
                repeat = [attempt for attempt in attempts if attempt not in ended]
            finally:
                if os.getpid() == self._pid:
                    rollback(db)
        for attempt in committed:
            self._count_as_done(attempt)
        for attempt, failure in failures:
            await self._give_back(attempt, failure)
        return repeat

    async def _yield_write_lock(self, busy_since: float) -> float:
        """Pause between batches as msg_work does, and return since when the worker counts as busy.

        SQLite does not queue the connections that wait for a lock, so a backlog would keep them out
        until they time out. All workers pause at the same time, because they go by the clock.
        """
        now = time.monotonic()
        if now // _YIELD_PERIOD_S <= (busy_since + _YIELD_PERIOD_S / 2) // _YIELD_PERIOD_S:
            return busy_since
        await self._pause(_YIELD_S)
        return now

    async def _process_in_batch(self, attempt: Attempt, is_first: bool) -> tuple[BaseException | None, bool]:
        """Return the job's error, and whether the batch's earlier transaction is still open.

        The first job needs no savepoint, so it holds no lock and no snapshot until it writes.
        """
        db, error = self._db, None
        changes = db.total_changes if is_first else -1
        if not is_first:
            query(db, "SAVEPOINT msg_job")
        try:
            await self._call_handler(attempt)
            await self._acknowledge(attempt, changes)
        except BaseException as failure:
            if os.getpid() != self._pid:
                raise
            error = failure
        if not is_first:
            try:
                if error:
                    query(db, "ROLLBACK TO msg_job")
                query(db, "RELEASE msg_job")
                return error, True
            except sqlite3.OperationalError as failure:
                if "no such savepoint" not in str(failure):
                    raise
        if error:
            rollback(db)
        return error, False

    # --- Endings ---

    def _count_as_done(self, attempt: Attempt) -> None:
        self._leases.forget(attempt)
        self._done += 1
        self._idle_since = time.monotonic()
        self._worker._ended(attempt.job, "done", None)

    async def _give_back(self, attempt: Attempt, error: BaseException) -> None:
        """Settle a job whose writes are undone."""
        if os.getpid() != self._pid:
            raise error  # A child that the handler has forked is exiting, and the job is not its own.
        if self._ends_loop(error):
            self._exit = self._exit or error
        self._reset_cursors()
        outcome: Outcome
        if self._stops_worker(error):
            outcome = "released"  # _close() gives the job back.
        else:
            try:
                delay_ms = _free_delay_ms(error)
            except (TypeError, ValueError) as invalid:
                invalid.__cause__, error, delay_ms = error, invalid, None
            if delay_ms is not None:
                was_ours = await self._settle(lambda db: self._leases.snooze(db, [attempt], delay_ms), error)
                outcome = "snoozed" if was_ours else "lost"
            else:
                reason, detail, final = reason_of(error), detail_of(error), self._worker._is_final(attempt.job, error)
                was_ours = await self._settle(lambda db: self._leases.retry(db, attempt, reason, detail, final), error)
                outcome = "failed" if was_ours or attempt.timed_out() else "lost"
        if not isinstance(error, _NotStarted):
            self._idle_since = time.monotonic()
            self._worker._ended(attempt.job, outcome, error)

    async def _settle(self, give_back: Callable[[sqlite3.Connection], Ours], error: BaseException) -> bool:
        """Repeat `give_back` during a lock or an outage, for as long as the lease can last."""
        deadline = time.monotonic() + 3 * self._leases.interval_s
        while True:
            await self._wait_outside_transaction()
            was_ours = give_back(self._db)
            if was_ours is not None or self._stopped or time.monotonic() >= deadline:
                return bool(was_ours)
            traceback.clear_frames(error.__traceback__)  # The handler's variables may hold the lock.
            await self._pause_for_lock(_YIELD_S)

    def _stops_worker(self, error: BaseException) -> bool:
        """A handler can raise these two errors by itself too, and they then fail its job."""
        if isinstance(error, asyncio.CancelledError):
            return self._task is not None and self._task.cancelling() > 0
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


def _free_delay_ms(error: BaseException) -> int | None:
    """Return how long the job waits if this error costs no attempt, and otherwise None."""
    if isinstance(error, Snooze):
        return snooze_ms(error)
    if isinstance(error, Exception):
        # Frameworks wrap the driver's error and keep it as the cause.
        for candidate in (error, error.__cause__):
            if isinstance(candidate, sqlite3.Error) and _NEEDS_ROOM.match(str(candidate)):
                return _FULL_DELAY_MS
    return None


def _refuse(awaitable: object, message: str) -> None:
    if inspect.iscoroutine(awaitable):
        awaitable.close()
    raise TypeError(message)
