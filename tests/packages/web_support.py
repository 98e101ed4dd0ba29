"""What the tests of the dashboard share: a queue with markup in every text field, and a running command."""

import os
import re
import subprocess
import sys
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import sqlite_msg
from installed import PATIENCE_S, Case, column

PAGES = ["", *"jobs runs dead sets schedules subscriptions workers locks lanes outbox doctor".split()]


def markup(field):
    """Return text that would leave an element or an attribute, and that means something in an address."""
    return f"""{field}"'></title></pre><img id=injected src=x> ../a&b=%41#+{{{{7}}}}"""


def printed_address(process):
    return re.search(r"http://\S+", process.stdout.readline() or process.stderr.read())[0]


def sign_in(address):
    """Open the address that the command has printed, and return a function that fetches a page with its cookie."""
    opener = build_opener(ProxyHandler({}), HTTPCookieProcessor())
    site, _, token = address.partition("?")

    def fetch(page):
        with opener.open(site + page, timeout=PATIENCE_S) as response:
            return response.read().decode()

    fetch(f"static/icon.svg?{token}")
    return fetch


class WebCase(Case):
    def setUp(self):
        super().setUp()
        self.file = self.folder / "shop.db"
        self.settings = {"queue": f"q{os.urandom(6).hex()}"} if self.target != "local" else {}
        self.db = self.node()

    def node(self, **settings):
        db = self.connect(isolation_level=None, timeout=PATIENCE_S)
        sqlite_msg.load(db, self.target, journal_mode="wal", **self.settings, **settings)
        return db

    def keep_history(self):
        self.db.execute("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")

    def dead_letter(self, topic, error, value="value", detail=None, **options):
        id = sqlite_msg.enqueue(self.db, topic, value, **options)
        rejected = column(self.db, "SELECT msg_reject(id, ?, token, ?) FROM msg_claim(?)", error, detail, topic)
        self.assertEqual(rejected, [1])
        return id

    def job_with_steps(self, steps):
        """Return the id and the token of a claimed job. `steps` maps names to results."""
        sqlite_msg.enqueue(self.db, "long", "value")
        [claim] = self.db.execute("SELECT id, token FROM msg_claim('long', 1, '1h')")
        self.db.execute("BEGIN")
        sql = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ?)"
        self.db.executemany(sql, [(*claim, *step) for step in steps.items()])
        self.db.execute("COMMIT")
        return claim

    def state(self, id):
        return (sqlite_msg.status(self.db, id) or {}).get("state")

    def fill_with_markup(self):
        """Return the fields that each page must show."""
        self.keep_history()
        topic = markup("topic")
        names = {name: markup(name) for name in ("value", "detail", "group", "part_of")}
        dead = self.dead_letter(topic, markup("error"), **names)
        node = self.node(sender_id=markup("node"))
        done = sqlite_msg.enqueue(node, topic, 1)
        node.execute(
            "INSERT INTO msg_acks(id, token, result) SELECT id, token, ? FROM msg_claim(?)", (markup("result"), topic)
        )
        claimed = sqlite_msg.enqueue(node, topic, 2, key=markup("key"))
        self.assertEqual(column(node, "SELECT id FROM msg_claim(?, 1, '1h')", topic), [claimed])
        waiting = sqlite_msg.enqueue(node, topic, 3, wait_for=markup("part_of"), on_failure="run", delay_ms="1h")
        long, _ = self.job_with_steps({markup("step"): markup("result")})
        sqlite_msg.schedule(node, markup("schedule"), "@every 1000h", topic, markup("value"))
        sqlite_msg.lock(node, markup("lock"), "1h")
        column(node, "SELECT msg_listen(?)", markup("pattern"))
        sqlite_msg.send(self.db, topic, 4, recipient=markup("node"), ttl_ms="1h")
        self.db.execute("INSERT INTO msg_policies(topic, paused) VALUES (?, 1)", (markup("policy") + "*",))
        return {
            "": ["topic", "policy"],
            "jobs": ["topic", "value", "error"],
            "runs": ["topic", "value", "error", "result"],
            f"jobs/{dead}": ["topic", "value", "error", "detail", "group", "part_of"],
            f"jobs/{done}": ["result", "node"],
            f"jobs/{claimed}": ["key", "node"],
            f"jobs/{waiting}": ["node"],
            f"jobs/{long}": ["step", "result"],
            "dead": ["topic", "error"],
            "jobs?search=injected": ["topic", "value", "error", "result"],
            "confirm/cancel": ["topic", "value", "error"],
            "sets": ["part_of"],
            "schedules": ["schedule", "topic", "value"],
            "workers": ["node", "pattern"],
            "locks": ["lock", "node", "topic"],
            "lanes": ["node"] if self.target == "local" else [],  # The standard layout has no lanes.
            "outbox": [],
            "doctor": ["policy"],
        }

    def start(self, *arguments, **environment):
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self.folder,
            env={**os.environ, "MSG_TARGET": self.target, **environment},
            stdout=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(process.communicate, timeout=PATIENCE_S)
        self.addCleanup(process.terminate)
        return process

    def serve(self, *flags, port=0, **environment):
        """Start `sqlite-msg web`, and return its process and the address that it prints."""
        queue = [f"--queue={name}" for name in self.settings.values()]
        process = self.start("-m", "sqlite_msg", "web", "shop.db", f"--port={port}", *queue, *flags, **environment)
        return process, printed_address(process)
