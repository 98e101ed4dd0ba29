"""The commands and the dashboard with a bare MongoDB address, and on a queue of another layout."""

import sqlite3
import subprocess
import sys
import time

import sqlite_msg
from installed import MONGODB, PATIENCE_S, Case, column, costly, needs
from login_support import root_of_new_server
from sqlite_msg._cli.command import _COMMANDS
from web_support import PAGES, printed_address, sign_in

READING = "status top jobs runs dead show schedules subscriptions workers doctor traffic".split()


class Commands(Case):
    def start(self, *arguments):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        process = self.enterContext(
            subprocess.Popen([sys.executable, "-m", "sqlite_msg", *arguments], cwd=self.folder, **pipes)
        )
        self.addCleanup(process.kill)
        return process

    def command(self, *arguments, status=0):
        process = self.start(*arguments)
        out, error = process.communicate(timeout=PATIENCE_S)
        self.assertEqual(process.returncode, status, f"{arguments}: {out}{error}")
        return out, error

    def dashboard(self, *arguments):
        """Start the dashboard, and return a function that fetches one of its pages."""
        return sign_in(printed_address(self.start("web", *arguments, "--port=0")))

    def tail(self, db, *arguments):
        process = self.start("tail", *arguments, "news", "--count=1")
        while process.poll() is None:  # Nothing tells when the command has begun to listen.
            sqlite_msg.send(db, "news", "extra")
            time.sleep(0.1)
        self.assertIn("extra", process.stdout.read())
        return process.stderr.read()


@needs("mongodb")
class Users(Commands):
    def setUp(self):
        super().setUp()
        with root_of_new_server(self) as (host, admin):
            for role in "read", "readWrite":
                admin.run("app", {"createUser": role, "pwd": "sesame", "roles": [role]})
            rights = [{"resource": {"db": "app", "collection": ""}, "actions": ["find", "listCollections"]}]
            admin.run("app", {"createRole": "find", "privileges": rights, "roles": []})
            admin.run("app", {"createUser": "find", "pwd": "sesame", "roles": ["find"]})
        self.reader = f"mongodb://read:sesame@{host}/app?replicaSet=rs0"
        self.target = self.reader.replace("read:", "readWrite:")

    @costly
    def test_every_command(self):
        db = self.connect(isolation_level=None)
        job = sqlite_msg.enqueue(db, "mail", "welcome")
        (self.folder / "jobs.csv").write_text("topic,value\nmail,imported\n")
        arguments = {"show": [job], "top": ["--count=1"], "traffic": ["--for=10ms"]}
        writing = {
            "enqueue": ["mail", "1"],
            "send": ["mail", "1"],
            "import": ["jobs.csv"],
            "pause": ["mail"],
            "resume": ["mail"],
            "signal": [job, "paid"],
            "retry": [job],
            "cancel": [job],
        }
        self.assertCountEqual([*READING, *writing, "export", "tail", "watch", "web", "worker"], _COMMANDS)
        for address in self.reader, self.target:
            self.assertIn("welcome", self.command("export", address)[0])
            for name in READING:
                self.assertEqual(self.command(name, address, *arguments.get(name, []))[1], "", name)
            fetch = self.dashboard(address)
            for page in *PAGES, "metrics", "metrics?offline=1", f"jobs/{job}":
                self.assertNotIn("sesame", fetch(page))
            self.assertIn("welcome", fetch("jobs"))
        column(db, "SELECT msg_reject(id, 'declined', token) FROM msg_claim('mail', 1, '1h')")
        for name, rest in writing.items():
            self.assertRegex(self.command(name, self.reader, *rest, status=1)[1], r"\A[^{]*AUTH[^{]*\n\Z")
        for name, rest in writing.items():
            self.assertEqual(self.command(name, self.target, *rest)[1], "", name)
        self.assertEqual(self.tail(db, self.reader), "")
        without_streams = self.reader.replace("read:", "find:")
        self.assertIn("AUTH", self.command("watch", without_streams, status=1)[1])
        self.assertEqual(self.tail(db, without_streams), "")
        self.assertCountEqual(column(db, "SELECT value FROM msg_jobs"), ["1", "imported"])


class OtherLayout(Commands):
    target = MONGODB

    def setUp(self):
        super().setUp()
        self.queue = f"q{time.monotonic_ns()}"
        self.address = self.target, f"--queue={self.queue}"
        self.multi = self.node(layout="multi")
        sqlite_msg.enqueue(self.multi, "mail", "welcome")

    def node(self, **settings):
        db = sqlite3.connect(":memory:", isolation_level=None)
        self.addCleanup(db.close)
        sqlite_msg.load(db, self.target, queue=self.queue, **settings)
        return db

    @costly
    def test_the_commands_take_the_layout_of_the_queue(self):
        self.assertEqual(self.tail(self.multi, *self.address), "")
        self.assertEqual(self.command("enqueue", *self.address, "mail", "second")[1], "")
        self.assertCountEqual(column(self.multi, "SELECT value FROM msg_jobs"), ["welcome", "second"])
        self.multi.close()
        out, error = self.command("jobs", *self.address)
        self.assertEqual(("welcome" in out, error), (True, ""))
        self.assertIn("welcome", self.dashboard(*self.address, "--write")("jobs"))

    def test_a_command_that_names_another_layout_is_refused(self):
        error = self.command("enqueue", *self.address, "--layout=standard", "mail", "astray", status=1)[1]
        self.assertRegex(error, r"\A.*'multi'.*\n\Z")

    def test_an_address_in_the_place_of_a_topic_is_not_repeated(self):
        printed = self.command("pause", *self.address, "mongodb://shop:s3cret@localhost/db")
        self.assertIn("Paused", printed[0])
        self.assertNotIn("s3cret", "".join(printed))
