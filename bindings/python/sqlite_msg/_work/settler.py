"""The last stage: settling finished jobs on the worker's own connection, together where that is possible."""

import json
import logging
import sqlite3
import sys
import time
import traceback
from collections.abc import Callable
from contextlib import suppress

from .._client.connection import TAKE_WRITE_LOCK, is_outage, is_temporary, query
from .._client.errors import engine_code
from .attempt import Attempt
from .endings import DONE, Ending, NotStarted, ending_of
from .scopes import Scope
from .transaction import LOCKED_S, rollback

_log = logging.getLogger("sqlite_msg")

_BEGIN_TRIES = 4
_LATE_COMMIT_S = 1
_FULL_DISK_S = 0.5
_MOST_RESULTS = 100  # SQLite limits a function to 127 arguments.
_SLOW_S = 30  # The server can end a transaction before a long timeout does.
_REMEMBER_S = 300  # A timeout limits the groups for this long.


class Settler:
    """Brings each finished job to an ending that docs/jobs/workers.md describes."""

    def __init__(self, scope: Scope) -> None:
        self._scope, self._state, self._claimer = scope, scope.state, scope.state.claimer
        self.done = 0
        # These jobs were waiting when a stopping worker gave up on the store. Each would only wait as long again.
        self._given_up: dict[Attempt, sqlite3.Error] = {}
        self._met_full_disk: set[Attempt] = set()  # The worker held these when it last waited for space.
        self._group_limit = sys.maxsize
        self._timeout_s = self._timed_out_at = 0.0  # The last group that timed out took so long, and ended then.
        self.idle_since = time.monotonic()

    def settle(self, conclude: Callable[[Attempt], None]) -> None:
        """Settle jobs that have finished by now. Those that finish meanwhile form the next group.

        Failed jobs need a commit each. They have a turn of their own, so that the claim for a group need not wait.
        """
        finished = [*self._state.deferred, *self._state.finished]
        if len(finished) > 1:
            are_single = _needs_own_commit(finished[0])
            finished = [each for each in finished if _needs_own_commit(each) == are_single]
            group = [] if are_single else [each for each in finished if not each.ending]
            if len(group) > 1 and self._state.exit is None and not self._given_up:
                with suppress(Exception):  # Each job meets the error again, where it is waited out or reported.
                    self._acknowledge_in_groups(group)
        for attempt in finished:
            del (self._state.deferred if attempt.is_deferred else self._state.finished)[attempt]
            try:
                if self._given_up and (failure := self._given_up.pop(attempt, None)):
                    self._claimer.abandon([attempt], failure)
                    attempt.end(Ending("lost", attempt.error or failure))
                    continue
                if not attempt.ending:
                    self._scope.commit(attempt)
                if attempt.ending and attempt.ending is not DONE:
                    self._give_back(attempt, attempt.ending)
                if attempt.ending is DONE:
                    self.done += 1
                    self._claimer.forget(attempt)
            finally:
                if attempt.completion:
                    attempt.completion.forget()
                if attempt.ending is DONE or not isinstance(attempt.error, NotStarted):
                    self.idle_since = time.monotonic()
                if attempt.ending is DONE or self._state.is_original_process():
                    conclude(attempt)

    def _acknowledge_in_groups(self, attempts: list[Attempt]) -> None:
        """A group that times out may be too large for the link to the server, so the next ones are half its size.

        The limit shrinks and grows like that of the outbox's deliveries (src/engine/outbox/backoff.c).
        """
        while attempts:
            group, attempts = attempts[: self._group_limit], attempts[self._group_limit :]
            began = time.monotonic()
            try:
                self._acknowledge_together(group)
            except sqlite3.Error as error:
                if engine_code(error) == "LOCKED":
                    continue  # A claim is lost, so the jobs of this group are settled singly.
                now = time.monotonic()
                if is_outage(error) and len(group) > 1 and self._is_timeout(now - began):
                    self._group_limit, self._timeout_s, self._timed_out_at = (len(group) + 1) // 2, now - began, now
                raise
            now = time.monotonic()
            if now - self._timed_out_at >= _REMEMBER_S:
                self._group_limit = sys.maxsize
            elif len(group) == self._group_limit and now - began < self._timeout_s / 2:
                self._group_limit *= 2

    def _is_timeout(self, seconds: float) -> bool:
        """A call that fails sooner has met an outage, which says nothing about the size of its group."""
        [(timeout_ms,)] = query(self._scope.db, "SELECT msg_config('write_timeout_ms')")
        return seconds >= min(int(timeout_ms) / 2000, _SLOW_S)

    def _acknowledge_together(self, attempts: list[Attempt]) -> None:
        """Acknowledge all these jobs in one commit, or none of them."""
        db = self._begin()
        try:
            for start in range(0, len(attempts), _MOST_RESULTS):
                _acknowledge_all(db, attempts[start : start + _MOST_RESULTS])
            self._claimer.commit(db, attempts)
            for attempt in attempts:
                attempt.end(DONE)
        finally:
            rollback(db)

    def _begin(self) -> sqlite3.Connection:
        """A local store needs the write lock. Give it back if it came during a pause, which a group could fill."""
        db = self._scope.db
        for tries_left in reversed(range(_BEGIN_TRIES)):
            query(db, "BEGIN")
            if not self._claimer.is_local:
                break  # Without the lock, the commit goes straight to the server.
            try:
                query(db, TAKE_WRITE_LOCK)
            except BaseException:
                rollback(db)
                raise
            if not tries_left or not (pause_s := self._claimer.pause_s(db)):
                break
            rollback(db)
            time.sleep(pause_s)
        return db

    def _give_back(self, attempt: Attempt, failure: Ending) -> None:
        """Settle a job whose writes are undone. The end of the run gives back one that was interrupted."""
        self._scope.reset_cursors()
        if failure.stops_worker or (error := failure.error) is None:
            return
        if isinstance(error, NotStarted):  # The waiting jobs are as late, and one call gives them all back.
            return self._claimer.release(self._scope.db, [attempt, *self._claimer.waiting])
        is_final = failure.is_final or self._state.worker._is_final(attempt.job, error)
        ending = ending_of(self._scope.db, error, is_final, was_full=attempt in self._met_full_disk)
        attempt.end(settled := self._write_ending(attempt, ending))
        if ending.stops_worker:
            self._state.end_with(error)
        if attempt.completion and settled.outcome in ("lost", "cancelled"):
            # A thread that outlived the handler may have committed, and the engine learns that a moment later.
            until = time.monotonic() + _LATE_COMMIT_S
            while attempt.completion.state() == "pending" and time.monotonic() < until:
                time.sleep(LOCKED_S)
            if attempt.is_completed():
                attempt.end(DONE)

    def _write_ending(self, attempt: Attempt, ending: Ending) -> Ending:
        """Outlast a locked file, an outage or a full disk, unless the worker is stopped. Return what has happened."""
        job = attempt.job
        while True:
            try:
                was_ours = ending.settle(self._scope.db, job.id, job.token)
                break
            except sqlite3.Error as error:
                if not is_temporary(error) and self._waited_for_space(error):
                    continue
                if self._state.stopped or not is_temporary(error):
                    self._claimer.abandon([attempt], error)
                    if is_temporary(error):
                        finished = [*self._state.deferred, *self._state.finished]
                        self._given_up |= {each: error for each in finished if each.ending is not DONE}
                    return Ending("lost", ending.error)
                _log.warning("The release of job %s failed and will be repeated: %s", job.id, error)
            if ending.error is not None:  # The handler's variables may hold the lock.
                traceback.clear_frames(ending.error.__traceback__)
            self._scope.pause_for_lock(LOCKED_S)
        self._claimer.forget(attempt)
        was_ours = was_ours or attempt.timed_out()  # The engine fails the job of a handler that hangs.
        is_postponed = was_ours and ending.outcome != "failed"
        if is_postponed and not attempt.has_lifetime:  # Otherwise the snooze may have made it a dead letter.
            return ending
        job_state: str | None = "unknown"
        with suppress(sqlite3.Error):
            [(job_state,)] = query(self._scope.db, "SELECT msg_attempt_state(?, ?)", job.id, job.attempts)
        if is_postponed and job_state != "dead":
            return ending
        is_gone = job_state in ("cancelled", None)  # Without a history, a cancelled job is just gone.
        return Ending("failed" if was_ours else "cancelled" if is_gone else "lost", ending.error, job_state == "dead")

    def _waited_for_space(self, error: sqlite3.Error) -> bool:
        """Wait while the disk is full, and tell whether it was. A job that is not given back loses an attempt."""
        has_waited = False
        with suppress(sqlite3.Error):
            while not self._state.worker._is_stopped() and query(self._scope.db, "SELECT msg_disk_full()") == [(1,)]:
                if not has_waited:
                    _log.error("The disk is full, so the worker waits for space to give back its jobs: %s", error)
                has_waited, self._met_full_disk = True, set(self._claimer.held())
                time.sleep(_FULL_DISK_S)
        return has_waited


def _needs_own_commit(attempt: Attempt) -> bool:
    return attempt.ending is not None and attempt.ending is not DONE


def _acknowledge_all(db: sqlite3.Connection, attempts: list[Attempt]) -> None:
    """Acknowledge jobs in the open transaction. This fails with LOCKED if one of them is lost."""
    for attempt in attempts:
        if attempt.is_answering:
            attempt.send_answer(db)
    token, jobs = attempts[0].job.token, [attempt.job for attempt in attempts]
    claims = [job.id if job.token == token else {"id": job.id, "token": job.token} for job in jobs]
    sql, results = "SELECT msg_ack(?, ?)", []
    if any(attempt.kept_result for attempt in attempts):
        bound = [attempt.kept_result or ("?", None) for attempt in attempts]
        sql = f"SELECT msg_ack_results(?, ?, {', '.join(placeholder for placeholder, _ in bound)})"
        results = [result for _, result in bound]
    query(db, sql, json.dumps(claims, separators=(",", ":")), token, *results)
