"""call() and call_async(): any number of open calls, which one thread for each queue sends and matches to answers."""

import asyncio
import copy
import math
import sqlite3
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

from .background import WAIT_MS
from .connection import ask_engine, query, serial_of
from .errors import engine_code
from .hooks import enqueue_hooks
from .hosts import PlainHost, lent
from .messages import Message, Payload, _bind, encode_send_options, in_hooks, message_of
from .options import Duration, duration_ms
from .shared_node import BATCH, BusHost, Queue, SharedNode, Waiter, resolve, wake_waiters

_SEND = "SELECT msg_enqueue(?, {}, json_set(?, '$.call_timeout_ms', ?))"


class RemoteError(Exception):
    """The handler of a call has failed, and its uncommitted writes were undone. `reason` is its error as text."""

    def __init__(self, topic: str, reason: str) -> None:
        super().__init__(topic, reason)
        self.topic, self.reason = topic, reason

    def __str__(self) -> str:
        return f"The handler of {self.topic!r} failed: {self.reason}"


def call(db: PlainHost, topic: str, value: Payload, timeout_ms: Duration, **options: object) -> Message:
    """Ask one responder of the topic, and return its answer. The call is sent at once, outside your transaction.

    Raise RemoteError if the handler fails, and TimeoutError if no answer comes in time.
    """
    with lent(db) as db:
        queue, ended = Queue(db, _Caller), threading.Event()
        if queue.second.is_local and db.in_transaction and ask_engine("SELECT msg_write_transaction(?)", serial_of(db)):
            raise sqlite3.ProgrammingError(
                f"The call to {topic!r} cannot be sent, because this connection holds the file's write lock. "
                "Call before you write, or commit first."
            )
    with _opened(queue, ended, topic, value, timeout_ms, options) as opened:
        opened.caller.wake()
        ended.wait(min(opened.timeout_ms / 1000, threading.TIMEOUT_MAX))
        return opened.outcome()


async def call_async(db: BusHost, topic: str, value: Payload, timeout_ms: Duration, **options: object) -> Message:
    """Do what call() does without blocking the event loop."""
    queue, loop = await Queue.of(db, _Caller), asyncio.get_running_loop()
    ended = loop.create_future()
    with _opened(queue, ended, topic, value, timeout_ms, options) as opened:
        opened.caller.wake_after_turn(loop)
        timer = loop.call_later(opened.timeout_ms / 1000, resolve, ended)
        try:
            await ended
        finally:
            timer.cancel()
        return opened.outcome()


@contextmanager
def _opened(
    queue: Queue, waiter: Waiter, topic: str, value: Payload, timeout_ms: Duration, options: dict[str, object]
) -> Iterator[_Call]:
    if not isinstance(topic, str):
        raise TypeError(f"A call needs its topic as text, not {topic!r}.")
    with in_hooks(enqueue_hooks, topic, options):
        opened = _Call(waiter, topic, value, duration_ms("timeout_ms", timeout_ms, 1), options)
        with _Caller.joining(queue) as caller:
            caller.add(opened)
        try:
            yield opened
        finally:
            caller.remove(opened)


class _Call:
    """One open call. The caller's timer ends it, wherever the thread is."""

    caller: _Caller

    def __init__(self, waiter: Waiter, topic: str, value: Payload, timeout_ms: int, options: dict[str, object]) -> None:
        self.waiter, self.topic, self.timeout_ms = waiter, topic, timeout_ms
        # The caller may reuse its buffer before the thread has sent it.
        self.placeholder, self.parameter = _bind(bytes(value) if isinstance(value, bytearray | memoryview) else value)
        self.options = encode_send_options(options) if options else "{}"
        self.deadline = time.monotonic() + timeout_ms / 1000
        self.is_taken = False  # The thread has begun to send the call, so it may be stored.
        self.id = ""
        self.ending: Message | BaseException | None = None

    def outcome(self) -> Message:
        if isinstance(self.ending, Message):
            return self.ending
        if self.ending:
            raise copy.copy(self.ending)  # Several calls may share one error.
        if self.caller.remove(self):
            advice = "Check its responders, or raise the timeout. The handler may have run."
        elif self.caller.second.is_local:
            advice = "It was not sent, because the file was locked or the timeout is too short. Commit before a call."
        else:
            advice = "It was not sent, because the server did not answer in time."
        cause = copy.copy(self.caller.obstacle)
        raise TimeoutError(f"The call to {self.topic!r} got no answer within {self.timeout_ms} ms. {advice}") from cause


