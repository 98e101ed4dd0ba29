"""Pausing topics for all workers, without changing their other limits."""

from .database import AdminError, Database, Row
from .listings import is_pattern, matching

_LIMITS = (
    "high_water, low_water, on_full, wait_ms, fair, max_claimed, rate_per_s, max_attempts, backoff_ms, backoff_max_ms"
)


def policies(db: Database) -> list[Row]:
    return db.rows("SELECT *, keep_ms FROM msg_policies ORDER BY topic")


def policy_of(db: Database, topic: str) -> str | None:
    """Return the name of the policy whose limits apply to a topic."""
    names = [row["topic"] for row in policies(db) if matching(db, row["topic"], [topic])]
    return max(names, key=lambda name: (name == topic, len(name)), default=None)


def to_pause(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that pause() would pause."""
    paused = {row["topic"] for row in policies(db) if row["paused"]}
    return [] if policy_of(db, topic) in paused else [topic]


def pause(db: Database, topic: str) -> list[str]:
    """Pause a topic or pattern, and return the topics and patterns that were not paused before."""
    with db.transaction():
        names = to_pause(db, topic)
        for name in names:
            db.change(
                f"INSERT OR IGNORE INTO msg_policies(topic, {_LIMITS}) SELECT ?, {_LIMITS}"
                " FROM (SELECT 1) LEFT JOIN msg_policies ON topic = ?",
                name,
                policy_of(db, name),
            )
            db.change("UPDATE msg_policies SET paused = 1 WHERE topic = ?", name)
    return names


def to_resume(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that resume() would resume."""
    paused = [row["topic"] for row in policies(db) if row["paused"]]
    if not is_pattern(topic) and topic not in paused and (policy := policy_of(db, topic)) in paused:
        raise AdminError(f"{topic!r} is paused by the policy {policy!r}. Resume that pattern.")
    return sorted({*matching(db, topic, paused), *({topic} & set(paused))})


def resume(db: Database, topic: str) -> list[str]:
    """Resume a topic or pattern, and return the topics and patterns that were paused."""
    with db.transaction():
        names = to_resume(db, topic)
        for name in names:
            db.change("UPDATE msg_policies SET paused = 0 WHERE topic = ?", name)
    return names
