"""listen(): any number of listeners, which one thread for each queue feeds."""

import asyncio
import copy
import json
import logging
import os
import re
import sqlite3
import time
import weakref
from collections import defaultdict, deque
from collections.abc import Callable

from .background import CLOSE_S
from .connection import query, query_messages
from .messages import Message, message_of
from .shared_node import BusHost, Queue, SharedNode, wake_waiters

_log = logging.getLogger("sqlite_msg")

_PLAIN_NAME = re.compile(r"[\w.:-]+")  # Such a pattern matches only itself. The engine tests all others.
_MATCHES = "SELECT p.key, t.key FROM json_each(?) AS p, json_each(?) AS t WHERE msg_topic_matches(p.value, t.value)"
_WAIT_MS = 2000  # On MongoDB, a shorter wait would cost more round trips.
_READS_PER_TURN = 100  # A reader with a backlog lets other asyncio tasks run after this many messages.


async def listen(db: BusHost, pattern: str, *, buffer: int = 10_000) -> Listener:
    """Return a listener for the broadcasts on a topic or pattern from now on. Read them with `async for`.

    It is cheap enough to have one for each client. If more than `buffer` messages are unread, it drops the oldest.
    """
    if not isinstance(pattern, str):
        raise TypeError(f"listen() needs a topic or pattern as text, not {pattern!r}.")
    if type(buffer) is not int or buffer < 1:
        raise ValueError(f"buffer must be an integer of at least 1, not {buffer!r}.")
    queue = await Queue.of(db, _Receiver)
    with _Receiver.joining(queue) as receiver:
        inbox = receiver.add(pattern, buffer)
    listener = Listener(inbox)
    try:
        if not inbox.is_subscribed:
            receiver.wake()
        await inbox.wait_until(lambda: inbox.is_subscribed)
    except BaseException:
        listener.close()
        raise
    return listener


class Listener:
    """An async iterator of messages, and an async context manager that closes it. A cancelled read loses nothing."""

    def __init__(self, inbox: _Inbox) -> None:
        self._inbox = inbox
        self._reads = 0
        weakref.finalize(self, inbox.abandon)

    @property
    def missed(self) -> int:
        """How many messages were dropped because the buffer was full."""
        return self._inbox.missed

    def close(self) -> None:
        """Stop listening, and end the loops that are waiting. Any thread may call this."""
        self._inbox.close()

    async def aclose(self) -> None:
        """Do what close() does. The last listener also waits a moment for the connection to close."""
        receiver, until = self._inbox.receiver, time.monotonic() + CLOSE_S
        self.close()
        while not receiver.inboxes and receiver.thread.is_alive() and time.monotonic() < until:
            await asyncio.sleep(0.001)

    async def __aenter__(self) -> Listener:
        return self

    async def __aexit__(self, kind: object = None, *_: object) -> None:
        if kind is GeneratorExit:  # A coroutine that is being closed cannot wait.
            self.close()
        else:
            await self.aclose()

    def __aiter__(self) -> Listener:
        return self

    async def __anext__(self) -> Message:
        inbox = self._inbox
        self._reads += 1
        if self._reads % _READS_PER_TURN == 0:
            await asyncio.sleep(0)
        while not inbox.is_closed:
            if inbox.receiver.pid != os.getpid():
                raise RuntimeError("This listener was opened before fork(). Call listen() again in the child.")
            with inbox.receiver.lock:
                if inbox.messages:
                    return inbox.messages.popleft()
            await inbox.wait_until(lambda: bool(inbox.messages))
        raise StopAsyncIteration


class _Inbox:
    """The part of a listener that the receiver holds, so that a forgotten listener can be collected and unlisten."""

    def __init__(self, receiver: _Receiver, pattern: str, buffer: int) -> None:
        self.receiver, self.pattern, self._buffer = receiver, pattern, buffer
        # The receiver's lock guards the rest.
        self.messages: deque[Message] = deque(maxlen=buffer)
        self.missed = 0
        self.is_subscribed = self.is_closed = False
        self.error: BaseException | None = None
        self._waiters: list[asyncio.Future[None]] = []

    async def wait_until(self, is_ready: Callable[[], bool]) -> None:
        """Also return when the listener is closed. Raise the error that has ended it."""
        while True:
            with self.receiver.lock:
                if is_ready() or self.is_closed:
                    return
                if self.error:
                    raise copy.copy(self.error)
                waiter = asyncio.get_running_loop().create_future()
                self._waiters = [*(each for each in self._waiters if not each.done()), waiter]
            await waiter

    def add(self, messages: list[Message]) -> bool:
        """Return whether the listener has now missed messages for the first time."""
        before = self.missed
        self.missed += max(0, len(self.messages) + len(messages) - self._buffer)
        self.messages.extend(messages)
        return self.missed > 0 and not before

    def take_waiters(self) -> list[asyncio.Future[None]]:
        waiters, self._waiters = self._waiters, []
        return waiters

    def abandon(self) -> None:
        """Garbage collection calls this at any moment, so it leaves the rest to the receiver's thread."""
        if not self.is_closed:
            self.receiver.abandoned.append(self)

    def close(self) -> None:
        if self.receiver.pid != os.getpid():
            self.is_closed = True
            return
        with self.receiver.lock:
            self.is_closed = True
            self.messages.clear()
            was_last = self.receiver.remove(self)
            wake_waiters(self.take_waiters())
        if was_last:
            self.receiver.wake()


