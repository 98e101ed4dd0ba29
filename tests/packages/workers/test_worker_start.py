"""A process of the worker commands that starts while MongoDB is unreachable."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import sqlite_msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, costly, until
from proxy import Proxy

APPLICATION = """
import os, sys
import sqlite_msg

def note(db):
    print("Connecting in", os.getpid(), file=sys.stderr, flush=True)

tasks = sqlite_msg.Tasks("shop.db", os.environ["MSG_TARGET"], on_connect=note)
tasks.task(name="echo")(lambda: None)
"""
WAITING = "The worker process cannot start yet: msg: UNAVAILABLE"


class MongoDB(Case):
    target = MONGODB

    def start_in_outage(self, *command, topic, value, outbox=False, **environment):
        """Let the command run a job, and then replace its process during an outage. Return the new one's id.

        Only a process with an outbox can open its queue then.
        """
        self.proxy, self.db, self.job = Proxy(self), self.connect(), (topic, value)
        options = json.loads(os.environ.get("MSG_OPTIONS", "{}")) | {"outbox": outbox}
        environment.update(MSG_TARGET=self.proxy.target, MSG_OPTIONS=json.dumps(options))
        with open(self.folder / "log", "w") as log:
            self.supervisor = subprocess.Popen(
                [sys.executable, "-m", *command], cwd=self.folder, env=os.environ | environment, stderr=log
            )
        self.addCleanup(self.supervisor.wait)
        self.addCleanup(self.supervisor.kill)
        self.run_job()
        self.proxy.down.set()
        os.kill(self.child(), signal.SIGKILL)
        until(lambda: ("UNAVAILABLE" if outbox else WAITING) in self.log() or "Traceback" in self.log())
        self.assertNotIn("Traceback", self.log())
        return self.child()

    def start_tasks_in_outage(self, outbox=False):
        (self.folder / "shop.py").write_text(APPLICATION)
        return self.start_in_outage("sqlite_msg", "worker", "shop:tasks", topic="tasks.echo", value={}, outbox=outbox)

    def child(self):
        pid = self.supervisor.pid
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())

    def log(self):
        return (self.folder / "log").read_text()

    def run_job(self):
        with self.db:
            job = sqlite_msg.enqueue(self.db, *self.job)
        until(lambda: re.search(f"{job} .* done after", self.log()))

    def check_that_it_goes_on(self, child):
        self.proxy.down.clear()
        self.run_job()
        self.assertEqual((self.child(), self.log().count(WAITING)), (child, 1), self.log())

    def test_a_process_waits_for_the_server_and_says_so_once(self):
        child = self.start_tasks_in_outage()
        until(lambda: self.log().count(f"Connecting in {child}\n") >= 3)
        self.check_that_it_goes_on(child)

    @costly
    def test_a_process_whose_file_knows_the_queue_starts_and_then_waits(self):
        child = self.start_tasks_in_outage(outbox=True)
        self.proxy.down.clear()
        self.run_job()
        self.assertEqual((self.child(), self.log().count(WAITING)), (child, 0), self.log())

    @costly
    def test_a_process_of_django_waits_too(self):
        project = {"PYTHONPATH": str(SOURCE / "tests/packages/django_project"), "DJANGO_SETTINGS_MODULE": "settings"}
        job = {"topic": "django.default", "value": {"task": "app.tasks.echo"}}
        self.check_that_it_goes_on(self.start_in_outage("django", "msg_worker", **job, **project))

    @costly
    def test_sigterm_ends_the_wait(self):
        os.kill(self.start_tasks_in_outage(), signal.SIGTERM)
        until(lambda: self.log().count(WAITING) == 2)  # The supervisor has replaced the process.
        self.assertIn("exited with status 0", self.log())
        self.supervisor.terminate()
        self.assertEqual(self.supervisor.wait(PATIENCE_S), 0)
        self.assertNotIn("Traceback", self.log())
