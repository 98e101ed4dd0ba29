"""Retrying and cancelling jobs in short transactions, signalling one, and running or pausing a schedule."""

import json
import math
import sys
import time
from collections.abc import Callable, Sequence, Set
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from itertools import groupby, islice
from typing import Literal, NamedTuple

from .database import AdminError, Database, Row
from .filters import STATES, Filter, job_id, job_states
from .formatting import quoted
from .listings import wait_of
from .scanning import read_page, scan_jobs

# Batches grow until one holds the write lock for about this long, or for twice as long as the quickest. On a distant
# server, even the smallest batch takes longer.
BATCH_S = 0.05
FIRST_BATCH, LARGEST_BATCH = 16, 2048
# MongoDB reports that it has skipped a job only if the UPDATE has no other, so a retry of this many goes one by one.
_FEW = 10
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
    waiting: list[str]  # A retry leaves out these jobs, because they would only sleep or wait for their signal again.
    outdated: list[str]  # These jobs are left out, because they were revived or claimed after they were shown.
    shown_unclaimed: Set[str]

    def states_for(self, job: SelectedJob) -> Sequence[str]:
        """Return the states in which the job may be changed, or none if any will do."""
        if job.state == "dead":
            return ["dead"]
        if job.id in self.shown_unclaimed:
            return [state for state in self.states or STATES if state != "claimed"]
        return self.states

    @property
    def dead(self) -> set[str]:
        return {job.id for job in self.jobs if job.state == "dead"}


def select(
    db: Database,
    action: Action,
    which: Filter,
    *,
    limit: int | None = None,
    confirmed: Set[str] | None = None,
    shown_dead: Set[str] = frozenset(),
    shown_unclaimed: Set[str] = frozenset(),
) -> Selection:
    """Choose at most `limit` jobs. With the ids that an operator has `confirmed`, later matches are left out.

    Without a state, a retry takes dead letters, but also delayed jobs if their ids are given.
    """
    if which.error == "" and which.state != "dead":
        raise AdminError("An empty error would match healthy jobs too, so it needs --state dead. Nothing was changed.")
    if action == "retry" and which.state not in (None, "dead", "delayed"):
        raise AdminError(f"Only dead and delayed jobs can be retried, not {quoted(which.state)} ones.")
    if action == "retry" and which.ids is None:
        which = replace(which, state=which.state or "dead")
    states = job_states(which) or (["dead", "delayed"] if action == "retry" else [])
    jobs: list[SelectedJob] = []
    after = None
    while limit is None or len(jobs) < limit:
        page = read_page(scan_jobs(db, which, after, "part_of, wait_for", sparse=True), limit or 20_000)
        jobs += [
            SelectedJob(row["id"], sys.intern(row["topic"]), sys.intern(row["state"]), row["part_of"], row["wait_for"])
            for row in page.rows
            if (not states or row["state"] in states) and (confirmed is None or row["id"] in confirmed)
        ]
        if (after := page.next) is None:
            break
    outdated = [job.id for job in jobs if job.state != "dead" and job.id in shown_dead]
    outdated += [job.id for job in jobs if job.state == "claimed" and job.id in shown_unclaimed]
    waiting = []
    if action == "retry" and which.ids is not None:  # A status for each job of a large selection would take too long.
        waiting = [job.id for job in jobs if job.state == "delayed" and wait_of(db, job.id)]
    left_out = {*outdated, *waiting}
    jobs = [job for job in jobs[:limit] if job.id not in left_out]
    return Selection(action, which, states, jobs, confirmed, waiting, outdated, shown_unclaimed)


