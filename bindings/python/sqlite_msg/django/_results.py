"""Building Django's TaskResult from a job's value, status and runs."""

import builtins
import json
import re
import sqlite3
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.tasks import Task, TaskResultStatus
from django.tasks import TaskResult as DjangoTaskResult
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist

from .._client.connection import query, query_messages
from .._client.json_values import json_copy
from .._client.results import ResultLost, ResultTruncated, reason_of_loss, refuse_form_of_loss, status
from .._work.attempt import Attempt
from ._private_names import return_value_of, set_return_value
from ._task import PREFIX, find_task

# This is the parsed value of a job. Backend._job_of() lists its keys.
Call = dict[str, Any]

_STATUSES = {"claimed": "RUNNING", "done": "SUCCESSFUL", "dead": "FAILED", "cancelled": "FAILED"}


class TaskResult(DjangoTaskResult):
    """A result that has the task's progress, and raises for a return value that was lost or cut."""

    __slots__ = ()

    @property
    def return_value(self) -> Any:
        value = super().return_value
        if isinstance(value, ResultLost | ResultTruncated):  # The error is kept as the value, which refresh() copies.
            raise value
        return value

    @property
    def progress(self) -> Any:
        """What the running task has last passed to current_job().progress(), or None."""
        # refresh() copies only Django's fields, and a running task has no return value yet.
        return return_value_of(self) if self.status == TaskResultStatus.RUNNING else None


def parse_call(value: object) -> Call:
    """Raise ValueError for a value that does not describe a call."""
    with suppress(TypeError, ValueError, RecursionError):
        call = {"backend": "default", "args": [], "kwargs": {}} | json.loads(value)  # type: ignore[arg-type]
        if [type(call.get(key)) for key in ("task", "backend", "args", "kwargs")] == [str, str, list, dict]:
            return dict(call)
    raise ValueError('The value of a task\'s job must be JSON like {"task": "app.tasks.name", "args": []}.')


def keep_return_value(attempt: Attempt, result: DjangoTaskResult | None, returned: object) -> object:
    """Give `result` a task's return value, and return the job's result. An integer beyond 64 bits becomes a blob."""
    try:
        value = json_copy(returned, "the result")
        refuse_form_of_loss(value)
    except Exception as error:  # The check runs the methods of the result's own classes.
        value = attempt.lose_result(error)
    set_return_value(result, _value_or_error(attempt.job.id, value))
    return json.dumps(value).encode() if isinstance(value, int) and value.bit_length() > 63 else value


def _value_or_error(job_id: str, stored: object) -> object:
    reason = reason_of_loss(stored)
    return stored if reason is None else ResultLost(job_id, reason)


def new_result(task: Task, job_id: str, call: Call, backend: str, enqueued_at: datetime | None) -> TaskResult:
    """Return the result of a task that has not started."""
    return TaskResult(
        task=task,
        id=job_id,
        status=TaskResultStatus.READY,
        enqueued_at=enqueued_at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=call["args"],
        kwargs=call["kwargs"],
        backend=backend,
        errors=[],
        worker_ids=[],
    )


def update(result: DjangoTaskResult, **fields: object) -> None:
    """A TaskResult is frozen, and Django's own backends change it in this way."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def read_result(db: sqlite3.Connection, job_id: str) -> TaskResult:
    """Return what the queue knows of a job, or raise TaskResultDoesNotExist."""
    if isinstance(job_id, str) and re.fullmatch("[0-9a-f]{24}", job_id):
        found = status(db, job_id)
        if found and found["topic"].startswith(PREFIX):
            try:
                return result_of(db, found, parse_call(_read_value(db, found)))
            except (LookupError, ValueError, InvalidTask) as error:
                raise TaskResultDoesNotExist(f"{job_id}: {error}") from error
    raise TaskResultDoesNotExist(job_id)


def task_of(topic: str, call: Call) -> Task:
    """Return the task that a job names, with the job's options."""
    return find_task(call["task"]).using(
        priority=call.get("priority"),
        queue_name=topic.removeprefix(PREFIX),
        run_after=_parse_time(call.get("run_after")),
        backend=call["backend"],
    )


