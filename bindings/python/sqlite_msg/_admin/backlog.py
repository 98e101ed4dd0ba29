"""Why a topic's jobs wait. The commands, the dashboard and the doctor all show this one sentence."""

import json
from functools import cached_property

from .database import Database, Row
from .filters import matching
from .formatting import format_duration, now_ms

WAIT_MS = 10_000  # A topic has a backlog once a job has waited this long, or while failed jobs wait for a retry.
_RUNS_MS = 60_000
_SHORTEST_SPAN_MS = 10_000
_SAMPLE = 200  # No more jobs of one state, or runs, are read for one topic.


class Workers:
    """Who serves and runs what. Each table is read once, and only if it is needed."""

    def __init__(self, db: Database) -> None:
        self._db = db

    @cached_property
    def claims(self) -> list[Row]:
        """Each `owner` and `topic`, with the `count` of claims, and `since` and `id` of the oldest."""
        return self._db.rows(
            "SELECT owner, topic, count(*) AS count, min(since) AS since, id FROM msg_locks GROUP BY owner, topic"
        )

    @cached_property
    def nodes(self) -> list[Row]:
        order = "alive DESC, serves IS NULL, last_seen DESC, node"
        rows = self._db.rows(f"SELECT *, serves FROM msg_participants ORDER BY {order}")
        for row in rows:
            row["serves"] = row["serves"] and sorted(set(json.loads(row["serves"])))
            row["running"] = [claim for claim in self.claims if claim["owner"] == row["node"]]
            row["claimed"] = sum(claim["count"] for claim in row["running"])
        return rows

    def serving(self, topic: str) -> list[Row]:
        live = [node for node in self.nodes if node["alive"] and node["serves"]]
        patterns = {pattern for node in live for pattern in node["serves"]}
        selecting = {pattern for pattern in patterns if matching(self._db, pattern, [topic])}
        return [node for node in live if selecting.intersection(node["serves"])]


def explain(db: Database, topic: Row, policy: Row, workers: Workers) -> Row | None:
    """Return the `cause` and the `text` for a row of topics(), or None if it has no backlog."""
    backlog = _Backlog(db, topic, policy, workers)
    if not backlog.overdue and not backlog.mostly_failed:
        return None
    cause, text = backlog.paused() or backlog.unclaimed() or backlog.failing() or backlog.limited() or backlog.slow()
    if policy.get("high_water") and topic["depth"] >= policy["high_water"]:
        text += f"; it is also full, at high_water = {policy['high_water']}"
    return {"cause": cause, "text": f"{text}."}


