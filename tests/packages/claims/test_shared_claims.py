"""Random workloads have the same outcomes with the default batch as with `batch` 1, in every kind of worker.

Only the order within a group is promised in general. So the handlers that act on other jobs, and the jobs on which they
act, form one line on the topic `main`, whose order is certain. The other topics run beside that line.
"""

import json
import logging
import random
import shutil
import sqlite3
import time
import uuid
import zlib
from collections import Counter
from contextlib import closing
from pathlib import Path

import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, column, needs, scaled, stores_differ

JOBS, SLOW_S = 70, 0.13
COLUMNS = "id", "topic", "value", "key", "group", "part_of", "wait_for", "max_attempts"
NAMES = ", ".join(f'"{name}"' for name in COLUMNS)
ADD = f"INSERT INTO msg_jobs({NAMES}) VALUES ({', '.join('?' * len(COLUMNS))})"
HANDLE = "SELECT handle(:value, :attempts, :token)"
RESUME = "SELECT msg_resume_topic(?) <> '[]'"
HAS_WORK = "SELECT count(*) FROM msg_jobs WHERE topic GLOB ? AND state IN ('ready', 'claimed')"


def action_on(dice, number, main, id_of, may_purge):
    """Returns a statement that acts on a job shortly before or behind this one."""
    other = number + dice.choice([-2, -1, 1, 1, 2, 3])
    added = f"""json('{{"name": "added by {number}"}}'), json_object('key', 'k{other}', 'on_duplicate'"""
    actions = {
        f"SELECT msg_cancel('{id_of(other)}')": 6,
        f"SELECT msg_cancel(id) FROM msg_jobs WHERE topic = '{main}' AND key = 'k{other}' AND state = 'ready'": 3,
        f"SELECT msg_signal('{id_of(other)}', 's{number}')": 1,
        f"SELECT msg_enqueue('{main}', {added}, 'keep')) IS '{id_of(other)}'": 4,
        f"SELECT msg_enqueue('{main}', {added}, 'replace')) IS NULL": 4,
        f"""INSERT INTO msg_jobs(topic, value) VALUES ('{main}', json('{{"name": "added by {number}"}}'))""": 2,
        f"DELETE FROM msg_jobs WHERE topic = '{main}' AND key = 'k{other}'": 2,
        f"DELETE FROM msg_jobs WHERE topic = '{main}' AND state = 'ready' AND value ->> 'name' = '{other}'": 2,
        f"UPDATE msg_jobs SET value = json_set(value, '$.name', 'edited {other}') WHERE id = '{id_of(other)}'": 2,
        f"SELECT msg_pause_topic('{main}') <> '[]'": 3,
        f"SELECT msg_purge('{main}')": 4 * (may_purge and number > JOBS - 15),
    }
    return dice.choices(list(actions), list(actions.values()))[0]


def workload(seed, prefix, may_purge):
    """Returns the policies and the jobs. The prefix has 16 hexadecimal digits, and begins each topic and id."""
    dice, main, jobs = random.Random(seed), f"{prefix}.main", []
    policies = [(main, "backoff_ms", "1h"), (f"{prefix}.*", "backoff_ms", 0), (f"{prefix}*", "keep_ms", "1h")]
    if dice.random() < 0.5:
        policies += [(f"{prefix}.rate", "rate_per_s", 1e6), (f"{prefix}.few", "max_claimed", 2)]

    def id_of(number):
        return f"{prefix}{number + 10:08x}"

    for number in range(JOBS):
        line = dice.choices(["main", "grouped", "rate", "few"], [16, 3, 1, 1])[0]
        value = {"name": str(number), "fails": dice.random() < 0.06, "is_slow": dice.random() < 0.006}
        job = {"id": id_of(number), "topic": f"{prefix}.{line}", "value": value}
        job["max_attempts"] = dice.choices([None, 1, 2], [30, 1, 2])[0]
        if line == "grouped":
            job["group"] = value["group"] = dice.choice("abc")
        elif line == "main":
            job |= {"part_of": f"{prefix}{number // 10}"} if dice.random() < 0.2 else {"key": f"k{number}"}
            value["is_main"] = True
        jobs.append(job)

    def id_in_main(number):
        return id_of(number) if 0 <= number < JOBS and jobs[number]["topic"] == main else "0" * 23 + "1"

    for number, job in enumerate(jobs):
        if job["topic"] == main and dice.random() < 0.2:
            job["value"]["sql"] = action_on(dice, number, main, id_in_main, may_purge)
    for name in sorted({job.get("part_of") for job in jobs} - {None}):
        jobs.append({"topic": f"{prefix}.sum", "value": {"name": f"sum {name.removeprefix(prefix)}"}, "wait_for": name})
    return policies, jobs


class Handler:
    """Does what a job's value says. shared_claims_worker.js does the same."""

    def __init__(self, db):
        self.db, self.log, self.phase = db, [], 0

    def __call__(self, text, attempt, token):
        job = json.loads(text)
        entry = {"job": job, "attempt": attempt, "token": token, "phase": self.phase, "rows": "The statement failed."}
        self.log.append(entry)
        entry["rows"] = [list(row) for row in self.db.execute(job["sql"])] if "sql" in job else []
        if job.get("is_slow"):
            time.sleep(SLOW_S)
        if job.get("fails") and attempt == 1:
            raise ValueError("This job fails once.")


