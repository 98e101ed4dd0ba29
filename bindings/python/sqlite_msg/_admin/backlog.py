"""Why a topic's jobs wait, as the extension explains it."""

from .database import Database, Row
from .filters import where


def backlogs(db: Database, topic: str | None) -> dict[str, Row]:
    """Return the `cause` and the `text` of each topic that has a backlog, or only those of `topic`."""
    condition, parameters = where({"topic = ?": topic})
    rows = db.rows(f"SELECT topic, cause, explanation AS text FROM msg_backlogs WHERE {condition}", *parameters)
    return {row.pop("topic"): row for row in rows}
