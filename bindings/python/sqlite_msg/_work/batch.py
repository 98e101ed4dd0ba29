"""Committing the jobs of a batch in groups.

A job whose handler wrote nothing needs no transaction, so its acknowledgement is deferred to the end
of its group. A job that wrote leaves its transaction open for the next handlers, but only if the
recent handlers were quick, because nobody can commit that transaction while a handler runs.
"""

import json
import logging
import math
import re
import sqlite3
import threading
import time
from collections import defaultdict

from .._client.connection import query
from .attempt import Attempt
from .claimer import Claimer
from .processor import Processor
from .steps import RunAlone
from .transaction import Marker, commit, implicit_transactions, rollback

_log = logging.getLogger("sqlite_msg")

_GROUP_S = 0.003  # A group starts no further handler after this time.
_OVERDUE_S = 0.1  # The second connection makes the deferred acknowledgements that are older than this.
_SLOW_S = 0.05  # A handler that takes this long counts as slow.
_QUICK_NEEDED = 100  # This many quick handlers must follow the start, and each _SLOW_S of a slow handler.
# A shared transaction causes these errors in a handler that runs BEGIN or writes on another connection.
_NEEDS_NO_TRANSACTION = re.compile("(within a|inside this) transaction|is locked|msg: (BUSY|LOCKED)")


class Batch:
    """Runs the waiting jobs of a worker with `batch`."""

    def __init__(self, processor: Processor, claimer: Claimer) -> None:
        self._processor = processor
        self._claimer = claimer
        self._quick_needed: float = _QUICK_NEEDED  # It is infinite once handlers need their own transactions.
        # These four belong to the running group.
        self._began_at = 0.0
        self._shared: list[Attempt] = []  # These jobs are acknowledged in the open transaction.
        self._committed: list[Attempt] = []
        self._failures: list[tuple[Attempt, BaseException]] = []
        # The worker appends to `_deferred` without the lock, and takes the lock only outside a transaction.
        self._deferred: list[Attempt] = []
        self._lock = threading.Lock()  # It guards the acknowledgement of `_deferred`.

    async def process_group(self) -> None:
        """Run at least one waiting job, and settle all that have run."""
        processor, db = self._processor, self._processor.db
        self._shared, self._committed, self._failures = [], [], []
        with implicit_transactions(db):
            try:
                await self._run_handlers()
                if self._shared:
                    self._commit_shared()
            finally:
                if processor.is_original_process():
                    rollback(db)
        for attempt in self._committed:
            processor.count_as_done(attempt)
        await self._acknowledge_deferred()
        while self._failures:
            await processor.give_back(*self._failures.pop())

    async def _run_handlers(self) -> None:
        """Run handlers until the group has to end."""
        processor, db, waiting = self._processor, self._processor.db, self._claimer.waiting
        marker = Marker(db, 0)
        now = self._began_at = time.perf_counter()  # monotonic() may have steps of 16 ms on Windows.
        while True:
            attempt, started_at = waiting.popleft(), now
            try:
                await (self._run_in_savepoint if self._shared else self._run_outside_transaction)(db, attempt, marker)
            except BaseException as error:
                if not processor.is_original_process():
                    raise
                self._failures.append((attempt, error))
            now = time.perf_counter()
            if now - started_at >= _SLOW_S:
                self._quick_needed = max(self._quick_needed, int(_QUICK_NEEDED * (now - started_at) / _SLOW_S))
            elif self._quick_needed:
                self._quick_needed -= 1
            if self._failures or processor.stopped or not waiting or waiting[0].alone or waiting[0].is_lost():
                return
            if now - self._began_at >= _GROUP_S or (self._shared and (self._quick_needed or self._claimer.pause_s(db))):
                return

    async def _run_outside_transaction(self, db: sqlite3.Connection, attempt: Attempt, marker: Marker) -> None:
        """Run a job that holds no lock and no snapshot until it writes."""
        changes = db.total_changes
        await self._processor.call_handler(attempt)
        if not db.in_transaction and db.total_changes != changes:
            self._quick_needed = math.inf  # The next handler's rollback would repeat what this one has committed.
        if db.in_transaction or attempt.callbacks or db.total_changes != changes:
            await self._processor.acknowledge(attempt, changes)
            marker.set()
            self._shared.append(attempt)
        else:
            attempt.keep_result()
            self._deferred.append(attempt)

    async def _run_in_savepoint(self, db: sqlite3.Connection, attempt: Attempt, marker: Marker) -> None:
        """Run a job in the transaction of earlier jobs. A failure undoes only its own writes."""
        error = None
        try:
            query(db, "SAVEPOINT msg_job")
        except sqlite3.Error:  # An earlier handler may have left a statement running.
            self._shared.append(attempt)
            self._repeat_shared()
            return
        attempt.shares_transaction = True
        try:
            await self._processor.call_handler(attempt)
            await self._processor.acknowledge(attempt, -1)
        except BaseException as failure:
            if not self._processor.is_original_process():
                raise
            error = failure
        attempt.shares_transaction = False
        runs_again = isinstance(error, RunAlone) or _needs_no_transaction(error)
        if runs_again:
            self._quick_needed = math.inf
            self._repeat(attempt)
        try:
            if error:
                query(db, "ROLLBACK TO msg_job")
            query(db, "RELEASE msg_job")
        except sqlite3.Error as failure:
            if "no such savepoint" not in str(failure):
                rollback(db)
                error = error or failure
            # The handler or SQLite has ended the transaction. What is open now is this job's alone.
            if marker.is_present():
                self._committed += self._shared
                self._shared = []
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

    def _commit(self) -> None:
        """Commit, and claim the next batch only if nothing else of this group is left to settle."""
        goes_on = not (self._failures or self._deferred or self._processor.stopped)
        self._claimer.commit(self._processor.db, goes_on)

    def _commit_shared(self) -> None:
        try:
            self._commit()
            self._committed += self._shared
        except sqlite3.Error as error:
            if len(self._shared) == 1:
                self._failures.append((self._shared[0], error))
            else:  # A refused commit does not name the job at fault.
                _log.warning("A batch on %r is repeated job by job: %s", self._shared[0].job.topic, error)
                self._repeat_shared()

    def _repeat_shared(self) -> None:
        while self._shared:
            self._repeat(self._shared.pop())

    def _repeat(self, attempt: Attempt) -> None:
        attempt.alone = True
        self._claimer.waiting.appendleft(attempt)

    async def _acknowledge_deferred(self) -> None:
        processor, db = self._processor, self._processor.db
        with self._lock:
            deferred, self._deferred = self._deferred, []
        remaining = [attempt for attempt in deferred if not attempt.acknowledged]
        try:
            if remaining:
                self._claimer.begin(db)
            if remaining and _acknowledge_all(db, remaining):
                self._commit()
                for attempt in remaining:
                    attempt.acknowledged = True
        except sqlite3.Error:
            pass  # Each job meets the error again below, where it is waited out or reported.
        finally:
            rollback(db)
        for attempt in deferred:
            if attempt.acknowledged:
                processor.count_as_done(attempt)
            else:
                await processor.process(attempt, has_run=True)

    def acknowledge_overdue(self, db: sqlite3.Connection) -> None:
        """Acknowledge the jobs that wait behind a slow handler. This runs on the second connection."""
        with self._lock:
            if time.perf_counter() - self._began_at < _OVERDUE_S:
                return
            for attempt in [each for each in self._deferred if not each.acknowledged and not each.lost]:
                try:
                    query(db, "BEGIN")
                    attempt.acknowledge(db)
                    commit(db)
                except sqlite3.Error as error:  # The worker settles the job at the end of its group.
                    rollback(db)
                    if not isinstance(error, sqlite3.IntegrityError):
                        return
                    attempt.lost = True
                else:
                    attempt.acknowledged = True
                    self._claimer.forget(attempt)


