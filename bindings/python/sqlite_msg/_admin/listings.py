"""The lists that can be long: jobs, runs, both together, dead letters and sets."""

import heapq
import math
import re
import time
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import repeat

from .._client.redaction import redact
from .._client.results import status
from .calls import TASK, format_call
from .database import Database, Row
from .error_groups import error_group, error_kind
from .filters import EVERYTHING, Filter, id_part, job_id, job_states, whole_id
from .formatting import now_ms
from .scanning import JOB_COLUMNS, RUN_COLUMNS, Page, Scan, parse_position, read_page, scan_jobs, scan_runs, shortened

SEARCH_S = 1.2  # This leaves time to start a command and to show its result within two seconds.
DEAD_LETTER_LIMIT = 10_000
_ENDLESS_MS = 50 * 365 * 86_400_000  # A wait without a timeout is stored as one of about 100 years.


@dataclass(frozen=True)
class DeadLetters:
    """Groups of dead letters, largest first. Unless `complete`, they cover only the newest `counted`."""

    groups: list[Row]
    counted: int
    complete: bool


def jobs(
    db: Database,
    which: Filter = EVERYTHING,
    *,
    after: str | None = None,
    limit: int = 50,
    cut: int | None = None,
    sparse: bool = False,
) -> Page:
    """Return unfinished and dead jobs, newest first, each with its `wait` and that wait's `signal`, or None.

    `cut` shortens values and errors to that length. A `sparse` page passes over far more jobs that do not match.
    """
    scan = scan_jobs(db, which, after, page_size=limit, sparse=sparse)
    return _with_waits(db, read_page(scan, limit, cut, SEARCH_S if which.search else None))


def _with_waits(db: Database, page: Page) -> Page:
    for row in page.rows:
        if "state" in row:  # A run has none.
            # A status takes round trips, and a blocked job that was due when it was sent has not been postponed.
            may_wait = row["state"] == "delayed" or (row["state"] == "blocked" and row["deliver_at"] > row["sent_at"])
            row["wait"] = wait_of(db, row["id"]) if may_wait else None
            row["signal"] = row["wait"] and row["wait"].get("signal")
    return page


def wait_of(db: Database, id: str) -> Row | None:
    """Return the `signal` or `sleep` for which a job is postponed, with the time `until` which it waits."""
    with db.errors():
        return (status(db.connection, id) or {}).get("wait")


def due_time(ms: int | None, signal: str | None) -> int | None:
    """Return the time at which a job is due, or None if it waits for `signal` without a timeout."""
    return None if signal and ms and ms > now_ms() + _ENDLESS_MS else ms


def runs(
    db: Database,
    which: Filter = EVERYTHING,
    *,
    after: str | None = None,
    limit: int = 50,
    cut: int | None = None,
    sparse: bool = False,
) -> Page:
    """Return attempts that have ended, newest first. `cut` shortens values, results and errors to that length.

    A `sparse` page passes over far more runs that do not match. Its position suits only another such page.
    """
    return read_page(scan_runs(db, which, after, sparse=sparse), limit, cut, SEARCH_S if which.search else None)


def searches_both(which: Filter) -> bool:
    """Tell whether the filter has a search, and no condition that suits only jobs or only runs."""
    return which.search is not None and not (which.state or which.part_of or which.wait_for or job_states(which))


def search(db: Database, which: Filter, *, after: str | None = None, limit: int = 50, cut: int | None = None) -> Page:
    """Return the rows of jobs() and runs() together, newest first, each with its `kind` and `time`.

    The jobs of an event that the search names come first, because an old one would come after all newer runs.
    """
    deadline = time.monotonic() + SEARCH_S
    if which.ids is None and (ids := _ids_named(db, which)):
        which = replace(which, ids=ids)
    page = read_page(_scan_both(db, which, after), limit, cut, max(deadline - time.monotonic(), SEARCH_S / 2))
    page = _with_waits(db, page)
    if event_id := whole_id(which.search):
        first = _jobs_of_event(db, which, event_id, cut) if after is None else []
        others = [row for row in page.rows if row.get("event_id") != event_id]
        page.rows[:] = [{"kind": "job", "time": row["sent_at"], **row} for row in first] + others
    return page


def _jobs_of_event(db: Database, which: Filter, id: str, cut: int | None) -> list[Row]:
    """Return the rows of jobs() for an event, ordered by topic. `id` has only hexadecimal digits."""
    # The store cannot compare event_id, but it can compare the key, which is the event's id, a space and its topic.
    # It gets the upper bound only if that is a literal.
    sql = f"SELECT id FROM msg_jobs WHERE key > '{id} ' AND key < '{id}!' AND event_id = ?"
    ids = [row["id"] for row in db.rows(sql, id) if which.ids is None or row["id"] in which.ids]
    rows = jobs(db, replace(which, ids=ids, search=None), limit=len(ids), cut=cut).rows if ids else []
    return sorted(rows, key=lambda row: row["topic"])


def _ids_named(db: Database, which: Filter) -> list[str]:
    """Look for an id among the jobs first, because an old dead letter would come after all newer runs."""
    if id := whole_id(which.search):
        return [id] if job(db, id) else []
    part = id_part(which.search or "")
    if part is None:
        return []
    page = read_page(scan_jobs(db, which, None, "attempts"), 50, seconds=SEARCH_S / 2)
    return [row["id"] for row in page.rows if row["id"].endswith(part)]


def _readable_runs(db: Database, which: Filter, after: str) -> Scan:
    with db.optional("runs"):
        yield from scan_runs(db, which, after)


