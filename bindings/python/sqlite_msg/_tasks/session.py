"""The SQLAlchemy session of a task. Only tasks.session() imports this module.

The session runs on the worker's connection, whose transaction only the worker may commit. So the
engine never ends a transaction, and the session follows its own commits and rollbacks through events.
"""

import re
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from sqlalchemy import Engine, StaticPool, create_engine, event
from sqlalchemy.dialects import registry
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.orm import Session, SessionTransactionOrigin

from .._client.connection import begin_implicitly, query
from .._work.transaction import Marker, undo_job
from .lent_connection import LentConnection
from .running import WorkerConnection, running

_MARKER_SLOT = 1
_READ = re.compile(
    r"(\s|--[^\n]*\n|/\*.*?\*/)*(SELECT|VALUES|PRAGMA|EXPLAIN|WITH(?!.*\b(INSERT|UPDATE|DELETE|REPLACE)\s))",
    re.IGNORECASE | re.DOTALL,
)
_FOR_UPDATE = " /* FOR UPDATE */"
# In a batch, the undone writes may be those of other jobs, so batch.py runs the job again by itself, at no cost.
_UNDONE = (
    "A rollback has undone what the task had committed, or written on tasks.db, inside this transaction. "
    "Those writes last only once the job is done. To undo a part of a task, use `with session.begin_nested():`."
)
_FLUSH_FAILED = (
    "A flush of tasks.session() failed and undid the session's writes, but the task went on. "
    "Call session.rollback() after such an error, or write inside `with session.begin_nested():`."
)


class _Compiler(SQLiteCompiler):
    def for_update_clause(self, *args: Any, **kwargs: Any) -> str:
        """SQLite has no row locks. The session takes the file's write lock when it sees this comment."""
        return _FOR_UPDATE


class _Dialect(SQLiteDialect_pysqlite):
    """A dialect that can neither end its connection's transaction nor close the connection."""

    statement_compiler = _Compiler
    supports_statement_cache = True

    def _do_nothing(self, *args: Any, **kwargs: Any) -> None:
        pass

    do_commit = do_rollback = do_close = do_terminate = set_isolation_level = _do_nothing

    def on_connect(self) -> Callable[[Any], None]:
        add_functions: Any = super().on_connect()

        def prepare(db: Any) -> None:
            """Add regexp() and floor() only where they are missing, because tasks.db shares the functions."""
            present = {(name, count) for name, _, _, _, count, _ in query(db._db, "PRAGMA function_list")}

            def add_if_missing(name: str, count: int, *args: Any, **kwargs: Any) -> None:
                if not present & {(name, count), (name, -1)}:
                    db.create_function(name, count, *args, **kwargs)

            add_functions(SimpleNamespace(create_function=add_if_missing))

        return prepare


registry.register("sqlite.msg_task", __name__, "_Dialect")


def engine_on(db: WorkerConnection) -> Engine:
    """Return the engine for the sessions of one worker."""
    lent = LentConnection(db)
    engine = create_engine("sqlite+msg_task://", creator=lambda: lent, poolclass=StaticPool, pool_reset_on_return=None)
    engine.update_execution_options(msg_lent=lent)
    return engine


