"""Loading the extension, and running statements whatever the connection's factories are."""

import atexit
import inspect
import json
import logging
import os
import sqlite3
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache
from operator import methodcaller
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast
from weakref import WeakValueDictionary

from .ending import ends_normally
from .hosts import AnyEngine, call_in_aiosqlite, is_aiosqlite, is_django, is_engine, prepare_connections
from .options import encode_options
from .zones import offer_tzdata

if TYPE_CHECKING:
    import aiosqlite

# An application may load the extension without load(). Elsewhere, TZDIR could change the process's local time.
if sys.platform == "win32":
    offer_tzdata()

Rows = list[tuple[Any, ...]]
_LOAD_TIMEOUT_MS = 50

TAKE_WRITE_LOCK = "INSERT INTO main.msg_acks(id) SELECT NULL WHERE 0"
_TEMPORARY_ERRORS = ("msg: BUSY", "msg: UNAVAILABLE", "database is locked")
_decode = methodcaller("decode", "utf-8", "surrogateescape")


@dataclass(repr=False)
class _Opened:
    """The target that load() opened. SQL cannot tell it, because it may hold a password."""

    target: str | None = None
    connection_serial: int = 0
    serial: int | None = None  # This is the node whose store and queue are in `place`.
    place: tuple[str, str] = ("", "")
    store_id: int = 0
    accepted_by: object = None  # Tasks with this location have found that their workers use `place`.


# The key is id(connection). A connection accepts neither attributes nor weak references.
_opened: WeakValueDictionary[int, _Opened] = WeakValueDictionary()
# The key is the process id. A forked child must neither use nor close its parent's connection.
_private: dict[int, tuple[threading.RLock, sqlite3.Connection]] = {}
# The key is the process id, and the value is what the package last gave to msg_defer_commits.
_defers: dict[int, bool] = {}
_MOST_LOADED = 15
# These are the serial numbers of the last connections that the running job has loaded the extension into.
loaded_by_job: ContextVar[list[int] | None] = ContextVar("loaded_by_job", default=None)


def loadable_path() -> str:
    """Return the path of the extension, for any driver's load_extension."""
    name = {"darwin": "msg.dylib", "win32": "msg.dll"}.get(sys.platform, "msg.so")
    return str(Path(__file__).parent.with_name(name))


def load(db: sqlite3.Connection | AnyEngine, target: str | None = None, **settings: object) -> None:
    """Load the extension into `db`, or into each connection of a SQLAlchemy engine.

    A target and settings are passed to msg_open. A setting that is None has its default, whatever MSG_OPTIONS says.
    """
    if is_django(db):
        raise TypeError("Django's connection needs no load(). Add 'sqlite_msg.django' to INSTALLED_APPS instead.")
    if is_engine(db):
        prepare_connections(db, lambda each: _load_into_pooled(each, target, settings))
    else:
        _load(cast(sqlite3.Connection, db), target, settings)


# The quotes let inspect.signature() work, although only a type checker imports aiosqlite here.
async def load_async(db: "aiosqlite.Connection", target: str | None = None, **settings: object) -> None:
    """Do what load() does for a connection of aiosqlite."""
    if not is_aiosqlite(db):
        raise TypeError(
            f"load_async() needs an aiosqlite connection, not {type(db).__qualname__}. "
            "Use load() for a sqlite3.Connection, and for a SQLAlchemy engine even if it is async."
        )
    await call_in_aiosqlite(db, lambda inner: _load(inner, target, settings))


def _load_into_pooled(db: Any, target: str | None, settings: dict[str, object]) -> None:
    """With autocommit=False, an idle connection has a transaction open, in which msg_open would keep the write lock."""
    if getattr(db, "autocommit", None) is not False:
        return _load(db, target, settings)
    db.autocommit = True
    try:
        _load(db, target, settings)
    finally:
        db.autocommit = False


@contextmanager
def short_busy_timeout(db: sqlite3.Connection) -> Iterator[None]:
    """Keep loading from waiting long for a locked file, whose schema the extension can also read later.

    Python holds the GIL while it loads an extension, so no other thread could release its lock meanwhile.
    """
    timeout_ms = 0
    with suppress(sqlite3.DatabaseError, IndexError):  # An authorizer may forbid or ignore this.
        timeout_ms = query(db, "PRAGMA busy_timeout")[0][0]
    if timeout_ms <= _LOAD_TIMEOUT_MS:
        yield
        return
    query(db, f"PRAGMA busy_timeout = {_LOAD_TIMEOUT_MS}")
    try:
        yield
    finally:
        query(db, f"PRAGMA busy_timeout = {timeout_ms}")


