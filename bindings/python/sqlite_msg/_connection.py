"""Loading the extension, and opening a second connection for waits and lease renewals."""

import inspect
import json
import sqlite3
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, TypeVar
from weakref import WeakValueDictionary

T = TypeVar("T")
Rows = list[tuple[Any, ...]]

# The value of sqlite3.LEGACY_TRANSACTION_CONTROL, which exists from Python 3.12 on.
LEGACY_TRANSACTION_CONTROL = -1
_STORE = "SELECT store_id, store FROM msg_cursors WHERE is_current"


@dataclass(repr=False)
class _Opened:
    """The target that load() opened. SQL cannot tell it, because it may hold a password."""

    target: str | None = None


# The key is id(connection). A connection accepts neither attributes nor weak references.
_opened: "WeakValueDictionary[int, _Opened]" = WeakValueDictionary()


def loadable_path() -> str:
    """Return the path of the extension, for any driver's load_extension."""
    return str(Path(__file__).with_name("msg.dylib" if sys.platform == "darwin" else "msg.so"))


def load(db: sqlite3.Connection, target: str | None = None, **settings: object) -> None:
    """Load the extension into `db`. A target and settings are passed to msg_open."""
    if inspect.iscoroutinefunction(getattr(db, "load_extension", None)):
        raise TypeError(
            "load() needs a sqlite3.Connection. With an async driver, run "
            "`await db.enable_load_extension(True)` and `await db.load_extension(loadable_path())`."
        )
    if not hasattr(db, "enable_load_extension"):
        if not isinstance(db, sqlite3.Connection):
            raise TypeError(f"load() needs a sqlite3.Connection, not {type(db).__qualname__}.")
        raise sqlite3.NotSupportedError(
            f"This Python ({sys.executable}) cannot load SQLite extensions. Use the Python of your "
            "Linux distribution, or build Python with --enable-loadable-sqlite-extensions "
            "(with pyenv, set PYTHON_CONFIGURE_OPTS to that option and install it again)."
        )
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
    if target is not None or settings:
        query(db, "SELECT msg_open(?, ?)", target, encode_options(settings))
    elif id(db) in _opened:
        return
    opened = _opened[id(db)] = _Opened(target)
    # The connection owns this function, which keeps the entry alive until the connection closes.
    db.create_function("sqlite_msg_loaded", 0, lambda: opened is not None)


def milliseconds(value: object) -> object:
    """Convert a timedelta or a datetime. The extension checks every other value."""
    if isinstance(value, timedelta):
        return round(value.total_seconds() * 1000)
    if isinstance(value, datetime):
        return round(value.timestamp() * 1000)
    return value


def encode_options(options: dict[str, object]) -> str:
    """Return options or settings as the JSON that the extension reads."""
    converted = {name: milliseconds(value) for name, value in options.items()}
    return json.dumps(converted, allow_nan=False)


def query(db: sqlite3.Connection, sql: str, *parameters: object) -> Rows:
    """Run a statement to its end and return tuples, whatever the connection's row factory is."""
    with closing(db.cursor()) as cursor:
        cursor.row_factory = None
        return cursor.execute(sql, parameters).fetchall()


class Background:
    """A thread with its own connection to the files, the store and the queue of `db`.

    It leaves out the files that the extension allows no second connection to open. If the messages
    are in such a file, `refusal` gives the reason, and every submitted call fails.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._target = _opened.get(id(db), _Opened()).target
        [(self._store_id, place)] = query(db, _STORE)
        self.refusal = "the database is in memory" if place == ":memory:" else None
        self._files: dict[str, str] = {}
        for _, name, path in query(db, "PRAGMA database_list"):
            file = json.loads(query(db, "SELECT msg_file(?)", name)[0][0])
            if "filename" in file:
                self._files[name] = file["filename"]
            elif path == place:
                self.refusal = file["refusal"]
        self._settings: dict[str, object] = dict(
            query(db, "SELECT name, value FROM msg_settings WHERE name <> 'journal_mode'")
        )
        if "main" not in self._files:
            self._settings["offline"] = False  # That setting needs the outbox in the main file.
        self._db: sqlite3.Connection | None = None
        self._thread = ThreadPoolExecutor(1, "sqlite-msg")

    def submit(self, call: Callable[[sqlite3.Connection], T]) -> "Future[T]":
        """Run `call` on the thread, after the calls that were submitted earlier."""
        return self._thread.submit(lambda: call(self._db or self._connect()))

    def interrupt(self) -> None:
        """End the wait that is running, if there is one."""
        if self._db:
            with suppress(sqlite3.ProgrammingError):
                self._db.interrupt()

    def close(self) -> "Future[None]":
        """Close the connection and end the thread after the submitted calls."""
        closed = self._thread.submit(lambda: self._db.close() if self._db else None)
        self._thread.shutdown(wait=False)
        return closed

    def _connect(self) -> sqlite3.Connection:
        if self.refusal:
            raise sqlite3.NotSupportedError(
                f"This call needs a second connection, but {self.refusal}. "
                "Use a database file with ordinary locking."
            )
        db = sqlite3.connect(self._files.get("main", ":memory:"), isolation_level=None, uri=True)
        try:
            for name in self._files.keys() - {"main"}:
                query(db, "ATTACH ? AS ?", self._files[name], name)
            load(db, self._target, **self._settings)
            if query(db, _STORE)[0][0] != self._store_id:
                raise sqlite3.ProgrammingError(
                    "This connection's store was opened in SQL, so a second connection cannot "
                    "find it. Open it with sqlite_msg.load(db, target) instead of msg_open."
                )
        except BaseException:
            db.close()
            raise
        self._db = db
        return db
