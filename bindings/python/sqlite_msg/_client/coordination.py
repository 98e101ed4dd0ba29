"""Schedules and named locks."""

from typing import cast

from .connection import query
from .hosts import PlainHost, lent
from .messages import Payload, _bind, encode_send_options
from .options import Duration, milliseconds


def schedule(
    db: PlainHost, name: str, when: str, topic: str, value: Payload, **options: object
) -> None:
    """Create or replace a recurring job. Like an INSERT, it needs a commit."""
    placeholder, parameter = _bind(value)
    with lent(db) as db:
        db.execute(
            "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic, value, options) "
            f"VALUES (?, ?, ?, {placeholder}, ?)",
            (name, when, topic, parameter, encode_send_options(options)),
        )


def unschedule(db: PlainHost, name: str) -> bool:
    """Remove a schedule and return whether it existed. Like a DELETE, it needs a commit."""
    with lent(db) as db:
        return db.execute("DELETE FROM msg_schedules WHERE name = ?", (name,)).rowcount > 0


def lock(db: PlainHost, name: str, lease_ms: Duration, wait_ms: Duration = 0) -> int | None:
    """Take or renew a lock. Return its fencing number, or None if another connection holds it."""
    durations = milliseconds("lease_ms", lease_ms), milliseconds("wait_ms", wait_ms)
    with lent(db) as db:
        rows = query(db, "SELECT msg_lock(?, ?, ?)", name, *durations)
    return cast(int | None, rows[0][0])


def unlock(db: PlainHost, name: str) -> bool:
    """Free a lock and return whether this connection still held it."""
    with lent(db) as db:
        return bool(query(db, "SELECT msg_unlock(?)", name)[0][0])