def _load_extension(db: sqlite3.Connection) -> None:
    try:
        db.load_extension(loadable_path())
    except sqlite3.OperationalError as error:
        if str(error) != "not authorized":
            raise
        # Loading is enabled only for this call, unless the application has enabled it itself.
        db.enable_load_extension(True)
        try:
            db.load_extension(loadable_path())
        finally:
            db.enable_load_extension(False)


def _load(db: sqlite3.Connection, target: str | None, settings: dict[str, object], announce: bool = True) -> None:
    if inspect.iscoroutinefunction(getattr(db, "load_extension", None)):
        raise TypeError("load() needs a sqlite3.Connection. With aiosqlite, use `await load_async(db)`.")
    if not hasattr(db, "enable_load_extension"):
        if not isinstance(db, sqlite3.Connection):
            raise TypeError(
                f"load() needs a sqlite3.Connection, not {type(db).__qualname__}. With SQLAlchemy, pass the engine."
            )
        raise sqlite3.NotSupportedError(
            f"This Python ({sys.executable}) cannot load SQLite extensions. On a Mac, use Homebrew's "
            "Python (brew install python), and on Linux that of your distribution. Or build Python with "
            "--enable-loadable-sqlite-extensions (with pyenv, set PYTHON_CONFIGURE_OPTS to that option and "
            "install it again)."
        )
    with short_busy_timeout(db):
        _load_extension(db)
    # The switch is set only when the answer changes, so that the application can overrule it.
    if _defers.get(os.getpid()) != (on := ends_normally()):
        _defer_commits(on)
    if target is not None or settings:
        query(db, "SELECT msg_open(?, ?, ?)", target, encode_options(settings), announce)
    elif id(db) in _opened:
        return
    opened = _opened[id(db)] = _Opened(target)
    with suppress(sqlite3.DatabaseError):  # An authorizer may forbid this.
        opened.connection_serial = json.loads(query(db, "SELECT msg_connection_state()")[0][0])["serial"]
        if (loaded := loaded_by_job.get()) is not None:
            loaded[:] = *loaded[-_MOST_LOADED:], opened.connection_serial
    # The connection owns this function, which keeps the entry alive until the connection closes.
    db.create_function("sqlite_msg_loaded", 0, lambda: opened is not None)


def _defer_commits(on: bool) -> str | None:
    """Call msg_defer_commits. The application's connections may be closed, or have an authorizer."""
    with closing(sqlite3.connect(":memory:")) as db:
        _load_extension(db)
        warning: str | None = query(db, "SELECT msg_defer_commits(?)", on)[0][0]
    _defers[os.getpid()] = on
    return warning


@atexit.register
def _warn_of_remaining_entries() -> None:
    if os.getpid() in _defers and (warning := _defer_commits(False)):
        logging.getLogger("sqlite_msg").warning("%s", warning)


@cache
def null_settings() -> Mapping[str, None]:
    """Return the settings with which a node takes nothing but read_only from MSG_OPTIONS. This opens no store."""
    with closing(sqlite3.connect(":memory:")) as db:
        load(db)
        return {name: None for (name,) in query(db, "SELECT name FROM msg_help WHERE kind = 'setting'")}


def serial_of(db: sqlite3.Connection | None) -> int:
    """Return the serial number of a connection that load() has seen, or else 0. Any thread may call this."""
    opened = _opened.get(id(db))
    return opened.connection_serial if opened else 0


def open_serials() -> set[int]:
    """Return the serial numbers of the connections that load() has seen and that are still open."""
    return {opened.connection_serial for reference in _opened.valuerefs() if (opened := reference())}


def wake_connection(db: sqlite3.Connection | None) -> None:
    """End the connection's running wait, or else its next one, as if it had timed out. Any thread may call this."""
    if serial := serial_of(db):
        ask_engine("SELECT msg_wake(?)", serial)


def target_of(db: sqlite3.Connection) -> str | None:
    """Return the target that load() opened on `db`."""
    return _opened.get(id(db), _Opened()).target


def store_and_queue(db: sqlite3.Connection) -> tuple[str, str]:
    """Return where the current node sends to."""
    return _with_current_node(db).place


def queue_key(db: sqlite3.Connection) -> tuple[int, str]:
    """Identify the current node's queue within this process. Unlike a path, this tells a file from its replacement."""
    opened = _with_current_node(db, at_once=True)
    return opened.store_id, opened.place[1]


@contextmanager
def without_waiting(db: sqlite3.Connection) -> Iterator[None]:
    """Run statements that need no file, although SQLite would wait for a locked one to read its schema."""
    [(timeout_ms,)] = query(db, "PRAGMA busy_timeout")
    if not timeout_ms:  # Another thread that shares the connection may be in here, and will restore the timeout.
        yield
        return
    query(db, "PRAGMA busy_timeout = 0")
    try:
        yield
    finally:
        query(db, f"PRAGMA busy_timeout = {timeout_ms}")