_Endings = dict[_Call, Message | BaseException]


class _Caller(SharedNode):
    """Sends the waiting calls in one transaction for each topic, and hands the answers to their callers."""

    purpose = "calls"
    linger_s = 5  # Opening a node costs more than a call.

    def __init__(self, queue: Queue) -> None:
        super().__init__(queue)
        self._waking: set[asyncio.AbstractEventLoop] = set()  # Each loop adds and removes only itself.
        # The lock guards these two.
        self._unsent: dict[_Call, None] = {}
        self._sent: dict[str, _Call] = {}  # The key is the call's id.

    def add(self, call: _Call) -> None:
        """The lock is held."""
        call.caller, self._unsent[call] = self, None

    def wake_after_turn(self, loop: asyncio.AbstractEventLoop) -> None:
        """Let the loop's other ready tasks make their calls first, so that they all share one commit."""

        def wake() -> None:
            self._waking.discard(loop)
            self.wake()

        if loop not in self._waking:
            self._waking.add(loop)
            loop.call_soon(wake)

    def remove(self, call: _Call) -> bool:
        """Forget the call, and return whether it may have been sent."""
        with self.lock:
            self._unsent.pop(call, None)
            self._sent.pop(call.id, None)
            return call.is_taken

    def has_users(self) -> bool:
        return bool(self._unsent or self._sent)

    def _step(self, db: sqlite3.Connection) -> None:
        by_topic = defaultdict(list)
        with self.lock:
            for call in list(islice(self._unsent, BATCH)):
                by_topic[call.topic].append(call)
        for calls in by_topic.values():
            self._send(db, calls)
        rows = self._receive(db, "in_answer_to, call_error", 0 if self._unsent else WAIT_MS)
        endings: _Endings = {}
        for row in rows:
            *_, id, error = row
            if asked := self._sent.get(id):
                endings.setdefault(asked, message_of(row) if error is None else RemoteError(asked.topic, error))
        self._end(endings)

    def _send(self, db: sqlite3.Connection, calls: list[_Call]) -> None:
        """Send calls of one topic. They stay unsent if a temporary error has certainly stored none of them."""
        refused: _Endings = {}
        is_committing = False
        query(db, "BEGIN IMMEDIATE" if self.second.is_local else "BEGIN")
        try:
            for call in calls:
                try:
                    self._insert(db, call)
                except Exception as error:  # A bad option or a full topic concerns only this call.
                    if self._may_pass(error) or not db.in_transaction:
                        raise
                    refused[call] = error
            is_committing = True
            query(db, "COMMIT")
        except (sqlite3.Error, MemoryError) as error:
            if db.in_transaction:
                query(db, "ROLLBACK")
            if self._may_pass(error) and not (is_committing and engine_code(error) == "UNAVAILABLE"):
                self._take_back(calls)
                raise
            refused = dict.fromkeys(calls, error) | refused
        with self.lock:
            for call in calls:
                self._unsent.pop(call, None)
        self._end(refused)

    def _insert(self, db: sqlite3.Connection, call: _Call) -> None:
        """Leave out a call whose caller has left, or is about to."""
        with self.lock:
            if call not in self._unsent or (left_ms := math.ceil((call.deadline - time.monotonic()) * 1000)) < 1:
                return
            call.is_taken = True
        [(id,)] = query(db, _SEND.format(call.placeholder), call.topic, call.parameter, call.options, left_ms)
        with self.lock:
            call.id = id
            if call in self._unsent:
                self._sent[id] = call

    def _take_back(self, calls: list[_Call]) -> None:
        with self.lock:
            for call in calls:
                self._sent.pop(call.id, None)
                call.is_taken = False

    def _end(self, endings: _Endings) -> None:
        for call, ending in endings.items():
            call.ending = call.ending or ending
            self.remove(call)
        wake_waiters(call.waiter for call in endings)

    def _fail_users(self, error: BaseException) -> None:
        self._end(dict.fromkeys([*self._unsent, *self._sent.values()], error))
