"""What became of a job: its status, its result, and cancelling it."""

import asyncio
import base64
import json
import math
import re
import sqlite3
import time
from collections.abc import Callable
from typing import Any

from .background import POLL_S, WAIT_MS
from .connection import TAKE_WRITE_LOCK, begin_implicitly, is_temporary, query, query_messages
from .errors import engine_code
from .hosts import Host, PlainHost, call_in_own_thread, lent, write_on
from .options import Duration, duration_ms, require_unit
from .second_connection import SecondConnection
from .shared_reader import SharedReader

_ID = re.compile("[0-9a-fA-F]{24}")
_NO_JOB = "0" * 24  # The extension gives no message this id.
_MAX_PAUSE_MS = 90
_CROWD = 50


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


class ResultLost(Exception):
    """The job is done, but what its handler returned could not be stored. `reason` says why."""

    def __init__(self, id: str, reason: str) -> None:
        super().__init__(id, reason)
        self.id, self.reason = id, reason

    def __str__(self) -> str:
        return f"Job {self.id} is done, but its result could not be stored: {self.reason}"


class LostResult(dict[str, str]):
    """What a worker stores in place of a result that cannot be stored. Node.js uses the same form."""

    def __init__(self, reason: str) -> None:
        super().__init__({"$error": reason})


def reason_of_loss(result: object) -> str | None:
    """Return why a result was not stored, or None if this is a real result."""
    reason = result.get("$error") if isinstance(result, dict) and len(result) == 1 else None
    return reason if isinstance(reason, str) else None


def refuse_form_of_loss(result: object) -> None:
    """Raise for a handler's own result that its reader would take for a LostResult."""
    if reason_of_loss(result) is not None and not isinstance(result, LostResult):
        raise ValueError("A dict whose only key is '$error' marks a result that is missing. Use another key.")


def status(db: Host, id: str) -> dict[str, Any] | None:
    """Return the job's state, attempts, progress, result, error and times, or None if its id is unknown."""
    return write_on(db, lambda inner: _status(inner, id, 0))


def result(db: PlainHost, id: str, timeout: Duration | None = None, *, timeout_ms: Duration | None = None) -> Any:
    """Wait until the job is done and return its result. Its topic needs a policy with keep_ms.

    Raise JobFailed if it is dead, JobCancelled if it was cancelled, ResultLost if its result could not be stored,
    ResultTruncated if history has cut the result, and TimeoutError if it has not ended in time. Without a timeout,
    an unknown id raises TimeoutError at once.
    """
    timeout_ms = require_unit("result()", timeout, timeout_ms=timeout_ms)
    with lent(db) as inner:
        return wait_until_done(lambda: inner, id, timeout_ms)["result"]


def wait_until_done(
    connection: Callable[[], sqlite3.Connection], id: str, timeout_ms: Duration | None
) -> dict[str, Any]:
    """Wait as result() does, and return the status. This outlasts a locked file or an outage, also in `connection`."""
    wait, wait_ms = _Wait(id, timeout_ms), 0
    while True:
        try:
            if ended := wait.ending(_status(connection(), id, wait_ms)):
                return _require_result(id, ended)
        except sqlite3.OperationalError as error:
            wait.outlast(error)
            time.sleep(POLL_S)
        else:
            wait_ms = int(min(WAIT_MS, wait.left_ms()))


async def result_async(
    db: PlainHost, id: str, timeout: Duration | None = None, *, timeout_ms: Duration | None = None
) -> Any:
    """Do what result() does on a second connection, so that the event loop and `db` stay free."""
    timeout_ms = require_unit("result_async()", timeout, timeout_ms=timeout_ms)
    second = await call_in_own_thread(db, lambda inner: SecondConnection(inner, only_reads=True))
    return (await poll_until_done(SharedReader(second.key, second.open), id, timeout_ms))["result"]