def _with_current_node(db: sqlite3.Connection, at_once: bool = False) -> _Opened:
    """msg_cursors is slow, so this reads it once for each node."""
    opened = _opened.get(id(db)) or _Opened()
    [(serial,)] = query(db, "SELECT msg_node_serial()")
    if serial is None or serial != opened.serial:
        sql = "SELECT store, store_id, msg_config('queue'), msg_node_serial() FROM msg_cursors WHERE is_current"
        with without_waiting(db) if at_once else nullcontext():
            # This creates msg_cursors in temp. In main, reading it would take a lock, and would leave an open
            # transaction with a snapshot, from which its first write could not wait for another writer.
            query(db, "SELECT msg_config('queue')")
            [(store, store_id, queue, serial)] = query(db, sql)
        opened.place, opened.store_id, opened.serial, opened.accepted_by = (store, queue), store_id, serial, None
    return opened


def query(db: sqlite3.Connection, sql: str, *parameters: object) -> Rows:
    """Run a statement to its end. Return tuples and str, whatever the connection's factories are."""
    if db.text_factory is not str and db.text_factory is not _decode:
        return query_messages(db, sql, *parameters)
    cursor = db.cursor()
    try:
        cursor.row_factory = None
        return cursor.execute(sql, parameters).fetchall()
    finally:
        cursor.close()


def query_messages(db: sqlite3.Connection, sql: str, *parameters: object) -> Rows:
    """Do what query() does, but accept text that is not UTF-8, so that no message ends a loop."""
    factory = db.text_factory
    db.text_factory = _decode
    try:
        return query(db, sql, *parameters)
    finally:
        db.text_factory = factory


def quoted(name: str) -> str:
    """Return the name of a schema as an SQL identifier."""
    return '"{}"'.format(name.replace('"', '""'))


def ask_engine(sql: str, *parameters: object) -> Any:
    """Return the single value of a query that needs no store. Any thread may call this at any time."""
    lock, db = _private.get(os.getpid()) or _private.setdefault(os.getpid(), (threading.RLock(), _open_private()))
    with lock:
        return db.execute(sql, parameters).fetchall()[0][0]


@cache
def refusal_of_option(name: str, topic: str = "TOPIC") -> str | None:
    """Return the engine's error if msg_enqueue has no option of this name. This opens no store."""
    errors = []
    # A Python that cannot load the extension may still import tasks, for example for another Django backend.
    with closing(sqlite3.connect(":memory:")) as db, suppress(sqlite3.Error):
        load(db)
        # No option has an empty name, so both sends fail while they read their arguments.
        for options in ({"": None}, {name: None, "": None}):
            try:
                query(db, "SELECT msg_enqueue(?, NULL, ?)", topic, encode_options(options))
            except sqlite3.Error as error:
                errors.append(str(error))
    return errors[1] if len(set(errors)) == 2 else None


def _open_private() -> sqlite3.Connection:
    db = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
    try:
        load(db)
    except BaseException:
        db.close()
        raise
    with suppress(sqlite3.OperationalError):  # MSG_OPTIONS may be malformed, or make every store read-only.
        # Otherwise a query could open the store of MSG_TARGET.
        query(db, "SELECT msg_open('local', ?)", encode_options(null_settings()))
    return db


@atexit.register
def _close_private() -> None:
    if private := _private.pop(os.getpid(), None):
        with private[0]:
            private[1].close()


def begin_implicitly(db: sqlite3.Connection) -> None:
    """Open the transaction that the sqlite3 module opens before an INSERT, but not before a SELECT.

    It is IMMEDIATE because a function may read before it writes, and could then no longer wait for another writer.
    """
    implicit = getattr(db, "autocommit", sqlite3.LEGACY_TRANSACTION_CONTROL) == sqlite3.LEGACY_TRANSACTION_CONTROL
    if implicit and db.isolation_level is not None and not db.in_transaction:
        db.execute("BEGIN IMMEDIATE")


def is_temporary(error: BaseException) -> bool:
    """Tell whether a locked file or an outage caused an error, which a framework may have wrapped."""
    return isinstance(error, Exception) and any(text in str(error) for text in _TEMPORARY_ERRORS)


def is_outage(error: BaseException) -> bool:
    """Tell whether an error has the code UNAVAILABLE."""
    return isinstance(error, Exception) and "msg: UNAVAILABLE" in str(error)


def require_server(db: sqlite3.Connection) -> None:
    """Raise during an outage. Any other error is left to the call that follows, which may need fewer rights."""
    try:
        query(db, "SELECT msg_ping()")
    except sqlite3.DatabaseError as error:
        if is_outage(error):
            raise