class _Receiver(SharedNode):
    """Keeps its node subscribed to the patterns of the open listeners, and routes each batch to them."""

    purpose = "listeners"

    def __init__(self, queue: Queue) -> None:
        super().__init__(queue)
        self.inboxes: dict[str, set[_Inbox]] = {}  # The key is the pattern. No set is empty.
        self.abandoned: deque[_Inbox] = deque()
        self._subscribed: set[str] = set()  # Only the thread changes this, and it holds the lock for that.
        self._changed: set[str] = set()  # These patterns have got their first listener, or lost their last.

    def add(self, pattern: str, buffer: int) -> _Inbox:
        inbox = _Inbox(self, pattern, buffer)
        inbox.is_subscribed = pattern in self._subscribed
        if pattern not in self.inboxes:
            self._changed.add(pattern)
        self.inboxes.setdefault(pattern, set()).add(inbox)
        return inbox

    def remove(self, inbox: _Inbox) -> bool:
        """Return whether the pattern has no listener left."""
        others = self.inboxes.get(inbox.pattern, set())
        others.discard(inbox)
        if not others and self.inboxes.pop(inbox.pattern, None) is not None:
            self._changed.add(inbox.pattern)
        return not others

    def has_users(self) -> bool:
        while self.abandoned:
            self.remove(self.abandoned.pop())
        return bool(self.inboxes)

    def _step(self, db: sqlite3.Connection) -> None:
        with self.lock:
            changed = list(self._changed)
        for pattern in changed:
            self._update(db, pattern)
        rows = self._receive(db, "recipients", _WAIT_MS)
        if messages := [message_of(row) for row in rows if row[-1] is None]:
            self._deliver(self._route(db, messages))

    def _update(self, db: sqlite3.Connection, pattern: str) -> None:
        """Subscribe to the pattern if it has listeners, and otherwise unsubscribe."""
        with self.lock:
            self._changed.discard(pattern)
            if not (is_wanted := pattern in self.inboxes):
                self._subscribed.discard(pattern)
            elif pattern in self._subscribed:
                return
        failure = None
        try:
            query(db, "SELECT msg_listen(?)" if is_wanted else "SELECT msg_unlisten(?)", pattern)
        except (sqlite3.Error, UnicodeError) as error:
            if self._may_pass(error):
                with self.lock:
                    self._changed.add(pattern)
                raise
            failure = error
        if not is_wanted:
            return
        with self.lock:
            inboxes = list(self.inboxes.pop(pattern, ()) if failure else self.inboxes.get(pattern, ()))
            if not failure:
                self._subscribed.add(pattern)
            for inbox in inboxes:
                inbox.is_subscribed, inbox.error = not failure, failure
            wake_waiters(waiter for inbox in inboxes for waiter in inbox.take_waiters())

    def _route(self, db: sqlite3.Connection, messages: list[Message]) -> dict[str, list[Message]]:
        """Return the messages for each pattern, in their order."""
        patterns_of: dict[str, list[str]] = {message.topic: [] for message in messages}
        topics = list(patterns_of)
        for topic in self._subscribed.intersection(topics):
            if _PLAIN_NAME.fullmatch(topic):
                patterns_of[topic].append(topic)
        if patterns := [each for each in self._subscribed if not _PLAIN_NAME.fullmatch(each)]:
            for pattern_at, topic_at in query_messages(db, _MATCHES, json.dumps(patterns), json.dumps(topics)):
                patterns_of[topics[topic_at]].append(patterns[pattern_at])
        routed = defaultdict(list)
        for message in messages:
            for pattern in patterns_of[message.topic]:
                routed[pattern].append(message)
        return routed

    def _deliver(self, routed: dict[str, list[Message]]) -> None:
        waiters, overflowing = [], []
        with self.lock:
            for pattern, messages in routed.items():
                for inbox in list(self.inboxes.get(pattern, ())):
                    if inbox.add(messages):
                        overflowing.append(pattern)
                    waiters += inbox.take_waiters()
        wake_waiters(waiters)
        for pattern in overflowing:
            _log.warning(
                "A listener on %r is too slow, and drops its oldest messages. Its attribute `missed` counts them. "
                "Read faster, raise `buffer`, or use a subscriber if you need every event.",
                pattern,
            )

    def _fail_users(self, error: BaseException) -> None:
        inboxes, self.inboxes = [each for group in list(self.inboxes.values()) for each in list(group)], {}
        for inbox in inboxes:
            inbox.error = error
        wake_waiters(waiter for inbox in inboxes for waiter in inbox.take_waiters())
