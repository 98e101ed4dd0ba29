"""Keeping passwords out of links. A name that has one travels as an alias, which any server process can resolve."""

import hashlib
import re
from collections.abc import Iterator

from .. import _admin as admin

_TOPICS = [f"SELECT DISTINCT topic FROM msg_{table}" for table in ("topics", "policies", "schedules", "runs")]
_SETS = ["SELECT name FROM msg_sets"]
# These queries find the names that an argument of an address can have.
_SOURCES = {
    "topic": _TOPICS,
    "pattern": _TOPICS,
    "part_of": _SETS,
    "wait_for": _SETS,
    "after": _SETS,
    "name": ["SELECT name FROM msg_schedules"],
}


def alias(argument: str, value: object) -> object:
    """Return the value as a link or a form may contain it. A hash of the password would let its reader guess that."""
    if argument in _SOURCES and isinstance(value, str) and (shown := admin.redact(value)) != value:
        return "hidden~" + hashlib.sha256(ascii(shown).encode()).hexdigest()[:12]
    return value


def is_alias(argument: str, value: str) -> bool:
    return argument in _SOURCES and bool(re.fullmatch("hidden~[0-9a-f]{12}", value))


def resolve(db: admin.Database, argument: str, value: str, job_id: str | None) -> set[str]:
    """Return the names that have this alias. On the page of a job, they are those of signals."""
    names = _signals(db, job_id) if job_id else _names(db, argument)
    return {name for name in names if alias(argument, name) == value}


def _names(db: admin.Database, argument: str) -> Iterator[str]:
    for sql in _SOURCES[argument]:
        yield from (name for row in db.rows(sql) for name in row.values())


def _signals(db: admin.Database, id: str) -> Iterator[str]:
    yield from (signal["name"] for signal in admin.signals(db, id))
    yield ((admin.job(db, id) or {}).get("wait") or {}).get("signal", "")
