"""When a worker claims, for how many free slots, and when it leaves the write lock to other connections."""

import json
import logging
import os
import sqlite3
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress

from .._client.connection import ask_engine, query, query_messages
from .._client.options import duration_ms
from .attempt import CLAIM, Attempt
from .base import MAX_JOBS, BaseWorker
from .transaction import commit

_log = logging.getLogger("sqlite_msg")

_WORKS_S = 0.004  # A handler that takes this long does more than write.
_LONG_PAUSE_MS = 100  # Only the rare, long pause of msg_yield_ms reaches this.
_DUE_MARGIN_S = 0.05  # The store has certainly ended a snooze this long after its delay.

Room = tuple[int, bool | None]  # This is a number of free slots, and their kind unless any will do.


class Claimer:
    """Supplies a worker with jobs. `waiting` has those that are claimed and not started, in order.

    The thread of the second connection uses it too, which is safe because `_held` is only changed
    and copied by single dict operations.
    """

    def __init__(self, worker: BaseWorker, is_local: bool, is_stopped: Callable[[], bool]) -> None:
        self.waiting: deque[Attempt] = deque()
        self.pending: Future[list[Attempt]] | None = None  # The second connection is making a claim,
        self.pending_room: Room = 0, None  # for this room.
        self.postponed_until = 0.0  # All the postponed jobs are ready again at this time.
        self._held: dict[Attempt, None] = {}
        self.worker, self._slots, self.is_local, self.is_stopped = worker, worker._slots(), is_local, is_stopped
        self._kinds = worker._kinds() if self._slots > 1 else {}
        self._backlog_kind: bool | None = None  # The last claim was for all kinds, and has found only this one.
        self._lease_ms = duration_ms("lease_ms", worker.lease_ms) if worker.lease_ms else None
        # The engine of this process renews the leases, until their jobs are settled or their connection closes.
        self.renewed_by = os.getpid() if worker._renews_leases else None
        self._release_on_hang = worker.batch * self._slots > 1 and worker._renews_leases and worker._may_hang()
        keeps_connection = worker._keeps_connection or self._slots > 1
        # The next jobs are claimed in the transaction that acknowledges the last ones.
        # Such a worker would hold the file's write lock for most of the time if it never paused.
        self._claims_in_commit = is_local and keeps_connection
        self._busy_since: float | None = None  # The worker has had a backlog since this time.
        self._least_pause_ms = 0
        self.outbox_file: str | None = None  # On MongoDB, a step is in this file until the server has it.
        if not is_local:
            # The usual msg_acks locks the file, so even a job that wrote nothing would go through the outbox.
            with suppress(sqlite3.DatabaseError):  # An authorizer may forbid this.
                self.outbox_file = query(worker.db, "PRAGMA database_list")[0][2]
                query(worker.db, "CREATE VIRTUAL TABLE IF NOT EXISTS temp.msg_acks USING msg_acks")

    def room(self, settled: Sequence[Attempt] = ()) -> Room:
        """Return what may be claimed, if these of the held jobs count as settled."""
        asked, asked_kind = self.pending_room if self.pending else (0, None)
        if (asked and asked_kind is None) or (len(self.waiting) >= self._slots and len(self._kinds) < 2):
            return 0, None
        held = self.held()
        if self._slots > 1 and any(attempt.runs_alone for attempt in held):
            return 0, None
        occupants = [attempt for attempt in set(held).difference(settled) if not attempt.is_deferred]
        if not self._kinds:
            return max(self._slots - len(occupants), 0), None
        # The prefetched jobs of one kind must not take the slots of the other.
        counts = Counter(attempt.is_async for attempt in occupants)
        taken = {key: min(counts[key], kind.size) for key, kind in self._kinds.items()}
        if (free := MAX_JOBS - asked - sum(taken.values())) <= 0:
            return 0, None
        rooms = {key: kind.size - taken[key] for key, kind in self._kinds.items() if key is not asked_kind}
        rooms = {key: min(room, free) for key, room in rooms.items() if room > 0}
        if len(rooms) < len(self._kinds):
            return next(((room, key) for key, room in rooms.items()), (0, None))
        # A claim for all kinds must fit the fullest one, so every second claim serves the other kind's backlog.
        least, key = min(rooms.values(), default=free), self._backlog_kind
        return (rooms[key], key) if key is not None and rooms[key] > least else (least, None)

    def claim(
        self, db: sqlite3.Connection, room: int, wait_ms: int, kind: bool | None = None, prefetch: bool = False
    ) -> list[Attempt]:
        if (self._busy_since is not None) if kind is None else kind is self._backlog_kind:
            wait_ms = 0  # Only an empty claim shows that the backlog has ended.
        worker, most = self.worker, min(room * self.worker.batch, MAX_JOBS)
        pattern, topics = (worker.topic, worker._only_topics) if kind is None else self._kinds[kind][1:]
        sql = f"{CLAIM} AND topic IN ({', '.join('?' * len(topics))})" if topics else CLAIM
        options = room, prefetch, worker._renews_leases, self._release_on_hang, *topics
        rows = query_messages(db, sql, pattern, most, self._lease_ms, wait_ms, *options)
        attempts = [Attempt(row, self) for row in rows]
        if len(self._kinds) > 1:
            found = {attempt.is_async for attempt in attempts}
            self._backlog_kind = found.pop() if kind is None and len(attempts) >= room and len(found) == 1 else None
        if not attempts:
            if kind is None:
                self._busy_since = None
            return attempts
        self._held.update(dict.fromkeys(attempts))
        worker._claimed(attempts)
        if self._claims_in_commit and self._busy_since is None:
            self._busy_since = time.monotonic()
        return attempts

    def held(self) -> list[Attempt]:
        """Return the jobs that are claimed and not settled."""
        return list(self._held)

    def forget(self, attempt: Attempt) -> None:
        self._held.pop(attempt, None)
        attempt.forget()

    def abandon(self, attempts: Sequence[Attempt], error: BaseException | None) -> None:
        for attempt in attempts:
            _log.warning("Job %s was not released, and returns when its lease ends: %s", attempt.job.id, error)
            attempt.abandon()
            self.forget(attempt)

    def release(self, db: sqlite3.Connection, attempts: Sequence[Attempt]) -> None:
        """Return jobs to their places in the queue at no cost of an attempt."""
        if not attempts:
            return
        given_back = set(attempts)
        self.waiting = deque(attempt for attempt in self.waiting if attempt not in given_back)
        claims = json.dumps([{"id": attempt.job.id, "token": attempt.job.token} for attempt in attempts])
        try:
            query(db, "SELECT msg_release(?, NULL, NULL, 1)", claims)
        except sqlite3.Error as error:
            self.abandon(attempts, error)
        for attempt in attempts:
            self.forget(attempt)
            self.worker._given_back(attempt.job)

    def postpone(self, db: sqlite3.Connection, attempt: Attempt) -> None:
        """Snooze a waiting job at no cost of an attempt, unless the engine says that it has waited long enough."""
        job = attempt.job
        if attempt.is_lost():  # The engine releases it if a running job hangs.
            return self.release(db, [attempt])
        if (delay_ms := ask_engine("SELECT msg_postpone_ms(?, ?)", job.id, job.attempts)) is None:
            return
        query(db, "SELECT msg_snooze(?, ?, ?)", job.id, delay_ms, job.token)
        self.postponed_until = time.monotonic() + delay_ms / 1000 + _DUE_MARGIN_S
        self.waiting.remove(attempt)
        self.forget(attempt)
        self.worker._given_back(attempt.job)

    def commit(self, db: sqlite3.Connection, settled: Sequence[Attempt]) -> None:
        """Commit the acknowledgement of these jobs on the worker's own connection, with the next claim."""
        attempts = []
        try:
            if self._claims_in_commit and not self.is_stopped() and (room := self.room(settled))[0]:
                attempts = self.claim(db, room[0], 0, room[1], prefetch=True)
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

    def note_handler(self, seconds: float) -> None:
        """Count the work of a handler as a pause, if the worker has waited for it.

        One that has written may have held the lock all the time, so the long pauses remain for it.
        """
        if self._slots > 1:
            return
        self._least_pause_ms = _LONG_PAUSE_MS if seconds >= _WORKS_S else 0
        if seconds >= _WORKS_S and self._busy_since is not None and not self.worker.db.in_transaction:
            self._busy_since = time.monotonic()

    def pause_s(self, db: sqlite3.Connection) -> float:
        """Return how long the worker should pause now, so that other connections can write."""
        busy_since = self._busy_since  # A claim on the second connection can reset it at any time.
        if busy_since is None:
            return 0
        busy_ms = int((time.monotonic() - busy_since) * 1000)
        try:
            pause_ms = int(query(db, "SELECT msg_yield_ms(?)", busy_ms)[0][0])
        except sqlite3.OperationalError:
            return 0
        return pause_ms / 1000 if pause_ms >= self._least_pause_ms else 0
