"""The state of a queue as a whole: its topics, their samples, and the tables that stay short."""

import json
from collections import defaultdict

from .._client.redaction import redact
from .backlog import backlogs
from .database import Database, Row
from .filters import is_pattern, where
from .formatting import now_ms
from .pausing import pausing_policies, policies, policy_of

RATE_WINDOW_MS = 60_000
_COUNTS = ("depth", "ready", "delayed", "claimed", "blocked", "dead", "broadcasts", "listeners")
_EVENTS = ("sent", "acked", "dead_lettered")
_PEAKS = ("oldest_age_ms", "wait_p50_ms", "wait_p99_ms")
_JAVA_NODE = "SELECT 1 FROM msg_participants WHERE alive AND pid IS NULL LIMIT 1"
_POINT = ", ".join(
    [
        "max(time) AS time, sum(interval_ms) AS interval_ms",
        *(f"max({c}) AS {c}" for c in ("depth", "dead", *_PEAKS)),
        *(f"sum({c}) AS {c}, 1000.0 * sum({c}) / sum(interval_ms) AS {c}_per_s" for c in _EVENTS),
    ]
)


def topics(db: Database, topic: str | None = None, *, span_ms: int = 900_000, points: int = 30) -> list[Row]:
    """Return the topics that have messages, samples or a policy of their own, by name.

    A row has the columns of msg_topics, the name of its most specific `policy`, `paused` and the policy that it is
    `paused_by`, and `samples` as samples() gives them. `sent_per_s`, `acked_per_s`, `dead_lettered_per_s`,
    `wait_p50_ms` and `wait_p99_ms` cover the last minute or the last sample, and are None without recent samples.
    Java nodes count nothing, so beside them a rate of 0 is None too.
    `backlog` is None, or has a `cause` and its sentence as `text`.
    """
    counts = db.rows(f"SELECT topic, {', '.join(_COUNTS)}, oldest_age_ms FROM msg_topics")
    condition, parameters = where({"time >= ?": now_ms() - span_ms, "topic = ?": topic})
    sql = f"SELECT topic, {_POINT} FROM msg_history WHERE {condition} GROUP BY time / ?, topic ORDER BY 2"
    series: defaultdict[str, list[Row]] = defaultdict(list)
    for point in db.optional_rows("samples", sql, *parameters, max(1, span_ms // points)):
        series[point.pop("topic")].append(point)
    rules = [row["topic"] for row in policies(db)]
    found = {row["topic"]: row for row in counts}
    # The samples count the topics beyond their limit as "*".
    names = {*found, *(name for name in (*series, *rules) if not is_pattern(name))}
    causes = backlogs(db, topic)
    shown = names if topic is None else {topic}
    paused_by = pausing_policies(db, shown) if rules else {}
    has_java = any(series.values()) and not db.is_local and bool(db.optional_rows("participants", _JAVA_NODE))
    rows = []
    for name in sorted(shown):
        rows.append(
            {
                **found.get(name, {"topic": name, **dict.fromkeys(_COUNTS, 0), "oldest_age_ms": None}),
                "paused": name in paused_by,
                "paused_by": paused_by.get(name),
                "policy": policy_of(db, name) if rules else None,
                **_recent(series[name], has_java),
                "samples": series[name],
                "backlog": causes.get(name),
            }
        )
    return rows


def samples(db: Database, topic: str | None = None, *, span_ms: int = 3_600_000, points: int = 120) -> list[Row]:
    """Return about `points` points of one topic or of all together, oldest first.

    A point has `time`, `interval_ms`, the peaks of `depth`, `dead`, `oldest_age_ms`, `wait_p50_ms` and
    `wait_p99_ms`, and the counts `sent`, `acked` and `dead_lettered`, each also with `_per_s`.
    """
    condition, parameters = where({"time >= ?": now_ms() - span_ms, "topic = ?": topic})
    sums = ", ".join(f"sum({c}) AS {c}" for c in ("depth", "dead", *_EVENTS))
    peaks = ", ".join(f"max({c}) AS {c}" for c in ("interval_ms", *_PEAKS))
    totals = f"SELECT time, {sums}, {peaks} FROM msg_history WHERE {condition} GROUP BY time"
    sql = f"SELECT {_POINT} FROM ({totals}) GROUP BY time / ? ORDER BY 1"
    return db.optional_rows("samples", sql, *parameters, max(1, span_ms // points))


def rates(db: Database, topic: str | None = None, *, span_ms: int = 3_600_000) -> list[Row]:
    """Return the rows of msg_rates as points like those of samples(). They need runs instead of samples."""
    per_s = ", ".join(f"1000.0 * {c} / interval_ms AS {c}_per_s" for c in ("acked", "failed", "dead_lettered"))
    return db.optional_rows("runs", f"SELECT *, {per_s} FROM msg_rates(?, ?)", span_ms, topic)


def _recent(series: list[Row], has_java: bool) -> Row:
    """A monitor that samples less than once a minute is not late before two of its intervals have passed."""
    now = now_ms()
    recent = [p for p in series if p["interval_ms"] and now - p["time"] <= max(RATE_WINDOW_MS, 2 * p["interval_ms"])]
    elapsed_ms = sum(point["interval_ms"] for point in recent)
    rates = {f"{c}_per_s": 1000 * sum(p[c] for p in recent) / elapsed_ms if recent else None for c in _EVENTS}
    if has_java:
        rates = {name: rate or None for name, rate in rates.items()}
    waits = {c: max((p[c] for p in recent if p[c] is not None), default=None) for c in ("wait_p50_ms", "wait_p99_ms")}
    return {**rates, **waits}


def samples_are_on(db: Database) -> bool:
    """Tell whether any sample is stored. msg_monitor() and msg_sample() record them."""
    # The store reads all samples of the period, so the shorter periods come first.
    starts = (now_ms() - 5000, now_ms() - 300_000, 0)
    sql = "SELECT 1 FROM msg_history WHERE time >= ? LIMIT 1"
    return any(db.optional_rows("samples", sql, start) for start in starts)


def schedules(db: Database) -> list[Row]:
    return db.rows("SELECT * FROM msg_schedules ORDER BY name")


def subscriptions(db: Database) -> list[Row]:
    """Return the subscriptions by `name`, each with its `patterns` and the counts of its topic.

    The counts are `waiting` (ready, delayed or blocked), `claimed`, `dead` and `oldest_age_ms`.
    """
    patterns: defaultdict[str, list[str]] = defaultdict(list)
    for row in db.rows("SELECT name, topic FROM msg_subscriptions ORDER BY name, topic"):
        patterns[row["name"]].append(row["topic"])
    sql = """SELECT topic, depth - claimed - broadcasts AS waiting, claimed, dead,
        iif(ready + claimed + blocked > broadcasts, oldest_age_ms, NULL) AS oldest_age_ms FROM msg_topics"""
    counts = {row.pop("topic"): row for row in db.rows(sql)} if patterns else {}
    idle = {"waiting": 0, "claimed": 0, "dead": 0, "oldest_age_ms": None}
    return [{"name": name, "patterns": patterns[name], **counts.get(name, idle)} for name in patterns]


def workers(db: Database, *, limit: int = 1000) -> list[Row]:
    """Return the participants, the live workers first.

    Each has the patterns that it `serves` or None, the number of jobs that it has `claimed`, and these by topic
    as `running`.
    """
    claims = db.rows("SELECT owner, topic, count(*) AS count, min(since) AS since, id FROM msg_locks GROUP BY 1, 2")
    order = "alive DESC, serves IS NULL, last_seen DESC, node"
    rows = db.rows(f"SELECT *, serves FROM msg_participants ORDER BY {order}")[:limit]
    for row in rows:
        row["serves"] = row["serves"] and sorted(set(json.loads(row["serves"])))
        row["running"] = [claim for claim in claims if claim["owner"] == row["node"]]
        row["claimed"] = sum(claim["count"] for claim in row["running"])
    return rows


def listeners(db: Database, *, limit: int = 1000) -> list[Row]:
    return db.rows("SELECT node, pattern, match, backlog, missed FROM msg_listeners ORDER BY 1, 2 LIMIT ?", limit)


def locks(db: Database, *, limit: int = 1000) -> list[Row]:
    """Return claims, oldest first. Their tokens are left out, because a token can settle its job."""
    return db.rows("SELECT id, topic, owner, since, until FROM msg_locks ORDER BY since, id LIMIT ?", limit)


def named_locks(db: Database, *, limit: int = 1000) -> list[Row]:
    return db.optional_rows("named locks", "SELECT * FROM msg_named_locks ORDER BY name LIMIT ?", limit)


def lanes(db: Database, *, limit: int = 1000) -> list[Row]:
    return db.rows("SELECT * FROM msg_lanes ORDER BY depth DESC, lane LIMIT ?", limit)


def outbox(db: Database, *, limit: int = 1000) -> list[Row]:
    """Return the oldest entries of the file's outbox."""
    rows = db.rows("SELECT * FROM msg_pending LIMIT ?", limit)
    return [{**row, "last_error": row["last_error"] and redact(row["last_error"])} for row in rows]


def doctor(db: Database) -> list[Row]:
    """Return the findings with `item`, `value`, `advice` and `warning`, the warnings first."""
    rows = []
    for row in db.rows("SELECT item, value, advice FROM msg_doctor"):
        shown = {name: redact(text) if isinstance(text, str) else text for name, text in row.items()}
        rows.append({**shown, "warning": row["advice"] is not None and row["item"] != "store version"})
    return sorted(rows, key=lambda row: not row["warning"])


def metrics(db: Database) -> str:
    """Return Prometheus's text format."""
    return redact(db.value("SELECT msg_metrics()"))
