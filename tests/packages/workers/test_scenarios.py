"""Runs worker_scenarios.json against every kind of worker on both stores.

The table checks "States and endings" in docs/jobs/workers.md. Workers that size their claims
also run most scenarios behind a backlog of quick jobs, so that the scenario's jobs share a claim with a finished job.
The size of a claim depends on the machine's speed, so no expectation may depend on it. A scenario has:

jobs        For each job's value, the steps of its handler. scenario_worker.py shows what they do.
options     The worker's options.
backlog     The scenario runs only behind that backlog, and only with those workers.
outlasts_lease   The clock moves beyond the lease: during the step "linger" or "hang", during "pause" with
            the process stopped, or after "kill". Such a scenario runs alone, because all share the clock.
deliveries  The worker stops after this many. The default is the number of jobs.
deliveries_of   The number for a kind of worker that needs another.
late        The record of an earlier attempt reaches MongoDB while the worker runs this `step`. It has the `result`,
            and arrives `before` the worker's "INSERT", which is the default, or its "COMMIT".
max_attempts, rate_per_s   The topic's policy.
on_full     The policy of the topic that "send" sends to, which is then full.
only        The workers that have what the scenario uses. The default is all.
except      The workers that cannot run the scenario, and why.
expect      What differs from NOTHING below. `left` has the state, the attempts and a pattern of
            the reason of each unfinished job, and `runs` the outcomes in msg_runs. `effects` has what the
            handlers have done outside the database.
expect_of   What a kind of worker changes in `expect`.
"""

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import sqlite_msg as msg
from installed import (
    LEASE_MS,
    MONGODB,
    PATIENCE_S,
    SOURCE,
    Case,
    clock,
    column,
    has_clock,
    needs,
    outlast_lease,
    sampled,
    stores_differ,
    until,
)
from proxy import Proxy

HERE = SOURCE / "tests/packages/workers"
SCENARIOS = json.loads((HERE / "worker_scenarios.json").read_text())
NOTHING = {"exit": 0, "count": 0, "written": [], "sent": [], "effects": [], "left": {}, "runs": {}, "results": {}}
OUTAGE_S = 1.5
WITH_BATCH = ("c", "python", "asyncio", "django", "node")
LIKE_PYTHON = ("asyncio", "django", "celery")  # The gate gives these only a sample of what "python" runs too.
BACKLOG = [f"quick{n}" for n in range(6)]  # The claims take 1 and 4 of these, and then the last with all other jobs.
# A framework wraps a job's value in a message of its own, and its worker program sends the jobs.
WRAPPED = {"django": "value ->> '$.args[0]'", "celery": "value ->> '$.headers.id'"}
SCHEMA = """
PRAGMA journal_mode = wal;
CREATE TABLE done(value);
CREATE TABLE parent(id PRIMARY KEY);
CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
"""


def outages_of(scenario):
    return sum(steps.count("outage") for steps in scenario["jobs"].values())


def behind_backlog(scenario: dict) -> dict:
    expect, extra = scenario["expect"], len(BACKLOG)
    runs = {name: ["done"] for name in BACKLOG} | expect.get("runs", {})
    return scenario | {
        "jobs": {name: [] for name in BACKLOG} | scenario["jobs"],
        "deliveries": scenario.get("deliveries", len(scenario["jobs"])) + extra,
        "deliveries_of": {kind: count + extra for kind, count in scenario.get("deliveries_of", {}).items()},
        "expect": expect | {"runs": runs, "count": 0 if "exit" in expect else expect.get("count", 0) + extra},
    }


