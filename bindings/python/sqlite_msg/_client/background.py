"""A second connection in a thread, for waits and for work that must not wait for a handler."""

import asyncio
import atexit
import queue
import sqlite3
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any
from weakref import WeakSet

from .connection import wake_connection
from .second_connection import SecondConnection

type Call[T] = Callable[[sqlite3.Connection], T]

# A message ends a wait at once. This limit only decides how soon a stop or Ctrl-C is noticed.
WAIT_MS = 500
POLL_S = 0.02
CLOSE_S = 1.0  # A caller waits this long for a second connection to close, which an outage can delay.
_closing: WeakSet[threading.Thread] = WeakSet()


@atexit.register
def _join_closing_threads() -> None:
    for thread in list(_closing):
        thread.join()


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def call_in_thread[T](function: Callable[[], T], name: str) -> Future[T]:
    """Run `function` in a new daemon thread. The returned future cannot be cancelled."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def call() -> None:
        try:
            outcome.set_result(function())
        except BaseException as error:
            outcome.set_exception(error)

    threading.Thread(target=call, name=name, daemon=True).start()
    return outcome


class ConnectionThread:
    """A thread with a connection of its own, which `connect` opens there for the first call."""

    def __init__(self, connect: Callable[[], sqlite3.Connection]) -> None:
        self._connect = connect
        self._db: sqlite3.Connection | None = None
        self._calls: queue.SimpleQueue[tuple[Call[Any], Future[Any]] | None] = queue.SimpleQueue()
        # An executor would refuse calls once the main thread has ended.
        self._thread = threading.Thread(target=self._serve, name="sqlite-msg", daemon=True)

    def submit[T](self, call: Call[T]) -> Future[T]:
        """Run `call` on the thread, after the calls that were submitted earlier."""
        future: Future[T] = Future()
        self._calls.put((call, future))
        if self._thread.ident is None:
            self._thread.start()
        return future

    def wake(self) -> None:
        wake_connection(self._db)

    def close(self, wait_s: float = 0) -> None:
        """Close the connection and end the thread after the submitted calls."""
        if self._thread.ident is None:
            return
        _closing.add(self._thread)
        self._calls.put(None)
        if wait_s and self._thread is not threading.current_thread():
            self._thread.join(wait_s)

    async def wait_closed(self) -> None:
        """Wait after close(), so that the caller can remove the file, or fork without passing on its locks."""
        while self._thread.is_alive():
            await asyncio.sleep(0.001)

    def _serve(self) -> None:
        while item := self._next():
            call, future = item
            if future.set_running_or_notify_cancel():
                try:
                    self._db = self._db or self._connect()
                    future.set_result(call(self._db))
                except BaseException as error:
                    self._fail(future, error)
        if self._db:
            self._db.close()

    def _next(self) -> tuple[Call[Any], Future[Any]] | None:
        """Wait for a call to run, or return None after close()."""
        return self._calls.get()

    def _fail(self, future: Future[Any], error: BaseException) -> None:
        future.set_exception(error)


class Background(ConnectionThread):
    """A thread with a second connection beside `db`. If there is a `refusal`, every submitted call fails."""

    def __init__(self, db: sqlite3.Connection) -> None:
        second = SecondConnection(db)
        super().__init__(second.open)
        self.is_local, self.refusal = second.is_local, second.refusal
