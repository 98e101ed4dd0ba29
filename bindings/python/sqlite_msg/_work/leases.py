"""The claims that a worker holds: taking them, renewing their leases, and giving them back."""

import json
import logging
import sqlite3
import time
from collections.abc import Sequence

from .._client.connection import is_temporary, query, query_messages
from .attempt import JOB_COLUMNS, Attempt, Job, timeout_reason

_log = logging.getLogger("sqlite_msg")

_CLAIM = f"SELECT {JOB_COLUMNS} FROM msg_claim(?, ?, ?, ?, NULL, ?, ?)"
_CHECK_S = 1.0  # A running handler learns of a cancellation within about this time.

# Whether the jobs were still ours when we gave them back. It is None if the store was locked or unreachable.
Ours = bool | None


class Leases:
    """The worker's thread and that of the second connection both use this object.

    They need no lock, because `_held` is only changed and copied by single dict operations.
    """

    def __init__(self, topic: str, lease_ms: int) -> None:
        self._topic = topic
        self._lease_ms = lease_ms
        self.interval_s = lease_ms / 3000
        self._held: dict[Attempt, None] = {}

    def claim(
        self, db: sqlite3.Connection, count: int, wait_ms: int, *, isolate: bool = False, prefetch: bool = False
    ) -> list[Attempt]:
        if self._held:  # A wait on the second connection must end in time for the renewals.
            wait_ms = min(wait_ms, self._lease_ms // 6 + 1)
        rows = query_messages(db, _CLAIM, self._topic, count, self._lease_ms, wait_ms, isolate, prefetch)
        attempts = [Attempt(Job(*row)) for row in rows]
        self._held.update(dict.fromkeys(attempts))
        return attempts

    def held(self) -> list[Attempt]:
        return list(self._held)

    def forget(self, attempt: Attempt) -> None:
        self._held.pop(attempt, None)
        attempt.callbacks = attempt.result = None

    def _extend(self, db: sqlite3.Connection, attempts: Sequence[Attempt]) -> int:
        """Renew leases, even lapsed ones, and return how many of the jobs are still ours."""
        return int(query(db, "SELECT msg_extend(?, ?, NULL, 1)", _claims(attempts), self._lease_ms)[0][0])

    def confirm(self, db: sqlite3.Connection, attempts: Sequence[Attempt]) -> None:
        """Renew the waiting jobs of a batch when that is due. A handler may have blocked the second connection."""
        now = time.monotonic()
        if now >= attempts[-1].confirmed_at + self.interval_s:
            for attempt in attempts:
                attempt.confirmed_at = now
            self._extend_or_lose(db, attempts)

    def retry(self, db: sqlite3.Connection, attempt: Attempt, reason: str, detail: str | None, final: bool) -> Ours:
        """Count the attempt as failed, and as the last if `final`."""
        function = "msg_reject" if final else "msg_retry"
        return self._give_back(db, [attempt], f"SELECT {function}(?, ?, NULL, ?)", reason, detail)

    def snooze(self, db: sqlite3.Connection, attempts: Sequence[Attempt], delay_ms: int) -> Ours:
        """Postpone jobs at no cost of an attempt."""
        return self._give_back(db, attempts, "SELECT msg_snooze(?, ?)", delay_ms)

    def release(self, db: sqlite3.Connection, attempts: Sequence[Attempt]) -> Ours:
        """Return jobs to their places in the queue at no cost of an attempt."""
        return not attempts or self._give_back(db, attempts, "SELECT msg_release(?, NULL, NULL, 1)")

    def maintain(self, db: sqlite3.Connection) -> float:
        """Do what is due on the second connection, and return the seconds until more may be due."""
        try:
            self._renew(db)
            self._look_for_cancellations(db)
        except sqlite3.Error as error:
            _log.warning("The leases of jobs on %r were not renewed: %s", self._topic, error)
        now = time.monotonic()
        due = (a.renewed_at + self.interval_s * (1 + a.timed_out()) for a in self.held() if not a.lost)
        return max(0.001, min(self.interval_s, _CHECK_S / 2, *(at - now for at in due)))

    def _renew(self, db: sqlite3.Connection) -> None:
        now = time.monotonic()
        due = []
        for attempt in self.held():
            if attempt.lost or now < attempt.renewed_at + self.interval_s:
                continue
            if not attempt.timed_out():
                attempt.renewed_at = now
                due.append(attempt)
            elif now >= attempt.renewed_at + 2 * self.interval_s:
                # The handler hangs, and its lease is about to end without a recorded reason.
                attempt.lost = True
                self._settle(db, [attempt], "SELECT msg_retry(?, ?)", timeout_reason(attempt.timeout_ms))
        self._extend_or_lose(db, due)

    def _extend_or_lose(self, db: sqlite3.Connection, attempts: Sequence[Attempt]) -> None:
        if attempts and self._extend(db, attempts) < len(attempts):
            for attempt in attempts:
                attempt.lost = len(attempts) == 1 or not self._extend(db, [attempt])

    def _look_for_cancellations(self, db: sqlite3.Connection) -> None:
        """This only reads, so it costs less than a renewal and works while the file is locked."""
        now = time.monotonic()
        due = {a.job.id: a for a in self.held() if not a.lost and now >= a.checked_at + _CHECK_S}
        if due:
            rows = set(query(db, f"SELECT id FROM msg_messages WHERE id IN ({', '.join('?' * len(due))})", *due))
            for job_id, attempt in due.items():
                attempt.checked_at = now
                if (job_id,) not in rows:
                    attempt.lost = True

    def _give_back(self, db: sqlite3.Connection, attempts: Sequence[Attempt], sql: str, *arguments: object) -> Ours:
        for attempt in attempts:
            self.forget(attempt)
        try:
            # A handler that held the file's write lock has blocked the renewals.
            if time.monotonic() >= attempts[0].claimed_at + self.interval_s:
                self._extend(db, attempts)
            return self._settle(db, attempts, sql, *arguments)
        except sqlite3.Error as error:
            ids = ", ".join(attempt.job.id for attempt in attempts)
            _log.warning("Job %s was not released, and returns at the latest when its lease ends: %s", ids, error)
            return None if is_temporary(error) else False

    @staticmethod
    def _settle(db: sqlite3.Connection, attempts: Sequence[Attempt], sql: str, *arguments: object) -> bool:
        return bool(query(db, sql, _claims(attempts), *arguments)[0][0] == len(attempts))


def _claims(attempts: Sequence[Attempt]) -> str:
    return json.dumps([{"id": attempt.job.id, "token": attempt.job.token} for attempt in attempts])
