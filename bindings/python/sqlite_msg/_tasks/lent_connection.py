"""The worker's connection as SQLAlchemy sees it.

An application's listeners on the classes Engine and Pool reach every engine, including that of tasks.session().
They may set pragmas and add functions, but must neither end the job's transaction nor change how it begins.
"""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .._client.connection import _opened
from .running import WorkerConnection

_KEYWORD = re.compile(r"(?:\s|--[^\n]*\n|/\*.*?\*/)*(\w*)", re.DOTALL)


class LentConnection:
    """Passes everything on to `db`, except for commits and changes of the transaction mode."""

    _db: WorkerConnection
    _may_end = False  # Any open transaction is that of a listener.
    _pragmas: dict[str, None]  # Listeners have run these inside a transaction, where some have no effect.

    def __init__(self, db: WorkerConnection) -> None:
        opened = _opened[id(self)] = _opened[id(db)]  # load() and enqueue() recognise a connection by its id.
        vars(self).update(_db=db, _pragmas={}, _opened=opened)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return sqlite3.Connection  # A listener commonly asks isinstance() whether the database is SQLite.

    def __getattr__(self, name: str) -> Any:
        return getattr(self._db, name)

    def __setattr__(self, name: str, value: object) -> None:
        if name not in ("isolation_level", "autocommit"):
            setattr(self._db, name, value)

    def __enter__(self) -> "LentConnection":
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind:
            self.rollback()
        else:
            self.commit()

    def commit(self) -> None:
        if self._may_end:
            self._db.commit()

    def rollback(self) -> None:
        if self._may_end or self._db.session:  # Without a session, the caller is a listener.
            self._db.rollback()

    def cursor(self, *factory: Any) -> Any:
        cursor = self._db.cursor(*factory or [_Cursor])
        if not factory:
            cursor.connection = self
        return cursor

    def execute(self, *args: Any) -> Any:
        return self.cursor().execute(*args)

    def executescript(self, script: str) -> Any:
        return self.cursor().executescript(script)

    @contextmanager
    def opening_session(self) -> Iterator[None]:
        vars(self)["_may_end"] = not self._db.in_transaction
        try:
            yield
        finally:
            vars(self)["_may_end"] = False
        self.repeat_pragmas()

    def repeat_pragmas(self) -> None:
        """Let the listeners' pragmas take effect, unless a transaction is still open."""
        if self._pragmas and not self._db.in_transaction:
            for pragma in self._pragmas:
                with suppress(sqlite3.OperationalError):  # The listener is no longer there to handle an error.
                    sqlite3.Cursor(self._db).execute(pragma).fetchall()
            self._pragmas.clear()


class _Cursor(sqlite3.Cursor):
    connection: Any = None

    def execute(self, sql: str, parameters: Any = (), /) -> "_Cursor":
        if self.connection._may_end:
            return super().execute(sql, parameters)
        db = self.connection._db
        keyword = _KEYWORD.match(sql)[1].upper()  # type: ignore[index]
        if keyword in ("COMMIT", "END") or (keyword == "BEGIN" and db.in_transaction):
            return super().execute("")
        if db.in_transaction and not db.session:
            if keyword == "ROLLBACK":
                return super().execute("")
            if keyword == "PRAGMA":
                self.connection._pragmas[sql] = None
                with suppress(sqlite3.OperationalError):  # SQLite refuses some pragmas inside a transaction.
                    super().execute(sql, parameters)
                return self
        return super().execute(sql, parameters)

    def executescript(self, script: str, /) -> "_Cursor":
        """Run the statements one by one, because the method of sqlite3 commits first."""
        statement = ""
        for part in script.split(";"):
            if sqlite3.complete_statement(statement := f"{statement}{part};"):
                self.execute(statement).fetchall()
                statement = ""
        return self.execute(statement)
