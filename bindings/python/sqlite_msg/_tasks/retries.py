"""A task's options for retries. They are stored as a policy, so that they hold for the jobs of every sender."""

import json
import sqlite3
from collections.abc import Mapping

from .._client.connection import query
from .._client.options import checked_duration
from .calls import own_row

_OPTIONS = ("max_attempts", "backoff_ms", "backoff_max_ms")

# These are the values of _OPTIONS, in that order. None inherits.
Retries = tuple[int | str | None, ...]

_UNSET: Retries = (None, None, None)
_COLUMNS = ", ".join(_OPTIONS)
_VALUES = "value ->> 0, value ->> 1, value ->> 2"
# The plus makes a statement read the table once, instead of asking MongoDB for each row.
_GIVEN_ROWS = "+topic IN (SELECT key FROM json_each(?1))"
_INSERT = f"INSERT OR IGNORE INTO msg_policies(topic, {_COLUMNS}) SELECT key, {_VALUES} FROM json_each(?1)"
_UPDATE = (
    f"UPDATE msg_policies SET ({_COLUMNS}) = (SELECT {_VALUES} FROM json_each(?1) WHERE key = topic) "
    f"WHERE {_GIVEN_ROWS}"
)
_DELETE_EMPTY = (
    f"DELETE FROM msg_policies WHERE {_GIVEN_ROWS} AND NOT paused "
    f"AND coalesce({_COLUMNS}, high_water, max_claimed, rate_per_s, keep_ms, fair_groups) IS NULL"
)


def take_retries(options: dict[str, object]) -> Retries:
    """Remove the options for retries from `options`, and return their checked values."""
    attempts, *durations = (options.pop(name, None) for name in _OPTIONS)
    if attempts is not None and not (str(attempts).isdecimal() and 0 < int(str(attempts)) < 2**31):
        raise ValueError(f"max_attempts must be an integer from 1 to {2**31 - 1}, not {attempts!r}.")
    first, most = (
        None if value is None else checked_duration(name, value) for name, value in zip(_OPTIONS[1:], durations)
    )
    if isinstance(first, int) and isinstance(most, int) and most < first:
        raise ValueError(f"backoff_max_ms must not be below backoff_ms, but {most} is below {first}.")
    return None if attempts is None else int(str(attempts)), first, most


def store_retries(db: sqlite3.Connection, retries: Mapping[str, Retries]) -> None:
    """Make each topic's own policy row have these values, and leave its other columns. Write only what differs."""
    wanted = {own_row(topic): values for topic, values in retries.items()}
    stored = _read(db)
    if missing := {row: values for row, values in wanted.items() if row not in stored and values != _UNSET}:
        query(db, _INSERT, json.dumps(missing))
        stored = _read(db)  # Another worker may have added one of the rows first.
    for topic in retries.keys() & stored.keys():
        # Versions up to 0.8.0 gave every row 'none' for its unset limits, which would lift the task's options.
        pairs = zip(stored[topic], retries[topic])
        wanted[topic] = tuple(None if value == "none" and own is not None else value for value, own in pairs)
    if changed := {row: values for row, values in wanted.items() if stored.get(row, _UNSET) != values}:
        query(db, _UPDATE, json.dumps(changed))
        query(db, _DELETE_EMPTY, json.dumps(changed))


def _read(db: sqlite3.Connection) -> dict[str, Retries]:
    return {row[0]: row[1:] for row in query(db, f"SELECT topic, {_COLUMNS} FROM msg_policies")}
