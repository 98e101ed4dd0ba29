"""The transaction scope: on which connection a job runs, and how its writes commit with its acknowledgement.

A job without writes on that connection leaves its scope unacknowledged, and settler.py settles it.
"""

import gc
import itertools
import logging
import math
import sqlite3
import time
from contextlib import suppress

from .._client.connection import is_outage, is_temporary, query, require_server
from .attempt import Attempt
from .endings import DONE
from .handler import call_handler
from .state import RunState
from .transaction import (
    LOCKED_S,
    ImplicitTransactions,
    commit,
    has_open_cursor,
    reset_cursors,
    rollback,
    run_blocking,
)

_log = logging.getLogger("sqlite_msg")

_WARN_AFTER_S = 4  # This is within the default busy timeout, so one whole wait for the lock is enough.
_WAITS_FOR_LOCK = (
    "The worker waits for the write lock to acknowledge its finished jobs, which run again if it is stopped now. "
    "Another program has the lock, or a task has left a write transaction open. A task must commit or roll back "
    "before it returns, for example by writing in a `with db:` block."
)


class Scope:
    """The worker's own connection. If the handler shares it, a transaction begins at the handler's first write."""

    def __init__(self, state: RunState) -> None:
        self.state = state
        self._changes = 0  # This was the connection's total_changes before the job's transaction.
        # The cursors of the worker's caller must stay open.
        self._owns_cursors = not (self.opened and has_open_cursor(self.db))

    @property
    def db(self) -> sqlite3.Connection:
        return self.state.worker.db

    @property
    def opened(self) -> sqlite3.Connection | None:
        """This is `db`, or None if that has yet to be opened."""
        return self.state.worker.db

    @property
    def watched(self) -> sqlite3.Connection | None:
        """This is `opened` if an open transaction there is the running job's. Any thread may read it."""
        return self.opened

    @property
    def handler_db(self) -> sqlite3.Connection | None:
        """This is `db` if the handler's writes there commit with its job. A task cannot reach that connection."""
        return self.db if self.state.worker._shares_connection else None

    def has_writes(self) -> bool:
        """Tell whether the running handler has writes that wait for the job's acknowledgement."""
        with suppress(sqlite3.ProgrammingError):  # The handler has closed the connection.
            return bool((db := self.handler_db) and db.in_transaction and db.total_changes != self._changes)
        return False

    def run(self, attempt: Attempt) -> None:
        """Execute the job, and commit it if it has written on this connection."""
        try:
            self._execute(attempt)
            if attempt.completion:  # Its own transaction has made the job done, so this one must not commit.
                self._undo()
            elif not attempt.ending:
                self._keep_result(attempt)
        except BaseException as error:
            self._fail(attempt, error)

    async def run_on_loop(self, attempt: Attempt) -> None:
        """Execute an async task in the running event loop, and leave its commit to the worker."""
        try:
            await call_handler(self.state, self, attempt, may_await=True)
            if not attempt.ending:
                self._keep_result(attempt)
        except BaseException as error:
            self.state.note_failure(attempt, error)

    def commit(self, attempt: Attempt) -> None:
        """Commit by itself a job whose handler has ended outside a transaction, and outlast an outage."""
        try:
            while not self._try_commit(attempt):
                time.sleep(LOCKED_S)
                self._wait_for_server()
        except BaseException as error:
            self._fail(attempt, error)

    def close(self) -> None:
        """Give up a connection that the scope has opened."""

    def is_free(self) -> bool:
        return not self.db.in_transaction

    def pause_for_lock(self, seconds: float) -> None:
        """Pause after a temporary error. Its cause may be a connection that a handler has left unclosed."""
        gc.collect()  # Only the garbage collector closes such a connection, and ends its transaction.
        time.sleep(seconds)

    def reset_cursors(self) -> bool:
        """Free the lock or snapshot of a cursor that a handler has left open. Tell whether there was one."""
        if not (self._owns_cursors and self.opened and has_open_cursor(self.db)):
            return False
        reset_cursors(self.db)
        return not has_open_cursor(self.db)

    def _keep_result(self, attempt: Attempt) -> None:
        attempt.keep_result()
        if attempt.kept_result is None:
            self.state.worker._succeeded(attempt.job)

    def _acknowledge(self, attempt: Attempt) -> None:
        db = self.db
        has_written = db.in_transaction and db.total_changes != self._changes
        warns_at = time.monotonic() + _WARN_AFTER_S
        for tries in itertools.count():
            if tries:
                self._wait_for_server()
            if not db.in_transaction:
                query(db, "BEGIN")
            try:
                return attempt.acknowledge(db)
            except sqlite3.OperationalError as error:
                if has_written or not is_temporary(error) or (tries and self.state.stopped):
                    raise
                if not is_outage(error) and time.monotonic() >= warns_at:
                    warns_at = math.inf
                    _log.warning(_WAITS_FOR_LOCK)
            commit(db)  # The transaction has only read, and its snapshot may be too old for a write.
            if tries:
                self.reset_cursors()
                self.pause_for_lock(LOCKED_S)

    def _execute(self, attempt: Attempt) -> None:
        if not (db := self.handler_db):
            return self._call(attempt)
        with ImplicitTransactions(db):
            self._changes = db.total_changes
            self._call(attempt)
            if not attempt.ending and db.in_transaction:
                self._commit(attempt)

    def _call(self, attempt: Attempt) -> None:
        run_blocking(call_handler(self.state, self, attempt, may_await=False))

    def _commit(self, attempt: Attempt) -> None:
        self._acknowledge(attempt)
        self.state.claimer.commit(self.db, [attempt])
        attempt.end(DONE)

    def _try_commit(self, attempt: Attempt) -> bool:
        """Return False if an outage has failed the transaction, which had nothing but the acknowledgement."""
        self._changes = self.db.total_changes
        try:
            self._commit(attempt)
        except sqlite3.Error as error:
            if not is_outage(error) or self.state.stopped:
                raise
            self._undo()
        return attempt.ending is DONE

    def _wait_for_server(self) -> None:
        """Wait outside a transaction until the server answers."""
        has_waited = False
        while not self.state.claimer.is_local:
            try:
                return require_server(self.db)
            except sqlite3.DatabaseError as error:
                if self.state.stopped:
                    raise
                if not has_waited:
                    _log.warning("A finished job on %r waits for the server: %s", self.state.worker.topic, error)
            has_waited = True
            time.sleep(LOCKED_S)

    def _fail(self, attempt: Attempt, error: BaseException) -> None:
        self.state.note_failure(attempt, error)
        self._undo()

    def _undo(self) -> None:
        with suppress(sqlite3.ProgrammingError):  # The handler has closed the connection.
            if db := self.opened:
                rollback(db)
