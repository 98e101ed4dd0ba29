"""Changing the JSON value of a dead letter and retrying it, in one write."""

import hashlib
import json

from .actions import select
from .copies import IS_JSON
from .database import AdminError, Database, Row
from .effects import notes_after
from .filters import Filter, job_id
from .formatting import format_value

MAX_BYTES = 50_000  # A page shows such a value whole.
_CHANGED = "Somebody has changed, retried or removed this job meanwhile, so your value was not saved."


def why_not_editable(db: Database, value: object) -> str | None:
    """Return a sentence unless the value is JSON that a page can show whole and unchanged."""
    if isinstance(value, str) and len(value.encode(errors="replace")) > MAX_BYTES:
        return f"The value has more than {MAX_BYTES:,} bytes, so it can be edited only in SQL."
    if isinstance(value, str) and format_value(value, multiline=True) != value:
        return "The value has a password, a MongoDB URL or a control character, so it can be edited only in SQL."
    if not isinstance(value, str) or not db.value("SELECT json_valid(?)", value):
        return "The value is not JSON text, so it can be edited only in SQL."
    return None


def editable(db: Database, id: str) -> Row:
    """Return a dead letter's `value`, whether that `is_json` by its subtype, and a `digest` of both."""
    rows = db.rows(f"SELECT value, {IS_JSON} AS is_json FROM msg_jobs WHERE id = ? AND state = 'dead'", job_id(id))
    if not rows:
        raise AdminError(f"The job {id} is not a dead letter. Somebody may have retried or removed it.")
    if reason := why_not_editable(db, rows[0]["value"]):
        raise AdminError(reason)
    return {**rows[0], "digest": hashlib.sha256(json.dumps(rows[0]).encode()).hexdigest()}


def edit_and_retry(db: Database, id: str, digest: str, text: str) -> dict[str, int]:
    """Replace the value if it still has the digest from editable(), and return the notes of the retry."""
    try:
        json.loads(text, parse_int=str)  # Unlike SQLite, Python says where a mistake is, and reads on after a NUL.
    except (ValueError, RecursionError) as error:
        raise AdminError(f"The value is not JSON, so it was not saved. {error}.") from None
    if not db.value("SELECT json_valid(?)", text):
        raise AdminError("The value was not saved, because it has NaN, Infinity or too many levels of nesting.")
    id, old = job_id(id), editable(db, id)
    if old["digest"] != digest:
        raise AdminError(_CHANGED)
    new = "json(?)" if old["is_json"] else "?"
    if (size := db.value(f"SELECT length(CAST({new} AS BLOB))", text)) > MAX_BYTES:
        raise AdminError(
            f"The value was not saved, because it has {size:,} bytes. Shorten it to {MAX_BYTES:,}, or change it in SQL."
        )
    selection = select(db, "retry", Filter(ids=[id]))
    sql = f"UPDATE msg_jobs SET value = {new}, state = 'ready' WHERE id = ? AND state = 'dead' AND value = ?"
    # MongoDB also counts a job that the write has skipped. A job that is gone may have run already.
    lacks_value = f"SELECT 1 FROM msg_jobs WHERE id = ? AND value IS NOT {new}"
    if not db.change(sql, text, id, old["value"]) or db.value(lacks_value, id, text):
        raise AdminError(_CHANGED)
    return notes_after(db, selection, 1)
