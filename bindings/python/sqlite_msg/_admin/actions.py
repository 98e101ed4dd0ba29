"""Retrying and cancelling jobs in short transactions, signalling one, and running or pausing a schedule."""

import json
import sys
import time
from collections.abc import Callable, Sequence, Set
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from typing import Literal, NamedTuple

from .database import AdminError, Database
from .filters import Filter, job_id, job_states
from .formatting import now_ms
from .scanning import read_page, scan_jobs

# Batches grow until one holds the write lock for about this long.
BATCH_S = 0.05
FIRST_BATCH, LARGEST_BATCH = 16, 2048
Action = Literal["retry", "cancel"]
Progress = Callable[[int], object]


class SelectedJob(NamedTuple):
    id: str
    topic: str
    state: str
    part_of: str | None
    wait_for: str | None


@dataclass(frozen=True)
class Selection:
    """The jobs that an action would change, newest first."""

    action: Action
    which: Filter
    states: Sequence[str]  # If there are any, a job that has left them is not changed.
    jobs: list[SelectedJob]
    confirmed: Set[str] | None


def select(
    db: Database, action: Action, which: Filter, *, limit: int | None = None, confirmed: Set[str] | None = None
) -> Selection:
    """Choose at most `limit` jobs. With the ids that an operator has `confirmed`, later matches are left out.

    Without a state, a retry takes dead letters, but also delayed jobs if their ids are given.
    """
    if which.error == "" and which.state != "dead":
        raise AdminError("An empty error would match healthy jobs too, so it needs --state dead. Nothing was changed.")
    if action == "retry" and which.state not in (None, "dead", "delayed"):
        raise AdminError(f"Only dead and delayed jobs can be retried, not {which.state[:80]!r} ones.")
    if action == "retry" and which.ids is None:
        which = replace(which, state=which.state or "dead")
    states = job_states(which) or (["dead", "delayed"] if action == "retry" else [])
    jobs: list[SelectedJob] = []
    after = None
    while limit is None or len(jobs) < limit:
        page = read_page(scan_jobs(db, which, after, "part_of, wait_for"), limit or 20_000)
        jobs += [
            SelectedJob(row["id"], sys.intern(row["topic"]), sys.intern(row["state"]), row["part_of"], row["wait_for"])
            for row in page.rows
            if (not states or row["state"] in states) and (confirmed is None or row["id"] in confirmed)
        ]
        if (after := page.next) is None:
            break
    return Selection(action, which, states, jobs[:limit], confirmed)


def apply(db: Database, selection: Selection, progress: Progress | None = None) -> int:
    """Change the jobs that still have a chosen state, and return how many. `progress` gets each batch's count.

    The write lock stays free for half of the time.
    """
    statement, ids, states = "UPDATE msg_jobs SET state = 'ready'", _members_first(selection.jobs), selection.states
    if selection.action == "cancel":
        statement, ids = "DELETE FROM msg_jobs", ids[::-1]
    sql = f"{statement} WHERE id IN (SELECT value FROM json_each(?))"
    if states:
        sql += f" AND state IN ({', '.join('?' * len(states))})"
    total, done, size, took_s = 0, 0, FIRST_BATCH, 0.0
    while done < len(ids):
        time.sleep(took_s)
        started = time.monotonic()
        try:
            batch = json.dumps(ids[done : done + size])
            changed = db.change(sql, batch, *states)
            _require_delivery(db, batch)
        except AdminError as error:
            raise AdminError(f"{error} ({total:,} jobs were changed before that.)") if total else error from None
        took_s = time.monotonic() - started
        total, done = total + changed, done + size
        size = min(2 * size, LARGEST_BATCH) if took_s < BATCH_S else max(size // 2, FIRST_BATCH)
        if progress:
            progress(changed)
    return total


def _require_delivery(db: Database, ids: str) -> None:
    """Raise if the edits of these jobs have committed, but MongoDB has refused them or has not answered."""
    sql = """SELECT count(*) FROM msg_pending
        WHERE operation IN ('update', 'delete') AND id IN (SELECT value FROM json_each(?))"""
    if waiting := db.value(sql, ids):
        raise AdminError(
            f"{db.name}: MongoDB has not confirmed {waiting:,} of the changes. They stay in the file's outbox, and"
            " take effect when it is delivered."
        )


def _members_first(jobs: list[SelectedJob]) -> list[str]:
    """Return the ids oldest first, but a job that waits for a set after the members of that set.

    A waiting job dies again if it is revived before its set's members, and dies or runs if they are cancelled first.
    """
    sets: TopologicalSorter[str] = TopologicalSorter()
    for job in jobs:
        if job.part_of and job.wait_for:
            sets.add(job.part_of, job.wait_for)
    ranks = {}
    with suppress(CycleError):
        ranks = {name: rank for rank, name in enumerate(sets.static_order())}
    return [job.id for job in sorted(jobs[::-1], key=lambda job: ranks.get(job.wait_for, 0) if job.wait_for else -1)]


def run_schedule(db: Database, name: str) -> None:
    """Make a schedule due, so that the next claim enqueues its job."""
    _change_schedule(db, name, "next_at", now_ms())


def pause_schedule(db: Database, name: str, paused: bool) -> None:
    """Pause a schedule, or resume it at its next regular tick."""
    _change_schedule(db, name, "paused", paused)


def _change_schedule(db: Database, name: str, column: str, value: int) -> None:
    if not db.change(f"UPDATE msg_schedules SET {column} = ? WHERE name = ?", value, name):
        raise AdminError(f"There is no schedule named {name!r}.")


def signal(db: Database, id: str, name: str, value: str) -> Literal["sent", "repeated", "replaced"]:
    """Send a signal whose value is JSON text. It replaces another value only if the job is a dead letter."""
    if not db.value("SELECT json_valid(?)", value):
        raise AdminError('The value of the signal is not JSON. Write it as true, 7, "text" or {"by": 7}.')
    id, send = job_id(id), "SELECT msg_signal(?, ?, json(?))"
    with db.transaction() if db.is_local else nullcontext():  # MongoDB refuses the DELETE in a transaction.
        is_new = not db.value("SELECT 1 FROM msg_signals WHERE id = ? AND name = ?", id, name)
        if db.value(send, id, name, value):
            return "sent" if is_new else "repeated"
        if db.value("SELECT state FROM msg_jobs WHERE id = ?", id) == "dead":
            db.change("DELETE FROM msg_signals WHERE id = ? AND name = ?", id, name)
            if db.value(send, id, name, value):
                return "replaced"
        if db.value("SELECT 1 FROM msg_signals WHERE id = ? AND name = ?", id, name):
            raise AdminError(
                f"The job has the signal {name!r} with another value, which it keeps. Only the signal of a dead"
                " letter can be replaced."
            )
        raise AdminError(f"{db.name} has no unfinished or dead job {id}, so the signal was not sent.")
