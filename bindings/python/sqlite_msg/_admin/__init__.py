"""What the commands and the dashboard read and change. It uses only the public SQL, on either store.

Every function takes a Database first, returns plain dicts, and leaves no transaction open. Times are
milliseconds since 1970. Whatever the operator can put right is an AdminError with a message of one line.
"""

from .actions import cancel, count_cancel, count_retry, retry, run_schedule
from .database import AdminError, Database, Row, redact
from .formatting import (
    format_ago,
    format_duration,
    format_time,
    format_value,
    json_value,
    now_ms,
    parse_duration,
    parse_time,
    printable,
)
from .listings import OUTCOMES, STATES, DeadLetters, Filter, Page, dead_letters, job, jobs, runs, sets
from .overview import (
    doctor,
    history_is_on,
    lanes,
    listeners,
    locks,
    metrics,
    named_locks,
    outbox,
    samples,
    samples_are_on,
    schedules,
    topics,
    workers,
)
from .pausing import pause, policies, resume, to_pause, to_resume

__all__ = [
    "OUTCOMES",
    "STATES",
    "AdminError",
    "Database",
    "DeadLetters",
    "Filter",
    "Page",
    "Row",
    "cancel",
    "count_cancel",
    "count_retry",
    "dead_letters",
    "doctor",
    "format_ago",
    "format_duration",
    "format_time",
    "format_value",
    "history_is_on",
    "job",
    "jobs",
    "json_value",
    "lanes",
    "listeners",
    "locks",
    "metrics",
    "named_locks",
    "now_ms",
    "outbox",
    "parse_duration",
    "parse_time",
    "pause",
    "policies",
    "printable",
    "redact",
    "resume",
    "retry",
    "run_schedule",
    "runs",
    "samples",
    "samples_are_on",
    "schedules",
    "sets",
    "to_pause",
    "to_resume",
    "topics",
    "workers",
]
