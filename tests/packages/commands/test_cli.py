"""The subcommands of `sqlite-msg` other than `import`, `export`, `web` and `worker`."""

import json
import os
import pty
import re
import select
import socket
import sqlite3
import subprocess
import sys
import termios
import uuid
from contextlib import closing

import sqlite_msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, costly, stores_differ, until

COMMAND = [sys.executable, "-m", "sqlite_msg"]
WITHOUT_EXTRA = [
    sys.executable,
    "-c",
    "import sys; sys.modules.update(rich=None, flask=None, waitress=None)\n"
    "from sqlite_msg._cli.command import main; sys.exit(main())",
]
# On a slow machine, the jobs of a test would wait long enough to be a backlog.
WITHOUT_BACKLOGS = [
    sys.executable,
    "-c",
    "import sys; from sqlite_msg._admin import overview; overview.backlogs = lambda *_: {}\n"
    "from sqlite_msg._cli.command import main; sys.exit(main())",
]
HOSTILE = "[bold red]:smile:[/x]\x1b]0;title\x07\x9b\u202e\r"


class CommandCase(Case):
    """Each test has a queue of its own, which MSG_OPTIONS names."""

    def setUp(self):
        super().setUp()
        self.queue = queue = f"q{uuid.uuid4().hex[:8]}"
        self.environment = {**os.environ, "MSG_TARGET": self.target, "MSG_OPTIONS": json.dumps({"queue": queue})}
        self.environment |= {"TZ": "UTC", "TERM": "xterm", "COLUMNS": "80"}
        self.db = self.connect(isolation_level=None, timeout=PATIENCE_S)
        sqlite_msg.load(self.db, self.target, queue=queue)
        column(self.db, "PRAGMA journal_mode = wal")

    def start(self, name, *arguments, file="shop.db", command=COMMAND, **streams):
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams}
        process = subprocess.Popen([*command, name, file, *arguments], cwd=self.folder, env=self.environment, **streams)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def call(self, *arguments, input=b"", status=0, **how):
        """Return what a command printed: stdout, or else the one line of its error."""
        process = self.start(*arguments, **how)
        out, error = (data.decode() for data in process.communicate(input, PATIENCE_S))
        self.assertEqual(process.returncode, status, out + error)
        self.assertNotRegex(out + error, "[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]")
        if error:
            self.assertRegex(error, r"\Asqlite-msg: .*\n\Z")
        return error if status and error else out

    def on_terminal(self, *arguments, answer=b"", status=0, **how):
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        termios.tcsetwinsize(theirs, (40, 80))
        process = self.start(*arguments, stdin=theirs, stdout=theirs, stderr=theirs, **how)
        os.close(theirs)
        os.write(ours, answer)
        shown = b""
        try:
            while select.select([ours], [], [], PATIENCE_S)[0]:
                shown += os.read(ours, 65536)
        except OSError:  # The process has closed the terminal.
            self.assertEqual(process.wait(PATIENCE_S), status, shown)
            return shown.decode()
        self.fail(f"The command did not end: {shown}")

    def values(self, where="1"):
        return column(self.db, f"SELECT value FROM msg_jobs WHERE {where} ORDER BY timestamp, seq")


