"""Whether a burst has to go on although its last claim found no job."""

import sqlite3

from .._client.connection import is_temporary, query

_TOPICS = (
    "SELECT topic FROM msg_topics WHERE ready AND NOT paused AND msg_topic_matches(?, topic) "
    "AND NOT coalesce(msg_policy(topic, 'paused'), 0) "
    "AND coalesce(msg_policy(topic, 'rate_per_s'), msg_policy(topic, 'max_claimed')) IS NOT NULL"
)
_JOB_FOR_THIS_NODE = (
    "WITH node(id) AS (SELECT msg_config('sender_id')) SELECT 1 FROM msg_jobs WHERE topic = ? AND state = 'ready' "
    "AND (recipients IS NULL OR EXISTS (SELECT 1 FROM json_each(recipients) WHERE value IN node)) "
    "AND NOT EXISTS (SELECT 1 FROM json_each(processed_by) WHERE value IN node) LIMIT 1"
)


def is_held_back(db: sqlite3.Connection, pattern: str) -> bool:
    """Tell whether only `rate_per_s` or `max_claimed` keeps this node from claiming a job of `pattern`."""
    try:
        return any(query(db, _JOB_FOR_THIS_NODE, topic) for (topic,) in query(db, _TOPICS, pattern))
    except sqlite3.OperationalError as error:
        if is_temporary(error):
            return True  # The next claim waits for the store, and then the question is asked again.
        raise
