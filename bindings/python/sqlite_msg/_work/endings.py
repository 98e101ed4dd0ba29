"""How an attempt ends. "States and endings" in docs/jobs/workers.md has the rules."""

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, timedelta
from functools import partial
from typing import Literal, NamedTuple

from .._client import errors
from .._client.connection import query
from .._client.options import Duration, duration_ms, require_unit
from .reasons import detail_of, members_of, reason_of
from .step_failures import StepFailed, explained

Outcome = Literal["done", "failed", "lost", "cancelled", "snoozed", "released"]

_FULL_DELAY_MS = 250
_MOST_CAUSES = 100


class Snooze(Exception):
    """A handler raises this to undo its writes and postpone its job without losing an attempt.

    `delay` is a date, a timedelta or a duration such as "30s". Only `delay_ms` may be a number other than 0.
    """

    def __init__(self, delay: Duration | date | None = None, *, delay_ms: Duration | date | None = None) -> None:
        self.delay_ms = require_unit("Snooze()", delay, delay_ms=delay_ms)
        super().__init__(self.delay_ms)

    def __reduce__(self) -> tuple[object, ...]:
        return partial(type(self), delay_ms=self.delay_ms), (), vars(self)


class Reject(Exception):
    """A handler raises this to undo its writes and make its job a dead letter without another attempt."""


class NamedSnooze(Snooze):
    """The job waits for a signal or for the end of a sleep, which its status names."""

    def __init__(self, delay_ms: int, signal: str | None = None, sleep: str | None = None) -> None:
        super().__init__(delay_ms=delay_ms)
        self.names = signal, sleep


class NotStarted(Exception):
    """The worker could not start the job's handler, so the job returns to its place without losing an attempt."""


class UnknownTask(Snooze):
    """The worker lacks the job's task. The job shows the text of `error` as its reason while it waits."""

    def __init__(self, delay_ms: int, error: LookupError) -> None:
        super().__init__(delay_ms=delay_ms)
        self.text = reason_of(error).partition(": ")[2]


class Ending(NamedTuple):
    """The ending of an attempt. After an error, it is "released" until ending_of() has said how to settle the job."""

    outcome: Outcome
    error: BaseException | None = None  # The handler or the commit has raised this.
    is_final: bool = False  # The job becomes a dead letter.
    stops_worker: bool = False  # The error is not the job's fault, and would fail the other jobs too.
    sql: str = ""
    arguments: tuple[object, ...] = ()

    def settle(self, db: sqlite3.Connection, id: str, token: str) -> bool:
        """Return whether the job was still ours. Unlike msg_acks, a function needs no file on MongoDB."""
        return bool(query(db, self.sql, id, token, *self.arguments)[0][0])


DONE = Ending("done")


def ending_of(db: sqlite3.Connection, error: BaseException, is_final: bool, was_full: bool) -> Ending:
    """Return how to settle a job that has failed with `error`.

    is_final: a failure makes the job a dead letter.
    was_full: the disk has been full during the attempt, although it may have space by now.
    """
    snooze = "SELECT msg_snooze(?1, ?3, ?2, ?4, ?5, ?6)"
    error = decision_in(error) or error
    if isinstance(error, StepFailed):  # It may also derive from any of the classes below.
        error, is_final = explained(error), True
    elif isinstance(error, Snooze):
        try:
            text = error.text if isinstance(error, UnknownTask) else None
            names = error.names if isinstance(error, NamedSnooze) else (None, None)
            return Ending("snoozed", error, sql=snooze, arguments=(_delay_ms(error), text, *names))
        except (TypeError, ValueError) as invalid:
            invalid.__cause__, error = error, invalid
    elif isinstance(error, Exception) and not isinstance(error, Reject):
        for cause in _driver_errors(error):
            if errors.engine_code(cause) == "FULL" and str(cause).endswith(" [WOULD_WAIT]"):
                return Ending("snoozed", error, sql=snooze, arguments=(_FULL_DELAY_MS, None, None, None))
            is_of_disk = errors.result_code(cause) in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR)
            if (was_full and is_of_disk) or _is_fault_of_queue(db, cause):
                return Ending("released", error, stops_worker=True, sql=snooze, arguments=(0, None, None, None))
    sql = f"SELECT {'msg_reject' if is_final or isinstance(error, Reject) else 'msg_retry'}(?1, ?3, ?2, ?4)"
    return Ending("failed", error, sql=sql, arguments=(reason_of(error), detail_of(error)))


def decision_in(error: BaseException) -> BaseException | None:
    """Return a Reject, Snooze or StepFailed, also if it is the only error of a TaskGroup."""
    if members := members_of(error):
        return None if members[1:] else decision_in(members[0])
    return error if isinstance(error, Reject | Snooze | StepFailed) else None


def _driver_errors(error: BaseException) -> Iterator[sqlite3.Error]:
    """Yield the errors of sqlite3 among `error` and its causes, however deeply they are wrapped."""
    found = [error]
    for each in found:
        if isinstance(each, sqlite3.Error):
            yield each
        if len(found) < _MOST_CAUSES:
            found += [cause for cause in (each.__cause__, *members_of(each)) if cause is not None]


def is_damage(error: BaseException) -> bool:
    """Tell whether `error` or one of its causes reports a damaged file."""
    return any(map(errors.is_damaged_file, _driver_errors(error)))


def _delay_ms(snooze: Snooze) -> int:
    """Return the delay as a number. A delay that was computed and is already over means 0."""
    delay = snooze.delay_ms
    if isinstance(delay, timedelta):
        delay = max(delay, timedelta())
    elif isinstance(delay, int | float):
        delay = max(delay, 0)
    return duration_ms("delay_ms", delay)


def _is_fault_of_queue(db: sqlite3.Connection, error: sqlite3.Error) -> bool:
    """Tell whether the queue's own file is as full, damaged or read-only as `error` says."""
    with suppress(sqlite3.Error):  # In doubt, the fault is the job's.
        return query(db, "SELECT msg_file_fault(?)", errors.extended_code(error)) == [(1,)]
    return False
