"""Workers whose group acknowledgements time out although the server answers."""

import re
import sys
import uuid
from urllib.parse import urlsplit

from installed import MONGODB, SOURCE, Case, column, needs

sys.path.append(str(SOURCE / "tests/mongo"))
from between import Between

SLOTS, LARGE_JOBS, JOBS = 8, 32, 160
MOST_LOSSES = 8  # The link then passes everything, so that a worker that repeats its group does not hang the test.

# The handlers of both workers end together whenever all slots are taken, and return their job's value.
PYTHON = f"""
import asyncio, os, sqlite3, sys
import sqlite_msg

async def handle(job):
    await all_running.wait()
    return "result-" + job.value

all_running, db = asyncio.Barrier({SLOTS}), sqlite3.connect("worker.db")
sqlite_msg.load(db, os.environ["MSG_TARGET"])
asyncio.run(sqlite_msg.Worker(db, sys.argv[1], handle, concurrency={SLOTS}, idle_ms=0, lease_ms="1h").run_async())
"""
NODE = f"""
const {{ load, Worker }} = require("sqlite-msg");
const [running, db] = [[], require("better-sqlite3")("worker.db")];
async function handle(job) {{
  await new Promise((end) => running.push(end) === {SLOTS} && running.splice(0).forEach((each) => each()));
  return "result-" + job.value;
}}
load(db, process.env.MSG_TARGET);
new Worker(db, process.argv[1], handle, {{ concurrency: {SLOTS}, idleMs: 0, leaseMs: "1h" }}).run();
"""


class NarrowLink(Between):
    """Loses a request that has the results of more than half a group of large jobs."""

    def __init__(self):
        super().__init__(urlsplit(MONGODB).netloc)
        self.lost, self.passed = [], []

    def observe(self, source, piece):
        results = frozenset(re.findall(rb"result-\w+", piece))
        if sum(b"large" in each for each in results) > SLOTS // 2 and len(self.lost) < MOST_LOSSES:
            self.lost.append(results)
            while source.recv(65536):
                pass
            raise ConnectionAbortedError
        if results:
            self.passed.append(len(results))


class MongoDB(Case):
    target = MONGODB

    def check(self, *worker):
        db, link, topic = self.connect(), NarrowLink(), uuid.uuid4().hex
        values = [f"large{n}" if n < LARGE_JOBS else f"small{n}" for n in range(JOBS)]
        with db:
            db.execute("INSERT INTO msg_policies(topic, keep_ms) VALUES (?, '1h')", [topic])
            db.executemany("INSERT INTO msg_jobs(topic, value) VALUES (?, ?)", [(topic, each) for each in values])
        target = urlsplit(MONGODB)._replace(netloc=self.enterContext(link), query="directConnection=true")
        output = self.run_program(*worker, topic, MSG_TARGET=target.geturl())
        runs = column(db, "SELECT attempt || ' ' || result FROM msg_runs WHERE topic = ?", topic)
        self.assertCountEqual(runs, [f"1 result-{each}" for each in values], output)
        # The extension itself may repeat a request before its call times out.
        self.assertLess(len(link.lost), MOST_LOSSES, "The worker repeated its group.")
        self.assertEqual(len(set(link.lost)), 1, "Exactly one group must time out.")
        self.assertIn(SLOTS // 2, link.passed)
        self.assertEqual(max(link.passed), SLOTS, "The groups did not grow again.")

    def test_python_halves_its_groups_and_lets_them_grow_again(self):
        self.check(sys.executable, "-c", PYTHON)

    @needs("node")
    def test_node_halves_its_groups_and_lets_them_grow_again(self):
        self.check("node", "-e", NODE)
