"""When a worker claims, how many jobs, and when it leaves the write lock to other connections."""

import sqlite3
import time
from collections import deque
from contextlib import suppress

from .._client.connection import query
from .attempt import Attempt
from .leases import Leases
from .transaction import TAKE_WRITE_LOCK, commit, rollback

_BEGIN_TRIES = 4
_WORKS_S = 0.004  # A handler that takes this long does more than write.
_LONG_PAUSE_MS = 100  # Only the rare, long pause of msg_yield_ms reaches this.


class Claimer:
    """Supplies a worker with jobs. `waiting` has those that are claimed and not started, in order.

    prefetches: claim the next jobs in the transaction that acknowledges the last one.
    yields: the worker would hold the file's write lock for most of the time if it never paused.
    """

    def __init__(self, leases: Leases, batch: int, *, prefetches: bool, yields: bool) -> None:
        self.waiting: deque[Attempt] = deque()
        self._leases = leases
        self._batch = self._count = batch
        self._prefetches = prefetches
        self._yields = yields
        self._busy_since: float | None = None  # The worker has had a backlog since this time.
        self._least_pause_ms = 0

    def claim(self, db: sqlite3.Connection, room: int, wait_ms: int, prefetch: bool = False) -> list[Attempt]:
        """Claim one batch, or one job for each of `room` concurrent handlers."""
        if self._busy_since is not None:
            wait_ms = 0  # Only an empty claim shows that the backlog has ended.
        attempts = self._leases.claim(db, room * self._count, wait_ms, isolate=self._batch > 1, prefetch=prefetch)
        if not attempts:
            self._busy_since = None
            return attempts
        # A claim that isolates a job has to give back the others, so the next one asks for few.
        self._count = min(self._batch, 2 * len(attempts))
        if self._yields and self._busy_since is None:
            self._busy_since = time.monotonic()
        return attempts

    def begin(self, db: sqlite3.Connection) -> None:
        """Take the write lock for a batch. Give it back if it came during a pause, which a batch could fill."""
        for tries_left in reversed(range(_BEGIN_TRIES)):
            query(db, "BEGIN")
            query(db, TAKE_WRITE_LOCK)
            if not tries_left or not (pause_s := self.pause_s(db)):
                return
            rollback(db)
            time.sleep(pause_s)

    def commit(self, db: sqlite3.Connection, goes_on: bool) -> None:
        """Commit acknowledgements with the renewals of the next jobs or, if the worker `goes_on`, their claim."""
        attempts = []
        try:
            if self.waiting:
                self._leases.confirm(db, self.waiting)
            elif self._prefetches and goes_on:
                attempts = self.claim(db, 1, 0, prefetch=True)
        except sqlite3.Error:
            # The loop meets the error again. It is the job's only if it has ended the transaction.
            if not db.in_transaction:
                raise
        try:
            commit(db)
        except sqlite3.Error:
            for attempt in attempts:
                self._leases.forget(attempt)
            raise
        self.waiting.extend(attempts)

    def note_handler(self, db: sqlite3.Connection, seconds: float) -> None:
        """Count the work of a handler as a pause.

        One that has written may have held the lock all the time, so the long pauses remain for it.
        """
        self._least_pause_ms = _LONG_PAUSE_MS if seconds >= _WORKS_S else 0
        if seconds >= _WORKS_S and self._busy_since is not None and not db.in_transaction:
            self._busy_since = time.monotonic()

    def pause_s(self, db: sqlite3.Connection) -> float:
        """Return how long the worker should pause now, so that other connections can write."""
        if self._busy_since is None:
            return 0
        busy_ms = int((time.monotonic() - self._busy_since) * 1000)
        with suppress(sqlite3.OperationalError):
            pause_ms = int(query(db, "SELECT msg_yield_ms(?)", busy_ms)[0][0])
            return pause_ms / 1000 if pause_ms >= self._least_pause_ms else 0
        return 0
