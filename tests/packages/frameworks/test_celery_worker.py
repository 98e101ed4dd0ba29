"""The kombu transport under a real Celery worker."""

import json
import os
import signal
import subprocess
import sys

from brokers import BrokerCase, take_all
from celery.exceptions import WorkerLostError
from installed import LEASE_MS, MONGODB, PATIENCE_S, column, costly, leases, needs, outlast_lease, until
from sqlite_msg.celery import MessageTooLarge

APPLICATION = """
import ctypes, json, os, sys, time
from pathlib import Path
from celery import Celery
import sqlite_msg.celery

app = Celery("shop", broker="sqlitemsg:///shop.db", backend="rpc://")
app.conf.update(task_acks_late=True, broker_transport_options=json.loads(os.environ["OPTIONS"]))
app.conf.worker_proc_alive_timeout = 120

@app.task
def add(a, b):
    return a + b

sqlite_msg.celery._MAX_LOST_PROCESSES = 2

@app.task
def dies():
    os._exit(1)

@app.task
def text(size):
    return "x" * size

@app.task
def moves_and_exits():
    os.chdir("elsewhere")
    add.apply_async((1, 2), queue="sent")
    sys.exit(0)

@app.task
def waits(name):
    with open(name, "a") as file:
        print(os.getpid(), file=file)
    while not Path("go").exists():
        ctypes.CDLL(None).usleep(20000)  # This holds up a gevent worker too.
    return name
"""


class Worker(BrokerCase):
    def setUp(self):
        super().setUp()
        (self.folder / "shop.py").write_text(APPLICATION)
        self.app = self.application()
        self.command = [sys.executable, "-m", "celery", "-A", "shop"]

    def start(self, *arguments, **options):
        worker = subprocess.Popen(
            [*self.command, "worker", "--concurrency=1", "--loglevel=INFO", *arguments],
            cwd=self.folder,
            env={**os.environ, "OPTIONS": json.dumps(self.options(**options))},
            stdout=self.enterContext(open(self.folder / "log", "a")),
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self.addCleanup(self.kill, worker)
        return worker

    @staticmethod
    def kill(worker):
        if worker.returncode is None:
            os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()

    def runs(self, name):
        path = self.folder / name
        return [int(pid) for pid in path.read_text().split()] if path.exists() else []

    @costly
    def test_results_control_events_and_a_killed_pool_process(self):
        events = self.app.events.Receiver(self.channel().connection.client, routing_key="task.#", queue_ttl=3600)
        events.queue(events.channel).declare()
        worker = self.start("--task-events", "--hostname=one")
        result = self.app.send_task("shop.add", (1, 2), countdown=0.1)
        self.assertEqual(result.get(PATIENCE_S), 3)
        self.assertIn(result.id, str(until(lambda: take_all(events.channel, events.queue.name))))
        ping = ("inspect", "ping", "--destination=celery@one", f"--timeout={PATIENCE_S}")
        self.assertIn("pong", self.run_program(*self.command, *ping, OPTIONS=json.dumps(self.options())))

        later = self.app.send_task("shop.add", (1, 2), countdown=3600)
        self.assertTrue(self.app.control.revoke("early", reply=True, limit=1, timeout=PATIENCE_S))
        self.app.send_task("shop.waits", ("revoked",), task_id="early", ignore_result=True)
        result = self.app.send_task("shop.waits", ("a",))
        os.kill(until(lambda: self.runs("a"))[0], signal.SIGKILL)
        until(lambda: len(self.runs("a")) == 2)
        # At a shutdown, Celery does not acknowledge a task whose start its main process has not yet noticed.
        until(lambda: result.id in str(self.app.control.inspect(["celery@one"], timeout=PATIENCE_S).active()))

        worker.terminate()
        until(lambda: "Warm shutdown" in (self.folder / "log").read_text())
        (self.folder / "go").touch()
        self.assertEqual((worker.wait(PATIENCE_S), result.get(PATIENCE_S), self.runs("revoked")), (0, "a", []))
        left = self.db.execute("SELECT value ->> '$.headers.id', state FROM msg_jobs WHERE topic = 'celery'")
        self.assertEqual(left.fetchall(), [(later.id, "ready")])

    def test_a_task_that_always_kills_its_process_fails_and_becomes_a_dead_letter(self):
        result = self.app.send_task("shop.dies")
        self.start()
        self.assertRaises(WorkerLostError, result.get, PATIENCE_S)
        until(lambda: self.states("celery") == ["dead"])
        self.assertEqual(column(self.db, "SELECT attempts FROM msg_jobs WHERE topic = 'celery'"), [2])

    def test_a_task_that_changes_its_directory_and_exits_runs_once_with_the_same_file(self):
        (self.folder / "elsewhere").mkdir()
        result = self.app.send_task("shop.moves_and_exits")
        self.start()
        self.assertRaises(WorkerLostError, result.get, PATIENCE_S)
        until(lambda: self.states("celery") == [])
        self.assertEqual((self.states("sent"), os.listdir(self.folder / "elsewhere")), (["ready"], []))

    @costly
    def test_a_gevent_worker_runs_no_task_that_was_revoked_while_it_was_busy(self):
        self.start("--pool=gevent", "--prefetch-multiplier=10")
        until(lambda: column(self.db, "SELECT 1 FROM msg_messages WHERE value ->> 0 = 'celery.pidbox'"))
        self.app.send_task("shop.waits", ["busy"], ignore_result=True)
        until(lambda: self.runs("busy"))
        for task_id in "abcde":
            self.app.control.revoke(task_id)
        for task_id in "edcba":
            self.app.send_task("shop.waits", ["revoked"], task_id=task_id, ignore_result=True)
        (self.folder / "go").touch()
        until(lambda: self.states("celery") == [])
        self.assertEqual(self.runs("revoked"), [])

    @needs("clock")
    def test_a_blocked_solo_worker_renews_its_leases_and_loses_nothing_when_killed(self):
        self.app.send_task("shop.add", (1, 2), countdown=3600, ignore_result=True)
        result = self.app.send_task("shop.waits", ("a",))
        worker = self.start("--pool=solo", lease_ms=f"{LEASE_MS}ms")
        until(lambda: self.runs("a"))
        outlast_lease(self.db, "celery", renewed=True)
        self.assertEqual(len(leases(self.db, "celery")), 2)
        self.kill(worker)
        outlast_lease()
        (self.folder / "go").touch()
        self.start("--pool=threads")
        self.assertEqual((result.get(PATIENCE_S), len(self.runs("a"))), ("a", 2))
        until(lambda: self.states("celery") == ["claimed"])


class WorkerOnMongoDB(Worker):
    target = MONGODB

    def test_an_oversized_result_fails_its_task(self):
        result = self.app.send_task("shop.text", [13_000_000])
        self.start("--pool=solo")
        self.assertRaises(MessageTooLarge, result.get, PATIENCE_S)
