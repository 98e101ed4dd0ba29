"""Retrying and cancelling jobs in short transactions, and running a schedule now."""

import json
import time
from collections.abc import Callable, Sequence

from .database import AdminError, Database
from .formatting import now_ms
from .listings import Filter, job_page, job_terms, matching, where

# Batches grow until one holds the write lock for about this long.
BATCH_S = 0.05
FIRST_BATCH, LARGEST_BATCH = 16, 2048
Progress = Callable[[int], object]


def count_retry(db: Database, which: Filter, *, limit: int | None = None) -> int:
    """Return the number of jobs that retry() would make ready. The count may stop when it reaches `limit`."""
    return _count(db, which, _retry_states(which), limit)


def retry(db: Database, which: Filter, progress: Progress | None = None) -> int:
    """Revive dead letters and make delayed jobs due, and return how many. `progress` gets each batch's count.

    A filter without a state selects dead letters, and ids without one select both kinds.
    """
    states = _retry_states(which)
    return _apply(db, "UPDATE msg_jobs SET state = 'ready'", _ids(db, which, states), states, progress)


def count_cancel(db: Database, which: Filter, *, limit: int | None = None) -> int:
    """Return the number of jobs that cancel() would remove. The count may stop when it reaches `limit`."""
    return _count(db, which, [which.state] if which.state else [], limit)


def cancel(db: Database, which: Filter, progress: Progress | None = None) -> int:
    """Remove jobs, also claimed and dead ones, and return how many. `progress` gets each batch's count."""
    states = [which.state] if which.state else []
    return _apply(db, "DELETE FROM msg_jobs", _ids(db, which, states)[::-1], states, progress)


def run_schedule(db: Database, name: str) -> None:
    """Make a schedule due, so that the next claim enqueues its job."""
    if not db.change("UPDATE msg_schedules SET next_at = ? WHERE name = ?", now_ms(), name):
        raise AdminError(f"There is no schedule named {name!r}.")


def _retry_states(which: Filter) -> Sequence[str]:
    if which.state not in (None, "dead", "delayed"):
        raise AdminError(f"Only dead and delayed jobs can be retried, not {which.state[:80]!r} ones.")
    return [which.state] if which.state else ["dead"] if which.ids is None else ["dead", "delayed"]


def _count(db: Database, which: Filter, states: Sequence[str], limit: int | None) -> int:
    if states == ["dead"] and which == Filter(topic=which.topic, state=which.state):
        dead = {row["topic"]: row["dead"] for row in db.rows("SELECT topic, dead FROM msg_topics")}
        return sum(dead[topic] for topic in matching(db, "*" if which.topic is None else which.topic, list(dead)))
    condition, parameters = where({**job_terms(db, which, states), "coalesce(reason, '') = ?": which.error})
    sql = f"SELECT count(*) FROM (SELECT 1 FROM msg_jobs WHERE {condition} LIMIT ?)"
    return int(db.value(sql, *parameters, -1 if limit is None else limit))


def _ids(db: Database, which: Filter, states: Sequence[str]) -> list[str]:
    """Return the chosen jobs oldest first, but those that wait for a set last.

    A waiting job dies again if it is revived before its set's members, and runs if they are cancelled before it.
    """
    terms, after = job_terms(db, which, states), None
    waiting: list[str] = []
    others: list[str] = []
    while True:
        page = job_page(db, terms, which.error, "wait_for", after, 20_000)
        for row in page.rows:
            (others if row["wait_for"] is None else waiting).append(row["id"])
        after = page.next
        if after is None:
            return (waiting + others)[::-1]


def _apply(db: Database, statement: str, ids: list[str], states: Sequence[str], progress: Progress | None) -> int:
    """Change those of the jobs that still have one of the states, and leave the lock free half of the time."""
    sql = f"{statement} WHERE id IN (SELECT value FROM json_each(?))"
    if states:
        sql += f" AND +state IN ({', '.join('?' * len(states))})"
    total, done, size, took_s = 0, 0, FIRST_BATCH, 0.0
    while done < len(ids):
        time.sleep(took_s)
        started = time.monotonic()
        try:
            changed = db.change(sql, json.dumps(ids[done : done + size]), *states)
        except AdminError as error:
            raise AdminError(f"{error} ({total:,} jobs were changed before that.)") if total else error from None
        took_s = time.monotonic() - started
        total, done = total + changed, done + size
        size = min(2 * size, LARGEST_BATCH) if took_s < BATCH_S else max(size // 2, FIRST_BATCH)
        if progress:
            progress(changed)
    return total