def _scan_both(db: Database, which: Filter, after: str | None) -> Scan:
    match = parse_position(after, "(?P<job>[^.]*)[.](?P<run>[^.]*)")
    positions = match.groupdict() if match else {"job": "", "run": ""}
    live, ended = scan_jobs(db, which, positions["job"]), _readable_runs(db, which, positions["run"])
    with closing(live), closing(ended):
        merged = heapq.merge(zip(repeat("run"), ended), zip(repeat("job"), live), key=lambda each: -each[1][0])
        for kind, (at, position, row) in merged:
            positions[kind] = position
            yield at, ".".join(positions.values()), row and {"kind": kind, "time": at, **row}


def job(db: Database, id: str) -> Row | None:
    """Return one job, finished or not, or None if its id is unknown.

    It has the keys of msg_status and of jobs(), and `runs`, oldest first, each with its `detail`.
    """
    id = job_id(id)
    with db.errors():
        found = status(db.connection, id)
    attempts = db.optional_rows("runs", f"SELECT {RUN_COLUMNS}, detail FROM msg_runs WHERE id = ?", id)
    columns = f"{JOB_COLUMNS}, {TASK} AS task, timestamp AS sent_at, seq, sender, max_attempts"
    live = db.rows(f"SELECT {columns} FROM msg_jobs WHERE id = ?", id)
    if found is None and not attempts:
        return None
    last = attempts[-1] if attempts else {}
    keys = "id topic state progress value attempts sent_at result result_type truncated error detail node started_at"
    keys += " finished_at priority deliver_at owner since until key group part_of wait_for seq sender max_attempts task"
    keys += " event_id event_topic"
    known = {"id": id, "state": "gone", "attempts": last.get("attempt"), **last, **(found or {}), **(live or [{}])[0]}
    row = {key: known.get(key) for key in keys.split()}
    return {**row, "call": format_call(row), "runs": attempts, "wait": known.get("wait")}


def event(db: Database, id: str, *, cut: int | None = None) -> Row | None:
    """Return the `event_id`, `event_topic` and unfinished and dead `jobs` of an event, or None if it has no such job.

    The event itself need not exist any more. The jobs are rows of jobs(), by the names of their subscriptions.
    """
    rows = _jobs_of_event(db, EVERYTHING, job_id(id), cut)
    return {"event_id": rows[0]["event_id"], "event_topic": rows[0]["event_topic"], "jobs": rows} if rows else None


def step_names(db: Database, id: str) -> list[str]:
    """Return the names of a job's steps, oldest first, without reading their results."""
    return [row["name"] for row in db.optional_rows("steps", "SELECT name FROM msg_steps WHERE id = ?", job_id(id))]


def steps(db: Database, id: str, names: Sequence[str] | None = None, *, cut: int | None = None) -> list[Row]:
    """Return a job's steps, oldest first, or only those in `names`, in that order. `cut` shortens the results."""
    sql = "SELECT name, recorded_at, result, result_type FROM msg_steps WHERE id = ?"
    if names is not None:
        return [_shown(row, cut) for name in names for row in db.rows(f"{sql} AND name = ?", job_id(id), name)]
    rows = []
    with db.optional("steps"):
        rows = [_shown(row, cut) for row in db.stream(sql, job_id(id))]
    return rows


def _shown(step: Row, cut: int | None) -> Row:
    signal = re.fullmatch("signal:(.+):deadline", step["name"])
    if cut and signal and isinstance(step["result"], int) and due_time(step["result"], signal[1]) is None:
        step["result"] = "no timeout"
    return shortened(step, cut)


def signals(db: Database, id: str, *, cut: int | None = None) -> list[Row]:
    """Return a job's signals, oldest first. They are stored with its steps, and so need the same right."""
    sql = "SELECT name, sent_at, value, value_type FROM msg_signals WHERE id = ?"
    return [shortened(row, cut) for row in db.optional_rows("steps", sql, job_id(id))]


def dead_letters(db: Database, which: Filter = EVERYTHING) -> DeadLetters:
    scan = scan_jobs(db, replace(which, state="dead"), None, "attempts")
    page = read_page(scan, DEAD_LETTER_LIMIT, seconds=math.inf)
    return DeadLetters(_grouped(page.rows), len(page.rows), page.next is None)


def _grouped(newest_first: Iterable[Row]) -> list[Row]:
    """Group jobs by their task or topic and the kind of their error, and return the largest group first.

    A group has its `key`, `topic`, `task`, `count`, `first_at` and `last_at`, and the `id` and the error (`example`)
    of its newest job. Its `error` is that example if all errors are equal, and otherwise their kind.
    """
    members: dict[str, list[Row]] = {}
    for row in newest_first:
        members.setdefault(error_group(row), []).append(row)
    groups = []
    for key, rows in members.items():
        example, times = rows[0]["error"] or "", [row["sent_at"] for row in rows]
        error = example if len({row["error"] for row in rows}) == 1 else error_kind(redact(example))
        group = {"key": key, "count": len(rows), "error": error, "example": example}
        group |= {name: rows[0][name] for name in ("topic", "task", "id")}
        groups.append(group | {"first_at": min(times), "last_at": max(times)})
    return sorted(groups, key=lambda group: -group["count"])


def sets(db: Database, *, after: str | None = None, limit: int = 50) -> Page:
    """Return sets by name, with their `unfinished` and `dead` members. Finished members leave no trace."""
    rows = db.rows(
        "SELECT name, unfinished, dead, waiting, holds FROM msg_sets WHERE name > ? ORDER BY name LIMIT ?",
        after or "",
        limit + 1,
    )
    return Page(rows[:limit], rows[limit - 1]["name"] if len(rows) > limit else None)