def apply(db: Database, selection: Selection, progress: Progress | None = None) -> int:
    """Change the jobs that still have a chosen state, and return how many. `progress` gets each batch's count.

    The write lock stays free for half of the time.
    """
    jobs = _members_first(selection.jobs)[:: -1 if selection.action == "cancel" else 1]
    total, size, took_s, quickest_s = 0, FIRST_BATCH, 0.0, math.inf
    one_by_one = selection.action == "retry" and not db.is_local and len(jobs) <= _FEW
    for states, run in groupby(jobs, selection.states_for):
        ids = (job.id for job in run)
        while batch := list(islice(ids, 1 if one_by_one else size)):
            time.sleep(took_s)
            started = time.monotonic()
            try:
                changed = _change(db, selection.action, batch, states)
            except AdminError as error:
                error.note_changed(total)
                raise
            took_s = time.monotonic() - started
            total, quickest_s = total + changed, min(quickest_s, took_s)
            may_grow = took_s < max(BATCH_S, 2 * quickest_s)
            size = min(2 * size, LARGEST_BATCH) if may_grow else max(size // 2, FIRST_BATCH)
            if progress:
                progress(changed)
    return total


def _change(db: Database, action: Action, ids: list[str], states: Sequence[str]) -> int:
    statement = "DELETE FROM msg_jobs" if action == "cancel" else "UPDATE msg_jobs SET state = 'ready'"
    is_chosen, batch = "id IN (SELECT value FROM json_each(?))", json.dumps(ids)
    if len(ids) == 1:
        is_chosen, batch = "id = ?", ids[0]
    has_state = f"AND state IN ({', '.join('?' * len(states))})" if states else ""
    try:
        # The change of a single job does not pass through the outbox.
        with db.if_unavailable("" if db.is_local or ids[1:] else f"The job {batch} may have been changed."):
            changed = db.change(f"{statement} WHERE {is_chosen} {has_state}", batch, *states)
    except AdminError as error:
        if error.code == "LOCKED" and len(ids) == 1:  # The job has changed since the statement read it.
            return 0
        raise
    if db.is_local:
        return changed
    db.require_delivery(f"operation IN ('update', 'delete') AND {is_chosen}", batch)
    if action == "cancel" and changed:  # MongoDB also counts a job that it skips, because that has just changed.
        return min(changed, len(ids) - int(db.value(f"SELECT count(*) FROM msg_jobs WHERE {is_chosen}", batch)))
    return changed


def _members_first(jobs: list[SelectedJob]) -> list[SelectedJob]:
    """Return the dead letters and then the other jobs, oldest first, but a job that waits for a set after its members.

    A waiting job dies again if it is revived before its set's members, and dies or runs if they are cancelled first.
    """
    sets: TopologicalSorter[str] = TopologicalSorter()
    for job in jobs:
        if job.part_of and job.wait_for:
            sets.add(job.part_of, job.wait_for)
    ranks = {}
    with suppress(CycleError):
        ranks = {name: rank for rank, name in enumerate(sets.static_order())}
    return sorted(jobs[::-1], key=lambda job: (ranks.get(job.wait_for, 0) if job.wait_for else -1, job.state != "dead"))


def run_schedule(db: Database, name: str) -> tuple[Row, bool]:
    """Enqueue a schedule's job, and leave its ticks alone.

    Return whether the schedule is `paused` and its `topic_is_paused`, and False if its key has prevented the job.
    """
    source = "FROM msg_schedules WHERE name = ?"
    transaction = db.transaction() if db.is_local else nullcontext()  # On MongoDB, it could hide a duplicate.
    with db.if_unavailable("No job was enqueued."), transaction:
        rows = db.rows(f"SELECT paused, msg_policy(topic, 'paused') IS 1 AS topic_is_paused {source}", name)
        if not rows:
            raise _no_schedule(name)
        if db.value(f"SELECT msg_duplicate_of(topic, options) {source}", name):
            return rows[0], False
        unknown = "The job may have been enqueued, so look for it before you run the schedule again."
        with nullcontext() if db.is_local else db.if_unavailable(unknown):
            if not db.value(f"SELECT msg_enqueue(topic, value, options) {source}", name):
                raise _no_schedule(name)
    return rows[0], True


def pause_schedule(db: Database, name: str, paused: bool) -> bool:
    """Pause a schedule, or resume it at its next regular tick. Return False if it had that state already."""
    with db.if_unavailable("The schedule was not changed."):
        changed = db.change("UPDATE msg_schedules SET paused = ?1 WHERE name = ?2 AND paused IS NOT ?1", paused, name)
        if not changed and not db.value("SELECT 1 FROM msg_schedules WHERE name = ?", name):
            raise _no_schedule(name)
    db.require_delivery("operation = 'set schedule' AND value = ?", name)
    return bool(changed)


def _no_schedule(name: str) -> AdminError:
    return AdminError(f"There is no schedule named {quoted(name)}.")


def signal(
    db: Database, id: str, name: str, value: str, may_replace: Callable[[int], bool] = lambda _: True
) -> Literal["sent", "repeated", "replaced"]:
    """Send a signal whose value is JSON text.

    It replaces another value only if the job is a dead letter, and `may_replace` accepts that value's `sent_at`.
    """
    if not db.value("SELECT json_valid(?)", value):
        raise AdminError('The value of the signal is not JSON. Write it as true, 7, "text" or {"by": 7}.')
    id, send = job_id(id), "SELECT msg_signal(?, ?, json(?))"
    with db.transaction() if db.is_local else nullcontext():  # MongoDB refuses the DELETE in a transaction.
        sent_at = db.value("SELECT sent_at FROM msg_signals WHERE id = ? AND name = ?", id, name)
        if db.value(send, id, name, value):
            return "sent" if sent_at is None else "repeated"
        if sent_at is not None and db.value("SELECT state FROM msg_jobs WHERE id = ?", id) == "dead":
            if not may_replace(sent_at):
                raise AdminError("Somebody has sent this signal meanwhile, so your value was not saved.")
            db.change("DELETE FROM msg_signals WHERE id = ? AND name = ? AND sent_at = ?", id, name, sent_at)
            if db.value(send, id, name, value):
                return "replaced"
        if db.value("SELECT 1 FROM msg_signals WHERE id = ? AND name = ?", id, name):
            raise AdminError(
                f"The job has the signal {name!r} with another value, which it keeps. Only the signal of a dead"
                " letter can be replaced."
            )
        raise AdminError(f"{db.name} has no unfinished or dead job {id}, so the signal was not sent.")
