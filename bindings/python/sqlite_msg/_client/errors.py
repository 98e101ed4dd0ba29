"""The codes of an error, which are what a decision may depend on."""

import re
import sqlite3

_ENGINE_CODE = re.compile("msg: ([A-Z_]+):")


def driver_error(error: BaseException | None) -> sqlite3.Error | None:
    """Return the error of sqlite3 that `error` is, or that a framework has wrapped in it."""
    if error is not None and not isinstance(error, sqlite3.Error):
        error = error.__cause__
    return error if isinstance(error, sqlite3.Error) else None


def extended_code(error: sqlite3.Error) -> int:
    """Return SQLite's extended result code. An error that was made in Python counts as SQLITE_ERROR."""
    return getattr(error, "sqlite_errorcode", None) or sqlite3.SQLITE_ERROR


def result_code(error: sqlite3.Error) -> int:
    """Return SQLite's primary result code."""
    return extended_code(error) & 0xFF


def engine_code(error: BaseException) -> str | None:
    """Return the code of docs/reference/errors.md with which an error of the extension begins."""
    found = _ENGINE_CODE.match(str(error))
    return found[1] if found else None


def is_damaged_file(error: sqlite3.Error) -> bool:
    return result_code(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def is_json_too_deep(error: sqlite3.Error, placeholder: str) -> bool:
    """Tell whether an INSERT into one of our tables has failed in json(?). Any other failure has a code of its own."""
    return placeholder != "?" and not engine_code(error) and result_code(error) == sqlite3.SQLITE_ERROR
