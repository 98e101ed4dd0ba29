"""Retrying and cancelling jobs in short transactions, and running a schedule now."""

import json
import time
from collections.abc import Callable, Iterator, Sequence

from .database import AdminError, Database, Row
from .formatting import now_ms
from .listings import Filter, job_page

BATCH = 500
Progress = Callable[[int], object]


def count_retry(db: Database, which: Filter) -> int:
    """Return the number of jobs that retry() would make ready."""
    return sum(len(batch) for batch in _batches(db, which, _retry_states(which)))


def retry(db: Database, which: Filter, progress: Progress | None = None) -> int:
    """Revive dead letters and make delayed jobs due, and return how many. `progress` gets each batch's count.

    A filter without a state selects dead letters, and ids without one select both kinds.
    """
    return _apply(db, "UPDATE msg_jobs SET state = 'ready'", which, _retry_states(which), progress)


def count_cancel(db: Database, which: Filter) -> int:
    """Return the number of jobs that cancel() would remove."""
    return sum(len(batch) for batch in _batches(db, which, ()))


def cancel(db: Database, which: Filter, progress: Progress | None = None) -> int:
    """Remove jobs, also claimed and dead ones, and return how many. `progress` gets each batch's count."""
    return _apply(db, "DELETE FROM msg_jobs", which, (), progress)


def run_schedule(db: Database, name: str) -> None:
    """Make a schedule due, so that the next claim enqueues its job."""
    if not db.change("UPDATE msg_schedules SET next_at = ? WHERE name = ?", now_ms(), name):
        raise AdminError(f"There is no schedule named {name!r}.")


def _retry_states(which: Filter) -> Sequence[str]:
    if which.state not in (None, "dead", "delayed"):
        raise AdminError(f"Only dead and delayed jobs can be retried, not {which.state[:80]!r} ones.")
    return ("dead",) if which.ids is None else ("dead", "delayed")


def _batches(db: Database, which: Filter, states: Sequence[str]) -> Iterator[list[Row]]:
    after = None
    while True:
        page = job_page(db, which, "seq", after, BATCH, states)
        yield page.rows
        after = page.next
        if after is None:
            return


def _apply(db: Database, statement: str, which: Filter, states: Sequence[str], progress: Progress | None) -> int:
    states = [which.state] if which.state else states
    sql = f"{statement} WHERE id IN (SELECT value FROM json_each(?))"
    if states:
        sql += f" AND state IN ({', '.join('?' * len(states))})"
    total = 0
    for batch in _batches(db, which, states):
        started = time.monotonic()
        changed = db.change(sql, json.dumps([row["id"] for row in batch]), *states) if batch else 0
        total += changed
        if progress:
            progress(changed)
        if len(batch) == BATCH:
            time.sleep(time.monotonic() - started)
    return total