class Scenarios(Case):
    def check_javascript(self, *runtime):
        shutil.copy(HERE.parent / "node_driver.js", self.folder)
        self.check_table("node", *runtime, shutil.copy(HERE / "scenario_worker.js", self.folder))

    def left_to_full_run(self, kind, chosen):
        """Returns all but a sample of the scenarios that repeat a rule of another store or another kind of worker."""

        def repeats(name, scenario):
            if name not in SCENARIOS and kind != "python":  # The engine shares the claims behind a backlog.
                return True
            if self.target != "local":
                return not (outages_of(scenario) or "late" in scenario or "outlasts_lease" in scenario)
            runs_in_python = "python" in scenario.get("only", ["python"]) and "python" not in scenario.get("except", {})
            return kind in LIKE_PYTHON and runs_in_python and kind not in scenario.get("expect_of", {})

        names = [name for name, scenario in chosen.items() if repeats(name, scenario)]
        return set(names) - set(sampled(names))

    def check_table(self, kind, *command):
        chosen = {name: each for name, each in SCENARIOS.items() if kind not in each.get("except", {})}
        for name, scenario in list(chosen.items()):
            needs_server = outages_of(scenario) or "late" in scenario
            if kind not in scenario.get("only", [kind]) or (self.target == "local" and needs_server):
                del chosen[name]
            elif kind not in WITH_BATCH:
                if "backlog" in scenario:
                    del chosen[name]
            elif "backlog" in scenario:
                chosen[name] = behind_backlog(scenario)
            elif "outlasts_lease" not in scenario and "exit" not in scenario["expect"]:
                chosen[f"{name}, behind a backlog"] = behind_backlog(scenario)
        for name in self.left_to_full_run(kind, chosen):
            del chosen[name]
        alone = {name: chosen.pop(name) for name in list(chosen) if chosen[name].get("outlasts_lease")}
        with ThreadPoolExecutor(6) as pool:  # Most of a scenario's time is spent waiting.
            checks = {name: pool.submit(self.check, kind, scenario, command) for name, scenario in chosen.items()}
        for name, check in checks.items():
            with self.subTest(name):
                check.result()
        for name, scenario in alone.items():
            with self.subTest(name):
                if not has_clock():
                    self.skipTest("An installed package lacks the controllable clock.")
                self.check(kind, scenario, command)

    def check(self, kind, scenario, command):
        topic = f"django.t{uuid.uuid4().hex}"  # Only Django needs the prefix.
        file = self.folder / f"{topic}.db"
        expected = NOTHING | scenario["expect"] | scenario.get("expect_of", {}).get(kind, {})
        with closing(sqlite3.connect(file, isolation_level=None, timeout=PATIENCE_S)) as db:
            db.executescript(SCHEMA)
            msg.load(db, self.target)
            self.prepare(db, topic, scenario)
            if kind not in WRAPPED:
                msg.enqueue_many(db, topic, list(scenario["jobs"]))
            proxy = Proxy(self) if outages_of(scenario) else None
            spec = {"file": str(file), "target": (proxy or self).target, "topic": topic, "jobs": scenario["jobs"]}
            lease = {"lease_ms": LEASE_MS} if scenario.get("outlasts_lease") else {}
            spec["options"] = scenario.get("options", {}) | lease
            deliveries = scenario.get("deliveries", len(scenario["jobs"]))
            spec["deliveries"] = scenario.get("deliveries_of", {}).get(kind, deliveries)
            spec["max_attempts"], spec["late"] = scenario.get("max_attempts"), scenario.get("late")
            ended = self.run_worker(db, command, spec, proxy)
            output = ended.stdout + ended.stderr
            self.assertEqual(ended.returncode, expected["exit"], output)
            if ended.returncode < 0:
                self.wait_for_the_lease(db, topic)
            found = {"exit": ended.returncode, "count": 0 if ended.returncode else int(ended.stdout.split()[-1])}
            effects = Path(f"{file}.effects")
            found["effects"] = effects.read_text().split() if effects.exists() else []
            self.maxDiff = None
            self.assertEqual(found | self.observe(db, kind, topic, expected["left"]), expected, output)

    def run_worker(self, db, command, spec, proxy):
        command, pipes = [*command, json.dumps(spec)], {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(command, cwd=self.folder, text=True, **pipes) as worker:
            try:
                self.pass_time(db, worker, spec)
                for _ in range(outages_of(spec)):
                    waiting = self.await_handler(worker, spec)
                    proxy.down.set()
                    waiting.unlink()
                    time.sleep(OUTAGE_S)
                    proxy.down.clear()
                output = worker.communicate(timeout=PATIENCE_S)
            finally:
                worker.kill()
        return subprocess.CompletedProcess(command, worker.returncode, *output)

    def await_handler(self, worker, spec):
        """Returns the file for whose removal a handler waits."""
        waiting = Path(f"{spec['file']}.waiting")
        until(lambda: waiting.exists() or worker.poll() is not None)
        if worker.returncode is not None:
            self.fail(worker.communicate())
        return waiting

    def pass_time(self, db, worker, spec):
        steps = {step for steps in spec["jobs"].values() for step in steps}
        if not steps & {"linger", "pause", "hang"}:
            return
        waiting = self.await_handler(worker, spec)
        if "pause" in steps:
            worker.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, worker.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            outlast_lease()
            worker.send_signal(signal.SIGCONT)
        elif "hang" in steps:
            clock.skip(LEASE_MS * 3 // 4)
            until(lambda: not column(db, "SELECT id FROM msg_locks WHERE topic = ?", spec["topic"]))
        else:  # Only on the local store does the handler's write lock prevent renewals.
            outlast_lease(db, spec["topic"], renewed=self.target != "local" and "release" not in steps)
        waiting.unlink()

    def prepare(self, db, topic, scenario):
        db.execute(
            "INSERT INTO msg_policies(topic, keep_ms, backoff_ms, max_attempts, rate_per_s) "
            "VALUES (?, '1h', '1h', ?, ?)",
            [topic, scenario.get("max_attempts"), scenario.get("rate_per_s")],
        )
        if "on_full" in scenario:
            sql = "INSERT INTO msg_policies(topic, high_water, on_full, wait_ms) VALUES (?, 1, ?, 10)"
            db.execute(sql, [f"{topic}.out", scenario["on_full"]])
            msg.enqueue(db, f"{topic}.out", None)

    def wait_for_the_lease(self, db, topic):
        outlast_lease()
        deadline = time.monotonic() + PATIENCE_S
        while not column(db, "SELECT id FROM msg_runs WHERE topic = ? AND outcome <> 'done'", topic):
            self.assertLess(time.monotonic(), deadline)
            column(db, "SELECT msg_claim('none', 1, 1000, 50)")  # A claim sweeps.

    def observe(self, db, kind, topic, expected_left):
        self.assertEqual(column(db, "SELECT msg_flush(?)", PATIENCE_S * 1000), [0])
        left, runs, results = {}, {}, {}
        name = WRAPPED.get(kind, "value")
        sql = f"SELECT {name}, state, attempts, reason FROM msg_jobs WHERE topic = ?"
        for value, state, attempts, reason in db.execute(sql, [topic]).fetchall():
            patterns = expected_left.get(value, [])[2:]
            for pattern in patterns:
                self.assertRegex(reason or "", pattern)
            left[value] = ["waiting" if state in ("ready", "delayed") else state, attempts, *patterns]
        sql = f"SELECT {name}, outcome, result FROM msg_runs WHERE topic = ? ORDER BY finished_at"
        for value, outcome, result in db.execute(sql, [topic]).fetchall():
            runs.setdefault(value, []).append(outcome)
            if result is not None:
                results[value] = "$error" if str(result).startswith('{"$error":') else result
        sql = "SELECT value FROM msg_jobs WHERE topic = ? AND value NOT NULL ORDER BY value"
        written, sent = column(db, "SELECT value FROM done ORDER BY value"), column(db, sql, f"{topic}.out")
        return {"written": written, "sent": sent, "left": left, "runs": runs, "results": results}


class Local(Scenarios):
    def test_c(self):
        self.check_table("c", sys.executable, HERE / "scenario_worker.py", "c")

    def test_sql(self):
        self.check_table("sql", sys.executable, HERE / "scenario_worker.py", "sql")

    def test_python(self):
        self.check_table("python", sys.executable, HERE / "scenario_worker.py", "python")

    def test_asyncio(self):
        self.check_table("asyncio", sys.executable, HERE / "scenario_worker.py", "asyncio")

    def test_django(self):
        self.check_table("django", sys.executable, HERE / "scenario_worker.py", "django")

    def test_celery(self):
        self.check_table("celery", sys.executable, HERE / "scenario_worker.py", "celery")

    @needs("node")
    def test_node(self):
        self.check_javascript("node")


@stores_differ
class MongoDB(Local):
    target = MONGODB

    # These workers reach the store through the code of those in C and Python, which the gate runs on MongoDB.
    @needs("slow")
    def test_sql(self):
        super().test_sql()

    @needs("slow")
    def test_asyncio(self):
        super().test_asyncio()

    @needs("slow")
    def test_django(self):
        super().test_django()

    @needs("slow")
    def test_celery(self):
        super().test_celery()
