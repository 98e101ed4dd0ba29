"""A thread with an unnamed node, which all listeners or all calls of a process share for one queue."""

import asyncio
import atexit
import logging
import os
import sqlite3
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Self, cast

from .background import CLOSE_S
from .connection import query_messages, queue_key, wake_connection, without_waiting
from .errors import engine_code, result_code
from .hosts import PlainHost, call_in_own_thread, write_on
from .messages import MESSAGE_COLUMNS
from .second_connection import SharedConnection, will_open_mongodb

if TYPE_CHECKING:
    import aiosqlite

type BusHost = PlainHost | aiosqlite.Connection
type Waiter = asyncio.Future[None] | threading.Event

_log = logging.getLogger("sqlite_msg")

BATCH = 1000
_RETRY_S = 0.1
_FORK_WAIT_S = 30  # Closing may wait for a locked file.
# Without a LIMIT, an await would commit for each row.
_AWAIT = f"SELECT {MESSAGE_COLUMNS}, {{}} FROM msg_await(NULL, ?, {BATCH}) LIMIT {BATCH}"

# The key is the process id, because a forked child has none of its parent's threads. The lock guards the table and
# each node's users. Nobody waits while holding it. It is reentrant, since garbage collection may end a coroutine.
_processes: dict[int, tuple[threading.RLock, dict[object, SharedNode]]] = {}


def _this_process() -> tuple[threading.RLock, dict[object, SharedNode]]:
    return _processes.get(os.getpid()) or _processes.setdefault(os.getpid(), (threading.RLock(), {}))


def _running_nodes() -> list[SharedNode]:
    """This includes the nodes that have left the table and are closing their connection."""
    return [thread.node for thread in threading.enumerate() if isinstance(thread, _Thread) and thread.is_alive()]


@atexit.register
def _stop_nodes() -> None:
    nodes = _running_nodes()
    for node in nodes:
        node.is_stopped = True
        node.wake()
    for node in nodes:
        node.thread.join(CLOSE_S)


def _close_before_fork() -> None:
    """A child that inherits an open file can lose its commits, and the application cannot close these connections."""
    for node in _running_nodes():
        with node.lock:
            is_used = node.has_users()
        if node.second.is_local and is_used:
            _warn_of_fork(node.purpose)
        elif node.second.is_local and node.thread is not threading.current_thread():
            node.linger_s = 0
            node.wake()
            node.thread.join(_FORK_WAIT_S)


@cache
def _warn_of_fork(purpose: str) -> None:
    _log.warning(
        "This process forks while its %s have the queue's file open. In WAL mode, the child therefore cannot use "
        "that file. Fork earlier, or start processes with multiprocessing's method 'spawn'.",
        purpose,
    )


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_close_before_fork)


class _Thread(threading.Thread):
    node: SharedNode


class Queue:
    """The queue of a connection. Finding it out waits neither for a locked file nor for a server."""

    def __init__(self, db: sqlite3.Connection, kind: type[SharedNode]) -> None:
        if not isinstance(db, sqlite3.Connection):
            raise TypeError(
                "This call needs a connection of sqlite3 or Django, or in async code of aiosqlite, not "
                f"{type(db).__qualname__}. With SQLAlchemy or Tasks, open one connection for this in each process. "
                "Do so in the server's startup hook and not on import, because a server may fork after the import."
            )
        # write_on() explains the error of a connection without the extension.
        self.key: object = kind, write_on(db, lambda _: None if will_open_mongodb(db) else queue_key(db))
        node = _this_process()[1].get(self.key)
        if node:
            self.second: SharedConnection = node.second
        else:
            with without_waiting(db):
                self.second = SharedConnection(db)

    @staticmethod
    async def of(db: BusHost, kind: type[SharedNode]) -> Queue:
        return await call_in_own_thread(db, lambda inner: Queue(inner, kind))


class SharedNode:
    """Runs `_step` on its own connection until it has no users. It outlasts a locked file or an outage."""

    purpose = ""  # The thread's name and the log use this.
    linger_s = 0.0  # The node stays open for this long after its last user.

    def __init__(self, queue: Queue) -> None:
        self.second = queue.second
        self.lock, self._nodes = _this_process()
        self.pid = os.getpid()
        self.is_stopped = False
        self.obstacle: sqlite3.Error | None = None  # The last step has met this temporary error.
        self.thread = _Thread(target=self._serve, name=f"sqlite-msg-{self.purpose}", daemon=True)
        self.thread.node = self
        self._used_at = time.monotonic()
        self._key = queue.key
        self._db: sqlite3.Connection | None = None  # A forked child inherits this reference, and so never closes it.

    @classmethod
    @contextmanager
    def joining(cls, queue: Queue) -> Iterator[Self]:
        """Yield the queue's node with the lock held, so that it cannot end before the caller has become its user."""
        lock, nodes = _this_process()
        with lock:
            if not (node := nodes.get(queue.key)):
                node = cls(queue)
                node.thread.start()
                nodes[queue.key] = node
            yield cast(Self, node)

    def wake(self) -> None:
        """End the thread's current or next wait for messages. This takes another lock, so do not hold `lock`."""
        wake_connection(self._db)

    def _may_pass(self, error: BaseException) -> bool:
        """Tell whether an error comes from a locked file or an outage. A local file that is gone stays away."""
        is_outage = engine_code(error) == "UNAVAILABLE" and not self.second.is_local
        return isinstance(error, sqlite3.Error) and (is_outage or result_code(error) == sqlite3.SQLITE_BUSY)

    def _receive(self, db: sqlite3.Connection, more_columns: str, wait_ms: int) -> list[tuple[Any, ...]]:
        return query_messages(db, _AWAIT.format(more_columns), wait_ms)

    def _serve(self) -> None:
        try:
            while not self._ends():
                self._try_step()
        except BaseException as error:
            with self.lock:
                del self._nodes[self._key]
                self._fail_users(error)
        if self._db:
            with closing(self._db):
                self._db = None

    def _ends(self) -> bool:
        with self.lock:
            if is_used := self.has_users():
                self._used_at = time.monotonic()
            if not self.is_stopped and (is_used or time.monotonic() < self._used_at + self.linger_s):
                return False
            del self._nodes[self._key]
            return True

    def _try_step(self) -> None:
        try:
            if not self._db:
                self._db = self.second.open()
            self._step(self._db)
            self.obstacle = None
        except sqlite3.OperationalError as error:
            if not self._may_pass(error):
                raise
            if not self.obstacle:
                advice = " Check that you have committed your own writes." if self.second.is_local else ""
                _log.warning("The %s of this process wait for the queue.%s Cause: %s", self.purpose, advice, error)
            self.obstacle = error
            time.sleep(_RETRY_S)

    # --- What the subclasses implement ---

    def has_users(self) -> bool:
        """The lock is held."""
        raise NotImplementedError

    def _step(self, db: sqlite3.Connection) -> None:
        """Do what the users have asked for, and receive one batch."""
        raise NotImplementedError

    def _fail_users(self, error: BaseException) -> None:
        """The lock is held, and the node has ended."""
        raise NotImplementedError


def wake_waiters(waiters: Iterable[Waiter]) -> None:
    """Wake these waiters from any thread, with one call into each event loop."""
    by_loop: defaultdict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = defaultdict(list)
    for waiter in waiters:
        if isinstance(waiter, threading.Event):
            waiter.set()
        else:
            by_loop[waiter.get_loop()].append(waiter)
    for loop, futures in by_loop.items():
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(resolve, *futures)


def resolve(*futures: asyncio.Future[None]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)
