"""Sending. Keyword arguments are the options of a send, which the extension checks."""

import json
import math
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby
from typing import Any, cast

from .background import in_background
from .connection import begin_implicitly, query
from .hooks import EnteredHooks, Hooks, enqueue_hooks, send_hooks
from .hosts import AwaitableHost, Host, PlainHost, lent, write_on, write_on_async
from .options import Duration, encode_options, milliseconds

Value = str | int | float | bytes | None
Payload = Value | dict[str, Any] | list[Any] | tuple[Any, ...]
_JSON_TYPES = (dict, list, tuple)
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False).encode


def enqueue(db: Host, topic: str, value: Payload, **options: object) -> str:
    """Add a job for one worker and return its id. Like an INSERT, it needs a commit."""
    return _write(db, "msg_enqueue", topic, value, options, enqueue_hooks)


async def enqueue_async(db: AwaitableHost, topic: str, value: Payload, **options: object) -> str:
    """Do what enqueue() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
    return await write_on_async(db, lambda inner: enqueue(inner, topic, value, **options))


def enqueue_many(db: Host, topic: str, values: Iterable[Payload], **options: object) -> None:
    """Add one job for each value. Like executemany, it needs a commit."""
    if isinstance(values, str | bytes | bytearray | Mapping):
        raise TypeError(
            f"enqueue_many() needs a list of values, not one {type(values).__name__}. "
            "Use enqueue() for a single job."
        )

    def insert(inner: sqlite3.Connection) -> None:
        encoded = encode_options(options) if options else None
        for placeholder, run in groupby(map(_bind, values), key=lambda bound: bound[0]):
            inner.executemany(
                f"INSERT INTO msg_jobs(topic, value, options) VALUES (?, {placeholder}, ?)",
                ((topic, parameter, encoded) for _, parameter in run),
            )

    with in_hooks(enqueue_hooks, topic, options):
        write_on(db, insert)


def send(db: Host, topic: str, value: Payload, **options: object) -> str:
    """Broadcast a message and return its id. Like an INSERT, it needs a commit.

    With the option `group`, each subscriber handles that group's events one at a time and in order.
    """
    return _write(db, "msg_send", topic, value, options, send_hooks)


async def send_async(db: AwaitableHost, topic: str, value: Payload, **options: object) -> str:
    """Do what send() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
    return await write_on_async(db, lambda inner: send(inner, topic, value, **options))


def reply(db: Host, message_id: str, value: Payload, **options: object) -> str:
    """Answer a message and return the answer's id. Like an INSERT, it needs a commit."""
    return _write(db, "msg_reply", message_id, value, options)


def request(
    db: PlainHost, topic: str, value: Payload, timeout_ms: Duration, **options: object
) -> Value:
    """Send a request at once and return the first answer. Raise TimeoutError if none comes."""
    placeholder, parameter = _bind(value)
    sql = f"SELECT value FROM msg_request(?, {placeholder}, ?, ?)"
    timeout = milliseconds("timeout_ms", timeout_ms)
    with lent(db) as db:
        answers = query(db, sql, topic, parameter, timeout, encode_options(options))
    if not answers:
        raise TimeoutError(f"The request on {topic!r} got no answer (timeout_ms={timeout!r}).")
    return cast(Value, answers[0][0])


async def request_async(
    db: PlainHost, topic: str, value: Payload, timeout_ms: Duration, **options: object
) -> Value:
    """Do what request() does on a second connection, so that the event loop and `db` stay free."""
    return await in_background(db, lambda other: request(other, topic, value, timeout_ms, **options))


def answers(
    db: PlainHost, message_id: str, timeout_ms: Duration = 0, count: int | None = None
) -> list[Value]:
    """Collect the answers to an earlier send. Wait for `count` of them, or else for the first."""
    with lent(db) as db:
        # A table in temp does not lock the main database while it waits.
        query(db, "CREATE VIRTUAL TABLE IF NOT EXISTS temp._msg_answers USING msg_answers")
        sql = "SELECT value FROM _msg_answers(?, ?, ?)"
        return [row[0] for row in query(db, sql, message_id, milliseconds("timeout_ms", timeout_ms), count)]


@contextmanager
def in_hooks(registered: Hooks, topic: str, options: dict[str, object]) -> Iterator[None]:
    """Run the body inside the hooks, and add their headers to the `map` of `options`."""
    given = options.get("map")
    headers = dict(given) if isinstance(given, dict) else {}
    hooks = EnteredHooks()
    try:
        hooks.enter(registered, topic, headers)
        if isinstance(given, dict) or (given is None and headers):  # The extension refuses any other map.
            options["map"] = headers
        yield
    except BaseException as error:
        hooks.leave(error)
        raise
    hooks.leave(None)


def _write(
    host: Host, function: str, address: str, value: Payload, options: dict[str, object], hooks: Hooks | None = None
) -> str:
    if hooks:
        with in_hooks(hooks, address, options):
            return _write(host, function, address, value, options)
    placeholder, parameter = _bind(value)
    encoded = encode_options(options) if options else None

    def select(db: sqlite3.Connection) -> str:
        begin_implicitly(db)  # Only the functions return the id, so this is no INSERT.
        rows = query(db, f"SELECT {function}(?, {placeholder}, ?)", address, parameter, encoded)
        return cast(str, rows[0][0])

    return write_on(host, select)


def _bind(value: Payload) -> tuple[str, Value]:
    """Return the SQL placeholder and the parameter of a payload."""
    if isinstance(value, _JSON_TYPES):
        return "json(?)", _encode(value)
    if isinstance(value, float) and math.isnan(value):
        raise ValueError("The value of the message is NaN. Use None to send no value.")
    return "?", value
