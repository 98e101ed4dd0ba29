"""The worker loop: claim jobs, and pass them to processor.py or, in a batch, to batch.py."""

import asyncio
import logging
import sqlite3
import sys
import time
from contextlib import ExitStack, suppress

from .._client.background import CLOSE_S, POLL_S, WAIT_MS, Background
from .._client.connection import is_temporary, query
from .attempt import Attempt
from .batch import Batch
from .claimer import Claimer
from .dispatcher import Dispatcher
from .plan import Plan
from .processor import Processor
from .signals import on_shutdown_signal

_log = logging.getLogger("sqlite_msg")


class Run:
    """One call of Worker.run() or Worker.run_async()."""

    def __init__(self, plan: Plan, is_async: bool) -> None:
        if plan.connection().in_transaction:
            raise sqlite3.ProgrammingError(
                "A worker cannot start inside a transaction. Commit first, and do not open its "
                "connection with autocommit=False."
            )
        [(warning,)] = query(plan.connection(), "SELECT msg_check_locks()")
        if warning:
            _log.warning("%s", warning)
        self._plan = plan
        timer = (lambda db: self._batch.acknowledge_overdue(db)) if plan.shares_commits else None
        self._background = Background(plan.connection(), timer)
        # An event loop must not wait for jobs. And a claim is renewed only until its connection
        # closes, which a framework may do to that of a handler outside a transaction.
        self._claims_in_background = (is_async or not plan.handler_in_transaction) and not self._background.refusal
        self._claimer = Claimer(plan, self._background.is_local)
        self._processor = Processor(plan, self._claimer, is_async)
        self._batch: Batch = Batch(self._processor, self._claimer)

    async def work(self) -> int:
        with ExitStack() as stack:
            stack.callback(self._close)
            if self._plan.handle_signals:
                stack.enter_context(on_shutdown_signal(self._plan.stop))
            if self._processor.task:
                await asyncio.create_task(self._work_in_own_task())
            else:
                if self._plan.shares_commits and not self._background.refusal:
                    self._background.submit(lambda _: None).result()  # Fail before claiming, if at all.
                await self._work_in_turn()
        if self._processor.exit:
            raise self._processor.exit
        return self._processor.done

    async def work_async(self) -> int:
        """Do what work() does, and wait for the second connection to close without blocking the event loop."""
        try:
            return await self.work()
        finally:
            if not isinstance(sys.exc_info()[1], GeneratorExit):  # A coroutine that is being closed cannot wait.
                await self._background.wait_closed(CLOSE_S)

    async def _work_in_own_task(self) -> None:
        """A handler's TaskGroup or timeout cancels the task that it runs in, which must not be the caller's."""
        try:
            await (self._work_concurrently() if self._plan.concurrency > 1 else self._work_in_turn())
        except (SystemExit, KeyboardInterrupt) as error:  # A task would raise these past the caller.
            self._processor.exit = error

    async def _work_in_turn(self) -> None:
        processor, waiting = self._processor, self._claimer.waiting
        while not processor.stopped:
            if not waiting:
                waiting.extend(await self._claim(1))
            if not waiting:
                if self._idle_left_ms() == 0:
                    break
                continue
            await processor.wait_outside_transaction()
            if processor.stopped:
                break
            if self._plan.shares_commits and not waiting[0].alone and not waiting[0].is_lost():
                await self._batch.process_group()
            else:
                await processor.process(waiting.popleft())
            await self._yield_write_lock()

    async def _work_concurrently(self) -> None:
        processor = self._processor
        dispatch = self._plan.dispatch
        dispatcher = dispatch and Dispatcher(self._plan, dispatch, self._claimer, processor)
        running: set[asyncio.Task[None]] = set()
        try:
            while not processor.stopped:
                was_idle, room = not running, self._plan.concurrency - len(running)
                attempts = await self._claim(room) if room else []
                for attempt in attempts:
                    if attempt.was_lost and running:  # It may crash the process again, so it runs alone.
                        await asyncio.wait(running)
                    if not processor.stopped:
                        running.add(task := asyncio.create_task((dispatcher or processor).process(attempt)))
                        if attempt.was_lost:
                            await asyncio.wait([task])
                if was_idle and not attempts and self._idle_left_ms() == 0:
                    break
                if running and not attempts and (not room or self._idle_left_ms() == 0):
                    await asyncio.wait(running, timeout=5 * POLL_S if room else None, return_when="FIRST_COMPLETED")
                for task in [task for task in running if task.done()]:
                    running.remove(task)
                    task.result()
                await self._yield_write_lock()
        except asyncio.CancelledError:
            for task in running:
                task.cancel()
            raise
        finally:
            await asyncio.gather(*running, return_exceptions=True)
            if dispatcher:
                dispatcher.close()

    async def _yield_write_lock(self) -> None:
        """Let other connections write, and other tasks run, although the worker has a backlog."""
        processor = self._processor
        pause_s = 0 if processor.stopped else self._claimer.pause_s(processor.db)
        if pause_s or processor.task:
            await processor.pause(pause_s)

    async def _claim(self, room: int) -> list[Attempt]:
        """Return the next jobs, or none after a short wait. Outlast a locked file or an outage."""
        processor, claim = self._processor, self._claimer.claim
        wait_ms = min(WAIT_MS, self._idle_left_ms())
        while not processor.stopped:
            try:
                if self._claims_in_background:
                    claimed = self._background.submit(lambda db: claim(db, room, wait_ms))
                    return await asyncio.wrap_future(claimed) if processor.task else claimed.result()
                if not processor.task:
                    return claim(processor.db, room, wait_ms)
                await asyncio.sleep(0)
                # Without a second connection, this claim also renews the leases of the running jobs.
                attempts = [] if processor.db.in_transaction else claim(processor.db, room, 0)
                await asyncio.sleep(0 if attempts else POLL_S)
                return attempts
            except sqlite3.OperationalError as error:
                if not processor.reset_cursors() and not is_temporary(error):
                    raise
                _log.warning("A claim on %r failed and will be repeated: %s", self._plan.topic, error)
                await processor.pause_for_lock(WAIT_MS / 1000)
        return []

    def _idle_left_ms(self) -> int:
        if self._plan.idle_ms is None:
            return WAIT_MS
        return max(0, self._plan.idle_ms - int((time.monotonic() - self._processor.idle_since) * 1000))

    def _close(self) -> None:
        """Give back the jobs that were not started."""
        processor, claimer = self._processor, self._claimer
        if not processor.is_original_process():
            return
        for attempt in claimer.held():  # A batch may have started it, and rolled it back.
            attempt.leave_hooks(None)
        with suppress(sqlite3.ProgrammingError):  # A handler may have closed the connection.
            if not processor.db.in_transaction:
                claimer.release(processor.db, claimer.held())
        if self._claims_in_background or claimer.held():  # The claim of an interrupted worker may still succeed.
            released = self._background.submit(lambda db: claimer.release(db, claimer.held()))
            released.add_done_callback(lambda _: claimer.abandon(claimer.held(), released.exception()))
        self._background.close(wait_s=0 if processor.task else CLOSE_S)
