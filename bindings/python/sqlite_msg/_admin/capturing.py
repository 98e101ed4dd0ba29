"""Capturing a queue's traffic with the script msg_traffic.sql, and reading its views."""

import sqlite3
from pathlib import Path

from .._client.scripts import script_path
from .database import Database, Row

_VIEWS = ("span", "topics", "requests", "unanswered", "nodes", "graph")


def traffic(db: Database, pattern: str, duration_ms: int) -> dict[str, list[Row]]:
    """Watch the queue for so long, and return the rows of each view msg_traffic_NAME by its NAME."""
    statement = ""
    # Unlike executescript(), this loop can give the script its parameters.
    for line in Path(script_path("msg_traffic.sql")).read_text("utf-8").splitlines(keepends=True):
        statement += line
        if sqlite3.complete_statement(statement):
            with db.errors():
                db.connection.execute(statement, {"pattern": pattern, "duration": duration_ms}).fetchall()
            statement = ""
    return {name: db.rows(f"SELECT * FROM msg_traffic_{name}") for name in _VIEWS}
