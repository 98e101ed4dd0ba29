"""The worker loop: claim jobs, and pass them to _processor.py or, in a batch, to _batch.py."""

import asyncio
import logging
import sqlite3
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from .._client.background import POLL_S, WAIT_MS, Background
from .._client.connection import is_temporary, query
from .._client.options import duration_ms
from .attempt import Attempt
from .batch import Batch
from .claimer import Claimer
from .leases import Leases
from .processor import Processor
from .signals import on_shutdown_signal

if TYPE_CHECKING:
    from .worker import Worker

_log = logging.getLogger("sqlite_msg")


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
        self._leases = Leases(worker.topic, duration_ms("lease_ms", lease_ms))
        self._idle_ms = None if worker.idle_ms is None else duration_ms("idle_ms", worker.idle_ms)
        self._background = Background(worker.db, self._maintain)
        is_local = self._background.is_local
        self._claimer = Claimer(
            self._leases,
            worker.batch,
            prefetches=is_local and worker.concurrency == 1 and not worker.transaction,
            yields=(is_local or worker.batch > 1) and worker._handler_in_transaction,
        )
        self._processor = Processor(worker, self._leases, self._claimer, is_async)
        self._batch = Batch(self._processor, self._claimer, self._leases)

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
            if not self._processor.task and not self._background.refusal:
                self._background.submit(lambda _: None).result()  # Fail before claiming, if at all.
            await (self._work_concurrently() if self._worker.concurrency > 1 else self._work_in_turn())
        if self._processor.exit:
            raise self._processor.exit
        return self._processor.done

    async def _work_in_turn(self) -> None:
        processor, waiting = self._processor, self._claimer.waiting
        shares_commits = self._worker._shares_commits()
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
            try:
                self._leases.confirm(processor.db, waiting)
            except sqlite3.OperationalError as error:  # The acknowledgement finds out whether a job is lost.
                _log.warning("The leases of jobs on %r were not renewed: %s", self._worker.topic, error)
            if shares_commits and not waiting[0].lost and not waiting[0].alone:
                await self._batch.process_group()
            else:
                await processor.process(waiting.popleft())
            await self._yield_write_lock()

    async def _work_concurrently(self) -> None:
        processor = self._processor
        running: set[asyncio.Task[None]] = set()
        try:
            while not processor.stopped:
                was_idle, room = not running, self._worker.concurrency - len(running)
                attempts = await self._claim(room) if room else []
                if not processor.stopped:
                    running.update(asyncio.create_task(processor.process(attempt)) for attempt in attempts)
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
                if not processor.task:
                    return claim(processor.db, room, wait_ms)
                if not self._background.refusal:
                    return await asyncio.wrap_future(self._background.submit(lambda db: claim(db, room, wait_ms)))
                await asyncio.sleep(0)
                attempts = []
                if not processor.db.in_transaction:
                    self._leases.maintain(processor.db)  # Otherwise this claim could take a running job again.
                    attempts = claim(processor.db, room, 0)
                await asyncio.sleep(0 if attempts else POLL_S)
                return attempts
            except sqlite3.OperationalError as error:
                if not processor.reset_cursors() and not is_temporary(error):
                    raise
                _log.warning("A claim on %r failed and will be repeated: %s", self._worker.topic, error)
                await processor.pause_for_lock(WAIT_MS / 1000)
        return []

    def _idle_left_ms(self) -> int:
        if self._idle_ms is None:
            return WAIT_MS
        return max(0, self._idle_ms - int((time.monotonic() - self._processor.idle_since) * 1000))

    def _maintain(self, db: sqlite3.Connection) -> float:
        """Do what is due on the second connection, and return the seconds until more may be due."""
        self._batch.acknowledge_overdue(db)
        return self._leases.maintain(db)

    def _close(self) -> None:
        """Give back the jobs that were not started."""
        processor, leases = self._processor, self._leases
        if not processor.is_original_process():
            return
        with suppress(sqlite3.ProgrammingError):  # A handler may have closed the connection.
            if not processor.db.in_transaction:
                leases.release(processor.db, leases.held())
        if processor.task or leases.held():  # The claim of a cancelled worker may still succeed.
            self._background.submit(lambda db: leases.release(db, leases.held()))
        self._background.close(wait_s=0 if processor.task else 1)
