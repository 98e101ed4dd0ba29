"""Workers are killed at random, and each step still writes its row exactly once."""

import random
import subprocess
import sys
import uuid
from contextlib import closing

import sqlite_msg as msg
from installed import MONGODB, Case, column, needs, until

SEED = 39
STEPS = 5

# Each step writes the result of the one before it, so a replay that returned another value would show.
WORKER = f"""
import random, sys, time
import aiosqlite, sqlite_msg

target, queue, kind = sys.argv[1:]
tasks = sqlite_msg.Tasks("shop.db", target, queue=queue, lease_ms=500)
db = tasks.connect()

def write(job, step, previous, result):
    db.execute("INSERT INTO done VALUES (?, ?, ?, ?)", (job.value, step, previous, result))
    return result

def handler(job):
    result = 0
    for step in range({STEPS}):
        result = job.step(f"step {{step}}", write, job, step, result, random.getrandbits(62))

async def complete(job, *row):
    async with aiosqlite.connect("shop.db", timeout=60) as own:
        await own.execute("INSERT INTO done VALUES (?, ?, ?, ?)", (job.value, *row))
        await job.complete_async(own, row[-1])
        await own.commit()

@tasks.handler("orders")
async def async_handler(_):
    job, result = tasks.current_job, 0
    for step in range({STEPS}):
        result = await job.step(f"step {{step}}", complete, job, step, result, random.getrandbits(62))

if kind == "async":
    with tasks.worker(concurrency=4):
        time.sleep(9999)
else:
    sqlite_msg.Worker(db, "orders", handler, batch=8 if kind == "batch" else 1).run()
"""


class Local(Case):
    def start(self, kind):
        with open(self.folder / "log", "a") as log:
            command = [sys.executable, "-c", WORKER, self.target, self.queue, kind]
            worker = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def check(self, jobs, kinds):
        self.queue, chance = f"q{uuid.uuid4().hex}", random.Random(SEED)
        db = self.enterContext(closing(msg.Tasks(self.folder / "shop.db", self.target, queue=self.queue).connect()))
        db.execute("PRAGMA busy_timeout = 60000")
        db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(job, step, previous, result)")
        with db:
            db.execute("INSERT INTO msg_policies(topic, backoff_ms, max_attempts) VALUES ('orders', 1, 1000)")
            msg.enqueue_many(db, "orders", range(jobs))

        def rows():
            return column(db, "SELECT count(*) FROM done")[0]

        workers, kills = [self.start(kind) for kind in kinds], 0
        goal = chance.randint(1, 40)
        while goal < jobs * STEPS:
            until(lambda goal=goal: rows() >= goal)
            victim = chance.randrange(len(workers))
            self.assertIsNone(workers[victim].poll(), (self.folder / "log").read_text())
            workers[victim].kill()
            workers[victim].wait()
            workers[victim], kills = self.start(kinds[victim]), kills + 1
            goal = rows() + chance.randint(1, 40)
        until(lambda: column(db, "SELECT count(*) FROM msg_jobs") == [0])

        found = db.execute("SELECT * FROM done ORDER BY job, step").fetchall()
        self.assertEqual([row[:2] for row in found], [(job, step) for job in range(jobs) for step in range(STEPS)])
        self.assertEqual([row[2] for row in found], [row[1] and found[at - 1][3] for at, row in enumerate(found)])
        self.assertGreater(kills, 0)
        return kills

    def test_a_few_jobs(self):
        self.check(30, ["plain", "async"])

    @needs("slow")
    def test_slow_a_thousand_jobs(self):
        kills = self.check(1000, ["plain", "batch", "async"])
        print(f"{type(self).__name__}: 1,000 jobs wrote 5,000 rows exactly once, with {kills} kills.", file=sys.stderr)


class MongoDB(Local):
    target = MONGODB