def result_of(db: sqlite3.Connection, found: dict[str, Any], call: Call) -> TaskResult:
    """Return the result of the job whose status is `found`."""
    task = task_of(found["topic"], call)
    enqueued_at = _parse_time(call.get("enqueued_at")) or _time(found["sent_at"])
    result = new_result(task, found["id"], call, call["backend"], enqueued_at)
    runs = _read_runs(db, found)
    # An acknowledgement that waits in the outbox does not know its node.
    starts = [(node or "", _time(at)) for node, at, outcome, *_ in runs if node or outcome == "done"]
    job_id = found["id"]
    value = ResultTruncated(job_id, found) if found["truncated"] else _value_or_error(job_id, found["result"])
    if found["state"] == "claimed":
        value = found["progress"]
    update(
        result,
        status=TaskResultStatus(_STATUSES.get(found["state"], "READY")),
        started_at=starts[0][1] if starts else None,
        last_attempted_at=starts[-1][1] if starts else None,
        finished_at=_time(found["finished_at"]),
        worker_ids=[node for node, _ in starts],
        errors=[_task_error(*run[2:]) for run in runs if run[2] not in ("claimed", "done")],
    )
    set_return_value(result, json.loads(value) if isinstance(value, bytes) else value)
    return result


def _read_value(db: sqlite3.Connection, found: dict[str, Any]) -> object:
    """Look in the order in which a job moves, so that a job that moves meanwhile is not missed."""
    tables = ["msg_pending"] * (found["state"] == "pending") + ["msg_jobs", "msg_runs"]
    for table in tables:
        for (value,) in query_messages(db, f"SELECT value FROM {table} WHERE id = ? AND value NOTNULL", found["id"]):
            if isinstance(value, str) and value.endswith(" bytes]"):  # History has cut the arguments.
                return value.partition(', "args": ')[0] + "}"
            return value
    return None


def _read_runs(db: sqlite3.Connection, found: dict[str, Any]) -> list[tuple[Any, ...]]:
    """Return the job's attempts. Only the status has one that is running or was not recorded."""
    if found["state"] == "pending":  # MongoDB has not seen the job, and may be unreachable.
        return []
    runs = query(db, "SELECT node, started_at, outcome, error, detail FROM msg_runs WHERE id = ?", found["id"])
    latest = tuple(found[key] for key in ("node", "started_at", "state", "error", "detail"))
    if found["state"] == "claimed":
        is_recorded = any(run[:2] == latest[:2] for run in runs)
    else:
        is_recorded = found["state"] not in _STATUSES or any(run[2] == found["state"] for run in runs)
    return runs if is_recorded else [*runs, latest]


def _task_error(outcome: str, error: str | None, detail: str | None) -> TaskError:
    """A run's error begins with the name of the exception's class, and the traceback has its module."""
    if outcome == "cancelled":
        return TaskError(exception_class_path="sqlite_msg.JobCancelled", traceback="The task was cancelled.")
    name = (error or "").removeprefix("expired: ").partition(":")[0]
    paths = re.findall(rf"^(?:  \| )?(\w[\w.<>]*\.{re.escape(name)}|{re.escape(name)})(?::|$)", detail or "", re.M)
    path = paths[-1] if paths else name
    if isinstance(getattr(builtins, path, None), type):
        path = f"builtins.{path}"
    elif not paths:
        path = "sqlite_msg.JobFailed"  # No exception ended the attempt: its worker died, for example.
    return TaskError(exception_class_path=path, traceback=detail or error or "")


def _parse_time(text: object) -> datetime | None:
    return datetime.fromisoformat(text) if isinstance(text, str) else None


def _time(ms: int | None) -> datetime | None:
    return None if ms is None else datetime.fromtimestamp(ms / 1000, UTC if settings.USE_TZ else None)