class TaskSession(Session):
    """The session of one attempt, which its task and its commit callbacks share."""

    def __init__(self, engine: Engine, db: sqlite3.Connection) -> None:
        self._db = db
        self._lent: LentConnection = engine.get_execution_options()["msg_lent"]
        with self._lent.opening_session():
            self._connection = engine.connect()
        self._marker: Marker | None = None  # It precedes the session's writes, so it is undone with them.
        self._must_keep = False  # The transaction has writes that a rollback of the session must not undo.
        self._has_written = False  # The session has written since its own transaction began.
        self._is_exposed = False  # The task has taken the connection, so it may write unseen, as an enqueue does.
        self._failure: str | None = None
        self._has_ended = False
        super().__init__(self._connection, join_transaction_mode="control_fully")
        event.listen(self._connection, "before_cursor_execute", self._before_statement)
        event.listen(self._connection, "begin", self._begin)
        event.listen(self._connection, "commit", self._keep_writes)
        event.listen(self._connection, "rollback", self._undo_writes)

    def __enter__(self) -> "TaskSession":
        if self.in_transaction():  # An error in this block must not silently discard the task's earlier work.
            self.flush()
            self._keep_writes()
        return self

    def __exit__(self, type_: Any, value: Any, traceback: Any) -> None:
        if type_ is None:
            self.close()
        else:
            self.rollback()

    def close(self) -> None:
        """Keep the session's changes. Its objects stay attached, because the task may still use the session."""
        transaction = self.get_transaction()
        if transaction is None:
            return
        if not self.is_active:  # Raising here could hide the task's own error.
            self._failure = self._failure or _FLUSH_FAILED
            self.rollback()
        elif transaction.origin is SessionTransactionOrigin.AUTOBEGIN and not self.in_nested_transaction():
            self._commit_without_expiry()
        else:  # The task has begun this transaction, and may still end it.
            self.flush()

    def reset(self) -> None:
        self.close()
        self.expunge_all()

    def get_bind(self, *args: Any, **kwargs: Any) -> Any:
        self._refuse_if_ended()
        return super().get_bind(*args, **kwargs)

    def connection(self, *args: Any, **kwargs: Any) -> Any:
        self._is_exposed = True
        return super().connection(*args, **kwargs)

    def has_changes(self) -> bool:
        """Tell whether a flush may write."""
        return self.is_active and bool(self.new or self.dirty or self.deleted)

    def is_unfinished(self) -> bool:
        """Tell whether the session has unflushed changes or a failure, or the task has begun its transaction."""
        transaction = self.get_transaction()
        is_explicit = transaction is not None and transaction.origin is not SessionTransactionOrigin.AUTOBEGIN
        return is_explicit or self.has_changes() or not self.is_active or self._failure is not None

    def start_over(self) -> None:
        """Forget the transaction that a step has just committed or rolled back. The objects will be read again."""
        self._marker, self._must_keep, self._failure = None, False, None
        self.rollback()
        self.expire_all()

    def finish(self) -> None:
        """Flush the session, and raise if writes are gone that the task relies on."""
        self.close()
        if self.in_transaction():
            self._commit_without_expiry()
        if self._failure or (self._marker and not _is_present(self._marker)):
            raise sqlite3.OperationalError(self._failure or _UNDONE)

    def discard(self) -> None:
        """End the session without ending a transaction. The worker commits or undoes its writes."""
        self._has_ended = True
        if self._connection.in_nested_transaction():
            self._connection.invalidate()  # Closing would roll back to a savepoint that may be gone.
        super().close()
        self._connection.close()
        self._lent.repeat_pragmas()

    def _commit_without_expiry(self) -> None:
        expires, self.expire_on_commit = self.expire_on_commit, False
        try:
            self.commit()
        finally:
            self.expire_on_commit = expires

    def _refuse_if_ended(self, *_: object) -> None:
        if current := running.get():
            current.refuse_if_ended()
        if self._has_ended:
            raise RuntimeError("The task of this session has ended. Call tasks.session() in each task.")

    def _before_statement(self, _connection: object, _cursor: object, statement: str, *_: object) -> None:
        keyword = statement.lstrip().upper()
        if keyword.startswith(("COMMIT", "END")):
            raise RuntimeError("Only the worker may commit a task's transaction. Call session.commit() instead.")
        if _FOR_UPDATE in statement:
            begin_implicitly(self._db)
        # The sqlite3 module opens no transaction for SAVEPOINT, CREATE or `WITH ... INSERT`, so they would commit.
        if not _READ.match(statement) and not keyword.startswith("BEGIN"):
            self._has_written = True
            begin_implicitly(self._db)
            self._set_marker()

    def _set_marker(self) -> None:
        if not self._marker:
            self._marker = Marker(self._db, _MARKER_SLOT)
            self._marker.set()

    def _begin(self, *_: object) -> None:
        self._has_written = False
        self._keep_writes()

    def _keep_writes(self, *_: object) -> None:
        if self._db.in_transaction:
            self._set_marker()
        self._must_keep = self._marker is not None

    def _undo_writes(self, *_: object) -> None:
        if self._has_ended or (self._must_keep and not self._has_written and not self._is_exposed):
            return
        if not self._must_keep:
            self._marker = None
        elif self._db.in_transaction:
            self._failure = _UNDONE
        undo_job(self._db)


event.listen(TaskSession, "before_attach", TaskSession._refuse_if_ended)


def _is_present(marker: Marker) -> bool:
    with suppress(sqlite3.OperationalError):  # The rollback may have undone the creation of the marker's table too.
        return marker.is_present()
    return False
