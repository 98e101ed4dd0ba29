"""Reading jobs with all that an INSERT needs to copy them."""

from collections.abc import Generator
from contextlib import closing

from .calls import TASK
from .database import Database, Row
from .filters import Filter, job_terms, where
from .listings import wait_of
from .scanning import if_matching

# An INSERT accepts these columns only for a copy of a job.
COPY_COLUMNS = ("timestamp", "delete_at", "sender", "sender_host", "attempts", "reason")
# json_quote() leaves a text unchanged only if that has the JSON subtype.
IS_JSON = "iif(typeof(value) = 'text', json_quote(value) = value, 0)"
# Only json() can restore the subtype. A text that it would change or refuse keeps its bytes instead.
_VALUE_TYPE = f"iif({IS_JSON} AND iif(json_valid(value), json(value) = value, 0), 'json', typeof(value))"
_OPTIONS = """priority, deliver_at, ttl_ms, max_attempts, key, "group", part_of, wait_for, on_failure, recipients,
    msg, map, additional, extra, in_answer_to, nullif(delete_after_processing, 0) AS delete_after_processing,
    delete_after_processing_ms"""


def job_copies(db: Database, which: Filter) -> Generator[tuple[Row, list[str]]]:
    """Yield each job, oldest first, with a form for sentence() for each thing that its copy would lack."""
    stored, scanned = job_terms(db, which)
    (condition, parameters), (matches, values) = where(stored), where(scanned)
    # On MongoDB, seq does not order the jobs that several processes have sent within one second.
    sql = f"""SELECT {_VALUE_TYPE} AS value_type, id, topic, value, state, {_OPTIONS}, {", ".join(COPY_COLUMNS)},
        {TASK} AS task, {IS_JSON} AS is_json, {matches} AS matches
        FROM msg_jobs WHERE {condition} ORDER BY {"seq" if db.is_local else "timestamp, group_seq, id"}"""
    queries = None
    with closing(db.stream(sql, *values, *parameters)) as rows:
        for row in rows:
            if if_matching({**row, "error": row["reason"]}, which):
                if queries is None:  # While the query of the jobs is open, a file shows the steps of the same moment.
                    queries = _step_queries(db)
                steps = [step for query, ids in queries if row["id"] in ids for step in db.rows(query, row["id"])]
                row["steps"] = steps or None
                losses = _losses(db, row)
                del row["task"], row["is_json"], row["matches"]
                yield row, losses


def _step_queries(db: Database) -> list[tuple[str, set[str]]]:
    """Return the queries of one job's steps and signals, each with the jobs for which it is worth a round trip."""
    queries = []
    for table, columns in (
        ("msg_steps", "name, result, result_type, recorded_at"),
        ("msg_signals", "name AS signal, value, value_type, sent_at"),
    ):
        ids = {row["id"] for row in db.optional_rows("steps", f"SELECT DISTINCT id FROM {table}")}
        queries.append((f"SELECT {columns} FROM {table} WHERE id = ?", ids))
    return queries


def _losses(db: Database, job: Row) -> list[str]:
    state = job["state"]
    may_wait = state in ("delayed", "blocked") and job["deliver_at"] > job["timestamp"]
    losses = {
        "An import cannot restore the steps and signals of {jobs}, and needs --ignore steps.": job["steps"],
        "The claim of {jobs} is left out and counts as a lost attempt, so {they} may run twice.": state == "claimed",
        "The wait of {jobs} for a signal is left out. After the import, use retry to make {them} ready.": (
            may_wait and "signal" in (wait_of(db, job["id"]) or {})
        ),
        "After the import, {jobs} with wait_for will wait only for the members that are then in the queue.": (
            job["wait_for"]
        ),
        "The value of {jobs} is malformed or unusual JSON, so it is exported as text.": (
            job["is_json"] and job["value_type"] != "json"
        ),
        "An import drops the last error of {jobs} that {are} not dead.": state != "dead" and job["reason"],
        "An import gives the reason 'unknown error' to {jobs} that died without one.": (
            state == "dead" and not job["reason"]
        ),
    }
    return [sentence for sentence, applies in losses.items() if applies]
