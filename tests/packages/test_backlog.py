"""The sentence that says why a topic's jobs wait, and what each worker serves and runs."""

import contextlib
import html
import io
import json
from unittest import mock

import sqlite_msg
from installed import MONGODB, column, until
from sqlite_msg import _admin as admin
from sqlite_msg._admin import backlog, overview
from sqlite_msg._cli.command import main
from sqlite_msg.web import create_app
from sqlite_msg.web._charts import charts
from web_support import WebCase, markup

HOUR_MS = 3_600_000


class Local(WebCase):
    def setUp(self):
        super().setUp()
        # Every job counts as overdue, and every run as recent.
        self.enterContext(mock.patch.multiple(backlog, WAIT_MS=-HOUR_MS, _RUNS_MS=HOUR_MS, _SHORTEST_SPAN_MS=HOUR_MS))
        self.enterContext(mock.patch.object(overview, "STALLED_MS", 0))
        self.reader = self.enterContext(admin.Database(self.file, self.target, self.settings))

    def add(self, topic, count=3, **options):
        sql = "INSERT INTO msg_jobs(topic, options) SELECT ?, ? FROM json_each(?)"
        self.db.execute(sql, (topic, json.dumps(options), json.dumps([0] * count)))

    def claim(self, pattern):
        return column(self.db, "SELECT id FROM msg_claim(?, 1, '1h') WHERE renew = 1", pattern)

    def settle(self, topic, action, count):
        claims = self.db.execute("SELECT id, token FROM msg_claim(?, ?, '1h')", (topic, count)).fetchall()
        error = None if action == "ack" else "broken"
        for claim in claims:
            self.db.execute("INSERT INTO msg_acks(id, token, action, error) VALUES (?,?,?,?)", (*claim, action, error))

    def policy(self, topic, name, value):
        self.db.execute(f"INSERT INTO msg_policies(topic, {name}) VALUES (?, ?)", (topic, value))

    def check(self, topic, cause, words, **rates):
        [row] = admin.topics(self.reader, topic)
        found = row["backlog"]
        if rates:
            row |= {f"{name}_per_s": rates.get(name, 0) for name in ("sent", "acked", "dead_lettered")}
            found = backlog.explain(self.reader, row, {}, backlog.Workers(self.reader))
        self.assertEqual(found["cause"], cause, found)
        self.assertIn(words, found["text"])

    def command(self, name, *arguments, terminal=False):
        queue = [f"--queue={queue}" for queue in self.settings.values()]
        with contextlib.redirect_stdout(io.StringIO()) as out:
            out.isatty = lambda: terminal
            main([name, str(self.file), f"--target={self.target}", *queue, *arguments])
        return out.getvalue()

    def test_fresh_running_and_scheduled_jobs_and_broadcasts_are_no_backlog(self):
        self.add("a", 1, part_of="set")
        self.claim("a")
        self.add("a", delay_ms="9h")
        self.add("a", wait_for="set")
        sqlite_msg.send(self.db, "a", 1, ttl_ms="1h")
        self.assertIsNone(admin.topics(self.reader)[0]["backlog"])
        backlog.WAIT_MS = HOUR_MS
        self.add("b")
        self.assertNotRegex(self.command("doctor"), "stalled topic|backlog")
        with_old_broadcast = {**admin.topics(self.reader, "b")[0], "broadcasts": 1, "oldest_age_ms": 2 * HOUR_MS}
        self.assertIsNone(backlog.explain(self.reader, with_old_broadcast, {}, backlog.Workers(self.reader)))

    def test_a_worker_is_missing_idle_or_busy(self):
        self.claim("a.*")
        for topic in "a.1", "a.2", "b":
            self.add(topic)
        self.check("b", "no_worker", "Nobody claims it")
        self.check("b", "unknown", "ran recently", acked=1)
        self.check("a.1", "unknown", "runs none at this moment")
        self.claim("a.2")
        self.check("a.1", "busy", "busy with 'a.2'")
        self.check("a.2", "unknown", "not known without samples")
        self.check("a.2", "growing", "would drain in 6s", sent=2, acked=0.5)
        self.check("a.2", "draining", "drains in 12s", sent=0.25, acked=0.5)
        self.check("a.2", "failing", "2/s become dead letters", dead_lettered=2)
        stalled = [row["value"][:2] for row in admin.doctor(self.reader) if row["item"] == "stalled topic"]
        self.assertEqual(stalled, ["b:"])
        overview.STALLED_MS = HOUR_MS
        self.assertRegex(self.command("doctor"), r"\nbacklog +b: Nobody claims it")

    def test_a_lost_attempt_is_blamed_on_the_worker(self):
        self.keep_history()
        self.add("a")
        column(self.db, "SELECT id FROM msg_claim('a', 1, '1h')")
        self.db.execute("DELETE FROM msg_locks")
        self.check("a", "no_worker", "Nobody claims it")
        self.claim("a")
        self.check("a", "failing", "A worker died or lost its lease in 1 of 1")

    def test_a_few_runs_give_the_rate_since_the_first_of_them(self):
        self.keep_history()
        self.add("a", 6)
        self.settle("a", "ack", 4)
        self.claim("a")
        until(lambda: len(column(self.db, "SELECT id FROM msg_runs")) == 4)
        started = column(self.db, "SELECT started_at FROM msg_runs ORDER BY finished_at DESC")[-1]
        with mock.patch.multiple(backlog, now_ms=lambda: started + 20_000, _SHORTEST_SPAN_MS=10_000):
            self.check("a", "unknown", "0.2/s end, so it would drain in 10s")

    def test_each_limit_is_named(self):
        self.claim("*")
        for name, value in {"paused": 1, "rate_per_s": 0.01, "max_claimed": 1, "high_water": 3}.items():
            self.add(name)
            self.policy(name, name, value)
        self.add("group", group="g")
        self.check("paused", "paused", "by the policy 'paused'")
        self.check("rate_per_s", "rate_per_s", "5m or more")
        self.check("high_water", "unknown", "high_water = 3")
        for name in "max_claimed", "group":
            self.claim(name)
            self.check(name, name, name)

    def test_failures_show_with_and_without_history(self):
        self.claim("*")
        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms, backoff_max_ms) VALUES ('a', '9h', '9h')")
        self.add("a")
        self.settle("a", "retry", 3)
        self.check("a", "failing", "3 jobs have failed")
        self.policy("b", "keep_ms", "1d")
        self.add("b", 4)
        self.settle("b", "ack", 1)
        self.check("b", "unknown", "drain in 3h")
        self.settle("b", "reject", 2)
        self.check("b", "failing", "2 of 3")

    def test_the_commands_and_pages_show_it(self):
        topic = markup("topic")
        self.add(topic)
        self.add("mail", 1)
        [id] = self.claim("m*")
        text = json.loads(self.command("status", "--json"))[1]["backlog"]["text"]
        self.assertTrue(self.command("status").splitlines()[2].endswith(text))
        self.assertIn(f"\n{topic}: {text}\n", self.command("status", terminal=True))
        self.assertIn("Nobody", self.command("top", "--count=1", terminal=True))
        self.assertIn(f"Warning: stalled topic: {topic}: {text}", self.command("doctor"))
        self.assertRegex(self.command("workers"), r"alive +\d+ +m\* +mail \(1\)")
        client = create_app(self.file, self.target, **self.settings).test_client()
        for page, words in {"": [text], "topic": [text], "doctor": [text[:-1]], "workers": ["m*", id]}.items():
            body = client.get(f"/{page}", query_string={"topic": topic}).text
            self.assertNotIn("<img id=injected", body)
            for word in words:
                self.assertIn(word, html.unescape(body))

    def test_the_chart_shows_the_jobs_that_still_wait(self):
        point = {"time": 0, "interval_ms": 1000, "oldest_age_ms": 60_000, "wait_p50_ms": 3, "wait_p99_ms": 3}
        waits = charts([point], HOUR_MS, 0)[-1]
        self.assertEqual((waits.lines[0].latest, waits.y_labels[0]), ("1m", "1m"))


class MongoDB(Local):
    target = MONGODB
