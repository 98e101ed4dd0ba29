"""Claims and the packages' workers get each job once."""

import sys

from distant import ITEMS, Case
from installed import column

# Both workers note each call in a file. One job in twenty writes a row, and another fails once.
PYTHON = """
import asyncio, contextlib
import sqlite_msg
from sqlite_msg._tasks.worker import TaskWorker

tasks = sqlite_msg.Tasks("shop.db")

def write(job):
    with contextlib.closing(tasks.connect()) as db, db:
        db.execute("INSERT INTO orders VALUES (?)", [job.value])
        job.complete(db, -job.value)

@tasks.handler("work")
async def handle(_):
    job = tasks.current_job
    calls.write(f"{job.value}\\n")
    await asyncio.sleep(job.value % 7 / 10)
    if job.value % 20 == 0:
        return await asyncio.to_thread(write, job)
    if job.value % 20 == 1 and job.attempts == 1:
        raise ValueError("The first attempt fails.")
    return -job.value

with open("calls", "w") as calls:
    TaskWorker(tasks, tasks._connect_worker(), concurrency=100, idle_ms="10s").run()
"""
NODE = """
const { load, Worker } = require("sqlite-msg");
const db = require("better-sqlite3")("shop.db", { timeout: 30000 });
async function handle({ value, attempts }) {
  require("node:fs").appendFileSync("calls", `${value}\\n`);
  await require("node:timers/promises").setTimeout((value % 7) * 100);
  if (value % 20 === 0) return () => (db.prepare("INSERT INTO orders VALUES (?)").run(value), -value);
  if (value % 20 === 1 && attempts === 1) throw new Error("The first attempt fails.");
  return -value;
}
load(db);
new Worker(db, "work", handle, { concurrency: 100, idleMs: "10s" }).run();
"""
TASKS = """
import time
import sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", journal_mode="wal")

@tasks.task()
def negate(n):
    time.sleep(n % 7 / 10)
    return tasks.current_job.step("negate", lambda: -n)
"""


class PythonWorker(Case):
    command = (sys.executable, "-c", PYTHON)

    def test_100_slots_run_each_attempt_once(self):
        self.open().close()
        self.enqueue()
        with self.measured():
            print(self.run_program(*self.command)[-3000:])
        runs = [(n, "done", -n) for n in ITEMS] + [(n, "failed", None) for n in ITEMS[1::20]]
        self.assert_rows("SELECT value, outcome, result FROM msg_runs", runs)
        self.assertCountEqual((self.folder / "calls").read_text().split(), [str(n) for n, *_ in runs])
        self.assert_rows("SELECT item FROM orders", [(n,) for n in ITEMS[::20]], self.open())
        self.assert_rows("SELECT value FROM msg_jobs", [])


class NodeWorker(PythonWorker):
    command = ("node", "-e", NODE)


class TaskThreads(Case):
    def test_100_threads_log_in_and_record_steps(self):
        (self.folder / "shop.py").write_text(TASKS)
        sql = "SELECT msg_enqueue('tasks.negate', json_object('args', json_array(?), 'kwargs', json_object()))"
        self.write(self.near, sql, [(n,) for n in range(300)])
        self.await_delivery(self.near)
        flags = "--processes=1", "--threads=100", "--burst"
        with self.measured():
            self.run_program(sys.executable, "-m", "sqlite_msg", "worker", "shop:tasks", *flags)
        self.assert_rows("SELECT outcome, result, error FROM msg_runs", [("done", -n, None) for n in range(300)])


class PatternClaim(Case):
    layout = "multi"

    def test_the_jobs_of_100_topics_are_claimed_once(self):
        for n in range(100):
            column(self.near, "SELECT msg_enqueue('tasks.' || ?1, ?1)", n)
        db, claim = self.open(), "SELECT value FROM msg_claim('tasks.*', ?, '1h')"
        with self.measured():
            values = column(db, claim, 1)
            self.assertEqual(values, [0])
            while more := column(db, claim, 100):
                values += more
        self.assertCountEqual(values, range(100))
        self.assert_rows("SELECT value, state, attempts FROM msg_jobs", [(n, "claimed", 1) for n in range(100)])
