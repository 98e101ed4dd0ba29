"""Settling and logging the jobs of a worker process that hangs or has died."""

import json
import logging
import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import closing

from .._client.connection import query
from .._work.attempt import job_fields
from .._work.endings import Outcome
from .._work.reasons import timeout_reason
from .board import Entry

_log = logging.getLogger("sqlite_msg")

_RETRY_S = 0.25
_GIVE_UP_S = 60

_SETTLE_ALL = (
    "INSERT OR IGNORE INTO msg_acks(id, token, action, refund) "
    "SELECT value ->> 0, value ->> 1, ?2, ?3 FROM json_each(?1)"
)
_FAIL = "INSERT OR IGNORE INTO msg_acks(id, token, action, error) VALUES (?, ?, ?, ?)"
_ATTEMPT_STATE = "SELECT msg_attempt_state(?, ?)"
_UNSETTLED = "Its process ended because of another job, after this job had begun its last attempt."

Connect = Callable[[], sqlite3.Connection]


class Settlement(threading.Thread):
    """Takes an attempt from the `failed` jobs and logs them, and returns the `innocent` ones at no cost.

    An innocent job that has succeeded is acknowledged instead. Any other that has begun its last attempt must not run
    again, so it fails too.

    It is a thread because the file may be locked by a hung process, which the supervisor has yet to
    kill, and because a handler of the log may wait for a mail server.

    reap: lets other workers take the jobs of a process that has died.
    death: how the process has died, or None if it is killed for the timeouts of the failed jobs.
    """

    def __init__(
        self, connect: Connect, failed: list[Entry], innocent: list[Entry], reap: Callable[[], None], death: str | None
    ) -> None:
        super().__init__(name="sqlite-msg-settlement", daemon=True)
        self.is_writing = True
        self._connect, self._failed, self._innocent, self._death = connect, failed, innocent, death
        self._reap, self._noticed_at = reap, time.monotonic()
        self._is_final: dict[Entry, bool | None] = {}  # None means that the job has ended in another way.
        self._done: set[Entry] = set()  # A job can go on running after job.complete().
        self._spent = [job for job in innocent if job.has_started and job.is_last_attempt and not job.has_succeeded]

    def run(self) -> None:
        try:
            self._write_when_available()
        finally:
            self._reap()
            self.is_writing = False
            for job in self._failed + self._spent:
                self._log_failure(job)

    def _write_when_available(self) -> None:
        while True:
            try:
                with closing(self._connect()) as db:
                    return self._write(db)
            except sqlite3.Error as error:
                if time.monotonic() >= self._noticed_at + _GIVE_UP_S:
                    for job in self._failed + self._innocent:
                        _log.warning("Job %s returns when its lease ends: %s", job.id, error)
                    return
                time.sleep(_RETRY_S)

    def _write(self, db: sqlite3.Connection) -> None:
        succeeded = [(job.id, job.token) for job in self._innocent if job.has_succeeded]
        released = [(job.id, job.token) for job in self._innocent if not job.has_succeeded and job not in self._spent]
        for claims, action, refund in (succeeded, "ack", None), (released, "release", 1):
            if claims:
                with db:
                    query(db, _SETTLE_ALL, json.dumps(claims), action, refund)
        for job in self._failed + self._spent:
            self._fail(db, job)

    def _fail(self, db: sqlite3.Connection, job: Entry) -> None:
        """Another worker may have settled the job first, and may even have made further attempts."""
        [(state,)] = query(db, _ATTEMPT_STATE, job.id, job.attempts)
        if state == "done":
            self._done.add(job)
        has_ended = state in ("done", "cancelled", None)
        self._is_final[job] = None if has_ended else state == "dead" or (state == "claimed" and job.is_last_attempt)
        with db:
            if job in self._spent:
                query(db, _FAIL, job.id, job.token, "retry", _UNSETTLED)
            elif not self._death:  # A retry waits for its backoff. The job may have blocked its lease's renewals.
                query(db, _FAIL, job.id, job.token, "reject" if job.is_timeout_final else "retry", _timeout_error(job))
            elif job.is_last_attempt:  # MongoDB cannot see that the process has died.
                query(db, _FAIL, job.id, job.token, "retry", "max_attempts: the worker's process ended")
            else:  # The job returns at once.
                query(db, "SELECT msg_extend(?, 1, ?)", job.id, job.token)
        if self._is_final[job] is False:  # A rejection or the end of its lifetime may have made it a dead letter.
            self._is_final[job] = query(db, _ATTEMPT_STATE, job.id, job.attempts) == [("dead",)]

    def _log_failure(self, job: Entry) -> None:
        is_final = self._is_final.get(job, False)
        if is_final is None and job in self._spent:  # The process has settled it at the last moment.
            return
        if is_final is None and not job.is_running:
            _log.warning("The process %s just after job %s had ended.", self._death, job.id)
            return
        outcome: Outcome = "lost" if self._death else "failed"
        cause = f"Its process {self._death}." if self._death else _timeout_error(job)
        if job in self._spent:
            outcome, cause = "failed", _UNSETTLED
        elif job in self._done:
            outcome, cause = "done", f"The job was completed, but its handler did not return. {cause}"
        cause += " The job is now a dead letter." if is_final else ""
        duration_ms = (self._noticed_at - job.started_at) * 1000
        fields = job_fields(job.id, job.name, job.attempts, duration_ms, outcome, bool(is_final))
        _log.error("%s %s (attempt %d) %s: %s", job.name, job.id, job.attempts, outcome, cause, extra=fields)


def _timeout_error(job: Entry) -> str:
    return f"{timeout_reason(job.timeout_ms)} Its process was killed."
