"""One thread and one connection for all coroutines that read the same store."""

import asyncio
import copy
import os
import sqlite3
import threading
import time
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any, Self, cast

from .background import Call, ConnectionThread
from .connection import is_temporary

# The outer key is the process id, because a forked child has none of its parent's threads. The lock guards the
# readers, their `users` and the start of their threads. It is reentrant, since garbage collection may end a coroutine.
_processes: dict[int, tuple[threading.RLock, dict[Hashable, _Reader]]] = {}


class _Reader(ConnectionThread):
    """Runs the read with the earliest deadline first, so that a crowd of old waits does not delay a new one."""

    def __init__(self, connect: Callable[[], sqlite3.Connection]) -> None:
        super().__init__(connect)
        self.users = 0
        self._reads: list[tuple[float, int, Call[Any], Future[Any]]] = []  # Only the thread uses this heap.
        self._is_closed = False

    def _collect(self) -> None:
        while not self._is_closed and (not self._reads or not self._calls.empty()):
            if item := self._calls.get():
                heappush(self._reads, (cast("_Read[Any]", item[0]).deadline, id(item[1]), *item))
            else:
                self._is_closed = True

    def _next(self) -> tuple[Call[Any], Future[Any]] | None:
        self._collect()
        return None if self._is_closed else heappop(self._reads)[2:]

    def _fail(self, future: Future[Any], error: BaseException) -> None:
        """Fail the queued reads too, or each would wait in turn for the same locked file or unreachable server."""
        if is_temporary(error):
            if not self._calls.empty():
                self._collect()
            while self._reads:
                if (queued := self._reads.pop()[3]).set_running_or_notify_cancel():
                    queued.set_exception(copy.copy(error))
        future.set_exception(error)


@dataclass
class _Read[T]:
    call: Call[T]
    deadline: float

    def __call__(self, db: sqlite3.Connection) -> T:
        return self.call(db)


class SharedReader:
    """An async context manager. All with the same `key` share a connection, in whichever event loop they run.

    The first one's `connect` opens it on the thread, and the last one to leave closes it.
    """

    def __init__(self, key: Hashable, connect: Callable[[], sqlite3.Connection]) -> None:
        self._key, self._connect = key, connect
        self._lock, self._readers = _processes.setdefault(os.getpid(), (threading.RLock(), {}))

    async def __aenter__(self) -> Self:
        unused = _Reader(self._connect)
        with self._lock:
            self._reader = self._readers.setdefault(self._key, unused)
            self._reader.users += 1
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        with self._lock:
            self._reader.users -= 1
            if self._reader.users:
                return
            del self._readers[self._key]
        self._reader.close()
        if error is None or isinstance(error, Exception):  # A cancellation does not wait for a slow read.
            await self._reader.wait_closed()

    @property
    def users(self) -> int:
        return self._reader.users

    async def read[T](self, call: Call[T], patience_ms: float = 0) -> T:
        """Run `call`, which must not wait for a change. For `patience_ms`, more urgent reads may overtake it."""
        with self._lock:
            answer = self._reader.submit(_Read(call, time.monotonic() + patience_ms / 1000))
        return await asyncio.wrap_future(answer)
