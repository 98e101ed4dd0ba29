"""Receiving broadcasts."""

import asyncio
import json
import logging
import sqlite3
import time
import weakref
from concurrent.futures import Future, wait
from dataclasses import dataclass
from functools import cache
from typing import Any

from .background import CLOSE_S, POLL_S, WAIT_MS, AsyncClosing, Background, running_loop
from .connection import is_temporary, query, query_messages
from .content import CONTENT_COLUMNS, Content
from .hosts import PlainHost, lent
from .messages import Value
from .options import Duration, duration_ms, encode_options

_log = logging.getLogger("sqlite_msg")

MESSAGE_COLUMNS = f"id, topic, value, sender, {CONTENT_COLUMNS}"
_MOST_SUBSCRIPTIONS = 20
_END_OF_WAIT_S = 0.1  # A woken wait ends at once, unless a locked file or an outage holds it.
_open: "weakref.WeakSet[Subscription]" = weakref.WeakSet()


@dataclass(frozen=True)
class Message(Content):
    """A received message. The fields are columns of msg_await."""

    id: str
    topic: str
    value: Value
    sender: str

    def json(self) -> Any:
        """Parse a value that was sent as a dict, a list or JSON text."""
        return json.loads(self.value) if isinstance(self.value, str | bytes) else self.value


def message_of(row: tuple[Any, ...]) -> Message:
    """Return the message in a row that begins with MESSAGE_COLUMNS."""
    message = Message(*row[:4])
    message._set_content(row[4:])
    return message


@cache
def _warn_of_many_subscriptions() -> None:
    _log.warning(
        "This process has more than %d open subscriptions, and each has a thread and a connection. "
        "Use sqlite_msg.listen(), whose listeners share one.",
        _MOST_SUBSCRIPTIONS,
    )


def subscribe(
    db: PlainHost, pattern: str, *, idle_ms: Duration | None = None, **options: object
) -> "Subscription":
    """Listen to a topic or pattern from now on. Read the messages with `for` or `async for`.

    The loop ends after `idle_ms` without a message, or after close(). The other options are those
    of msg_listen.
    """
    with lent(db) as db:
        return Subscription(db, pattern, None if idle_ms is None else duration_ms("idle_ms", idle_ms), options)


class Subscription(AsyncClosing):
    """An iterator and an async iterator of messages, and a context manager that closes it."""

    def __init__(self, db: sqlite3.Connection, pattern: str, idle_ms: int | None, options: dict[str, object]) -> None:
        listen = ("SELECT msg_listen(?, ?)", pattern, encode_options(options))
        self._db, self._pattern, self._idle_ms = db, pattern, idle_ms
        self._background = Background(db)
        self._close = weakref.finalize(self, self._background.close)
        # A wait that was cancelled goes on, so that the next one gets its message.
        self._pending: Future[Message | None] | None = None
        try:
            if self._background.refusal:
                query(db, *listen)
            else:
                self._background.submit(lambda other: query(other, *listen)).result()
        except BaseException:
            self._close()
            raise
        _open.add(self)
        if len(_open) > _MOST_SUBSCRIPTIONS:
            _warn_of_many_subscriptions()

    def close(self) -> None:
        """Stop listening, and end a loop that is waiting."""
        if self._close.alive and self._background.refusal:
            query(self._db, "SELECT msg_unlisten(?)", self._pattern)
        self._close()
        _open.discard(self)
        if (pending := self._pending) and not pending.done():
            # With a sender_id, this wait would take a later message from the node's other connections.
            self._background.wake()
            wait([pending], _END_OF_WAIT_S)
        if not running_loop():
            self._background.close(CLOSE_S)

    async def aclose(self) -> None:
        self.close()
        await self._background.wait_closed(CLOSE_S)

    def __enter__(self) -> "Subscription":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> "Subscription":
        return self

    def __aiter__(self) -> "Subscription":
        return self

    def __next__(self) -> Message:
        started = time.monotonic()
        while self._close.alive:
            wait_ms = self._wait_ms(started)
            if self._background.refusal:
                message = _receive(self._db, self._pattern, wait_ms)
            else:
                pending = self._submit(wait_ms)
                while self._close.alive and not pending.done():  # Another thread may close first.
                    wait([pending], WAIT_MS / 1000)
                message = self._take()
            if message:
                return message
            if wait_ms == 0:
                break
        raise StopIteration

    async def __anext__(self) -> Message:
        started = time.monotonic()
        while self._close.alive:
            wait_ms = self._wait_ms(started)
            if self._background.refusal:
                await asyncio.sleep(0)
                message = None if self._db.in_transaction else _receive(self._db, self._pattern, 0)
                if not message:
                    await asyncio.sleep(POLL_S)
            else:
                waiting = asyncio.wrap_future(self._submit(wait_ms))
                while self._close.alive and not waiting.done():
                    await asyncio.wait([waiting], timeout=WAIT_MS / 1000)
                message = self._take()
            if message:
                return message
            if wait_ms == 0:
                break
        raise StopAsyncIteration

    def _wait_ms(self, started: float) -> int:
        if self._idle_ms is None:
            return WAIT_MS
        return max(0, min(WAIT_MS, self._idle_ms - int((time.monotonic() - started) * 1000)))

    def _submit(self, wait_ms: int) -> "Future[Message | None]":
        pattern = self._pattern
        if not self._pending or (self._pending.done() and (self._pending.exception() or not self._pending.result())):
            self._pending = self._background.submit(lambda db: _receive(db, pattern, wait_ms))
        return self._pending

    def _take(self) -> Message | None:
        """Return the outcome of the wait that has ended. Of several tasks only the first gets it."""
        if not self._pending or not self._pending.done():
            return None
        ended, self._pending = self._pending, None
        return ended.result()


def _receive(db: sqlite3.Connection, pattern: str, wait_ms: int) -> Message | None:
    """Wait for one message. Outlast a locked file or an outage."""
    try:
        rows = query_messages(db, f"SELECT {MESSAGE_COLUMNS} FROM msg_await(?, ?, 1)", pattern, wait_ms)
    except sqlite3.OperationalError as error:
        if not is_temporary(error):
            raise
        _log.warning("A wait on %r failed and will be repeated: %s", pattern, error)
        time.sleep(wait_ms / 1000)
        return None
    return message_of(rows[0]) if rows else None
