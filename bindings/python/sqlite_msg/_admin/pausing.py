"""Reading the policies, and pausing topics for all workers."""

import json

from .database import Database, Row


def policies(db: Database) -> list[Row]:
    return db.optional_rows("policies", "SELECT *, keep_ms FROM msg_policies ORDER BY topic")


def policy_of(db: Database, topic: str) -> str | None:
    """Return the name of the policy whose limits apply to a topic."""
    name: str | None = db.value("SELECT msg_policy(?)", topic)
    return name


def to_pause(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that pause() would pause."""
    return _call(db, "msg_pause_topic", topic, commit=False)


def pause(db: Database, topic: str) -> list[str]:
    """Pause a topic or pattern, and return the names of the policies that this has changed or added."""
    return _call(db, "msg_pause_topic", topic)


def to_resume(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that resume() would resume."""
    return _call(db, "msg_resume_topic", topic, commit=False)


def resume(db: Database, topic: str) -> list[str]:
    """Resume a topic, or a pattern and all that it covers, and return the names of the policies that were paused."""
    return _call(db, "msg_resume_topic", topic)


def _call(db: Database, function: str, topic: str, *, commit: bool = True) -> list[str]:
    with db.transaction(commit=commit):
        return list(json.loads(db.value(f"SELECT {function}(?)", topic)))