def _needs_no_transaction(error: BaseException | None) -> bool:
    """Tell whether a handler may have failed only because a transaction was open when it started."""
    causes = (error, error and error.__cause__)  # Frameworks wrap the driver's error.
    return any(isinstance(each, sqlite3.Error) and _NEEDS_NO_TRANSACTION.search(str(each)) for each in causes)


def _acknowledge_all(db: sqlite3.Connection, attempts: list[Attempt]) -> bool:
    """Acknowledge jobs in the open transaction. Return False if one is lost, or its result cannot be stored."""
    by_token = defaultdict(list)
    for attempt in attempts:
        by_token[attempt.job.token].append(attempt)
    for token, jobs in by_token.items():
        for start in range(0, len(jobs), 100):  # SQLite limits a function to 127 arguments.
            part = jobs[start : start + 100]
            ids = json.dumps([attempt.job.id for attempt in part], separators=(",", ":"))
            sql, results = "SELECT msg_ack(?, ?)", []
            if any(attempt.kept_result for attempt in part):
                bound = [attempt.kept_result or ("?", None) for attempt in part]
                sql = f"SELECT msg_ack_results(?, ?, {', '.join(placeholder for placeholder, _ in bound)})"
                results = [result for _, result in bound]
            try:
                if query(db, sql, ids, token, *results) != [(len(part),)]:
                    return False
            except (ValueError, OverflowError):  # SQLite cannot take this text or number.
                return False
    return True