class Local(CommandCase):
    def add(self, topic, count, dead=False):
        sql = "INSERT INTO msg_jobs(topic, value) SELECT ?, value FROM json_each(?)"
        self.db.execute(sql, (topic, json.dumps(list(range(count)))))
        if dead:
            for job in self.db.execute("SELECT id, token FROM msg_claim(?, ?, '1h')", (topic, count)).fetchall():
                column(self.db, "SELECT msg_reject(?, 'broken', ?)", *job)

    def listed(self, *arguments):
        return json.loads(self.call(*arguments, "--json", command=WITHOUT_EXTRA))

    def test_the_examples_of_the_manual(self):
        self.db.execute("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        for order in (4711, 4712):
            sqlite_msg.enqueue(self.db, "tasks.bill", {"args": [order]})
            column(self.db, "SELECT msg_reject(id, 'KeyError: ' || ?, token) FROM msg_claim('tasks.bill')", order)
        page = (SOURCE / "docs/operations/cli.md").read_text("utf-8")
        lines = "".join(re.findall(r"```console\n(.*?)```", page, re.DOTALL)).splitlines()
        script = [f'sqlite-msg() {{ {" ".join(COMMAND)} "$@"; }}', *(line[2:] for line in lines if line[0] == "$")]
        printed = self.run_program("bash", "-ec", "\n".join(script), **self.environment)
        expected = "".join(f"{line}\n" for line in lines if line[0] != "$")
        varying = re.compile(r"[0-9a-f]{24}|20[0-8]\d-\d\d-\d\d \S+")
        self.assertEqual(varying.sub("…", printed), varying.sub("…", expected))

    @costly
    def test_the_manual_names_every_command_and_only_flags_that_exist(self) -> None:
        page = (SOURCE / "docs/operations/cli.md").read_text("utf-8")
        commands = re.findall(r"^    (\w+)", self.run_program(*COMMAND, "--help"), re.MULTILINE)
        table = "".join(re.findall(r"^\| (`\w.*?) \|", page, re.MULTILINE))
        self.assertCountEqual(re.findall(r"`(\w+)", table), commands)
        helps = {command: self.run_program(*COMMAND, command, "--help") for command in commands}
        flag = re.compile(r"(?<![\w!-])--[a-z][a-z-]*")
        named = set(flag.findall(page.replace("systemctl enable --now", "")))
        self.assertEqual(named - set(flag.findall("".join(helps.values()))), set())
        self.assertEqual(set(flag.findall(helps["worker"])) - named, set())

    def test_status_and_top_show_rates_and_sparklines(self):
        column(self.db, "SELECT msg_sample()")
        self.add("mail", 3)
        self.add("bill", 1, dead=True)
        column(self.db, "SELECT msg_sample()")
        found = [(row["topic"], row["depth"], row["dead"]) for row in self.listed("status")]
        self.assertEqual(found, [("bill", 0, 1), ("mail", 3, 0)])
        shown = self.call("status", "--topic", "m*", command=WITHOUT_BACKLOGS)
        self.assertRegex(shown, r"TREND +NOTE\nmail +3 +3 .* [▁-█]+ +-\n\Z")
        self.assertEqual(self.call("top", "--count", "2", "--interval", "10ms").count("mail"), 2)
        self.assertIn("mail", self.on_terminal("top", "--count", "1"))
        self.assertIn("sqlite-msg[web]", self.on_terminal("top", command=WITHOUT_EXTRA, status=2))

    @costly
    def test_lists_are_filtered_and_limited(self):
        self.add("mail", 600)
        self.add("bill", 2, dead=True)
        self.assertEqual(len(self.listed("jobs")), 100)
        self.assertEqual(len({job["id"] for job in self.listed("jobs", "--limit", "0", "--since", "1d")}), 602)
        self.assertEqual([job["value"] for job in self.listed("jobs", "--state", "dead", "--topic", "b*")], [1, 0])
        self.assertEqual(self.listed("jobs", "--until", "2020-01-01"), [])
        self.assertIn("keep_ms", self.call("runs"))
        reader, writer = os.pipe()
        os.close(reader)
        process = self.start("jobs", "--limit", "0", stdout=writer)
        os.close(writer)
        self.assertEqual((process.stderr.read(), process.wait(PATIENCE_S)), (b"", 141))

    def test_a_job_is_shown_with_its_attempts_and_users_text_stays_text(self):
        self.db.execute("INSERT INTO msg_policies(topic, keep_ms, backoff_ms) VALUES ('*', '1d', 0)")
        topic = "t\u202e:smile:"
        self.db.execute("INSERT INTO msg_schedules(name, schedule, topic) VALUES (?, '0 0 29 2 *', 'x')", (HOSTILE,))
        id = sqlite_msg.enqueue(self.db, topic, HOSTILE)
        sqlite_msg.enqueue(self.db, topic, HOSTILE, delay_ms="1d")
        column(self.db, "SELECT msg_retry(id, ?, token, 'Traceback\n  line 7') FROM msg_claim(?)", HOSTILE, topic)
        [job] = self.db.execute("SELECT id, token FROM msg_claim('t*', 1, '1h', '1m')")
        self.db.execute("INSERT INTO msg_acks(id, token, result) VALUES (?, ?, 42)", job)
        self.assertRegex(self.call("show", id), r"(?s)result +42\n.*1: failed.*Traceback\n +line 7\n.*Attempt 2")
        self.assertEqual(self.listed("show", id)["value"], HOSTILE)
        self.assertEqual([run["error"] for run in self.listed("runs", "--state", "failed")], [HOSTILE])
        for name in ("status", "jobs", "runs", "schedules"):
            self.assertIn(":smile:", self.call(name))
        self.assertRegex(self.on_terminal("schedules"), r"(?s)\[bold.*red\]:smile:\[/x\]")
        shown = self.on_terminal("runs")
        self.assertIn(id, shown)
        self.assertNotRegex(shown, "\x1b]|[\x07\x9b\u202e]")

    def test_a_job_is_shown_with_its_progress_and_steps(self):
        id = sqlite_msg.enqueue(self.db, "t", "value")
        [claim] = self.db.execute("SELECT id, token FROM msg_claim('t', 1, '1h') WHERE renew = 1")
        self.assertNotRegex(self.call("show", id), "progress|Steps")
        column(self.db, "SELECT msg_progress(?, ?, ?)", *claim, HOSTILE)
        until(lambda: sqlite_msg.status(self.db, id).get("progress"))
        for step in (("blob", b"\xff"), ("long", "x" * 500), (f"text{HOSTILE}", HOSTILE)):
            self.db.execute("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ?)", (*claim, *step))
        shown = self.call("show", id)
        self.assertRegex(shown, r"\nprogress +\[bold red\]:smile:")
        self.assertRegex(shown, r"Steps:\nNAME +RECORDED +RESULT\nblob +20.* x'ff'\nlong .* x{79}…\ntext\[bold red")
        job = self.listed("show", id)
        self.assertEqual(job["progress"], HOSTILE)
        self.assertEqual(
            [(step["name"], step["result"], step["result_type"]) for step in job["steps"]],
            [("blob", {"$binary": "/w=="}, "blob"), ("long", "x" * 500, "text"), (f"text{HOSTILE}", HOSTILE, "text")],
        )

    @costly
    def test_a_waiting_job_is_shown_and_signalled(self):
        id = sqlite_msg.enqueue(self.db, "t", "value")
        column(self.db, "SELECT msg_snooze(id, '1h', token, NULL, 'go') FROM msg_claim('t')")
        self.assertRegex(self.call("show", id), r"\nwait +signal 'go', until 20")
        self.assertRegex(self.call("jobs"), " signal 'go' or 20")
        self.assertIn("not JSON", self.call("signal", id, "go", "yes", status=1))
        self.assertIn("not sent", self.call("signal", "1" * 24, "go", status=1))
        self.assertEqual([self.listed("signal", id, "go", value)["sent"] for value in ("[7]", "[ 7 ]")], [True, False])
        self.assertIn("with another value", self.call("signal", id, "go", "8", status=1))
        self.assertRegex(self.call("show", id), r"(?s)state +ready.*Signals:\nNAME +SENT +VALUE\ngo .* \[7\]")

    @costly
    def test_the_signal_of_a_dead_letter_is_replaced(self):
        id, seen = sqlite_msg.enqueue(self.db, "t", "value", max_attempts=1), []
        self.call("signal", id, "go")
        sqlite_msg.Worker(self.db, "t", lambda job: job.wait("go")["by"], idle_ms=0).run()
        self.assertIn("take for a timeout", self.call("signal", id, "go", "null", status=1))
        self.assertEqual(column(self.db, "SELECT value FROM msg_signals"), ["true"])
        self.assertEqual(self.listed("signal", id, "go", '{"by": 7}'), {"sent": True, "replaced": True})
        self.call("retry", id)
        sqlite_msg.Worker(self.db, "t", lambda job: seen.append(job.wait("go")["by"]), idle_ms=0).run()
        self.assertEqual(seen, [7])

    @costly
    def test_a_wait_without_a_timeout_shows_no_date(self):
        id = sqlite_msg.enqueue(self.db, "t", "value")
        sqlite_msg.Worker(self.db, "t", lambda job: (job.progress(5), job.wait("go")), idle_ms=0).run()
        shown = "".join(self.call(*each) for each in (["jobs"], ["show", id], ["status"], ["runs"], ["doctor"]))
        self.assertRegex(shown, r"(?s) signal 'go'  .*wait +signal 'go', no timeout.*signal:go:deadline .* no timeout")
        self.assertNotRegex(shown, r"\b2[1-9]\d\d-\d\d-|\b\d{5}d\b")
        sqlite_msg.enqueue(self.db, "t", "value", deliver_at="2130-01-01")
        self.assertIn("2130-01-01", self.call("jobs"))
        self.call("signal", id, "go")
        self.assertIn("with the same value", self.call("signal", id, "go"))
        self.assertNotRegex(self.call("show", id), r"\b2[1-9]\d\d-\d\d-")

    @costly
    def test_values_come_from_arguments_and_standard_input(self):
        id = self.call("enqueue", "a", "--priority", "5", "--key", "k", "--", "-007", command=WITHOUT_EXTRA).strip()
        self.assertEqual(column(self.db, "SELECT priority || key FROM msg_jobs WHERE id = ?", id), ["5k"])
        self.call("enqueue", "a", input="two\nlínes\n".encode())
        self.call("enqueue", "a", "-", "--type", "blob", input=b"\xff\n")
        self.assertEqual(len(self.call("enqueue", "a", "--lines", input=b"x\r\n\r\ny").split()), 2)
        self.assertIn("JSON", self.call("enqueue", "a", "--lines", "--type", "json", input=b"1\n{", status=1))
        self.assertIn("--type blob", self.call("enqueue", "a", input=b"\xff", status=2))
        self.assertEqual(self.values(), ["-007", "two\nlínes", b"\xff\n", "x", "y"])

    def test_a_delay_may_be_longer_than_ten_years(self) -> None:
        self.call("enqueue", "a", "1", "--delay", "9000d")
        self.assertEqual(column(self.db, "SELECT round((deliver_at - timestamp) / 864e5) FROM msg_jobs"), [9000])

    def follow(self, *arguments):
        """Start `tail` or `watch` on news.*, and return once it has printed all messages of news.ping."""
        process = self.start(*arguments, "news.*", bufsize=0)
        until(lambda: sqlite_msg.send(self.db, "news.ping", 1) and select.select([process.stdout], [], [], 0.1)[0])
        sqlite_msg.send(self.db, "news.last", 1)
        while b"news.last" not in process.stdout.readline():
            self.assertIsNone(process.poll())
        return process

    def test_watch_prints_the_events_of_a_job(self):
        text = self.follow("watch")
        id = sqlite_msg.enqueue(self.db, "news.job", "a\x1b")
        self.assertRegex(text.stdout.readline().decode(), rf"^\d\S+ \S+  sent  job  news.job  {id}  \S+  a\\x1b\n")
        lines = self.follow("watch", "--json")
        column(self.db, "SELECT msg_claim('news.job', 1, '1h')")
        row = json.loads(lines.stdout.readline())
        self.assertEqual((row["event"], row["id"], row["topic"], row["value"]), ("claimed", id, "news.job", None))

    def traffic(self, *arguments):
        """Send jobs until a capture has seen one, and return what the command printed."""

        def attempt():
            process = self.start("traffic", "--for", "0.5s", *arguments)
            until(lambda: sqlite_msg.enqueue(self.db, "mail", "tea") and process.poll() is not None)
            out, error = (data.decode() for data in process.communicate(timeout=PATIENCE_S))
            self.assertEqual((process.returncode, error), (0, ""))
            return "mail" in out and out

        return until(attempt)

    def test_traffic_prints_the_views_of_the_script(self):
        views = json.loads(self.traffic("--json"))
        self.assertEqual(list(views), ["span", "topics", "requests", "unanswered", "nodes", "graph"])
        [span], [topic] = views["span"], views["topics"]
        count = span["events"]
        self.assertEqual((span["seconds"], span["missed"]), (0.5, None))
        self.assertEqual([topic[name] for name in ("messages", "bytes", "in_per_s")], [count, 3 * count, 2 * count])
        self.assertRegex(self.traffic(), r"(?s)\ATopics:\nTOPIC +MESSAGES .*\nRequests:\nNo answer was.*\nNodes:\n")
        self.assertRegex(self.traffic("m*", "--graph"), r'(?s)\Adigraph .* -> "topic mail" .*\n}\n\Z')
        self.assertEqual(self.call("traffic", "other", "--for", "10ms"), "Nothing has happened in 0.01 s.\n")
        self.assertIn("not between", self.call("traffic", "--for", "2d", status=2))

    def test_tail_prints_broadcasts_at_once_and_takes_nothing(self):
        tail = self.follow("tail")
        sqlite_msg.enqueue(self.db, "news.local", "a job")
        self.call("send", "news.local", "open\x1b\n", "--ttl", "1h")
        self.assertRegex(tail.stdout.readline().decode(), r"^\d{4}-\S+ \S+  news.local  open\\x1b\\n\n")
        tail.terminate()
        self.assertEqual((tail.communicate(timeout=PATIENCE_S), tail.returncode), ((b"", b""), 0))
        self.assertEqual(self.values("state = 'ready'"), ["a job"])
        self.assertEqual(column(self.db, "SELECT DISTINCT processed_by FROM msg_messages"), ["[]"])

    def test_tail_and_watch_hide_passwords_and_leave_a_broadcast_to_its_listener(self):
        column(self.db, "SELECT msg_listen('news.db')")
        url, options = "postgresql://shop:hunter2@db/shop", '{"delete_after_processing": true, "ttl_ms": "1h"}'
        for name in "tail", "watch":
            process = self.follow(name)
            self.call("send", "news.db", url, "--options", options)
            self.assertIn(b"  postgresql://shop:***@db/shop\n", process.stdout.readline())
            self.assertEqual(column(self.db, "SELECT value FROM msg_await('news.db', '2m')"), [url])

    def test_many_jobs_need_a_confirmation(self):
        self.add("mail", 12, dead=True)
        self.add("bill", 1, dead=True)
        [id] = column(self.db, "SELECT id FROM msg_jobs WHERE topic = 'mail' AND value = 0")
        self.assertEqual(self.call("retry", id), "Retried 1 job.\n")
        self.assertIn("No dead or delayed job", self.call("retry", id, status=1))
        self.assertIn("--all", self.call("cancel", status=2))
        self.assertIn("11 jobs? Add --yes", self.call("retry", "--topic", "mail", input=b"y\n", status=1))
        self.assertIn("Nothing was changed", self.on_terminal("cancel", "--all", answer=b"\n", status=1))
        self.assertEqual(len(self.values("state = 'dead'")), 12)
        self.assertIn("Retried 11 jobs.", self.on_terminal("retry", "--topic", "mail", answer=b"y\n"))
        self.assertEqual(self.listed("cancel", "--state", "ready", "--yes"), {"cancelled": 12})
        self.assertEqual(column(self.db, "SELECT topic FROM msg_jobs"), ["bill"])

    @costly
    @stores_differ
    def test_a_pause_keeps_the_limits_and_is_a_warning(self):
        self.db.execute("INSERT INTO msg_policies(topic, high_water) VALUES ('mail.*', 50)")
        id = sqlite_msg.enqueue(self.db, "mail.eu", 1)
        flow = "SELECT paused || ',' || high_water FROM msg_flow WHERE topic = 'mail.eu'"
        self.assertEqual(self.call("pause", id), "Paused 1 topic: mail.eu\n")
        until(lambda: column(self.db, flow) == ["1,50"])
        self.assertIn("Warning: paused topic", self.call("doctor", status=1, command=WITHOUT_EXTRA))
        self.call("pause", "*.eu")
        self.assertEqual(self.listed("resume", "*.eu"), {"resumed": 0, "names": ["*.eu"]})
        self.assertEqual(self.call("resume", "--topic", "mail.eu"), "Resumed 1 topic: mail.eu\n")
        until(lambda: column(self.db, flow) == ["0,50"])
        if self.target == "local":  # A busy server may cause warnings of its own.
            column(self.db, "SELECT msg_cancel(?)", id)  # On a slow machine, its topic would count as stalled.
            self.assertEqual(self.call("doctor", "--quiet"), "")
        self.assertIn("11 topics?", self.call("pause", *"abcdefghijk", status=1))

    @costly
    def test_looking_changes_nothing(self):
        self.add("mail", 1)
        top = self.start("top", "--json")
        self.assertEqual(json.loads(top.stdout.readline())[0]["depth"], 1)
        self.assertNotIn(top.pid, column(self.db, "SELECT pid FROM msg_participants"))
        (self.folder / "empty.db").touch()
        for name in ("status", "jobs", "runs", "schedules", "doctor"):
            self.assertIsInstance(json.load(self.start(name, "--json", file="empty.db").stdout), list)
        self.assertEqual([file.stat().st_size for file in self.folder.glob("empty*")], [0])

    @costly
    def test_errors_are_one_line(self):
        self.assertIn("No such file", self.call("enqueue", "a", "b", file="shoq\x1b.db", status=1))
        self.assertEqual(list(self.folder.glob("shoq*")), [])
        self.assertIn("has no job", self.call("show", "0" * 24, status=1))
        self.assertIn("invalid choice", self.call("jobs", "--state", "lost\n", status=2))
        self.assertIn("is not a time", self.call("jobs", "--since", "yesterday", status=2))
        self.assertNotIn("secret", self.call("jobs", "mongodb://ann:secret@localhost/app", status=2))


class Outage(CommandCase):
    def test_the_doctor_reports_the_outbox_while_the_server_is_away(self):
        with socket.socket() as closed, closing(sqlite3.connect(self.folder / "till.db")) as db:
            closed.bind(("127.0.0.1", 0))
            target = f"mongodb://ann:hunter2@127.0.0.1:{closed.getsockname()[1]}/app?serverSelectionTimeoutMS=100"
            sqlite_msg.load(db, target, offline=True, queue=self.queue)
            with db:
                sqlite_msg.enqueue(db, "sales", 1)
            process = self.start("doctor", "--target", target, file="till.db")
            printed = b"".join(process.communicate(timeout=PATIENCE_S)).decode()
            self.assertEqual(process.returncode, 1)
            self.assertRegex(printed, "outbox backlog:? +1 entries")
            self.assertIn("Warning: store: not reachable", printed)
            self.assertNotIn("hunter2", printed)


class MongoDB(Local):
    target = MONGODB

    def test_the_doctor_reports_the_outbox_after_a_refused_login(self):
        target = self.target.replace("://", "://nobody:hunter2@")
        sqlite_msg.load(self.db, target, offline=True, queue=self.queue)
        sqlite_msg.enqueue(self.db, "sales", 1)
        printed = b"".join(self.start("doctor", "--target", target).communicate(timeout=PATIENCE_S)).decode()
        self.assertRegex(printed, "(?s)outbox backlog:? +1 entries.*Warning: store: login refused")
        self.assertNotIn("hunter2", printed)
