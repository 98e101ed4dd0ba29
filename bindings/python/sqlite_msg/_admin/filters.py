"""An operator's choice of jobs or runs, and its translation into SQL conditions."""

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from .calls import SEARCHED_VALUE, TASK
from .database import AdminError, Database
from .formatting import quoted

STATES = ("ready", "delayed", "claimed", "blocked", "dead")
OUTCOMES = ("done", "failed", "lost", "dead", "cancelled")
TOPICS_LIMIT = 100  # The local store does not use its indexes for a longer list of topics.
SEARCH_LENGTH = 1000
HISTORY_HINT = "To keep finished jobs, run: INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d')"

# Each key is a condition, and its value is one parameter or a tuple of them. Those with None do not apply.
Terms = dict[str, object]


@dataclass(frozen=True)
class Filter:
    """A choice of jobs or runs. Every field that is set must match."""

    ids: Sequence[str] | None = None
    topic: str | None = None  # A name, a GLOB pattern or a /regular expression/.
    task: str | None = None  # The name of a task, or the part after its last dot.
    state: str | None = None  # One of STATES for jobs, and one of OUTCOMES for runs.
    since: int | None = None  # Jobs that were sent, or runs that finished, at this time or later.
    until: int | None = None  # The same, before this time.
    error: str | None = None  # The whole text of the last error. '' selects those without one.
    error_groups: Sequence[str] | None = None  # These are keys from error_group().
    search: str | None = None  # A part of the value, error, topic or id, or the whole id of an event.
    # The remaining fields apply only to jobs.
    part_of: str | None = None
    wait_for: str | None = None
    failed_since: int | None = None  # A run has failed at this time or later. The default state is then "dead".
    include_backoff: bool = False  # The dead letters are joined by the jobs that wait for another attempt.


EVERYTHING = Filter()


def is_pattern(topic: str) -> bool:
    return bool(re.search(r"[*?\[]|^/.+/$", topic))


def matching(db: Database, pattern: str, topics: Sequence[str]) -> list[str]:
    """Return the topics that a name or pattern selects."""
    found = db.rows("SELECT key FROM json_each(?) WHERE msg_topic_matches(?, value)", json.dumps(topics), pattern)
    return [topics[row["key"]] for row in found]


def where(terms: Terms, operator: str = "AND") -> tuple[str, tuple[object, ...]]:
    """Return one condition and its parameters."""
    given = {term: value for term, value in terms.items() if value is not None}
    parameters = (each for value in given.values() for each in (value if isinstance(value, tuple) else [value]))
    return f"({f' {operator} '.join(given) or 1})", tuple(parameters)


def job_id(text: str) -> str:
    if not re.fullmatch("[0-9a-fA-F]{24}", text.strip()):
        hint = " A search finds the whole id from this part." if id_part(text) else ""
        raise AdminError(f"{quoted(text)} is not the id of a job, which has 24 hexadecimal digits.{hint}")
    return text.strip().lower()


def id_part(text: str) -> str | None:
    """Return the digits of a whole or short id. Fewer digits, as in a customer's number, would match by chance."""
    match = re.fullmatch(r"(?:…|\.\.\.)?([0-9a-f]{8,24})", text.strip().lower())
    return match[1] if match else None


def whole_id(text: str | None) -> str | None:
    """Return the id that the text consists of, or None."""
    part = id_part(text or "")
    return part if part and len(part) == 24 else None


def job_states(which: Filter) -> Sequence[str]:
    """Return the states that the filter allows, or none if it allows all."""
    if which.state not in (None, "dead"):
        return [_one_of("state", which.state, STATES)]
    if which.include_backoff:
        return ["dead", "delayed"]
    return ["dead"] if which.state or which.failed_since is not None else []


def job_terms(db: Database, which: Filter) -> tuple[Terms, Terms]:
    """Return the conditions on msg_jobs that the store can answer, and those that need a look at each row."""
    stored, scanned = _common_terms(db, which, "reason")
    states = job_states(which)
    stored |= {
        "state IN (SELECT value FROM json_each(?))": json.dumps(states) if states else None,
        "part_of = ?": which.part_of,
        "wait_for = ?": which.wait_for,
        "timestamp > ?": None if which.since is None else which.since - 1,  # The store would get no LIMIT with >=.
        "timestamp < ?": which.until,
    }
    if which.topic is not None and is_pattern(which.topic):
        names = matching(db, which.topic, [row["topic"] for row in db.rows("SELECT topic FROM msg_topics")])
        if len(names) <= TOPICS_LIMIT:
            stored["topic IN (SELECT value FROM json_each(?))"] = json.dumps(names)
    if which.include_backoff or which.failed_since is not None:
        scanned["(state <> 'delayed' OR attempts > 0 AND reason NOT NULL)"] = ()
    if which.failed_since is not None:
        _require_history(db, which.topic)
        outcomes = "'dead'" if states == ["dead"] else "'dead', 'failed', 'lost'"
        failed = f"SELECT id FROM msg_runs WHERE outcome IN ({outcomes}) AND finished_at >= ?"
        scanned[f"id IN ({failed})"] = which.failed_since
    return stored, scanned


