"""The transaction scope of a batch, which commits its jobs in groups.

A job whose handler wrote nothing needs no transaction, so its acknowledgement is deferred to the end
of its group. A job that wrote leaves its transaction open for the next handlers, but only if the
recent handlers were quick, because nobody can commit that transaction while a handler runs.
"""

import itertools
import logging
import math
import sqlite3
import threading
import time

from .._client import errors
from .._client.connection import query
from .attempt import Attempt
from .endings import DONE
from .scopes import Scope
from .state import RunState
from .steps import RunAlone
from .transaction import ImplicitTransactions, commit, rollback

_log = logging.getLogger("sqlite_msg")

_GROUP_S = 0.003  # A group starts no further handler after this time.
_OVERDUE_S = 0.1  # The second connection makes the deferred acknowledgements that are older than this.
_SLOW_S = 0.05  # A handler that takes this long counts as slow.
_QUICK_NEEDED = 100  # This many quick handlers must follow the start, and each _SLOW_S of a slow handler.

_numbers = itertools.count(1)


class Marker:
    """A temporary row that tells whether a handler has rolled back the transaction that wrote it.

    The sqlite3 module has no rollback hook. Create a marker outside a transaction.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        query(db, "CREATE TEMP TABLE IF NOT EXISTS _msg_markers(slot INTEGER PRIMARY KEY, number) WITHOUT ROWID")
        self._db, self._number = db, 0

    def set(self) -> None:
        self._number = next(_numbers)
        query(self._db, "REPLACE INTO temp._msg_markers VALUES (0, ?)", self._number)

    def is_present(self) -> bool:
        return bool(query(self._db, "SELECT 1 FROM temp._msg_markers WHERE number = ?", self._number))


class Batch(Scope):
    """Runs a group of the waiting jobs on the worker's own connection."""

    def __init__(self, state: RunState) -> None:
        super().__init__(state)
        self._claimer = state.claimer
        self._quick_needed: float = _QUICK_NEEDED  # It is infinite once handlers need their own transactions.
        self._suspect: Attempt | None = None  # This job may have failed only because it shared a transaction.
        self._alone: set[Attempt] = set()  # A shared transaction was rolled back, so these run again in their own.
        # These three belong to the running group.
        self._began_at = 0.0
        self._shared: list[Attempt] = []  # These jobs are acknowledged in the open transaction.
        self._finished: list[Attempt] = []  # These are committed, or have failed.
        # The worker appends to `_deferred` without the lock, and takes the lock only outside a transaction.
        self._deferred: list[Attempt] = []
        self._lock = threading.Lock()  # It guards the acknowledgement of `_deferred`.
        self.state.background.timer = self._acknowledge_overdue

    def run(self, attempt: Attempt) -> list[Attempt]:
        if attempt in self._alone:
            self._alone.remove(attempt)
            super().run(attempt)
            if attempt is self._suspect and attempt.error is None:
                self._quick_needed = math.inf
            return [attempt]
        db, self._shared, self._finished = self.db, [], []
        with ImplicitTransactions(db):
            try:
                self._run_handlers(db, attempt)
                if self._shared:
                    self._commit_shared()
            finally:
                if self.state.is_original_process():
                    rollback(db)
        with self._lock:
            deferred, self._deferred = self._deferred, []
        return deferred + self._finished

    def _run_handlers(self, db: sqlite3.Connection, attempt: Attempt) -> None:
        """Run handlers until the group has to end."""
        state, waiting, marker = self.state, self._claimer.waiting, Marker(db)
        now = self._began_at = time.perf_counter()  # monotonic() may have steps of 16 ms on Windows.
        while True:
            started_at = now
            try:
                (self._run_in_savepoint if self._shared else self._run_outside_transaction)(db, attempt, marker)
            except BaseException as error:
                self._note_failure(attempt, error)
            now = time.perf_counter()
            if now - started_at >= _SLOW_S:
                self._quick_needed = max(self._quick_needed, int(_QUICK_NEEDED * (now - started_at) / _SLOW_S))
            elif self._quick_needed:
                self._quick_needed -= 1
            if attempt.ending or state.stopped or not waiting:
                return
            if waiting[0] in self._alone or waiting[0].is_obsolete():
                return
            if now - self._began_at >= _GROUP_S or (self._shared and (self._quick_needed or self._claimer.pause_s(db))):
                return
            attempt = waiting.popleft()

    def _run_outside_transaction(self, db: sqlite3.Connection, attempt: Attempt, marker: Marker) -> None:
        """Run a job that holds no lock and no snapshot until it writes."""
        changes = self._changes = db.total_changes
        self._call(attempt)
        if attempt.ending:  # The handler has completed the job.
            return self._finished.append(attempt)
        if not db.in_transaction and db.total_changes != changes:
            self._quick_needed = math.inf  # The next handler's rollback would repeat what this one has committed.
        if db.in_transaction or db.total_changes != changes:
            self.acknowledge(attempt, changes)
            marker.set()
            self._shared.append(attempt)
        else:
            attempt.keep_result()
            self._deferred.append(attempt)

    def _run_in_savepoint(self, db: sqlite3.Connection, attempt: Attempt, marker: Marker) -> None:
        """Run a job in the transaction of earlier jobs. A failure undoes only its own writes."""
        error = None
        try:
            query(db, "SAVEPOINT msg_job")
        except sqlite3.Error:  # An earlier handler may have left a statement running.
            self._shared.append(attempt)
            self._repeat_shared()
            return
        self.is_shared, self._changes = True, db.total_changes
        try:
            self._call(attempt)
            self.acknowledge(attempt, -1)
        except BaseException as failure:
            if not self.state.is_original_process():
                raise
            error = failure
        self.is_shared = False
        if isinstance(error, RunAlone):
            self._quick_needed = math.inf
        if runs_again := isinstance(error, RunAlone) or _may_need_own_transaction(error):
            self._suspect = attempt
            self._repeat(attempt)
        try:
            if error:
                query(db, "ROLLBACK TO msg_job")
            query(db, "RELEASE msg_job")
        except sqlite3.Error as failure:
            if errors.result_code(failure) != sqlite3.SQLITE_ERROR:  # That code means that the savepoint is gone.
                rollback(db)
                error = error or failure
            # The handler or SQLite has ended the transaction. What is open now is this job's alone.
            if marker.is_present():
                self._note_commit()
                self._quick_needed = math.inf
            else:
                self._repeat_shared()
            if not error:
                marker.set()
        if runs_again:
            return
        if error:
            raise error
        self._shared.append(attempt)

    def _note_failure(self, attempt: Attempt, error: BaseException) -> None:
        self.state.note_failure(attempt, error)
        self._finished.append(attempt)

    def _note_commit(self) -> None:
        for attempt in self._shared:
            attempt.end(DONE)
        self._finished += self._shared
        self._shared = []

    def _commit_shared(self) -> None:
        try:
            self._claimer.commit(self.db, settled=self._shared)
            self._note_commit()
        except sqlite3.Error as error:
            if len(self._shared) == 1:
                self._note_failure(self._shared[0], error)
            else:  # A refused commit does not name the job at fault.
                _log.warning("A batch on %r is repeated job by job: %s", self._shared[0].job.topic, error)
                self._repeat_shared()

    def _repeat_shared(self) -> None:
        while self._shared:
            self._repeat(self._shared.pop())

    def _repeat(self, attempt: Attempt) -> None:
        attempt.reset()
        self._alone.add(attempt)
        self._claimer.waiting.appendleft(attempt)

    def _acknowledge_overdue(self, db: sqlite3.Connection) -> None:
        """Acknowledge the jobs that wait behind a slow handler. This runs on the second connection."""
        with self._lock:
            if time.perf_counter() - self._began_at < _OVERDUE_S:
                return
            for attempt in [each for each in self._deferred if not each.ending]:
                try:
                    query(db, "BEGIN")
                    attempt.acknowledge(db)
                    commit(db)
                except sqlite3.Error as error:  # The worker settles the job at the end of its group.
                    rollback(db)
                    if not isinstance(error, sqlite3.IntegrityError):
                        return
                    attempt.fail(error)
                else:
                    attempt.end(DONE)
                    self._claimer.forget(attempt)


def _may_need_own_transaction(error: BaseException | None) -> bool:
    """Tell whether a handler may have failed only because a transaction was open when it started.

    That happens if it runs BEGIN, writes on another connection or rolls back. SQLite has no code for all of these.
    """
    if (cause := errors.driver_error(error)) is None:
        return False
    if code := errors.engine_code(cause):
        return code in ("BUSY", "LOCKED", "MISUSE")
    return isinstance(cause, sqlite3.OperationalError)
