"""Recognizing the jobs of Tasks and of Django, so that they can be shown as calls."""

import json
import reprlib
from contextlib import suppress

from .database import Row
from .formatting import quoted

# This expression gives the name of the task in a row of msg_jobs or msg_runs, or NULL.
TASK = """CASE WHEN topic GLOB 'tasks.?*' THEN substr(topic, 7)
    WHEN topic GLOB 'django.*' AND typeof(value) = 'text' AND json_valid(value)
    THEN CAST(json_extract(value, '$.task') AS TEXT) END"""
# This gives the value as text. A task's times and options are left out, because a number would match them by chance.
SEARCHED_VALUE = f"""CASE WHEN {TASK} NOT NULL AND typeof(value) = 'text' AND json_valid(value)
    THEN json_remove(value, '$.backend', '$.priority', '$.enqueued_at', '$.run_after', '$.timeout_ms', '$.max_attempts')
    ELSE CAST(value AS TEXT) END"""

_ARGUMENT_LENGTH = 60


class _Arguments(reprlib.Repr):
    def repr_str(self, x: str, level: int) -> str:
        return quoted(x, _ARGUMENT_LENGTH)


def format_call(row: Row) -> str | None:
    """Return a text such as send_mail('welcome', to=7), or None if the job or run is no call of a task."""
    if not row["task"]:
        return None
    show = _Arguments().repr
    with suppress(TypeError, ValueError, RecursionError):
        call = json.loads(row["value"])
        if isinstance(call, dict) and call.keys() & {"task", "args", "kwargs"}:
            args, kwargs = call.get("args", []), call.get("kwargs", {})
            if isinstance(args, list) and isinstance(kwargs, dict):
                arguments = [*map(show, args), *(f"{name}={show(value)}" for name, value in kwargs.items())]
                return f"{row['task'].rpartition('.')[2]}({', '.join(arguments)})"
    return None