def run_terms(db: Database, which: Filter) -> tuple[Terms, Terms]:
    """Return the same for msg_runs, except for `until`, which the caller combines with its position."""
    stored, scanned = _common_terms(db, which, "error")
    outcome = which.state and _one_of("outcome", which.state, OUTCOMES)
    return {**stored, "outcome = ?": outcome, "finished_at >= ?": which.since}, scanned


def keep_ms(db: Database, topic: str) -> int:
    """Return how long the topic keeps its runs."""
    return db.value("SELECT msg_policy(?, 'keep_ms')", topic) or 0


def history_is_on(db: Database) -> bool:
    """Tell whether any policy has a keep_ms, so that jobs leave runs. Policies that are forbidden may have one."""
    is_on = True
    with db.optional("policies"):
        is_on = db.value("SELECT 1 FROM msg_policies WHERE keep_ms > 0 LIMIT 1") is not None
    return is_on


def _require_history(db: Database, topic: str | None) -> None:
    problem = "so the time of a failure is not known"
    if not history_is_on(db):
        raise AdminError(f"History is off, {problem}. {HISTORY_HINT}")
    # A topic without jobs is more likely misspelt, which the empty result then says.
    if topic and db.value("SELECT 1 FROM msg_jobs WHERE topic = ? LIMIT 1", topic) and not keep_ms(db, topic):
        raise AdminError(f"The topic {topic!r} keeps no history, {problem}. Give its policy a keep_ms.")


def _common_terms(db: Database, which: Filter, error_column: str) -> tuple[Terms, Terms]:
    ids = None if which.ids is None else json.dumps([job_id(id) for id in which.ids])
    stored: Terms = {"id IN (SELECT value FROM json_each(?))": ids}
    scanned: Terms = {f"coalesce({error_column}, '') = ?": which.error}
    if which.topic is not None and is_pattern(which.topic):
        matching(db, which.topic, ["topic"])  # An invalid pattern is an error even in an empty queue.
        scanned["msg_topic_matches(?, topic)"] = which.topic
    else:
        stored["topic = ?"] = which.topic
    if which.task is not None and "." in which.task:
        scanned[f"{TASK} = ?"] = which.task
    elif which.task is not None:
        scanned[f"substr('.' || {TASK}, ?) = ?"] = (-len(which.task) - 1, f".{which.task}")
    if which.search is not None:
        condition, parameters = where(_search_terms(db, which.search.strip(), error_column), "OR")
        scanned[condition] = parameters
    return stored, scanned


def _search_terms(db: Database, text: str, error_column: str) -> Terms:
    if not 1 <= len(text) <= SEARCH_LENGTH or "\0" in text:
        raise AdminError(f"A search needs a text of 1 to {SEARCH_LENGTH:,} characters, without NUL.")
    # LIKE ignores the case only of ASCII letters, and a JSON value may hold the text with escapes.
    cases = {text} if text.isascii() else {text, text.lower(), text.upper(), text.title()}
    spellings = cases | {json.dumps(each, ensure_ascii=escapes)[1:-1] for each in cases for escapes in (False, True)}
    patterns = tuple("%" + re.sub("[%_!]", r"!\g<0>", each) + "%" for each in spellings)

    def found_in(expression: str) -> str:
        return " OR ".join([f"{expression} LIKE ? ESCAPE '!'"] * len(patterns))

    terms: Terms = {"instr(id, ?)": id_part(text), found_in(error_column): patterns, found_in("topic"): patterns}
    if error_column == "reason":  # Only jobs have that column, and only they know their event.
        terms["event_id = ?"] = whole_id(text)
    # Only a value that contains the text is parsed. json_remove() drops the spaces between its parts.
    in_arguments = found_in(f"replace({SEARCHED_VALUE}, ' ', '')")
    without_spaces = tuple(pattern.replace(" ", "") for pattern in patterns)
    terms[f"CASE WHEN {found_in('CAST(value AS TEXT)')} THEN {in_arguments} END"] = patterns + without_spaces
    if is_pattern(text):
        with suppress(AdminError):  # What is no valid pattern is still a text.
            matching(db, text, ["topic"])
            terms["msg_topic_matches(?, topic)"] = text
    return terms


def _one_of(name: str, value: str, allowed: Sequence[str]) -> str:
    if value not in allowed:
        raise AdminError(f"The {name} must be one of {', '.join(allowed)}, not {quoted(value)}.")
    return value
