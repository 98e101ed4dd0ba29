"""What an action does beyond its jobs, what it leaves undone, and why a filter selects nothing."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from difflib import get_close_matches

from .._client.results import status
from .actions import Progress, Selection, apply, select
from .database import AdminError, Database, Row
from .filters import EVERYTHING, STATES, Filter, job_id, job_states, keep_ms, matching
from .formatting import now_ms
from .pausing import pausing_policies
from .scanning import read_page, scan_jobs

# A note is one of these names with a number of jobs.
_NOTES = {
    "died": "{jobs} died again at once, because the set that {they} waited for has a dead member. "
    "Retry or cancel that member first.",
    "dependent": "{jobs} that waited for a retried job {are} still dead. Retry {them} too.",
    "failed": "{jobs} that waited for a cancelled job {are} dead. Retry {them} to go on without that job.",
    "changed": "{jobs} had finished or changed meanwhile.",
    "waiting": "{jobs} {are} left out, because {they} would only sleep or wait for {their} signal again.",
    "delayed": "A delayed job that sleeps or waits for a signal will only wait again.",
    "paused": "{jobs} will not run while {their} topic is paused.",
    "backoff": "{jobs} still in backoff {are} not included.",
    "unrecorded": "The history of {their} topic does not reach back far enough to tell when {jobs} failed, "
    "so {they} {are} not included.",
}
_LISTED = 5


def sentences(notes: Mapping[str, int]) -> list[str]:
    return [sentence(_NOTES[name], count) for name, count in notes.items() if count > 0]


def sentence(form: str, count: int) -> str:
    one = {"jobs": "1 job", "they": "it", "them": "it", "their": "its", "are": "is"}
    many = {"they": "they", "them": "them", "their": "their", "are": "are"}
    return form.format_map(one if count == 1 else {**many, "jobs": f"{count:,} jobs"})


def apply_with_notes(
    db: Database, selection: Selection, progress: Progress | None = None
) -> tuple[int, dict[str, int]]:
    """Change the selected jobs. Return on how many that had an effect, and the notes about the others."""
    left_out = notes_before(db, selection)
    changed = apply(db, selection, progress)
    try:
        notes = notes_after(db, selection, changed)
    except AdminError as error:
        error.note_changed(changed)
        raise
    return changed - notes["died"], left_out | notes


def notes_before(db: Database, selection: Selection) -> dict[str, int]:
    """Count the jobs that an operator may expect in the selection, but that it leaves out or may not affect."""
    which, notes = selection.which, {"changed": len(selection.outdated), "waiting": len(selection.waiting)}
    if which.ids is not None:
        return notes
    if selection.action == "retry":
        notes["delayed"] = sum(job.state == "delayed" for job in selection.jobs)
    if selection.states == ["dead"] and which.error != "" and (selection.action == "retry" or which.failed_since):
        notes["backoff"] = len(select(db, "retry", replace(which, state="delayed", include_backoff=True)).jobs)
    if topics := _topics_without_history(db, which):
        chosen = {job.id for job in selection.jobs}
        dead = (select(db, "retry", replace(which, topic=topic, failed_since=None)) for topic in topics)
        notes["unrecorded"] = sum(job.id not in chosen for each in dead for job in each.jobs)
    return notes


def history_gap(db: Database, which: Filter) -> str | None:
    """Return a sentence if a list of failures since a time may lack dead letters."""
    topics = _topics_without_history(db, which)
    names = ", ".join(map(repr, topics[:_LISTED])) + (" and other topics" if topics[_LISTED:] else "")
    return f"The history of {names} does not reach back that far, so dead letters may be missing." if topics else None


def _topics_without_history(db: Database, which: Filter) -> list[str]:
    if which.failed_since is None or "dead" not in job_states(which):
        return []
    # A time such as "1h" was read a moment ago, and a keep_ms of the same length has to be enough.
    needed_ms = 0.99 * (now_ms() - which.failed_since)
    topics = [row["topic"] for row in db.rows("SELECT topic FROM msg_topics WHERE dead > 0")]
    return [topic for topic in matching(db, which.topic or "*", topics) if keep_ms(db, topic) < needed_ms]


def notes_after(db: Database, selection: Selection, changed: int) -> dict[str, int]:
    """Count the jobs on which an action had no effect. Those that `died` are among the `changed`."""
    expected = selection.confirmed or {*(job.id for job in selection.jobs), *selection.outdated}
    notes = {"died": 0, "changed": len(expected - set(selection.waiting)) - changed}
    # A job that has died for its set has no attempt, unlike one that a worker has run and rejected.
    sql = "SELECT id FROM msg_jobs WHERE wait_for = ? AND +state = 'dead' AND attempts = 0"
    if selection.action == "cancel":
        sets = {job.part_of for job in selection.jobs if job.part_of}
        return notes | {"failed": sum(len(db.rows(sql, name)) for name in sets)}
    retried = {job.id for job in selection.jobs if job.wait_for}
    revived_sets = {job.part_of for job in selection.jobs if job.part_of}
    notes["dependent"] = 0
    for name in revived_sets | {job.wait_for for job in selection.jobs if job.wait_for}:
        dead = {row["id"] for row in db.rows(sql, name)}
        notes["died"] += len(dead & retried)
        notes["dependent"] += len(dead - retried) if name in revived_sets else 0
    topics = Counter(job.topic for job in selection.jobs)
    if paused := pausing_policies(db, topics):
        notes["paused"] = sum(topics[topic] for topic in paused)
    return notes


def jobs_started(db: Database, selection: Selection) -> list[Row]:
    """Return the jobs that run on failure, and whose set loses its last unfinished members by a cancellation."""
    removed = Counter(job.part_of for job in selection.jobs if job.part_of and job.state != "dead")
    if selection.action != "cancel" or not removed:
        return []
    sets = db.rows("SELECT name, unfinished FROM msg_sets WHERE waiting > 0")
    emptied = [row["name"] for row in sets if 0 < row["unfinished"] <= removed[row["name"]]]
    cancelled = {job.id for job in selection.jobs}
    sql = "SELECT id, topic, wait_for FROM msg_jobs WHERE wait_for = ? AND +state = 'blocked' AND on_failure = 'run'"
    return [row for name in emptied for row in db.rows(sql, name) if row["id"] not in cancelled]


def why_empty(db: Database, which: Filter) -> str:
    """Apply the filter's conditions one after the other, and name the first that leaves no job."""
    if which.ids is not None:
        return " ".join(_describe_job(db, id) for id in which.ids[:_LISTED]) or "No row is selected."
    if which.error_groups is not None and not which.error_groups:
        return "No row is selected."
    if which.topic is not None and (unknown := unknown_topic(db, which.topic)):
        return unknown
    states = " or ".join(job_states(which)).replace("or delayed", "or in backoff")
    descriptions = {
        "topic": f"belongs to the topic {which.topic!r}",
        "task": f"calls a task named {which.task!r}",
        "part_of": f"is a member of the set {which.part_of!r}",
        "wait_for": f"waits for the set {which.wait_for!r}",
        "search": f"contains {which.search!r}",
        "error": "has exactly this error. A search finds a part of an error",
        "error_groups": "is in this error group",
        "include_backoff": f"is {states}",
        "state": f"is {states}",
        "since": "was sent since that time. The time of a failure has a filter of its own",
        "until": "was sent before that time",
        "failed_since": f"is {states} after a failure since that time",
    }
    narrowed = EVERYTHING
    for name, description in descriptions.items():
        wider, narrowed = narrowed, replace(narrowed, **{name: getattr(which, name)})
        if narrowed != wider and (narrowed == which or _is_empty(db, narrowed)):
            return f"No job {'' if wider == EVERYTHING else 'that meets the other conditions '}{description}."
    return "The queue has no unfinished or dead job."


def unknown_topic(db: Database, topic: str) -> str | None:
    """Return a sentence if no topic with messages has this name or matches this pattern."""
    names = [row["topic"] for row in db.rows("SELECT topic FROM msg_topics")]
    if topic and matching(db, topic, names):
        return None
    similar = [name for name in names if name.endswith(f".{topic}")] or get_close_matches(topic, names, 1)
    return f"No topic with jobs matches {topic!r}." + (f" A similar one is {similar[0]!r}." if similar else "")


def _is_empty(db: Database, which: Filter) -> bool:
    page = read_page(scan_jobs(db, which, None, "attempts", page_size=1), 1)
    return not page.rows and not page.next


def _describe_job(db: Database, id: str) -> str:
    is_listed = db.value("SELECT 1 FROM msg_jobs WHERE id = ?", job_id(id))
    with db.errors():
        found = status(db.connection, job_id(id))
    if found and found["state"] in STATES and not is_listed:  # The dead letter of a Java job has moved.
        return f"The job {id} is {found['state']} under a new id. Find it in the topic {found['topic']!r}."
    return f"The job {id} is {found['state'] if found else 'not in the queue'}."
