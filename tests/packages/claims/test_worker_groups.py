"""Workers whose group acknowledgements time out although the server answers."""

import os
import re
import sys
import uuid
from urllib.parse import urlsplit

from installed import MONGODB, SOURCE, Case, column, costly, needs

sys.path.append(str(SOURCE / "tests/mongo"))
from between import Between

SLOTS, LARGE_JOBS, JOBS = 8, 16, 64
HALF = SLOTS // 2
# The link moves the workers' clock by these times. A slow group takes more than half as long as the lost one.
LOSS_S, SLOW_S, REMEMBER_S = 30, 60, 300
MOST_LOSSES = 8  # The link then passes everything, so that a worker that repeats its group does not hang the test.

# The handlers of both workers end together whenever all slots are taken, and return their job's value.
PYTHON = f"""
import asyncio, os, sys, time, types
import sqlite_msg
from sqlite_msg._tasks.worker import TaskWorker
from sqlite_msg._work import run, settler

run.time = settler.time = types.SimpleNamespace(**vars(time))
settler.time.monotonic = lambda: time.monotonic() + os.path.getsize("seconds")

def settle_together(self, conclude, settle=settler.Settler.settle):
    # The handlers end in another thread, so the worker could otherwise settle the first one alone.
    while len(self._state.finished) < len(self._claimer.held()):
        time.sleep(0.001)
    settle(self, conclude)

settler.Settler.settle = settle_together
all_running, tasks = asyncio.Barrier({SLOTS}), sqlite_msg.Tasks("worker.db", os.environ["MSG_TARGET"])

@tasks.handler(sys.argv[1])
async def handle(job):
    await all_running.wait()
    return "result-" + job.value

TaskWorker(tasks, tasks._connect_worker(), concurrency={SLOTS}, batch=1, idle_ms=0, lease_ms="1h").run()
"""
NODE = f"""
const {{ load, Worker }} = require("sqlite-msg");
const real = process.hrtime.bigint;
process.hrtime.bigint = () => real() + BigInt(require("fs").statSync("seconds").size * 1e9);
const [running, db] = [[], require("better-sqlite3")("worker.db")];
async function handle(job) {{
  await new Promise((end) => running.push(end) === {SLOTS} && running.splice(0).forEach((each) => each()));
  return "result-" + job.value;
}}
load(db, process.env.MSG_TARGET);
new Worker(db, process.argv[1], handle, {{ concurrency: {SLOTS}, batch: 1, idleMs: 0, leaseMs: "1h" }}).run();
"""


class NarrowLink(Between):
    """Loses a request that has the results of more than half a group of large jobs.

    Half a group is slow if its results contain `slow`. The size of the file `seconds` is the time that this has taken.
    """

    def __init__(self, seconds, slow):
        super().__init__(urlsplit(MONGODB).netloc)
        self.seconds, self.slow, self.lost, self.passed = seconds, slow, [], []
        seconds.touch()

    def take(self, seconds):
        os.truncate(self.seconds, self.seconds.stat().st_size + seconds)

    def observe(self, source, piece):
        results = frozenset(re.findall(rb"result-\w+", piece))
        if sum(b"large" in each for each in results) > HALF and len(self.lost) < MOST_LOSSES:
            self.take(0 if self.lost else LOSS_S)
            self.lost.append(results)
            while source.recv(65536):
                pass
            raise ConnectionAbortedError
        if results and results not in self.passed:
            self.passed.append(results)
            self.take(SLOW_S if len(results) == HALF and self.slow in piece else 0)


class MongoDB(Case):
    target = MONGODB

    def halves(self, *worker, slow):
        """Return how many groups of half the size pass before the first whole one."""
        db, link, topic = self.connect(), NarrowLink(self.folder / "seconds", slow), uuid.uuid4().hex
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
        sizes = [len(each) for each in link.passed]
        self.assertIn(SLOTS, sizes, "The groups did not grow again.")
        return sum(size == HALF for size in sizes[: sizes.index(SLOTS)])

    def check(self, *worker, large_halves):
        # The first quick half doubles the limit. The other half of the same jobs follows it.
        self.assertEqual(self.halves(*worker, slow=b"result-large"), large_halves + 2)
        # Without a quick one, the limit ends after five minutes.
        self.assertEqual(self.halves(*worker, slow=b"result-"), REMEMBER_S // SLOW_S + 1)

    @costly
    def test_python_halves_its_groups_and_lets_them_grow_again(self):
        self.check(sys.executable, "-c", PYTHON, large_halves=2)  # It settles the lost group job by job.

    @needs("node")
    def test_node_halves_its_groups_and_lets_them_grow_again(self):
        self.check("node", "-e", NODE, large_halves=4)
