"""A worker in a thread of the application's own process."""

import asyncio
import logging
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing
from contextvars import copy_context
from functools import partial
from typing import Any

from .._client.background import call_in_thread
from .._client.connection import is_temporary
from .registry import Registry
from .worker import TaskWorker

_log = logging.getLogger("sqlite_msg")

_RESTART_S = 1


class EmbeddedWorker:
    """Runs tasks for the duration of a `with` or `async with` block. Tasks.worker() returns it."""

    def __init__(self, tasks: Registry, **options: Any) -> None:
        self._tasks, self._options = tasks, options
        self._stopped = threading.Event()
        self._worker: TaskWorker | None = None
        self._ended: Future[int] | None = None

    def __enter__(self) -> None:
        started = self._start(None)
        try:
            started.result()
        except BaseException:
            self._stop()
            raise

    def __exit__(self, *_: object) -> None:
        self._stop().result()

    async def __aenter__(self) -> None:
        started = self._start(asyncio.get_running_loop())
        try:
            await asyncio.wrap_future(started)
        except BaseException:
            self._stop()
            raise

    async def __aexit__(self, *_: object) -> None:
        await asyncio.wrap_future(self._stop())

    async def drain(self) -> int:
        """Run jobs until none is ready, and raise any error of the worker."""
        loop = asyncio.get_running_loop()
        try:
            return await asyncio.wrap_future(self._in_thread(lambda: self._work(loop, lambda: None)))
        finally:
            self._stop()

    def _start(self, loop: asyncio.AbstractEventLoop | None) -> Future[None]:
        """Return a future that tells whether the worker could start, or will once the store is available."""
        started: Future[None] = Future()
        started.set_running_or_notify_cancel()
        self._in_thread(lambda: self._keep_working(loop, started))
        return started

    def _stop(self) -> Future[int]:
        self._stopped.set()
        if self._worker:
            self._worker.stop()
        assert self._ended
        return self._ended

    def _in_thread(self, work: Callable[[], int]) -> Future[int]:
        if self._ended:
            raise RuntimeError("This worker has been started before. Call tasks.worker() for each `with`.")
        self._ended = call_in_thread(partial(copy_context().run, work), "sqlite-msg-worker")
        return self._ended

    def _keep_working(self, loop: asyncio.AbstractEventLoop | None, started: Future[None]) -> int:
        """Start the worker again after an error, as the supervisor would replace its process."""

        def note_start() -> None:
            if not started.done():
                started.set_result(None)

        _log.disabled = False  # A default dictConfig() disables the loggers that exist.
        pid = os.getpid()
        while not self._stopped.is_set() and not (loop and loop.is_closed()):
            try:
                self._work(loop, note_start)
            except BaseException as error:
                if os.getpid() != pid:
                    raise  # A child that a task has forked is exiting, and must not become a second worker.
                if is_temporary(error):
                    _log.warning("The worker cannot start yet: %s", error)
                elif started.done():
                    _log.exception("The worker has failed, and starts again in %g s.", _RESTART_S)
                else:
                    started.set_exception(error)
                    break
                note_start()
                self._stopped.wait(_RESTART_S)
        return 0

    def _work(self, loop: asyncio.AbstractEventLoop | None, note_start: Callable[[], None]) -> int:
        with closing(self._tasks._connect_worker()) as db:
            self._worker = TaskWorker(self._tasks, db, loop=loop, handle_signals=False, **self._options)
            self._tasks._declare(db)
            note_start()
            return 0 if self._stopped.is_set() else self._worker.run()
