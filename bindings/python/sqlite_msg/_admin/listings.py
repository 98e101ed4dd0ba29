"""The lists that can be long: jobs, runs, dead letters and sets. A page costs the same at any depth."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cache
from itertools import islice

from .._client.results import status
from .database import AdminError, Database, Row

STATES = ("ready", "delayed", "claimed", "blocked", "dead")
OUTCOMES = ("done", "failed", "lost", "dead", "cancelled")
# A page stops after this many rows that no index could rule out, and its `next` continues the search.
SEARCH_LIMIT = 10_000
SORT_LIMIT = 2000
TOPICS_LIMIT = 100  # The local store does not use its indexes for a longer list of topics.
DEAD_LETTER_LIMIT = 10_000

_JOB_COLUMNS = (
    'attempts, priority, timestamp AS sent_at, deliver_at, owner, since, until, key, "group", part_of, wait_for'
)
_RUN_COLUMNS = "attempt, node, sent_at, started_at, finished_at, finished_at - started_at AS duration_ms"
_TOPICS = "topic IN (SELECT value FROM json_each(?))"
_MANY_TOPICS = f"+{_TOPICS}"
_END = 2**62  # This comes after every seq and time.

# Each key is a condition with one parameter. Those whose value is None do not apply.
Terms = dict[str, object]


@dataclass(frozen=True)
class Filter:
    """A choice of jobs or runs. Every field that is set must match."""

    ids: Sequence[str] | None = None
    topic: str | None = None  # A name, a GLOB pattern or a /regular expression/.
    state: str | None = None  # One of STATES for jobs, and one of OUTCOMES for runs.
    since: int | None = None  # Jobs that were sent, or runs that finished, at this time or later.
    until: int | None = None  # The same, before this time.
    error: str | None = None  # The whole text of the last error. '' selects those without one.
    part_of: str | None = None  # These two select the members of a set and its waiting jobs, but no runs.
    wait_for: str | None = None


EVERYTHING = Filter()


@dataclass(frozen=True)
class Page:
    """Rows, and the `after` of the next page or None. A short or empty page can have a next one."""

    rows: list[Row]
    next: str | None = None


@dataclass(frozen=True)
class DeadLetters:
    """Groups of dead letters, largest first. Unless `complete`, they cover only the newest `counted`."""

    groups: list[Row]
    counted: int
    complete: bool


def is_pattern(topic: str) -> bool:
    return bool(re.search(r"[*?\[]|^/.+/$", topic))


def matching(db: Database, pattern: str, topics: Sequence[str]) -> list[str]:
    """Return the topics that a name or pattern selects."""
    found = db.rows("SELECT key FROM json_each(?) WHERE msg_topic_matches(?, value)", json.dumps(topics), pattern)
    return [topics[row["key"]] for row in found]


def jobs(
    db: Database, which: Filter = EVERYTHING, *, after: str | None = None, limit: int = 50, cut: int | None = None
) -> Page:
    """Return unfinished and dead jobs, newest first. `cut` shortens values and errors to that length."""
    columns = f"topic, state, {_cut('value', cut)}, {_cut('reason', cut, 'error')}, {_JOB_COLUMNS}"
    return job_page(db, job_terms(db, which), which.error, columns, after, limit)


def job_terms(db: Database, which: Filter, states: Sequence[str] = ()) -> Terms:
    """Return the conditions on msg_jobs, except the error. `states` apply if the filter has no state."""
    if which.state is not None:
        states = [_one_of("state", which.state, STATES)]
    terms = {**_common_terms(which), "part_of = ?": which.part_of, "wait_for = ?": which.wait_for}
    terms["state IN (SELECT value FROM json_each(?))"] = json.dumps(states) if states else None
    if which.topic is not None and is_pattern(which.topic):
        known = [row["topic"] for row in db.rows("SELECT topic FROM msg_topics")]
        names = matching(db, which.topic, known)
        terms[_MANY_TOPICS if len(names) > TOPICS_LIMIT else _TOPICS] = json.dumps(names)
    return {**terms, "timestamp >= ?": which.since, "timestamp < ?": which.until}


def job_page(db: Database, terms: Terms, error: str | None, columns: str, after: str | None, limit: int) -> Page:
    """Return a page with `id`, `seq` and these columns."""
    match = _position(after, "([0-9]{1,18})-([0-9a-f]{24})")
    seq, last_id = (int(match[1]), match[2]) if match else (_END, "")
    searched, values = where({"coalesce(reason, '') = ?": error, _MANY_TOPICS: terms.get(_MANY_TOPICS)})
    terms = {**terms, _MANY_TOPICS: None}
    # The plus sign keeps the position from the store, which then sorts what its indexes find.
    position = "+seq <= ?" if _are_few(db, terms) else "seq <= ?"
    condition, parameters = where({**terms, position: seq})
    sql = f"SELECT id, seq, {columns}, ({searched}) AS matches FROM msg_jobs WHERE {condition} ORDER BY seq DESC"
    with closing(db.stream(sql, *values, *parameters)) as rows:
        # On MongoDB two jobs can have the same seq, and then come in the order of their ids.
        unseen = (row for row in rows if (row["seq"], row["id"]) < (seq, last_id))
        return _page(((f"{row['seq']}-{row['id']}", row) for row in unseen), limit)


def _are_few(db: Database, terms: Terms) -> bool:
    """Tell whether the local indexes find so few jobs that sorting them beats reading back from the newest."""
    indexed = {term: value for term, value in terms.items() if not term.startswith("timestamp")}
    condition, parameters = where(indexed)
    if not parameters or not db.is_local:
        return False
    return db.value(f"SELECT 1 FROM msg_jobs WHERE {condition} LIMIT 1 OFFSET {SORT_LIMIT}", *parameters) is None


def runs(
    db: Database, which: Filter = EVERYTHING, *, after: str | None = None, limit: int = 50, cut: int | None = None
) -> Page:
    """Return attempts that have ended, newest first. `cut` shortens values, results and errors to that length."""
    # Runs of the same millisecond have a stable order only within one outcome. A position is therefore
    # a time, and for each outcome the number of that time's runs that were read.
    match = _position(after, "([0-9]{1,18})" + "-([0-9]{1,9})" * len(OUTCOMES))
    start, *seen = map(int, match.groups()) if match else (_END,)
    terms = {
        **_common_terms(which),
        "outcome = ?": which.state and _one_of("outcome", which.state, OUTCOMES),
        "finished_at >= ?": which.since,
        "finished_at <= ?": start if which.until is None else min(start, which.until - 1),
    }
    condition, parameters = where(terms)
    searched, values = where({"coalesce(error, '') = ?": which.error})
    texts = ", ".join(_cut(column, cut) for column in ("value", "result", "error"))
    sql = (
        f"SELECT id, topic, outcome, {texts}, {_RUN_COLUMNS}, ({searched}) AS matches FROM msg_runs"
        f" WHERE {condition} ORDER BY finished_at DESC"
    )

    @cache
    def is_wanted(topic: str) -> bool:
        return which.topic is None or bool(matching(db, which.topic, [topic]))

    def unseen(rows: Iterator[Row]) -> Iterator[tuple[str, Row]]:
        time, counts, to_skip = start, list(seen), list(seen)
        for row in rows:
            if row["finished_at"] != time:
                time, counts, to_skip = row["finished_at"], [0] * len(OUTCOMES), [0] * len(OUTCOMES)
            outcome = OUTCOMES.index(row["outcome"])
            if to_skip[outcome]:
                to_skip[outcome] -= 1
                continue
            counts[outcome] += 1
            row["matches"] &= is_wanted(row["topic"])
            yield "-".join(map(str, (time, *counts))), row

    with closing(db.stream(sql, *values, *parameters)) as rows:
        return _page(unseen(rows), limit)


def job(db: Database, id: str) -> Row | None:
    """Return one job, finished or not, or None if its id is unknown.

    It has the keys of msg_status and of jobs(), and `runs`, oldest first, each with its `detail`.
    """
    id = _job_id(id)
    with db.errors():
        found = status(db.connection, id)
    attempts = db.rows(
        f"SELECT topic, outcome, value, result, error, detail, {_RUN_COLUMNS} FROM msg_runs WHERE id = ?", id
    )
    live = db.rows(f"SELECT value, {_JOB_COLUMNS}, seq, sender, max_attempts FROM msg_jobs WHERE id = ?", id)
    if found is None and not attempts:
        return None
    last = attempts[-1] if attempts else {}
    keys = "id topic state progress value attempts sent_at result result_type truncated error detail node started_at"
    keys += " finished_at priority deliver_at owner since until key group part_of wait_for seq sender max_attempts"
    known = {"id": id, "state": "gone", "attempts": last.get("attempt"), **last, **(found or {}), **(live or [{}])[0]}
    return {**{key: known.get(key) for key in keys.split()}, "runs": attempts}


def step_names(db: Database, id: str) -> list[str]:
    """Return the names of a job's steps, oldest first, without reading their results."""
    return [row["name"] for row in db.stream("SELECT name FROM msg_steps WHERE id = ?", _job_id(id))]