@stores_differ
class Local(Case):
    maxDiff, workloads = None, 40

    def setUp(self):
        super().setUp()
        self.db = self.connect(isolation_level=None, timeout=PATIENCE_S)
        self.db.executescript("PRAGMA journal_mode = wal; PRAGMA synchronous = off")
        logging.disable(logging.ERROR)
        self.addCleanup(logging.disable, logging.NOTSET)

    def outcomes(self, seed, work, options, may_purge):
        """Runs a workload, and returns what a program can see of it, and the size of the largest claim."""
        prefix = uuid.uuid4().hex[:16]
        policies, jobs = workload(seed, prefix, may_purge)
        self.db.execute("BEGIN")
        for topic, name, value in policies:
            self.db.execute(f"INSERT INTO msg_policies(topic, {name}) VALUES (?, ?)", [topic, value])
        for job in jobs:
            self.db.execute(ADD, [json.dumps(job[name]) if name == "value" else job.get(name) for name in COLUMNS])
        self.db.execute("COMMIT")

        log = work(prefix, options)
        self.assertEqual([entry for entry in log if isinstance(entry["rows"], str)], [])
        ran = [(entry["job"], (entry["job"]["name"], entry["attempt"]), entry) for entry in log]
        of_prefix = f"WHERE topic GLOB '{prefix}.*' ORDER BY 1, 2, 3"
        seen = {
            "ran": Counter(run for _, run, _ in ran),
            "main": [(run, entry["phase"], entry["rows"]) for job, run, entry in ran if job.get("is_main")],
            "groups": {name: [run for job, run, _ in ran if job.get("group") == name] for name in "abc"},
            "runs": self.db.execute(f"SELECT value ->> 'name', attempt, outcome FROM msg_runs {of_prefix}").fetchall(),
            "left": self.db.execute(f"SELECT value ->> 'name', attempts, state FROM msg_jobs {of_prefix}").fetchall(),
        }
        self.db.execute("DELETE FROM msg_policies")
        return seen, max(Counter(entry["token"] for entry in log).values())

    def check(self, work, in_transaction=False):
        largest, first_seed = 0, zlib.crc32(self._testMethodName.encode())  # Each kind of worker gets other workloads.
        for seed in range(first_seed, first_seed + scaled(self.workloads)):
            may_purge = self.target == "local" or not in_transaction
            expected, _ = self.outcomes(seed, work, {"batch": 1}, may_purge)
            seen, size = self.outcomes(seed, work, {}, may_purge)
            largest = max(largest, size)
            self.assertGreater(len(expected["main"]), JOBS / 3)
            for name in expected:
                self.assertEqual(seen[name], expected[name], f"'{name}' differs with the seed {seed}.")
        self.assertGreater(largest, 1)

    def in_phases(self, prefix, handler, work):
        """A phase ends when the worker has nothing left to do, because a job has paused the main line."""
        while column(self.db, HAS_WORK, f"{prefix}.*") != [0]:
            work()
            handler.phase += column(self.db, RESUME, f"{prefix}.main")[0]
        return handler.log

    def check_msg_work(self, sql, run):
        def work(prefix, options):
            self.db.create_function("handle", 3, handler := Handler(self.db))
            return self.in_phases(prefix, handler, lambda: msg.work(self.db, f"{prefix}.*", sql, run=run, **options))

        self.check(work, in_transaction=bool(sql))

    def test_msg_work(self):
        self.check_msg_work(HANDLE, run=None)

    def test_msg_work_with_a_handler_that_writes(self):
        self.db.execute("CREATE TABLE done(id PRIMARY KEY)")
        self.check_msg_work(f"INSERT INTO done VALUES (:id); {HANDLE}", run=None)

    def test_msg_work_with_run(self):
        self.check_msg_work(None, run=HANDLE)

    def check_python(self, worker_db, handler_db):
        def work(prefix, options):
            def handle(job):
                handler(job.value, job.attempts, job.token)

            handler = Handler(handler_db)
            worker = msg.Worker(worker_db, f"{prefix}.*", handle, idle_ms=0, **options)
            return self.in_phases(prefix, handler, worker.run)

        self.check(work, in_transaction=worker_db is handler_db)

    def test_python_on_the_workers_connection(self):
        self.check_python(self.db, self.db)

    def test_python_on_another_connection(self):
        with closing(sqlite3.connect(self.folder / "shop.db", timeout=PATIENCE_S)) as db:
            msg.load(db, self.target)
            db.execute("PRAGMA synchronous = off")
            self.check_python(db, self.db)

    def check_node(self, kind):
        def work(prefix, options):
            arguments = {"prefix": prefix, "options": options, "kind": kind, "slowMs": SLOW_S * 1000}
            return json.loads(self.run_program("node", script, json.dumps(arguments), HAS_WORK, RESUME))

        script = shutil.copy(Path(__file__).with_name("shared_claims_worker.js"), self.folder)
        self.check(work, in_transaction=kind == "sync")

    @needs("node")
    def test_node_with_a_sync_handler(self):
        self.check_node("sync")

    @needs("node")
    def test_node_with_an_async_handler(self):
        self.check_node("async")


class OtherCopy(Case):
    def test_a_worker_refuses_a_connection_with_another_copy_of_the_extension(self):
        with closing(sqlite3.connect(":memory:")) as db:
            db.enable_load_extension(True)
            db.load_extension(shutil.copy(msg.loadable_path(), self.folder))
            worker = msg.Worker(db, "mail", print, idle_ms=0)
            self.assertRaisesRegex(sqlite3.ProgrammingError, r"another copy.*sqlite_msg\.load\(db\)", worker.run)


class MongoDB(Local):
    target, workloads = MONGODB, 10
