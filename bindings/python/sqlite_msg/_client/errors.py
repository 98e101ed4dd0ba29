"""The codes of an error, which are what a decision may depend on."""

import re
import sqlite3

# These are SQLite's result codes. Python names them only from version 3.11 on.
ERROR, BUSY, READONLY, IOERR, CORRUPT, FULL, NOTADB = 1, 5, 8, 10, 11, 13, 26

_ENGINE_CODE = re.compile("msg: ([A-Z_]+):")
# The errors of Python 3.10 have no result code, so there the fixed text of a code stands for it.
_TEXTS = {
    BUSY: "msg: BUSY:|database is locked|.* SQL statements in progress",
    READONLY: "msg: READONLY:|attempt to write a readonly database",
    IOERR: "msg: IO:|disk I/O error",
    CORRUPT: "msg: CORRUPT:|database disk image is malformed",
    FULL: "database or disk is full",
    NOTADB: "file is not a database",
}


def driver_error(error: BaseException | None) -> sqlite3.Error | None:
    """Return the error of sqlite3 that `error` is, or that a framework has wrapped in it."""
    if error is not None and not isinstance(error, sqlite3.Error):
        error = error.__cause__
    return error if isinstance(error, sqlite3.Error) else None


def result_code(error: sqlite3.Error) -> int:
    """Return SQLite's primary result code."""
    if code := int(getattr(error, "sqlite_errorcode", None) or 0) & 0xFF:
        return code
    return next((code for code, text in _TEXTS.items() if re.match(text, str(error))), ERROR)


def engine_code(error: BaseException) -> str | None:
    """Return the code of docs/reference/errors.md with which an error of the extension begins."""
    found = _ENGINE_CODE.match(str(error))
    return found[1] if found else None


def is_json_too_deep(error: sqlite3.Error, placeholder: str) -> bool:
    """Tell whether an INSERT into one of our tables has failed in json(?). Any other failure has a code of its own."""
    return placeholder != "?" and not engine_code(error) and result_code(error) == ERROR
