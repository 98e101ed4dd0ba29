"""Reaching the sqlite3 connection behind SQLAlchemy, aiosqlite and Django. This imports only those that are in use."""

import sqlite3
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import copy_context
from typing import TYPE_CHECKING, Any, Protocol, cast

from .errors import engine_code
from .private_names import require

if TYPE_CHECKING:
    import aiosqlite
    from sqlalchemy import Connection, Engine
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session
    from sqlalchemy.orm import Session, scoped_session


class DjangoConnection(Protocol):
    """`django.db.connection`, or an element of `django.db.connections`."""

    alias: str
    in_atomic_block: bool


type PlainHost = sqlite3.Connection | DjangoConnection
type Host = PlainHost | Session | scoped_session[Any] | Connection
type AsyncHost = aiosqlite.Connection | AsyncSession | async_scoped_session[Any] | AsyncConnection
type AwaitableHost = AsyncHost | DjangoConnection
type AnyEngine = Engine | AsyncEngine
type Location = tuple[str, str | None, Mapping[str, object]]  # These are a path, a target and settings.

_ASYNCIO = "sqlalchemy.ext.asyncio"
_NOT_LOADED = ("no such function: msg_", "no such table: msg_jobs")

# The application sqlite_msg.django sets these, because it is a higher layer and knows the rules of Django's databases.
lend_django: Callable[[Any], AbstractContextManager[sqlite3.Connection]] | None = None
locate_django_queue: Callable[[str, str | None, bool], Location] | None = None


def lent(host: PlainHost) -> AbstractContextManager[sqlite3.Connection]:
    """Lend the sqlite3 connection behind Django's, under the rules and with the errors of its ORM, or else `host`."""
    if not is_django(host):
        if not hasattr(host, "cursor") or is_aiosqlite(host):
            raise TypeError(
                f"This call needs a connection of sqlite3 or Django, not {_name_of(host)}. "
                "Open a sqlite3.Connection for it, and call sqlite_msg.load() with that."
            )
        db = cast(sqlite3.Connection, host)
        _restore_transaction(db)
        return nullcontext(db)
    if not lend_django:
        raise TypeError("To use Django's connection, add 'sqlite_msg.django' to INSTALLED_APPS.")
    return lend_django(host)


def write_on[T](host: Host, write: Callable[[sqlite3.Connection], T]) -> T:
    """Call `write` with the host's sqlite3 connection, inside the host's transaction."""
    if isinstance(host, sqlite3.Connection):
        return _write(host, write)
    if is_django(host):
        with lent(cast(DjangoConnection, host)) as db:
            return _write(db, write)
    if is_async_host(host):
        raise TypeError(
            f"This call cannot use the async {_name_of(host)}. Use `await enqueue_async(...)`, `send_async`, "
            "`signal_async` or `cancel_async`, or make the call inside SQLAlchemy's `run_sync`."
        )
    if _is_a(host, "sqlalchemy.orm", "Session", "scoped_session"):
        host = _connection_of(host)
    if _is_a(host, "sqlalchemy", "Connection"):
        connection = cast("Connection", host)
        _require_sqlite(connection.engine)
        _watch_commits(connection.engine)  # A task loads the extension without load(engine).
        if not connection.in_transaction():
            connection.begin()  # Otherwise SQLAlchemy would not know of the write, and its commit() would do nothing.
        return _call_with_driver(connection.connection.dbapi_connection, lambda db: _write(db, write))
    if not hasattr(host, "cursor") and not isinstance(host, sqlite3.Cursor):
        raise _wrong_host(host, "a sqlite3.Connection as its first argument, or SQLAlchemy's Session or Connection")
    return _write(cast(sqlite3.Connection, host), write)  # A wrapper or another build of the driver works too.


async def write_on_async[T](host: AwaitableHost, write: Callable[[sqlite3.Connection], T]) -> T:
    """Do what write_on() does, in the thread of the host's connection."""
    if is_django(host):
        return await call_in_own_thread(host, write)
    if not is_async_host(host):
        raise _wrong_host(
            host,
            "an AsyncSession, an AsyncConnection or an aiosqlite connection",
            "Otherwise use enqueue(), send(), signal() or cancel().",
        )
    return await call_async(cast(AsyncHost, host), lambda inner: write_on(inner, write))


async def call_async[T](host: AsyncHost, function: Callable[[Host], T]) -> T:
    """Call `function` with the sync session or connection behind an async one."""
    if is_aiosqlite(host):
        return await call_in_aiosqlite(host, function)
    target: Any = host() if callable(host) else host  # Calling an async_scoped_session returns its session.
    return cast(T, await target.run_sync(function))


def end_with(host: Host, write: Callable[[sqlite3.Connection], None]) -> None:
    """Do what write_on() does, after the host's other writes, and only where `write` cannot commit without them."""
    if _is_a(host, "sqlalchemy.orm", "Session", "scoped_session"):
        cast("Session", host).flush()
        host = _connection_of(host)
    if _is_a(host, "sqlalchemy", "Connection") and cast("Connection", host).in_nested_transaction():
        raise sqlite3.ProgrammingError(
            "job.complete() cannot run inside begin_nested(), because that block can commit or roll back "
            "without the other writes. Call it in the outermost transaction."
        )
    write_on(host, write)


def roll_back(host: Any) -> None:
    """Roll the host's transaction back. This follows another error, which a failure here must not hide."""
    with suppress(Exception):
        if is_django(host):
            host.close()  # Django refuses rollback() in an atomic block, and only this also undoes the outer blocks.
            return
        host.rollback()
        if getattr(host, "autocommit", None) is True and host.in_transaction:  # Then rollback() does nothing.
            host.execute("ROLLBACK")


