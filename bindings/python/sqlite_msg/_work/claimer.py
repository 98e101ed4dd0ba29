"""When a worker claims, how many jobs, and when it leaves the write lock to other connections."""

import json
import logging
import sqlite3
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from .._client.connection import query
from .attempt import Attempt, claim
from .plan import Plan
from .transaction import TAKE_WRITE_LOCK, commit, rollback

_log = logging.getLogger("sqlite_msg")

_BEGIN_TRIES = 4
_WORKS_S = 0.004  # A handler that takes this long does more than write.
_LONG_PAUSE_MS = 100  # Only the rare, long pause of msg_yield_ms reaches this.


class Claimer:
    """Supplies a worker with jobs. `waiting` has those that are claimed and not started, in order.

    The thread of the second connection uses it too, which is safe because `_held` is only changed
    and copied by single dict operations.
    """

    def __init__(self, plan: Plan, is_local: bool) -> None:
        self.waiting: deque[Attempt] = deque()
        self._held: dict[Attempt, None] = {}
        self._plan = plan
        self.is_local = is_local
        self._most = self._count = plan.batch * plan.concurrency
        # The next jobs are claimed in the transaction that acknowledges the last one.
        self._prefetches = is_local and plan.concurrency == 1 and plan.handler_in_transaction and not plan.transaction
        # The worker would hold the file's write lock for most of the time if it never paused.
        self._yields = (is_local or plan.batch > 1) and plan.handler_in_transaction
        self._busy_since: float | None = None  # The worker has had a backlog since this time.
        self._least_pause_ms = 0
        if not is_local:
            # The usual msg_acks locks the file, so even a job that wrote nothing would go through the outbox.
            with suppress(sqlite3.DatabaseError):  # An authorizer may forbid this.
                query(plan.connection(), "CREATE VIRTUAL TABLE IF NOT EXISTS temp.msg_acks USING msg_acks")

    def claim(self, db: sqlite3.Connection, room: int, wait_ms: int, prefetch: bool = False) -> list[Attempt]:
        """Claim one batch, or one job for each of `room` concurrent handlers."""
        if self._busy_since is not None:
            wait_ms = 0  # Only an empty claim shows that the backlog has ended.
        plan, count = self._plan, min(room * self._plan.batch, self._count)
        attempts = claim(
            db, plan.topic, count, plan.lease_ms, wait_ms, isolate=self._most > 1, prefetch=prefetch, renew=True
        )
        if not attempts:
            self._busy_since = None
            return attempts
        self._held.update(dict.fromkeys(attempts))
        plan.claimed([attempt.job for attempt in attempts])
        # A claim that isolates a job has to give back the others, so the next one asks for few.
        self._count = min(self._most, 2 * (len(attempts) if len(attempts) < count else self._count))
        if self._yields and self._busy_since is None:
            self._busy_since = time.monotonic()
        return attempts

    def held(self) -> list[Attempt]:
        """Return the jobs that are claimed and not settled."""
        return list(self._held)

    def forget(self, attempt: Attempt) -> None:
        self._held.pop(attempt, None)
        attempt.callbacks = attempt.result = attempt.renewed_by = None

    def abandon(self, attempts: Sequence[Attempt], error: BaseException | None) -> None:
        for attempt in attempts:
            _log.warning("Job %s was not released, and returns when its lease ends: %s", attempt.job.id, error)
            attempt.abandon()
            self.forget(attempt)

    def release(self, db: sqlite3.Connection, attempts: Sequence[Attempt]) -> None:
        """Return jobs to their places in the queue at no cost of an attempt."""
        if not attempts:
            return
        claims = json.dumps([{"id": attempt.job.id, "token": attempt.job.token} for attempt in attempts])
        try:
            query(db, "SELECT msg_release(?, NULL, NULL, 1)", claims)
        except sqlite3.Error as error:
            self.abandon(attempts, error)
        for attempt in attempts:
            self.forget(attempt)

    def begin(self, db: sqlite3.Connection) -> None:
        """Begin the transaction that acknowledges a batch.

        A local store needs the write lock. Give it back if it came during a pause, which a batch could fill.
        """
        if not self.is_local:
            query(db, "BEGIN")  # Without the lock, the commit goes straight to the server.
            return
        for tries_left in reversed(range(_BEGIN_TRIES)):
            query(db, "BEGIN")
            query(db, TAKE_WRITE_LOCK)
            if not tries_left or not (pause_s := self.pause_s(db)):
                return
            rollback(db)
            time.sleep(pause_s)

    def commit(self, db: sqlite3.Connection, goes_on: bool) -> None:
        """Commit acknowledgements and, if the worker `goes_on`, the claim of the next jobs."""
        attempts = []
        try:
            if self._prefetches and goes_on and not self.waiting:
                attempts = self.claim(db, 1, 0, prefetch=True)
        except sqlite3.Error:
            # The loop meets the error again. It is the job's only if it has ended the transaction.
            if not db.in_transaction:
                raise
        try:
            commit(db)
        except sqlite3.Error:
            for attempt in attempts:
                self.forget(attempt)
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
        try:
            pause_ms = int(query(db, "SELECT msg_yield_ms(?)", busy_ms)[0][0])
        except sqlite3.OperationalError:
            return 0
        return pause_ms / 1000 if pause_ms >= self._least_pause_ms else 0
