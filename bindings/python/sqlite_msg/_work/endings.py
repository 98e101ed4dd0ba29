"""What an error means for its job. "States and endings" in docs/guides/workers.md has the rules."""

import inspect
import linecache
import re
import sqlite3
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from .._client.connection import query
from .._client.options import duration_ms
from .attempt import Job, Outcome, Reject, Snooze, detail_of, reason_of

_FULL_DELAY_MS = 250
# Python 3.10 has no error codes. SQLite reports trouble with its own files by these texts.
_FAULT = re.compile(
    "database or disk is full|disk I/O error|attempt to write a readonly database|"
    "database disk image is malformed|file is not a database|msg: (IO|READONLY|CORRUPT):"
)
_CORRUPT_VTAB = 267  # This code is about a single table.
_DRIVER_CALL = re.compile(r"([\w.]+|super\(\))\.(?:execute|fetch|commit)")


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
    error = _decision_in(error) or error
    if isinstance(error, Snooze):
        try:
            return Ending(error, "snoozed", snooze, (_delay_ms(error),))
        except (TypeError, ValueError) as invalid:
            invalid.__cause__, error = error, invalid
    elif isinstance(error, Exception) and not isinstance(error, Reject):
        for each in (error, error.__cause__):  # Frameworks wrap the driver's error and keep it as the cause.
            if isinstance(each, sqlite3.Error) and str(each).endswith(" [WOULD_WAIT]"):
                return Ending(error, "snoozed", snooze, (_FULL_DELAY_MS,))
            if each is not None and _is_fault(db, each):
                return Ending(error, "released", snooze, (0,), stops_worker=True)
    function = "msg_reject" if isinstance(error, Reject) or is_final(job, error) else "msg_retry"
    return Ending(error, "failed", f"SELECT {function}(?1, ?3, ?2, ?4)", (reason_of(error), detail_of(error)))


def is_dead(db: sqlite3.Connection, job: Job) -> bool:
    """Tell whether this attempt has made its job a dead letter."""
    sql = "SELECT json_extract(msg_status(?), '$.state', '$.attempts') = json_array('dead', ?)"
    with suppress(sqlite3.Error):
        return query(db, sql, job.id, job.attempts) == [(1,)]
    return False


def _decision_in(error: BaseException) -> BaseException | None:
    """Return a Reject or Snooze, also if it is the only error of a TaskGroup."""
    if any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__):  # Python 3.10 has none built in.
        first, *others = error.exceptions  # type: ignore[attr-defined]
        return None if others else _decision_in(first)
    return error if isinstance(error, Reject | Snooze) else None


def _delay_ms(snooze: Snooze) -> int:
    """Return the delay as a number. A delay that was computed and is already over means 0."""
    delay = snooze.delay_ms
    if isinstance(delay, timedelta):
        delay = max(delay, timedelta())
    elif isinstance(delay, int | float):
        delay = max(delay, 0)
    return duration_ms("delay_ms", delay)


def _is_fault(db: sqlite3.Connection, error: BaseException) -> bool:
    """Tell whether `db` has run out of memory, or its file is full, damaged, read-only or unreadable."""
    if isinstance(error, MemoryError):  # The driver reports SQLite's lack of memory as Python's.
        return _connection_of(error) is db
    if not isinstance(error, sqlite3.Error) or getattr(error, "sqlite_errorcode", None) == _CORRUPT_VTAB:
        return False
    return bool(_FAULT.match(str(error))) and _connection_of(error) in (db, None)


def _connection_of(error: BaseException) -> sqlite3.Connection | None:
    """Return the connection that the failing line of source has called, if that line names one.

    The driver's errors do not refer to their connection.
    """
    with suppress(ValueError, LookupError, AttributeError):
        *_, (frame, number) = traceback.walk_tb(error.__traceback__)
        path = _DRIVER_CALL.findall(linecache.getline(frame.f_code.co_filename, number))[0]
        name, *attributes = path.replace("super()", "self").split(".")
        found = {**frame.f_globals, **frame.f_locals}[name]
        for attribute in attributes:
            found = inspect.getattr_static(found, attribute)
        if isinstance(found, sqlite3.Cursor):
            return found.connection
        if isinstance(found, sqlite3.Connection):
            return found
    return None
