"""Reading the policies, and pausing topics for all workers."""

import json
from collections.abc import Collection

from .database import Database, Row
from .filters import is_pattern, matching
from .formatting import quoted


def policies(db: Database) -> list[Row]:
    return db.optional_rows("policies", "SELECT *, keep_ms FROM msg_policies ORDER BY topic")


def policy_of(db: Database, topic: str) -> str | None:
    """Return the name of the most specific policy that sets a limit, a rule or a pause for a topic."""
    name: str | None = db.value("SELECT msg_policy(?)", topic)
    return name


def pausing_policies(db: Database, topics: Collection[str]) -> dict[str, str]:
    """Map each paused topic to a policy that pauses it, which is its own if that is paused."""
    paused = [row["topic"] for row in policies(db) if row["paused"]]
    found = {topic: name for name in paused if is_pattern(name) for topic in matching(db, name, list(topics))}
    return found | {name: name for name in paused if name in topics and not is_pattern(name)}


def overlapping_pauses(db: Database, name: str) -> list[str]:
    """Return the paused topics and patterns that stop some of the topics which `name` selects."""
    paused = [row["topic"] for row in policies(db) if row["paused"]]
    if not paused:
        return []
    selected = [name, *matching(db, name, paused + [row["topic"] for row in db.rows("SELECT topic FROM msg_topics")])]
    return [each for each in paused if each in selected or matching(db, each, selected)]


def to_pause(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that pause() would pause."""
    return _call(db, "msg_pause_topic", topic, commit=False)


def pause(db: Database, topic: str) -> list[str]:
    """Pause a topic or pattern, and return its name in a list unless it had a pause of its own."""
    return _call(db, "msg_pause_topic", topic)


def to_resume(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that resume() would resume."""
    return _call(db, "msg_resume_topic", topic, commit=False)


def resume(db: Database, topic: str) -> list[str]:
    """End the pause of this topic or pattern, and return its name in a list if it was paused."""
    return _call(db, "msg_resume_topic", topic)


def _call(db: Database, function: str, topic: str, *, commit: bool = True) -> list[str]:
    with db.if_unavailable(f"Nothing was changed for {quoted(topic)}."), db.transaction(commit=commit):
        names: list[str] = json.loads(db.value(f"SELECT {function}(?)", topic))
    if commit:
        db.require_delivery("operation GLOB '* policy' AND value = ?", topic)
    return names
