"""What applies where an application gives no setting: MSG_OPTIONS, the engine's defaults, and the WAL mode."""

import os
import sqlite3
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import lru_cache
from typing import Any

from .connection import load, null_settings, query, short_busy_timeout


def from_environment(name: str) -> Any:
    """Return the value that queue, journal_mode or read_only has on a node that is opened without settings."""
    return _read_environment(os.environ.get("MSG_OPTIONS"))[name]


@lru_cache
def _read_environment(_cache_key: str | None) -> dict[str, Any]:
    """Only the engine parses MSG_OPTIONS, so this asks a node in memory."""
    names = "queue", "journal_mode", "read_only"
    with closing(sqlite3.connect(":memory:")) as db:
        load(db, "local", **{name: None for name in null_settings() if name not in names})
        return {name: query(db, "SELECT msg_config(?)", name)[0][0] for name in names}


def default_to_wal(db: sqlite3.Connection, settings: Mapping[str, object]) -> None:
    """Switch the file to WAL, where readers block no writer, unless the settings or MSG_OPTIONS choose its mode.

    This waits only briefly for a locked file. If the switch fails, a later connection tries again.
    """
    if "journal_mode" in settings or settings.get("read_only"):
        return
    if from_environment("journal_mode") or from_environment("read_only"):
        return
    with suppress(sqlite3.DatabaseError), short_busy_timeout(db):
        files = [path for _, name, path in query(db, "PRAGMA database_list") if path and name != "temp"]
        # In WAL mode, a commit is not atomic across attached files. Any mode but SQLite's default has been chosen.
        if len(files) == 1 and query(db, "PRAGMA main.journal_mode") == [("delete",)]:
            query(db, "PRAGMA main.journal_mode = wal")
