"""The policies that match a topic combine, and every reader sees the result."""

# test-labels: one-layout
import json
import random
from fnmatch import fnmatchcase

import support

Row = dict[str, object]
# The names are in the order of their precedence.
NAMES = ["a.eu", "a.us", "b.eu", "*.eu", "a.e*", "a.*", "?.??", "*"]
TOPICS = ["a.eu", "a.us", "a.east", "b.eu", "b.us", "other"]
FLOW: Row = {"high_water": None, "low_water": None, "on_full": "reject", "wait_ms": None, "fair": 0}
OTHERS: Row = dict.fromkeys(["max_claimed", "rate_per_s", "max_attempts", "backoff_ms", "backoff_max_ms", "keep_ms"])
OTHERS["fair_groups"] = 0


def random_row(rng: random.Random) -> Row:
    row: Row = {name: rng.choice(["none", rng.randint(1, 9)]) for name in OTHERS if rng.random() < 0.25}
    for name, value in ("backoff_max_ms", rng.randint(10, 19)), ("fair_groups", 1):
        if row.get(name, "none") != "none":
            row[name] = value
    limit: Row = {"high_water": rng.randint(10, 19)}
    flows: list[Row] = [{}, {}, {"high_water": "none"}, limit, {**limit, "on_full": "drop_oldest", "fair": 1}]
    return row | rng.choice([*flows, {**limit, "low_water": 3, "on_full": "wait", "wait_ms": 7}])


def in_force(rows: dict[str, Row], paused: set[str], topic: str) -> Row:
    policy = FLOW | OTHERS
    for name in reversed(NAMES):
        row = rows.get(name, {}) if fnmatchcase(topic, name) else {}
        if "high_water" in row:
            policy |= FLOW
        lifted = FLOW | OTHERS | {"keep_ms": 0}
        policy |= {column: lifted[column] if value == "none" else value for column, value in row.items()}
    return policy | {"paused": any(fnmatchcase(topic, name) for name in paused)}


class PolicyMerge(support.Case):
    def test_random_policies_and_pauses_agree_with_a_model(self) -> None:
        db, rng = self.db(), random.Random(1)
        rows: dict[str, Row] = {}
        paused: set[str] = set()
        for step in range(150):
            name, action = rng.choice(NAMES), rng.choice(["replace", "declare", "delete", "pause", "resume", "resume"])
            if action in ("replace", "declare"):
                row, conflict = random_row(rng), "REPLACE" if action == "replace" else "IGNORE"
                columns = ", ".join(["topic", *row])
                sql = f"INSERT OR {conflict} INTO msg_policies({columns}) VALUES (?{', ?' * len(row)})"
                db.rows(sql, name, *row.values())
                if action == "replace" or name not in rows or (name in paused and not rows[name]):
                    rows[name] = row
            elif action == "delete":
                db.rows("DELETE FROM msg_policies WHERE topic = ?", name)
                rows.pop(name, None)
                paused.discard(name)
            elif action == "pause":
                db.rows("SELECT msg_pause_topic(?)", name)
                rows.setdefault(name, {})
                paused.add(name)
            elif name in paused:
                db.rows("SELECT msg_resume_topic(?)", name)
                paused.remove(name)
                if not rows[name]:
                    del rows[name]
            elif name in TOPICS and in_force(rows, paused, name)["paused"]:
                self.assertFails("is paused by the policy", db.rows, "SELECT msg_resume_topic(?)", name)
            self.assertCountEqual(db.column("SELECT topic FROM msg_policies"), rows, step)
            for topic in TOPICS:
                expected = in_force(rows, paused, topic)
                found = db.rows("SELECT key, msg_policy(?, key) FROM json_each(?)", topic, json.dumps(expected))
                self.assertEqual(dict(found), expected, (step, topic, rows))

    def test_claims_and_retries_use_the_inherited_limits(self) -> None:
        db = self.db()
        db.rows(
            "INSERT INTO msg_policies(topic, max_claimed, max_attempts, backoff_ms) VALUES"
            " ('c.*', 1, 1, '1h'), ('c.eu', NULL, NULL, 5000), ('c.us', 'none', 'none', NULL)"
        )
        for topic in ["c.eu", "c.us"] * 2:
            db.enqueue(topic)
        db.rows("SELECT msg_retry(id, 'failed', token) FROM msg_claim('c.*', 4)")
        self.assertCountEqual(
            db.rows("SELECT topic, state FROM msg_jobs"),
            [("c.eu", "dead"), ("c.eu", "ready"), ("c.us", "delayed"), ("c.us", "delayed")],
        )

    def test_sends_use_the_inherited_high_water_except_for_cache_notices(self) -> None:
        db = self.db()
        db.rows(
            "INSERT INTO msg_policies(topic, high_water, max_attempts) VALUES"
            " ('*', 1, NULL), ('inherits', NULL, 3), ('lifts', 'none', NULL)"
        )
        for topic in "inherits", "lifts", "lifts":
            db.enqueue(topic)
        self.assertFails("msg: FULL", db.enqueue, "inherits")
        for _ in range(2):
            db.rows("SELECT msg_cache_invalidate('user')")
        self.assertEqual(
            db.rows("SELECT topic, policy, depth, is_full FROM msg_flow"),
            [("cacheSyncType", "*", 2, 0), ("inherits", "*", 1, 1), ("lifts", "lifts", 2, 0)],
        )


if __name__ == "__main__":
    support.main()
