"""Pausing topics for all workers, without changing their other limits.

The most specific policy applies as a whole. A topic without limits of its own therefore gets a copy of those
that it inherits. The column for_pause marks the copy, so that resuming can remove it.
"""

import re

from .database import AdminError, Database, Row
from .filters import is_pattern, matching


def policies(db: Database) -> list[Row]:
    return db.rows("SELECT *, keep_ms FROM msg_policies ORDER BY topic")


def policy_of(db: Database, topic: str) -> str | None:
    """Return the name of the policy whose limits apply to a topic."""
    name: str | None = db.value("SELECT msg_policy(?)", topic)
    return name


def to_pause(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that pause() would pause."""
    return list(_paused_rows(db, topic))


def pause(db: Database, topic: str) -> list[str]:
    """Pause a topic or pattern, and return the names of the policies that this has changed or added."""
    with db.transaction():
        rows = _paused_rows(db, topic)
        for row in rows.values():
            _store(db, row)
    return list(rows)


def to_resume(db: Database, topic: str) -> list[str]:
    """Return the topics and patterns that resume() would resume."""
    rules = _rules(db)
    paused = [name for name, row in rules.items() if row["paused"]]
    names = _covered(db, topic, paused)
    if not names and (policy := policy_of(db, topic)) in paused:
        raise AdminError(f"{topic!r} is paused by the policy {policy!r}. Resume that pattern.")
    return names


def resume(db: Database, topic: str) -> list[str]:
    """Resume a topic, or a pattern and all that it covers, and return the names of the policies that were paused."""
    with db.transaction():
        rules, names = _rules(db), to_resume(db, topic)
        for row in (rules[name] for name in names):
            if not row["for_pause"]:
                _store(db, {**row, "paused": 0})
            elif row["keep_ms"] is not None:
                _store(db, {"topic": row["topic"], "keep_ms": row["keep_ms"]})
            else:
                db.change("DELETE FROM msg_policies WHERE topic = ?", row["topic"])
    return names


def _covered(db: Database, topic: str, names: list[str]) -> list[str]:
    """Return the names and patterns that select nothing beyond `topic`, as far as their text shows that."""
    if topic == "*":
        return sorted(names)
    # The pattern "a?" matches the text "a*", but does not cover that pattern. Only "*" stands for any wildcard.
    simple = {name for name in (topic, *names) if not re.search(r"[?\[]|^/", name)}
    comparable = [name for name in names if not is_pattern(name) or {topic, name} <= simple]
    return sorted({topic, *matching(db, topic, comparable)}.intersection(names))


def _rules(db: Database) -> dict[str, Row]:
    return {row["topic"]: row for row in db.rows("SELECT *, keep_ms, for_pause FROM msg_policies")}


def _paused_rows(db: Database, topic: str) -> dict[str, Row]:
    """Return the policies that a pause has to store, by name."""
    rules = _rules(db)

    def own_or_inherited(name: str) -> str | None:
        return name if name in rules and not _only_keeps(rules[name]) else policy_of(db, name)

    sources = {topic: own_or_inherited(topic)}
    if is_pattern(topic):
        # A more specific policy would hide the pattern's pause, so it is paused too. A topic that has
        # its limits from an overlapping pattern is paused by its name.
        narrower = _covered(db, topic, [name for name, row in rules.items() if not _only_keeps(row)])
        sources.update({name: name for name in narrower})
        covered = set(sources.values())
        for name in matching(db, topic, [row["topic"] for row in db.rows("SELECT topic FROM msg_topics")]):
            if (source := own_or_inherited(name)) not in covered:
                sources[name] = source
    rows = {}
    for name, source in sources.items():
        limits = rules.get(source or "", {})
        if not limits.get("paused"):
            keep_ms = rules.get(name, {}).get("keep_ms")
            rows[name] = {**limits, "topic": name, "paused": 1, "keep_ms": keep_ms, "for_pause": source != name}
    return rows


def _only_keeps(row: Row) -> bool:
    """Tell whether a row sets nothing but keep_ms, and so plays no part in the choice of limits."""
    defaults = {"on_full": "reject", "fair": 0, "paused": 0, "for_pause": 0}
    return {name for name, value in row.items() if value != defaults.get(name)} == {"topic", "keep_ms"}


def _store(db: Database, row: Row) -> None:
    marks = ", ".join("?" * len(row))
    db.change(f"INSERT OR REPLACE INTO msg_policies({', '.join(row)}) VALUES ({marks})", *row.values())
