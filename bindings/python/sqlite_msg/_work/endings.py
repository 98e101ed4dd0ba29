"""What an error means for its job. "States and endings" in docs/guides/workers.md has the rules."""

import sqlite3
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from .._client import errors
from .._client.connection import query
from .._client.options import duration_ms
from .attempt import Job, NamedSnooze, Outcome, Reject, Snooze, detail_of, reason_of

_FULL_DELAY_MS = 250


class UnknownTask(Snooze):
    """The worker lacks the job's task. The job shows the text of `error` as its reason while it waits."""

    def __init__(self, delay_ms: int, error: LookupError) -> None:
        super().__init__(delay_ms)
        self.text = reason_of(error).partition(": ")[2]


@dataclass(frozen=True)
class Ending:
    """How to settle a job whose handler, callback or commit has raised `error`."""

    error: BaseException
    outcome: Outcome
    sql: str
    arguments: tuple[object, ...]
    stops_worker: bool = False  # The error would fail the other jobs too.

    def settle(self, db: sqlite3.Connection, job: Job) -> bool:
        """Return whether the job was still ours. Unlike msg_acks, a function needs no file on MongoDB."""
        return bool(query(db, self.sql, job.id, job.token, *self.arguments)[0][0])


def ending_of(
    db: sqlite3.Connection, job: Job, error: BaseException, is_final: Callable[[Job, BaseException], bool]
) -> Ending:
    snooze = "SELECT msg_snooze(?1, ?3, ?2)"
    error = decision_in(error) or error
    if isinstance(error, UnknownTask):
        return Ending(error, "snoozed", "SELECT msg_snooze(?1, ?3, ?2, ?4)", (error.delay_ms, error.text))
    if isinstance(error, Snooze):
        try:
            names = error.names if isinstance(error, NamedSnooze) else (None, None)
            return Ending(error, "snoozed", "SELECT msg_snooze(?1, ?3, ?2, NULL, ?4, ?5)", (_delay_ms(error), *names))
        except (TypeError, ValueError) as invalid:
            invalid.__cause__, error = error, invalid
    elif isinstance(error, Exception) and not isinstance(error, Reject) and (cause := errors.driver_error(error)):
        if errors.engine_code(cause) == "FULL" and str(cause).endswith(" [WOULD_WAIT]"):
            return Ending(error, "snoozed", snooze, (_FULL_DELAY_MS,))
        if _is_fault_of_queue(db, cause):
            return Ending(error, "released", snooze, (0,), stops_worker=True)
    function = "msg_reject" if isinstance(error, Reject) or is_final(job, error) else "msg_retry"
    return Ending(error, "failed", f"SELECT {function}(?1, ?3, ?2, ?4)", (reason_of(error), detail_of(error)))


def decision_in(error: BaseException) -> BaseException | None:
    """Return a Reject or Snooze, also if it is the only error of a TaskGroup."""
    if any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__):  # Python 3.10 has none built in.
        first, *others = error.exceptions  # type: ignore[attr-defined]
        return None if others else decision_in(first)
    return error if isinstance(error, Reject | Snooze) else None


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
    code = getattr(error, "sqlite_errorcode", None) or errors.result_code(error)
    try:
        return bool(query(db, "SELECT msg_file_fault(?)", code)[0][0])
    except sqlite3.Error:
        return False  # In doubt, the fault is the job's.
