"""What the commands and the dashboard read and change. It uses only the public SQL, on either store.

Every function takes a Database first, returns plain dicts, and leaves no transaction open. Times are
milliseconds since 1970. Whatever the operator can put right is an AdminError with a message of one line.
"""

from .actions import Action, Selection, apply, run_schedule, select
from .database import AdminError, Database, Row, redact
from .effects import NOTES, history_gap, jobs_started, notes_after, notes_before, sentences, unknown_topic, why_empty
from .filters import HISTORY_HINT, OUTCOMES, STATES, Filter, history_is_on, id_part, job_id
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
from .listings import DeadLetters, dead_letters, job, jobs, runs, search, searches_both, sets, step_names, steps
from .overview import (
    doctor,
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
from .scanning import Page

__all__ = [
    "HISTORY_HINT",
    "NOTES",
    "OUTCOMES",
    "STATES",
    "Action",
    "AdminError",
    "Database",
    "DeadLetters",
    "Filter",
    "Page",
    "Row",
    "Selection",
    "apply",
    "dead_letters",
    "doctor",
    "format_ago",
    "format_duration",
    "format_time",
    "format_value",
    "history_gap",
    "history_is_on",
    "id_part",
    "job",
    "job_id",
    "jobs",
    "jobs_started",
    "json_value",
    "lanes",
    "listeners",
    "locks",
    "metrics",
    "named_locks",
    "notes_after",
    "notes_before",
    "now_ms",
    "outbox",
    "parse_duration",
    "parse_time",
    "pause",
    "policies",
    "printable",
    "redact",
    "resume",
    "run_schedule",
    "runs",
    "samples",
    "samples_are_on",
    "schedules",
    "search",
    "searches_both",
    "select",
    "sentences",
    "sets",
    "step_names",
    "steps",
    "to_pause",
    "to_resume",
    "topics",
    "unknown_topic",
    "why_empty",
    "workers",
]
