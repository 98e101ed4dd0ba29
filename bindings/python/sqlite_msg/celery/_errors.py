"""The store's errors in forms that both a user of sqlite3 and a user of kombu can catch."""

import sqlite3

from kombu.exceptions import EncodeError, OperationalError

from .._client.connection import is_temporary
from .._client.errors import engine_code, is_damaged_file, result_code

_DISK_ERRORS = (sqlite3.SQLITE_IOERR, sqlite3.SQLITE_FULL, sqlite3.SQLITE_PROTOCOL)


class Unavailable(sqlite3.OperationalError, OperationalError):
    """The file is locked, its disk is full or MongoDB does not answer, so the call may succeed later."""


class QueueFull(sqlite3.OperationalError, OperationalError):
    """The policy of the queue's topic admits no further message."""


class MessageTooLarge(sqlite3.DataError, OperationalError, EncodeError):
    """The store does not take a message of this size. As an EncodeError, an oversized result fails its task."""


def for_kombu(error: sqlite3.Error) -> sqlite3.Error:
    """Return the error as one of the classes above, or unchanged if none applies."""
    converted: sqlite3.Error
    if isinstance(error, sqlite3.DataError):
        converted = MessageTooLarge(*error.args)
    elif engine_code(error) == "FULL":
        converted = QueueFull(*error.args)
    elif is_temporary(error) or engine_code(error) == "IO" or result_code(error) in _DISK_ERRORS:
        converted = Unavailable(*error.args)
    else:
        return error
    converted.__dict__.update(error.__dict__)  # These attributes are SQLite's code and its name.
    return converted


def is_corruption(error: Exception) -> bool:
    return engine_code(error) == "CORRUPT" or (isinstance(error, sqlite3.Error) and is_damaged_file(error))
