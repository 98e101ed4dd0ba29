"""The sentence that says why a topic's jobs wait, and what each worker serves and runs."""

import contextlib
import html
import io
import json
import sqlite3

import sqlite_msg
from installed import MONGODB, clock, column, needs
from sqlite_msg._cli.command import main
from sqlite_msg.web import create_app
from sqlite_msg.web._charts import charts
from web_support import WebCase, markup

HOUR_MS = 3_600_000


class Local(WebCase):
    def add(self, topic, count=3, **options):
        sql = "INSERT INTO msg_jobs(topic, options) SELECT ?, ? FROM json_each(?)"
        self.db.execute(sql, (topic, json.dumps(options), json.dumps([0] * count)))

    def claim(self, pattern):
        return column(self.db, "SELECT id FROM msg_claim(?, 1, '1h') WHERE renew = 1", pattern)

    def command(self, name, *arguments, terminal=False):
        queue = [f"--queue={queue}" for queue in self.settings.values()]
        with contextlib.redirect_stdout(io.StringIO()) as out:
            out.isatty = lambda: terminal
            main([name, str(self.file), f"--target={self.target}", *queue, *arguments])
        return out.getvalue()

    @needs("clock")
    def test_only_a_missing_worker_is_a_warning_and_a_table_of_the_user_does_not_matter(self):
        self.db.execute("CREATE TABLE msg_backlogs(mine)")
        self.add("a")
        self.claim("a")
        self.add("later", delay_ms="9h")
        clock.advance(61_000)
        waiting, later = json.loads(self.command("status", "--json"))
        self.assertEqual((list(waiting["backlog"]), later["backlog"]), (["cause", "text"], None))
        self.assertRegex(self.command("doctor"), r"\nbacklog +a: 1 of its jobs is running")

    @needs("clock")
    def test_the_commands_and_pages_show_it(self):
        topic = markup("topic")
        self.add(topic)
        self.add("mail", 1)
        [id] = self.claim("m*")
        clock.advance(61_000)
        text = json.loads(self.command("status", "--json"))[1]["backlog"]["text"]
        self.assertTrue(self.command("status").splitlines()[2].endswith(text))
        self.assertIn(f"\n{topic}: {text}\n", self.command("status", terminal=True))
        self.assertIn("Nobody", self.command("top", "--count=1", terminal=True))
        self.assertIn(f"Warning: stalled topic: {topic}: {text}", self.command("doctor"))
        self.assertRegex(self.command("workers"), r"alive +\d+ +m\* +mail \(1\)")
        client = create_app(self.file, self.target, behind_login=True, **self.settings).test_client()
        for page, words in {"": [text], "topic": [text], "doctor": [text[:-1]], "workers": ["m*", id]}.items():
            body = client.get(f"/{page}", query_string={"topic": topic}).text
            self.assertNotIn("<img id=injected", body)
            for word in words:
                self.assertIn(word, html.unescape(body))

    def test_a_job_whose_task_the_worker_lacks_says_so(self):
        old, new = (sqlite_msg.Tasks(self.file, self.target, **self.settings) for _ in range(2))
        for n in range(1001):  # A worker with fewer tasks would not claim the job.
            old.task(name=f"invoice{n}")(lambda: None)
        invoice = new.task(name="invoice1001")(lambda: new.job(new.current_job.id).status()["error"])
        job = invoice.enqueue(self.db)
        with self.assertLogs("sqlite_msg", "WARNING"):
            self.assertEqual(old.drain(), 0)
        reason = "unknown_task: This worker has no task named 'invoice1001'."
        self.assertEqual([job.status()[key] for key in ("state", "attempts", "error")], ["delayed", 0, reason])
        self.assertIn(reason, self.command("show", job.id))
        self.assertEqual(json.loads(self.command("status", "--json"))[0]["backlog"]["cause"], "unknown_task")
        self.db.execute("UPDATE msg_jobs SET state = 'ready'")
        self.assertEqual(new.drain(), 1)
        self.assertEqual([job.status()[key] for key in ("state", "result", "error")], ["done", None, None])

    def test_the_commands_and_the_doctors_page_work_while_the_file_is_locked(self):
        self.add("mail")
        with contextlib.closing(sqlite3.connect(self.file, isolation_level=None)) as writer:
            writer.execute("BEGIN IMMEDIATE")
            self.assertRegex(self.command("doctor"), r"Warning: write lock: .* job\.complete\(\)")
            self.assertEqual(json.loads(self.command("status", "--json"))[0]["ready"], 3)
            client = create_app(self.file, self.target, behind_login=True, **self.settings).test_client()
            self.assertIn("commit before the slow work", client.get("/doctor").text)
        self.assertNotIn("write lock", self.command("doctor"))

    def test_a_lock_that_keeps_readers_out_is_explained(self):
        file = self.folder / "journal.db"
        with contextlib.closing(sqlite3.connect(file, isolation_level=None)) as writer:
            writer.executescript("CREATE TABLE t(x); BEGIN EXCLUSIVE")
            with contextlib.redirect_stderr(io.StringIO()) as errors:
                self.assertEqual(main(["doctor", str(file), f"--target={self.target}"]), 1)
        self.assertRegex(errors.getvalue(), "database is locked: another connection .* commit before the slow work")

    def test_the_chart_shows_the_jobs_that_still_wait(self):
        point = {"time": 0, "interval_ms": 1000, "oldest_age_ms": 60_000, "wait_p50_ms": 3, "wait_p99_ms": 3}
        waits = charts([point], HOUR_MS, 0, {})[-1]
        self.assertEqual((waits.lines[0].latest, waits.y_labels[0]), ("1m", "1m"))

    def test_a_percentile_is_shown_as_an_upper_bound(self):
        for ms, shown in {0.2: "1ms", 1201: "1.3s", 39_001: "40s", 40_000: "40s", 3_600_001: "1h 1m"}.items():
            point = {"time": 0, "interval_ms": 1000, "oldest_age_ms": 34_000, "wait_p50_ms": ms}
            waits = charts([point], HOUR_MS, 0, {})[-1]
            legend = {line.series.label: line.latest for line in waits.lines}
            self.assertEqual(legend, {"Oldest waiting": "34s", "Median": f"≤ {shown}"})
            self.assertIn(f"Median: ≤ {shown}", waits.tips[0][2])

    def test_readings_and_rates_do_not_break_each_others_lines(self):
        rates = [{"time": time, "interval_ms": 2000, "acked_per_s": 4, "wait_p50_ms": 3} for time in (0, 2000, 4000)]
        readings = [{"time": time, "interval_ms": 2000, "depth": 1, "oldest_age_ms": 9} for time in (1000, 3000)]
        drawn = charts(sorted(rates + readings, key=lambda point: point["time"]), HOUR_MS, 4000, {})
        lines = [(line.latest, line.stroke.count("M"), line.stroke.count(",")) for c in drawn for line in c.lines]
        self.assertEqual(lines, [("1", 1, 2), ("4", 1, 3), ("9ms", 1, 2), ("≤ 3ms", 1, 3)])


class MongoDB(Local):
    target = MONGODB
