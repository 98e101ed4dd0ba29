"""What the tests with a distant MongoDB share. Each class has one case, because classes run side by side."""

import json
import sqlite3
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from urllib.parse import urlsplit

import installed
import sqlite_msg
import support
from between import Between
from mongod_cluster import Admin

HOST = urlsplit(installed.SERVER).netloc.rpartition("@")[2]
DELAY_S, BYTES_PER_S = 0.04, 1_000_000
ITEMS = range(1000)
STALL_S = 120  # Work that makes no progress for this long counts as blocked.
PATIENT = {"write_timeout_ms": STALL_S * 1000}  # The nodes that are not under test have these settings.


class Case(installed.Case):
    """A case with its own database, user and link. `target` leads through the link, and `near` bypasses it."""

    layout = "standard"

    def setUp(self):
        super().setUp()
        self.database = f"d{uuid.uuid4().hex}"
        with Admin(installed.SERVER) as admin:
            admin.run(self.database, {"createUser": "app", "pwd": "secret", "roles": ["readWrite"]})
        self.link = Between(HOST, delay_s=DELAY_S, bytes_per_s=BYTES_PER_S)
        self.target = self.uri(self.enterContext(self.link))
        self.near = self.open("near.db", self.uri(HOST), **PATIENT)

    def uri(self, host):
        return f"mongodb://app:secret@{host}/{self.database}?directConnection=true"

    def open(self, file="shop.db", target=None, **settings):
        db = self.enterContext(closing(sqlite3.connect(self.folder / file, timeout=30, isolation_level=None)))
        db.executescript("PRAGMA journal_mode = wal; CREATE TABLE IF NOT EXISTS orders(item)")
        sqlite_msg.load(db, target or self.target, layout=self.layout, **settings)
        db.execute("SELECT msg_defer_commits(1)")  # The module `support` has given SIGTERM a handler.
        return db

    def write(self, db, sql, rows):
        """Commits a row of the file with a statement for each of `rows`, which therefore go through the outbox."""
        db.executescript("BEGIN IMMEDIATE; INSERT INTO orders VALUES ('tea')")
        for row in rows:
            db.execute(sql, row).fetchall()
        db.execute("COMMIT")

    def enqueue(self, option=None):
        """Stores jobs with a history, without the link. Each has one of ITEMS as its value, and as that option."""
        self.near.execute("INSERT OR REPLACE INTO msg_policies(topic, keep_ms) VALUES ('work', '1h')")
        rows = [(n, option and json.dumps({option: n})) for n in ITEMS]
        self.write(self.near, "SELECT msg_enqueue('work', ?, ?)", rows)
        self.await_delivery(self.near)

    def await_delivery(self, db):
        """Waits for the relay, without the help of msg_flush."""
        sql = "SELECT count(*), max(attempts), max(state), max(last_error) FROM msg_pending"
        before = None
        while (pending := db.execute(sql).fetchone())[0]:
            if pending[0] != before:
                before, deadline = pending[0], time.monotonic() + STALL_S
            self.assertLess(time.monotonic(), deadline, f"The outbox is blocked: {pending}")
            time.sleep(0.5)

    def assert_rows(self, sql, expected, db=None):
        found, expected = Counter((db or self.near).execute(sql)), Counter(expected)
        differences = {"missing": expected - found, "surplus": found - expected}
        lines = [f"{rows.total()} rows are {kind}: {list(rows)!s:.300}" for kind, rows in differences.items() if rows]
        self.assertFalse(lines, sql)

    @contextmanager
    def measured(self):
        """Runs the part under test beside another process, and notes its time and traffic."""
        with self.other_process():
            start, commands, uploaded = time.monotonic(), len(self.link.commands), self.link.uploaded_bytes
            try:
                yield
            finally:
                sent = self.link.commands[commands:]
                with (installed.WORK / "figures").open("a") as figures:
                    figures.write(
                        f"{type(self).__name__:20}{time.monotonic() - start:5.0f} s {len(sent):6} commands, "
                        f"{sum(each.in_transaction for each in sent):5} of them in transactions, "
                        f"{(self.link.uploaded_bytes - uploaded) / 1e6:5.1f} MB sent\n"
                    )

    @contextmanager
    def other_process(self):
        """Another process sends and runs jobs in the same queue, as the same user.

        During a slow call, a process kills the transactions that it takes for orphaned. Its link is
        therefore so thin that each of its jobs takes half a second.
        """
        link, has_ended = Between(HOST, delay_s=DELAY_S, bytes_per_s=200_000), threading.Event()
        other = self.enterContext(closing(support.Worker(":memory:")))
        other.result = partial(other.result, STALL_S)
        settings = json.dumps({"layout": self.layout, **PATIENT})
        other.one("SELECT msg_open(?, ?)", self.uri(self.enterContext(link)), settings)

        def run_job():
            job = other.one("SELECT msg_enqueue('other', ?)", "x" * 100_000)
            self.assertEqual(other.one("SELECT id FROM msg_claim('other')"), job)
            self.assertEqual(other.one("SELECT msg_ack(?)", job), 1)

        def work():
            while not has_ended.wait(1):
                run_job()

        run_job()
        with ThreadPoolExecutor(1) as pool:
            working = pool.submit(work)
            try:
                yield
            finally:
                has_ended.set()
        working.result()
        self.assertTrue(any(b"$currentOp" in each.body for each in link.commands), "It never looked for orphans.")
