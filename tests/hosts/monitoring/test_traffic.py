"""The views of msg_traffic.sql sum up a capture as a plain computation does."""

# test-labels: local-only
import html
import json
import math
import random
import re
from pathlib import Path

import support

SCRIPT = (Path(support.SOURCE) / "sql/msg_traffic.sql").read_text("utf-8")
VIEWS = ("topics", "requests", "unanswered", "nodes", "graph")


def percentiles(values):
    ordered = sorted(values)
    return [ordered[math.ceil(len(ordered) * percent / 100) - 1] if ordered else None for percent in (50, 99)]


def event(name, at, id, topic, actor, kind="job", **more):
    return {"event": name, "at": at, "id": id, "topic": topic, "kind": kind, "actor": actor, **more}


def answer(at, request, topic, responder, asker="shop"):
    more = {"in_answer_to": request, "recipients": json.dumps([asker])}
    return event("sent", at, f"{request} {responder}", topic, responder, "answer", **more)


class Views(support.Case):
    def read(self, events):
        """Runs the script on a capture of these events, which has only the visible columns of the watch."""
        db = self.db()
        db.rows("CREATE TEMP TABLE capture AS SELECT * FROM msg_watch('*') WHERE duration_ms = 0")
        for row in sorted(events, key=lambda row: row["at"]):
            db.rows(f"INSERT INTO capture({', '.join(row)}) VALUES ({', '.join('?' * len(row))})", *row.values())
        db.con.executescript(SCRIPT)
        return db

    def test_the_jobs_of_random_topics(self):
        for seed in range(5):
            rng, events, expected = random.Random(seed), [], {}
            for topic in "abc":
                waits, works, endings = [], [], []
                count = rng.randint(1, 150)
                for number in range(count):
                    id, at = f"{topic}{number}", rng.randrange(1000)
                    events.append(event("sent", at, id, topic, "shop", value="é"))
                    for ending in [*["released"] * rng.randrange(3), rng.choice(["done", "dead"])]:
                        waits.append(rng.randint(1, 500))
                        works.append(rng.randint(1, 500))
                        endings.append(ending)
                        events.append(event("claimed", at + waits[-1], id, topic, "worker"))
                        at += waits[-1] + works[-1]
                        events.append(event(ending, at, id, topic, "worker"))
                counts = [endings.count(name) for name in ("done", "released", "dead", "removed", "expired")]
                rates = [count / 10] * 2
                expected[topic] = (topic, count, 2 * count, *counts, *rates, *percentiles(waits), *percentiles(works))
            events += [event("sent", at, str(at), "news", "shop", "broadcast") for at in (0, 10_000)]
            expected["news"] = ("news", 2, 0, *[None] * 5, 0.2, *[None] * 5)
            with self.subTest(seed=seed):
                self.assertEqual(
                    sorted(self.read(events).rows("SELECT * FROM msg_traffic_topics")), [*expected.values()]
                )

    def test_requests_and_their_answers(self):
        asked = [event("sent", 100 * n, f"q{n}", "price", "shop", "broadcast") for n in range(4)]
        db = self.read(
            [
                *asked,
                event("sent", 0, "n", "news", "shop", "broadcast"),
                answer(10, "q0", "price", "quick"),
                answer(130, "q1", "price.reply", "quick"),
                answer(900, "q0", "price", "slow"),
                answer(5, "earlier", "price", "slow"),
                answer(1000, "lost", "stock", "store", asker="till"),
            ]
        )
        requests = [("price", "shop", "quick", 2, 10, 30), ("price", "shop", "slow", 2, 900, 900)]
        self.assertEqual(
            db.rows("SELECT * FROM msg_traffic_requests"), [*requests, ("stock", "till", "store", 1, None, None)]
        )
        unanswered = [("price", "q2", "shop", 800), ("price", "q3", "shop", 700)]
        self.assertEqual(db.rows("SELECT * FROM msg_traffic_unanswered"), unanswered)
        nodes = [("shop", 5, 0), ("quick", 0, 2), ("slow", 0, 2), ("store", 0, 1)]
        self.assertEqual(db.rows("SELECT node, sent, answered FROM msg_traffic_nodes"), nodes)

    def test_an_expired_job_is_not_out(self):
        events = [event("removed", 0, "a", "t", None, value="expired"), event("removed", 2000, "b", "t", None)]
        rows = self.read(events).rows("SELECT bytes, removed, expired, out_per_s FROM msg_traffic_topics")
        self.assertEqual(rows, [(0, 1, 1, 0.5)])

    def test_a_call_is_unanswered_even_if_all_are_but_not_after_a_gap(self):
        events = [event("sent", 0, "a", "t", "shop", map='{"_call": true}'), event("sent", 9, "b", "u", "shop")]
        self.assertEqual(self.read(events).rows("SELECT * FROM msg_traffic_unanswered"), [("t", "a", "shop", 9)])
        events.append({"event": "missed", "at": 5, "value": "a gap"})
        self.assertEqual(self.read(events).column("SELECT * FROM msg_traffic_unanswered"), ["(missed: a gap)"])

    def test_every_view_shows_a_gap(self):
        gap = {"event": "missed", "at": 5, "value": "the oplog has moved on"}
        for events in [gap], [event("sent", 0, "a", "mail", "shop"), answer(1, "a", "mail", "post"), gap, gap]:
            db = self.read(events)
            for view in VIEWS:
                first = db.column(f"SELECT * FROM msg_traffic_{view}")[view == "graph"]
                self.assertIn("(missed: the oplog has moved on", first, view)
        db = self.read([event("sent", 0, "a", "mail", "shop")])
        self.assertNotIn("missed", str([db.rows(f"SELECT * FROM msg_traffic_{view}") for view in VIEWS]))

    def test_the_graph_keeps_names_as_text(self):
        name = 'a" -> "b\\\n<i>&lt;}'
        events = [event(word, at, "j", name, name) for at, word in enumerate(["sent", "claimed", "done"])]
        lines = self.read(events).column("SELECT line FROM msg_traffic_graph")
        string = r'"(?:[^"\\\n]|\\.)*"'
        vertices = ['  "" [shape=ellipse, label=""];', '  "" [shape=box, label=""];']
        shapes = ["digraph traffic { rankdir=LR;", *vertices, *['  "" -> "" [label=""];'] * 2, "}"]
        self.assertEqual([re.sub(string, '""', line) for line in lines], shapes)
        texts = [[json.loads(text) for text in re.findall(string, line)] for line in lines]
        self.assertEqual([html.unescape(label) for _, label in texts[1:3]], [name, name])
        node, topic = f"node {name}", f"topic {name}"
        self.assertEqual(texts[3:5], [[node, topic, "1 sent"], [topic, node, "1 claimed, 1 done"]])


if __name__ == "__main__":
    support.main()