def steps(db: Database, id: str, names: Sequence[str] | None = None, *, cut: int | None = None) -> list[Row]:
    """Return a job's steps, oldest first, or only those in `names`, in that order. `cut` shortens the results."""
    sql = f"SELECT name, recorded_at, {_cut('result', cut)}, result_type FROM msg_steps WHERE id = ?"
    if names is None:
        return db.rows(sql, _job_id(id))
    return [row for name in names for row in db.rows(f"{sql} AND name = ?", _job_id(id), name)]


def dead_letters(db: Database, which: Filter = EVERYTHING) -> DeadLetters:
    """Group dead letters by topic and error. A group has `count`, `first_at`, `last_at` and its newest `id`."""
    columns = "topic, coalesce(reason, '') AS error, timestamp"
    page = job_page(db, job_terms(db, replace(which, state="dead")), which.error, columns, None, DEAD_LETTER_LIMIT)
    groups: dict[tuple[str, str], Row] = {}
    for row in page.rows:
        topic, error, sent_at = row["topic"], row["error"], row["timestamp"]
        group = groups.setdefault(
            (topic, error),
            {"topic": topic, "error": error, "count": 0, "first_at": sent_at, "last_at": sent_at, "id": row["id"]},
        )
        group["count"] += 1
        group["first_at"], group["last_at"] = min(group["first_at"], sent_at), max(group["last_at"], sent_at)
    return DeadLetters(sorted(groups.values(), key=lambda group: -group["count"]), len(page.rows), page.next is None)