async def poll_until_done(reader: SharedReader, id: str, timeout_ms: Duration | None) -> dict[str, Any]:
    """Do what wait_until_done() does, but pause in the event loop, so that other waits can use the connection."""
    wait = _Wait(id, timeout_ms)
    async with reader:
        while True:
            try:
                found = await reader.read(lambda db: status(db, id), min(wait.lasted_ms(), wait.left_ms()))
                if ended := wait.ending(found):
                    return _require_result(id, ended)
            except sqlite3.OperationalError as error:
                wait.outlast(error)
            # The pause is that of msg_status. A crowd stretches it, so that the store's load stops growing.
            pause_ms = min(2 + wait.lasted_ms() / 10, _MAX_PAUSE_MS) * max(1, reader.users / _CROWD)
            await asyncio.sleep(min(pause_ms, wait.left_ms()) / 1000)


def cancel(db: Host, id: str) -> bool:
    """Cancel an unfinished job and return whether this call did so. Like a DELETE, it needs a commit."""

    def cancel_on(inner: sqlite3.Connection) -> bool:
        begin_implicitly(inner)
        _keep_history_of_task(inner, id)
        return query(inner, "SELECT msg_cancel(?)", id) == [(1,)]

    return is_id(id) and write_on(db, cancel_on)


def _keep_history_of_task(db: sqlite3.Connection, id: str) -> None:
    """No worker may have stored the policy of its tasks yet, and without history a cancelled job becomes unknown."""
    if db.in_transaction:
        query(db, TAKE_WRITE_LOCK)  # After the read, the cancellation could no longer wait for another writer.
    for (topic,) in query(db, "SELECT topic FROM msg_jobs WHERE id = ?", id):
        if topic.startswith(("tasks.", "django.")):
            try:
                query(db, "SELECT msg_task_history(json_array(?))", topic)
            except sqlite3.Error as error:
                if engine_code(error) != "AUTH":  # A user without rights on the policies may still cancel.
                    raise


def is_id(id: object) -> bool:
    """Tell whether a job could have this id, which often comes straight from a URL."""
    return isinstance(id, str) and bool(_ID.fullmatch(id))


class _Wait:
    """The rules for when a wait for a result ends."""

    def __init__(self, id: str, timeout_ms: Duration | None) -> None:
        self._id = id
        self._limit_ms = None if timeout_ms is None else duration_ms("timeout_ms", timeout_ms)
        self._started = time.monotonic()

    def lasted_ms(self) -> int:
        return int((time.monotonic() - self._started) * 1000)

    def left_ms(self) -> float:
        return math.inf if self._limit_ms is None else max(0, self._limit_ms - self.lasted_ms())

    def ending(self, found: dict[str, Any] | None) -> dict[str, Any] | None:
        """Return the status if the job has ended. Raise TimeoutError if it has not, and the wait may not go on."""
        if found and found["state"] in ("done", "dead", "cancelled"):
            return found
        if found and not self.left_ms():
            raise TimeoutError(f"Job {self._id} is still {found['state']} (timeout_ms={self._limit_ms}).")
        if not found and (self._limit_ms is None or not self.left_ms()):
            raise TimeoutError(
                f"Job {self._id} is unknown. Commit its transaction, and keep finished jobs with keep_ms in "
                "msg_policies."
            )
        return None

    def outlast(self, error: sqlite3.OperationalError) -> None:
        """Raise an error, unless a locked file or an outage caused this one and time is left."""
        if not is_temporary(error):
            raise error
        if not self.left_ms():
            raise TimeoutError(f"Job {self._id} could not be read (timeout_ms={self._limit_ms}): {error}") from error


def _require_result(id: str, found: dict[str, Any]) -> dict[str, Any]:
    if found["state"] != "done":
        raise (JobFailed if found["state"] == "dead" else JobCancelled)(id, found)
    if found["truncated"]:
        raise ResultTruncated(id, found)
    if (reason := reason_of_loss(found["result"])) is not None:
        raise ResultLost(id, reason)
    return found


def _status(db: sqlite3.Connection, id: str, wait_ms: int) -> dict[str, Any] | None:
    [(text,)] = query_messages(db, "SELECT msg_status(?, ?)", id if is_id(id) else _NO_JOB, wait_ms)
    if text is None:
        return None
    found: dict[str, Any] = json.loads(text)
    found.setdefault("progress", None)
    if found["result_type"] == "blob":
        found["result"] = base64.b64decode(found["result"]["$binary"])
    return found
