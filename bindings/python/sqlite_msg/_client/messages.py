"""Sending messages, and the class of a received one. Keyword arguments are options, which the extension checks."""

import json
import math
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from .connection import begin_implicitly, query
from .content import CONTENT_COLUMNS, Content
from .hooks import EnteredHooks, Hooks, enqueue_hooks, send_hooks
from .hosts import AwaitableHost, Host, write_on, write_on_async
from .json_values import check_json
from .options import encode_options

Value = str | int | float | bytes | None
Payload = Value | dict[str, Any] | list[Any] | tuple[Any, ...]
MESSAGE_COLUMNS = f"id, topic, value, sender, {CONTENT_COLUMNS}"
_SQL_TYPES = (str, int, float, bytes, bytearray, memoryview)
# This encodes only what check_json() has accepted, so the value cannot contain itself.
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, check_circular=False).encode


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


def enqueue(db: Host, topic: str, value: Payload, **options: object) -> str:
    """Add a job for one worker and return its id. Like an INSERT, it needs a commit."""
    return _write(db, "msg_enqueue", topic, value, options, enqueue_hooks)


async def enqueue_async(db: AwaitableHost, topic: str, value: Payload, **options: object) -> str:
    """Do what enqueue() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
    return await write_on_async(db, lambda inner: enqueue(inner, topic, value, **options))


def enqueue_checked(db: sqlite3.Connection, topic: str, value: dict[str, object], options: dict[str, object]) -> str:
    """Do what enqueue() does inside write_on(), for a value that check_json() has accepted."""
    if enqueue_hooks:
        return _write(db, "msg_enqueue", topic, value, options, enqueue_hooks)
    return _select_id(db, *_send_call("msg_enqueue", topic, "json(?)", _encode(value), options))


def enqueue_many(db: Host, topic: str, values: Iterable[Payload], **options: object) -> None:
    """Add one job for each value. Like executemany, it needs a commit."""
    if isinstance(values, str | bytes | bytearray | Mapping):
        raise TypeError(
            f"enqueue_many() needs a list of values, not one {type(values).__name__}. "
            "Use enqueue() for a single job."
        )

    def insert(inner: sqlite3.Connection) -> None:
        encoded = encode_send_options(options) if options else None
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
    sql, parameters = _send_call(function, address, *_bind(value), options)
    return write_on(host, lambda db: _select_id(db, sql, parameters))


def _send_call(
    function: str, address: str, placeholder: str, value: Value, options: dict[str, object]
) -> tuple[str, tuple[Value, ...]]:
    """Return the SQL and the parameters of a send. Binding None is slow, because sqlite3 looks for an adapter."""
    if options:
        return f"SELECT {function}(?, {placeholder}, ?)", (address, value, encode_send_options(options))
    return f"SELECT {function}(?, {placeholder})", (address, value)


def _select_id(db: sqlite3.Connection, sql: str, parameters: tuple[Value, ...]) -> str:
    begin_implicitly(db)  # Only the functions return the id, so this is no INSERT.
    message_id: str = query(db, sql, *parameters)[0][0]
    return message_id


def encode_send_options(options: Mapping[str, object]) -> str:
    """Do what encode_options() does, but refuse content that would not arrive equal."""
    for name in "map", "additional", "extra":
        if name in options:
            check_json(options[name], f"the option {name!r}")
    return encode_options(options)


def _bind(value: Payload, what: str = "the value of the message") -> tuple[str, Value]:
    """Return the SQL placeholder and the parameter of a payload. Refuse one that would not arrive equal."""
    if value is not None and not isinstance(value, _SQL_TYPES):
        check_json(value, what)
        return "json(?)", _encode(value)
    if isinstance(value, float) and math.isnan(value):
        raise ValueError(f"SQLite cannot hold {what}, which is NaN. Use None for no value.")
    return "?", value
