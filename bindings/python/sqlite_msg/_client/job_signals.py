"""Sending a signal to a job, which receives it with job.wait()."""

import sqlite3

from .connection import begin_implicitly, query
from .hosts import AwaitableHost, Host, write_on, write_on_async
from .json_values import bind_exactly, check_json
from .results import is_id


def signal(db: Host, id: str, name: str, value: object = True) -> bool:
    """Send bytes or a JSON value other than None to a job. Like an INSERT, this needs a commit.

    Return False if the job is done, cancelled or unknown, or if it has another value under that name.
    """
    if not isinstance(id, str):
        raise TypeError(f"signal() needs the job's id as text, not {type(id).__name__}.")
    if not isinstance(value, bytes | bytearray):
        check_json(value, f"the value of the signal {name!r}")
    placeholder, parameter = bind_exactly(value)

    def send(inner: sqlite3.Connection) -> bool:
        begin_implicitly(inner)
        return query(inner, f"SELECT msg_signal(?, ?, {placeholder})", id, name, parameter) == [(1,)]

    return is_id(id) and write_on(db, send)


async def signal_async(db: AwaitableHost, id: str, name: str, value: object = True) -> bool:
    """Do what signal() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
    return await write_on_async(db, lambda inner: signal(inner, id, name, value))
