"""A program that ends right after its commit has still delivered its job to MongoDB, or says that it has not."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
import uuid
from contextlib import suppress
from threading import Event

from installed import MONGODB, PATIENCE_S, Case, column, needs, until
from proxy import Proxy

# The connection stays open, because closing it could deliver the job.
PYTHON = """
import os, pathlib, signal, sqlite3, sys, time
import sqlite_msg

def order(*_):
    global db
    db = sqlite3.connect("sender.db")
    sqlite_msg.load(db)
    db.execute("CREATE TABLE IF NOT EXISTS orders(n)")
    if "OVERRULES" in os.environ:
        db.execute("SELECT msg_defer_commits(1)")
        sqlite_msg.load(sqlite3.connect(":memory:"))
    with db:
        db.execute("INSERT INTO orders VALUES (1)")
        sqlite_msg.enqueue(db, os.environ["TOPIC"], "slow order")
    pathlib.Path("committed").touch()

def wsgi(environ, start_response):
    order()
    start_response("200 OK", [])
    return []

async def asgi(scope, receive, send):
    if scope["type"] == "http":
        order()
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body"})
"""
TASKS = """
tasks = sqlite_msg.Tasks("tasks.db", "local")
task = tasks.task(order)
"""
CELERY = """
import celery, sqlite_msg.celery
app = celery.Celery(broker="sqlitemsg:///tasks.db", broker_transport_options={"target": "local"})
app.conf.worker_proc_alive_timeout = 120
task = app.task(order)
"""
NODE = """
const { enqueue, load, Worker } = require("sqlite-msg"), Database = require("better-sqlite3");
const db = new Database("sender.db");
const stay = () => setInterval(() => {}, 1000), raise = () => process.kill(process.pid, "SIGTERM");
function order() {
  load(db);
  db.exec("CREATE TABLE orders(n)");
  db.transaction(() => (db.exec("INSERT INTO orders VALUES (1)"), enqueue(db, process.env.TOPIC, "slow order")))();
  require("node:fs").writeFileSync("committed", "");
}
"""
WITHOUT_PACKAGE = """
db.loadExtension(require("sqlite-msg").getLoadablePath());
db.exec("CREATE TABLE orders(n)");
db.prepare("INSERT INTO orders VALUES (msg_enqueue(?, 'slow order'))").run(process.env.TOPIC);
require("node:fs").writeFileSync("committed", "");
stay();
"""
SLOW_S = 0.5  # A process that does not wait for the delivery has ended by then.


class Ending(Case):
    target = MONGODB

    def setUp(self) -> None:
        super().setUp()
        self.topic, self.proxy, self.may_deliver = uuid.uuid4().hex, Proxy(self), Event()
        self.proxy.before_sending = self.delay
        self.addCleanup(self.may_deliver.set)
        self.environment = {"TOPIC": self.topic, "MSG_TARGET": self.proxy.target}
        (self.folder / "shop.py").write_text(PYTHON)

    def delay(self, data: bytes) -> None:
        """Hold up the delivery's insert, so that a process that has died never commits it."""
        if b"slow order" in data:
            self.may_deliver.wait()
            time.sleep(SLOW_S)

    def check(self, *command: str, defers: bool = False, stops: bool = True, serves: bool = False) -> int:
        """Return the exit status. The commit must return before its delivery if the program `defers`, or else after."""
        db, count = self.connect(), "SELECT count(*) FROM msg_jobs WHERE topic = ?"
        if not defers:
            self.may_deliver.set()
        environment = {**os.environ, **self.environment, "MSG_OPTIONS": '{"write_timeout_ms": "1h"}'}
        process = self.enterContext(subprocess.Popen(command, cwd=self.folder, env=environment, process_group=0))
        self.addCleanup(self.kill, process)
        if serves:
            client = self.enterContext(socket.socket(socket.AF_UNIX))
            until(lambda: client.connect_ex(str(self.folder / "socket")) == 0 or process.poll() is not None)
            client.sendall(b"POST / HTTP/1.0\r\n\r\n")
            while client.recv(4096):
                pass
            client.close()
        until(lambda: (self.folder / "committed").exists() or process.poll() is not None)
        self.assertEqual(column(db, count, self.topic), [0 if defers else 1])
        if stops:
            process.terminate()
        self.may_deliver.set()
        status = process.wait(PATIENCE_S)
        self.assertEqual(column(db, count, self.topic), [1])
        return status

    def kill(self, process: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


class Scripts(Ending):
    def check_script(self, code: str, **how: bool) -> int:
        return self.check(sys.executable, "-c", f"from shop import *\n{code}", **how)

    def test_the_end_with_an_open_connection(self) -> None:
        self.environment["OVERRULES"] = "1"
        self.check_script("signal.signal(signal.SIGTERM, lambda *_: sys.exit()); order()", defers=True, stops=False)

    def test_the_default_action_counts_even_if_deferral_is_on(self) -> None:
        self.environment["OVERRULES"] = "1"
        self.assertEqual(self.check_script("order(); time.sleep(600)"), -signal.SIGTERM)

    def test_an_ignored_signal_is_no_handler(self) -> None:
        self.environment["OVERRULES"] = "1"
        self.check_script("signal.signal(signal.SIGTERM, signal.SIG_IGN); order()", stops=False)

    def test_an_unknown_handler(self) -> None:
        code = "signal.signal(signal.SIGTERM, lambda *_: os._exit(7)); order(); time.sleep(600)"
        self.assertEqual(self.check_script(code), 7)

    def test_a_pool_inherits_a_handler_and_the_switch(self) -> None:
        code = """
import multiprocessing
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
sqlite_msg.load(memory := sqlite3.connect(":memory:"))
memory.execute("SELECT msg_defer_commits(1)")
memory.close()
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(order)
"""
        self.assertEqual(self.check_script(code, stops=False), 0)


class Servers(Ending):
    def check_gunicorn(self, *arguments: str, defers: bool) -> None:
        options = "--bind=unix:socket", "--log-level=error", "--no-control-socket"
        self.check(sys.executable, "-m", "gunicorn", *options, *arguments, defers=defers, serves=True)

    def check_uvicorn(self, *arguments: str) -> None:
        options = "--uds=socket", "--log-level=error"
        self.check(sys.executable, "-m", "uvicorn", *options, *arguments, "shop:asgi", serves=True)

    def test_gunicorn(self) -> None:
        self.check_gunicorn("--preload", "shop:wsgi", defers=True)

    def test_gunicorn_with_threads(self) -> None:
        self.check_gunicorn("--threads=2", "shop:wsgi", defers=True)

    def test_uvicorn(self) -> None:
        self.check_uvicorn()

    def test_uvicorn_with_workers(self) -> None:
        self.check_uvicorn("--workers=2")


class Workers(Ending):
    """The task comes from a local queue, because its acknowledgement on MongoDB could deliver the job."""

    def test_the_worker_command(self) -> None:
        (self.folder / "shop.py").write_text(PYTHON + TASKS)
        self.run_program(sys.executable, "-c", "from shop import *\nwith tasks.connect() as db: task.enqueue(db)")
        self.assertEqual(self.check(sys.executable, "-m", "sqlite_msg", "worker", "shop:tasks", defers=True), 0)

    def test_the_prefork_pool_of_celery(self) -> None:
        (self.folder / "shop.py").write_text(PYTHON + CELERY)
        self.run_program(sys.executable, "-c", "import shop; shop.task.delay()")
        options = "--concurrency=1", "--without-mingle", "--without-gossip", "--loglevel=error"
        self.assertEqual(self.check(sys.executable, "-m", "celery", "-q", "-A", "shop", "worker", *options), 0)


@needs("node")
class Node(Ending):
    def check_script(self, code: str, **how: bool) -> int:
        return self.check("node", "-e", NODE + code, **how)

    def test_the_event_loop_runs_empty(self) -> None:
        self.check_script("process.on('SIGTERM', () => {}); order();", defers=True, stops=False)

    def test_no_listener(self) -> None:
        self.assertEqual(self.check_script("order(); stay();"), -signal.SIGTERM)

    def test_no_listener_and_no_load(self) -> None:
        self.assertEqual(self.check_script(WITHOUT_PACKAGE), -signal.SIGTERM)

    def test_a_later_listener_exits(self) -> None:
        code = "load(db); process.on('SIGTERM', () => process.exit(7)); order(); stay();"
        self.assertEqual(self.check_script(code, defers=True), 7)

    def test_a_listener_raises_the_signal_again(self) -> None:
        code = "process.once('SIGTERM', raise); order(); stay();"
        self.assertEqual(self.check_script(code, defers=True), -signal.SIGTERM)

    def test_a_worker_removes_its_listener(self) -> None:
        code = """
            const queue = new Database("tasks.db");
            load(queue, "local");
            enqueue(queue, "tasks", 1);
            const worker = new Worker(queue, "tasks", () => (order(), worker.stop()));
            worker.run().then(raise);
        """
        self.assertEqual(self.check_script(code, defers=True, stops=False), -signal.SIGTERM)

    def test_only_a_thread_loads_the_package(self) -> None:
        (self.folder / "thread.cjs").write_text(NODE + "order(); stay();")
        code = """
            process.once("SIGTERM", () => process.kill(process.pid, "SIGTERM"));
            new (require("node:worker_threads").Worker)("./thread.cjs");
        """
        self.assertEqual(self.check("node", "-e", code), -signal.SIGTERM)


class Warnings(Case):
    """An offline node commits during an outage that lasts beyond its exit."""

    target = MONGODB

    def warnings(self, *command: str, is_down: bool = True) -> list[str]:
        proxy = Proxy(self)
        if is_down:
            proxy.down.set()
        (self.folder / "shop.py").write_text(PYTHON)
        options = json.dumps({"offline": is_down})
        return self.run_program(*command, TOPIC="t", MSG_TARGET=proxy.target, MSG_OPTIONS=options).splitlines()

    def assert_one_warning(self, lines: list[str], entries: int) -> None:
        self.assertEqual(len(lines), 1, lines)
        self.assertIn(f"have not reached MongoDB: {entries} in {self.folder.resolve() / 'sender.db'}. ", lines[0])

    def test_python_has_closed_its_connections(self) -> None:
        code = "import shop\nfor _ in range(2): shop.order(); shop.db.close()"
        self.assert_one_warning(self.warnings(sys.executable, "-c", code), 2)

    def test_a_forked_child_is_silent(self) -> None:
        code = """
import os, shop, sqlite3, sqlite_msg
shop.order()
shop.db.close()
if os.fork():
    os.wait()
else:
    sqlite_msg.load(sqlite3.connect(":memory:"))
"""
        self.assert_one_warning(self.warnings(sys.executable, "-Wignore::DeprecationWarning", "-c", code), 1)

    def test_python_is_silent_after_the_delivery(self) -> None:
        self.assertEqual(self.warnings(sys.executable, "-c", "import shop; shop.order()", is_down=False), [])

    @needs("node")
    def test_node_has_an_open_connection(self) -> None:
        self.assert_one_warning(self.warnings("node", "-e", NODE + "order(); process.exit();"), 1)

    @needs("node")
    def test_node_has_closed_its_connection(self) -> None:
        self.assert_one_warning(self.warnings("node", "-e", NODE + "order(); db.close();"), 1)
