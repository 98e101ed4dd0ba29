"""What became of a job: its status, its result, and cancelling it."""

import base64
import json
import re
import sqlite3
import time
from collections.abc import Callable
from typing import Any

from .background import POLL_S, WAIT_MS, in_background
from .connection import begin_implicitly, is_temporary, query, query_messages
from .options import Duration, duration_ms

_ID = re.compile("[0-9a-fA-F]{24}")


class JobFailed(Exception):
    """The job is a dead letter. `status` is what status() returns for it."""

    def __init__(self, id: str, status: dict[str, Any]) -> None:
        super().__init__(id, status)
        self.id, self.status = id, status

    def __str__(self) -> str:
        return f"Job {self.id} is dead: {self.status.get('error')}"


class JobCancelled(JobFailed):
    """The job was cancelled."""

    def __str__(self) -> str:
        return f"Job {self.id} was cancelled."


class ResultTruncated(Exception):
    """The job is done, but history has cut its result. `status` is what status() returns for it."""

    def __init__(self, id: str, status: dict[str, Any]) -> None:
        super().__init__(id, status)
        self.id, self.status = id, status

    def __str__(self) -> str:
        return f"Job {self.id} is done, but its result was too long to keep. Store it elsewhere and return a reference."


def status(db: sqlite3.Connection, id: str) -> dict[str, Any] | None:
    """Return the job's state, attempts, result, error and times, or None if its id is unknown."""
    return _status(db, id, 0)


def result(db: sqlite3.Connection, id: str, timeout_ms: Duration | None = None) -> Any:
    """Wait until the job is done and return its result. Its topic needs a policy with keep_ms.

    Raise JobFailed if it is dead, JobCancelled if it was cancelled, ResultTruncated if history has cut
    the result, and TimeoutError if it has not ended in time. Without a timeout, an unknown id raises
    TimeoutError at once.
    """
    return wait_for_result(lambda: db, id, timeout_ms)


def wait_for_result(connection: Callable[[], sqlite3.Connection], id: str, timeout_ms: Duration | None) -> Any:
    """Do what result() does. The wait outlasts a locked file or an outage, also in `connection()`."""
    limit_ms = None if timeout_ms is None else duration_ms("timeout_ms", timeout_ms)
    started = time.monotonic()

    def look(wait_ms: int) -> dict[str, Any] | None:
        while True:
            try:
                return _status(connection(), id, wait_ms)
            except sqlite3.OperationalError as error:
                if not is_temporary(error):
                    raise
                if limit_ms is not None and (time.monotonic() - started) * 1000 >= limit_ms:
                    raise TimeoutError(f"Job {id} could not be read (timeout_ms={limit_ms}): {error}") from error
                time.sleep(POLL_S)

    found = look(0)
    while not found or found["state"] not in ("done", "dead", "cancelled"):
        if limit_ms is None:
            left_ms = WAIT_MS if found else 0
        else:
            left_ms = limit_ms - int((time.monotonic() - started) * 1000)
        if left_ms <= 0 and found:
            raise TimeoutError(f"Job {id} is still {found['state']} (timeout_ms={limit_ms}).")
        if left_ms <= 0:
            raise TimeoutError(
                f"Job {id} is unknown. Commit its transaction, and keep finished jobs with keep_ms in msg_policies."
            )
        found = look(min(WAIT_MS, left_ms))
    if found["state"] != "done":
        raise (JobFailed if found["state"] == "dead" else JobCancelled)(id, found)
    if found["truncated"]:
        raise ResultTruncated(id, found)
    return found["result"]


async def result_async(db: sqlite3.Connection, id: str, timeout_ms: Duration | None = None) -> Any:
    """Do what result() does on a second connection, so that the event loop and `db` stay free."""
    return await in_background(db, lambda other: result(other, id, timeout_ms))


def cancel(db: sqlite3.Connection, id: str) -> bool:
    """Cancel an unfinished job and return whether this call did so. Like a DELETE, it needs a commit."""
    begin_implicitly(db)
    return isinstance(id, str) and bool(_ID.fullmatch(id)) and query(db, "SELECT msg_cancel(?)", id) == [(1,)]


def _status(db: sqlite3.Connection, id: str, wait_ms: int) -> dict[str, Any] | None:
    [(text,)] = query_messages(db, "SELECT msg_status(?, ?)", id, wait_ms)
    if text is None:
        return None
    found: dict[str, Any] = json.loads(text)
    if found["result_type"] == "blob":
        found["result"] = base64.b64decode(found["result"]["$binary"])
    return found