class _Backlog:
    """The evidence about one topic. Each public method returns a cause and its sentence, if that applies."""

    def __init__(self, db: Database, topic: Row, policy: Row, workers: Workers) -> None:
        self._db, self._topic, self._policy, self._workers = db, topic, policy, workers
        self._name = topic["topic"]
        self._counts = {**topic, "ready": topic["ready"] - topic["broadcasts"]}
        self._due = self._counts["ready"] + topic["blocked"] + topic["claimed"]
        self.overdue = next(filter(self._has_overdue, ("ready", "blocked")), None)

    @cached_property
    def _failures(self) -> dict[str, int]:
        """The number of failed jobs in a sample of each state."""
        jobs = f"SELECT attempts, reason FROM msg_jobs WHERE topic = ? AND state = ? LIMIT {_SAMPLE}"
        sql = f"SELECT count(reason) FROM ({jobs}) WHERE attempts > 0"
        states = ("delayed", "ready") if self.overdue else ("delayed",)
        return {state: self._db.value(sql, self._name, state) for state in states if self._counts[state]}

    @property
    def _failed(self) -> int:
        return sum(self._failures.values())

    @property
    def mostly_failed(self) -> bool:
        """Jobs that were only scheduled for later count on neither side."""
        estimate = {state: n * max(1, self._counts[state] / _SAMPLE) for state, n in self._failures.items()}
        others = self._counts["ready"] - estimate.get("ready", 0) + self._counts["claimed"]
        return bool(sum(estimate.values()) >= max(1, others))

    def _has_overdue(self, state: str) -> bool:
        if not self._counts[state] or (self._topic["oldest_age_ms"] or 0) < WAIT_MS:
            return False
        if state == "ready" and not any(self._topic[other] for other in ("claimed", "blocked", "broadcasts")):
            return True  # No other kind of message can be the oldest.
        sql = "SELECT 1 FROM msg_jobs WHERE topic = ?1 AND state = ?2 AND deliver_at <= ?3 AND timestamp <= ?3"
        sql += " AND (state = 'ready' OR wait_for IS NULL) LIMIT 1"
        return bool(self._db.value(sql, self._name, state, now_ms() - WAIT_MS))

    @cached_property
    def _runs(self) -> list[Row]:
        sql = "SELECT outcome, started_at, finished_at FROM msg_runs WHERE topic = ? AND finished_at >= ?"
        runs = self._db.rows(f"{sql} ORDER BY finished_at DESC LIMIT {_SAMPLE}", self._name, now_ms() - _RUNS_MS)
        return [run for run in runs if run["outcome"] != "cancelled"]

    @cached_property
    def _ended_per_s(self) -> float | None:
        """This is None if neither samples nor runs tell."""
        if self._topic["acked_per_s"] is not None:
            return float(self._topic["acked_per_s"] + self._topic["dead_lettered_per_s"])
        if not self._runs:
            return None
        oldest, now = self._runs[-1], now_ms()
        span_ms: int = max(1, now - oldest["finished_at"])
        if len(self._runs) < 10:  # The workers may have only just started, and one quick run is no rate.
            span_ms = max(_SHORTEST_SPAN_MS, now - (oldest["started_at"] or oldest["finished_at"]))
        return 1000 * sum(run["outcome"] in ("done", "dead") for run in self._runs) / span_ms

    def _drain(self, per_s: float) -> str:
        return format_duration(max(1000, 1000 * self._due / per_s))

    def paused(self) -> tuple[str, str] | None:
        return ("paused", f"It is paused by the policy '{self._topic['policy']}'") if self._topic["paused"] else None

    def unclaimed(self) -> tuple[str, str] | None:
        if self.overdue != "ready" or self._workers.serving(self._name):
            return None
        nodes = self._workers.nodes
        owners = {claim["owner"] for claim in self._workers.claims if claim["topic"] == self._name}
        if owners and owners <= {node["node"] for node in nodes if not node["alive"]}:
            return "unknown", "The workers that have claimed its jobs show no sign of life, and no other is known"
        if owners or self._topic["claimed"]:
            return None
        if self._ended_per_s or any(run["outcome"] != "lost" for run in self._runs):
            return self.failing() or ("unknown", "Its jobs ran recently, but no live worker is known to serve it now")
        text = "Nobody claims it: none of its jobs is running, and no live worker is known to serve it"
        if any(node["alive"] and node["running"] and not node["serves"] for node in nodes):
            text += ", though a node that runs other jobs does not say what it serves"
        return "no_worker", text

    def failing(self) -> tuple[str, str] | None:
        if self.mostly_failed:
            jobs = "job has failed and waits" if self._failed == 1 else "jobs have failed and wait"
            return "failing", f"At least {self._failed} {jobs} for a retry"
        lost = sum(run["outcome"] == "lost" for run in self._runs)
        if 2 * lost > len(self._runs):
            return "failing", f"A worker died or lost its lease in {lost} of {len(self._runs)} recent attempts"
        failed = sum(run["outcome"] != "done" for run in self._runs)
        if 2 * failed > len(self._runs):
            return "failing", f"Its jobs fail: {failed} of {len(self._runs)} recent attempts did"
        dead, done = self._topic["dead_lettered_per_s"], self._topic["acked_per_s"]
        if dead and dead > done:
            return "failing", f"Its jobs fail: {_rate(dead)} become dead letters, and {_rate(done)} succeed"
        if self._failed and done == 0:
            return "failing", f"Its jobs fail: none has succeeded recently, and at least {self._failed} will be retried"
        return None

    def limited(self) -> tuple[str, str] | None:
        most, rate, ended = self._policy.get("max_claimed"), self._policy.get("rate_per_s"), self._ended_per_s
        source = f"of the policy '{self._topic['policy']}'"
        if most and self._topic["claimed"] >= most:
            return "max_claimed", f"It is at the limit max_claimed = {most} {source}; {self._pace()[1]}"
        if self.overdue == "blocked":
            return "group", f"Its jobs wait in groups, which run one job at a time; {self._pace()[1]}"
        # A worker with nothing to do also shows that the limit holds it back.
        if rate and ((ended or 0) >= 0.8 * rate or self._has_idle_worker()):
            limit = f"rate_per_s = {rate:g} {source}"
            return "rate_per_s", f"It is limited to {limit}, and needs {self._drain(rate)} or more to drain"
        return None

    def _has_idle_worker(self) -> bool:
        return any(not node["running"] for node in self._workers.serving(self._name))

    def slow(self) -> tuple[str, str]:
        cause, pace = self._pace()
        if self._failed:
            pace += f"; at least {self._failed} failed and will be retried"
        if running := sum(claim["count"] for claim in self._workers.claims if claim["topic"] == self._name):
            return cause, f"{running} of its jobs {'is' if running == 1 else 'are'} running; {pace}"
        if self._ended_per_s or self._topic["claimed"]:
            return cause, f"Its jobs are being claimed; {pace}"
        if self._has_idle_worker():
            return cause, f"A live worker has asked for its jobs, but runs none at this moment; {pace}"
        others = sorted({claim["topic"] for node in self._workers.serving(self._name) for claim in node["running"]})
        return "busy", f"Its workers are busy with '{others[0]}'{' and other topics' if others[1:] else ''}"

    def _pace(self) -> tuple[str, str]:
        sent, ended = self._topic["sent_per_s"], self._ended_per_s
        if ended is None:
            return "unknown", "how fast jobs arrive and end is not known without samples"
        if not ended:
            return "unknown", "no job is known to have ended recently"
        alone = f"it would drain in {self._drain(ended)} if no more came"
        if sent is None or self._topic["broadcasts"]:  # The samples count broadcasts as sent too.
            return "unknown", f"{_rate(ended)} end, so {alone}, but how many arrive is not known"
        rates = f"({_rate(sent)} in, {_rate(ended)} out)"
        if sent >= ended:
            speed = "faster than" if sent > ended else "as fast as"
            return "growing", f"jobs arrive {speed} they end {rates}, and {alone}"
        return "draining", f"jobs end faster than they arrive {rates}, so it drains in {self._drain(ended - sent)}"


def _rate(per_s: float) -> str:
    return f"{per_s:,.0f}/s" if per_s >= 10 else f"{per_s:.2g}/s"