def sqlite3_connection_of(driver: object) -> sqlite3.Connection | None:
    """Return the connection that `driver` is, or that aiosqlite has wrapped in it."""
    if is_aiosqlite(driver):
        driver = require("aiosqlite", driver, "_conn")
    return driver if isinstance(driver, sqlite3.Connection) else None


async def call_in_aiosqlite[T](db: Any, function: Callable[[sqlite3.Connection], T]) -> T:
    """Call `function` in the caller's context. A later commit or rollback waits for it, even after a cancellation."""
    # aiosqlite has no public way to run a function in its thread.
    execute, inner = require("aiosqlite", db, "_execute"), require("aiosqlite", db, "_conn")
    return cast(T, await execute(copy_context().run, function, inner))


async def call_in_own_thread[T](host: object, function: Callable[[sqlite3.Connection], T]) -> T:
    """Call `function` in the thread in which aiosqlite or Django uses the connection. Any other is used here."""
    if is_aiosqlite(host):
        return await call_in_aiosqlite(host, function)
    if not is_django(host):
        return function(cast(sqlite3.Connection, host))
    from asgiref.sync import sync_to_async
    from django.db import connections

    alias = cast(DjangoConnection, host).alias  # The event loop has a connection object of its own, which cannot open.
    return cast(T, await sync_to_async(lambda: write_on(connections[alias], function))())


def prepare_connections(engine: Any, prepare: Callable[[sqlite3.Connection], None]) -> None:
    """Call `prepare` once for each connection of an engine, including those that are in its pool already."""
    from sqlalchemy import event

    def on_checkout(driver: Any, record: Any, _: object) -> None:
        if prepare not in record.info:  # The pool empties `info` when it replaces the connection.
            _call_with_driver(driver, prepare)
            record.info[prepare] = True

    engine = getattr(engine, "sync_engine", engine)
    _require_sqlite(engine)
    event.listen(engine, "checkout", on_checkout)
    _watch_commits(engine)


def _watch_commits(engine: Engine) -> None:
    from sqlalchemy import event

    if not event.contains(engine.dialect, "handle_error", _after_error):
        event.listen(engine.dialect, "handle_error", _after_error)


def _after_error(context: Any) -> None:
    """Keep a connection whose commit the extension has failed from returning to the pool without a transaction."""
    is_commit = context.connection is not None and context.statement is None and context.execution_context is None
    if is_commit and engine_code(context.original_exception):
        _call_with_driver(context.connection.connection.dbapi_connection, _restore_transaction)


def _restore_transaction(db: sqlite3.Connection) -> None:
    """With autocommit=False, sqlite3 begins no further transaction after a commit that has failed and rolled back."""
    if getattr(db, "autocommit", None) is False and not db.in_transaction:
        db.execute("BEGIN")


def is_engine(host: object) -> bool:
    return _is_a(host, "sqlalchemy", "Engine") or _is_a(host, _ASYNCIO, "AsyncEngine")


def is_aiosqlite(host: object) -> bool:
    return _is_a(host, "aiosqlite", "Connection")


def is_django(host: object) -> bool:
    return isinstance(getattr(host, "in_atomic_block", None), bool)  # The proxy `connection` has a generic class.


def is_async_host(host: object) -> bool:
    return is_aiosqlite(host) or _is_a(host, _ASYNCIO, "AsyncSession", "async_scoped_session", "AsyncConnection")


def _is_a(host: object, module: str, *classes: str) -> bool:
    return any(isinstance(host, getattr(sys.modules.get(module), name, ())) for name in classes)


def _write[T](db: sqlite3.Connection, write: Callable[[sqlite3.Connection], T]) -> T:
    _restore_transaction(db)
    try:
        return write(db)
    except sqlite3.OperationalError as error:
        if str(error).startswith(_NOT_LOADED):
            advice = "Call sqlite_msg.load() with it or with its SQLAlchemy engine, or load_async() for aiosqlite."
            error.args = (f"{error}. The extension is not loaded into this connection. {advice}",)
        raise


def _call_with_driver[T](driver: Any, function: Callable[[sqlite3.Connection], T]) -> T:
    """Call `function` with a connection of SQLAlchemy's pool. That of an async engine is an adapter of aiosqlite."""
    if hasattr(driver, "run_async"):
        return cast(T, driver.run_async(lambda db: call_in_aiosqlite(db, function)))
    return function(driver)


def _connection_of(session: Any) -> Connection:
    from sqlalchemy.exc import UnboundExecutionError

    try:
        return cast("Connection", session.connection())
    except UnboundExecutionError as error:
        raise TypeError(
            "This session has no default bind, so the job's database is unknown. "
            'Pass `session.connection(bind_arguments={"mapper": YourModel})` instead of the session.'
        ) from error


def _require_sqlite(engine: Engine) -> None:
    if engine.dialect.name != "sqlite":
        raise TypeError(
            f"sqlite_msg works only with SQLite, but this engine's dialect is {engine.dialect.name}. "
            "Use an engine whose URL begins with sqlite."
        )


def _wrong_host(host: object, wanted: str, advice: str = "") -> TypeError:
    if is_engine(host):
        advice = "An engine has no transaction, so pass the session or connection that writes your rows."
    return TypeError(f"This call needs {wanted}, not {_name_of(host)}. {advice}".rstrip())


def _name_of(host: object) -> str:
    return f"{type(host).__module__.partition('.')[0]}.{type(host).__qualname__}".removeprefix("builtins.")