def sets(db: Database, *, after: str | None = None, limit: int = 50) -> Page:
    """Return sets by name, with their `unfinished` and `dead` members. Finished members leave no trace."""
    rows = db.rows(
        "SELECT name, unfinished, dead, waiting, holds FROM msg_sets WHERE name > ? ORDER BY name LIMIT ?",
        after or "",
        limit + 1,
    )
    return Page(rows[:limit], rows[limit - 1]["name"] if len(rows) > limit else None)


def _page(positioned: Iterator[tuple[str, Row]], limit: int) -> Page:
    """Conditions that no index answers are in the column `matches`, so that the rows passed over can be counted."""
    rows: list[Row] = []
    last, read = None, 0
    for position, row in islice(positioned, limit + SEARCH_LIMIT):
        if row.pop("matches"):
            if len(rows) == limit:
                return Page(rows, last)
            rows.append(row)
        last, read = position, read + 1
    return Page(rows, last if read == limit + SEARCH_LIMIT else None)


def where(terms: Terms) -> tuple[str, list[object]]:
    """Return one condition and its parameters."""
    given = {term: value for term, value in terms.items() if value is not None}
    return " AND ".join(given) or "1", list(given.values())


def _common_terms(which: Filter) -> Terms:
    ids = None if which.ids is None else json.dumps([_job_id(id) for id in which.ids])
    name = None if which.topic is None or is_pattern(which.topic) else which.topic
    return {"id IN (SELECT value FROM json_each(?))": ids, "topic = ?": name}


def _cut(column: str, length: int | None, name: str | None = None) -> str:
    """Keep one character more than is shown, so that format_value() marks the value as cut."""
    if length is None:
        return f"{column} AS {name or column}"
    return (
        f"CASE WHEN length({column}) > {length + 1} AND typeof({column}) IN ('text', 'blob')"
        f" THEN substr({column}, 1, {length + 1}) ELSE {column} END AS {name or column}"
    )


def _position(after: str | None, form: str) -> re.Match[str] | None:
    match = re.fullmatch(form, after or "")
    if after and not match:
        raise AdminError("The position in the list is not valid. Start again from the first page.")
    return match


def _job_id(text: str) -> str:
    if not re.fullmatch("[0-9a-fA-F]{24}", text.strip()):
        raise AdminError(f"{text[:80]!r} is not the id of a job, which has 24 hexadecimal digits.")
    return text.strip().lower()


def _one_of(name: str, value: str, allowed: Sequence[str]) -> str:
    if value not in allowed:
        raise AdminError(f"The {name} must be one of {', '.join(allowed)}, not {value[:80]!r}.")
    return value
