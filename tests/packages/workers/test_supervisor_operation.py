"""The worker command in a container, in development, and with the tools that collect its errors."""

import gzip
import json
import os
import signal
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import test_supervisor
from installed import PATIENCE_S, column, costly, until

AS_PID_1 = ("unshare", "-pf" if os.geteuid() == 0 else "-rpf", "--mount-proc", "--kill-child")
SLOW_IMPORT = """
import time
try:
    open("importing", "w").close()
    while True:  # A signal that comes just before a sleep begins is handled only after it.
        time.sleep(0.05)
except BaseException:
    raise ImportError
"""


def children(pid):
    return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


class Command(test_supervisor.Command):
    def write(self, before="", after=""):
        (self.folder / "new").write_text(before + test_supervisor.APPLICATION + after)
        (self.folder / "new").replace(self.folder / "shop.py")

    def wait_for(self, text, count=1):
        until(lambda: self.log().count(text) >= count)


class Signals(Command):
    prefix = ()

    def start_command(self):
        """Return the process that has the exit status, and the id of the command's own process."""
        process = self.start(prefix=self.prefix)
        return process, until(lambda: children(process.pid))[0] if self.prefix else process.pid

    @costly
    def test_a_signal_ends_the_import(self):
        self.write(SLOW_IMPORT)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            with self.subTest(number):
                process, pid = self.start_command()
                until((self.folder / "importing").exists)
                (self.folder / "importing").unlink()
                os.kill(pid, number)
                self.assertEqual((process.wait(PATIENCE_S) == 0, self.log()), (number != signal.SIGHUP, ""))

    def test_a_signal_ends_the_wait_for_a_locked_file(self):
        self.write(after="tasks._on_connect = lambda db: (db.execute('PRAGMA busy_timeout=999999'), announce('a', 0))")
        self.db.execute("BEGIN IMMEDIATE")
        process, pid = self.start_command()
        self.pid("a")
        os.kill(pid, signal.SIGTERM)
        self.assertEqual((process.wait(PATIENCE_S), self.log()), (0, ""))


class Pid1(Signals):
    prefix = ("env", "-u", "MSG_TEST_CLOCK", *AS_PID_1)  # The new /proc lacks the file of the clock.

    def setUp(self):
        if subprocess.run([*AS_PID_1, "true"], capture_output=True, check=False).returncode:
            self.skipTest("This user cannot create a pid namespace.")
        super().setUp()

    def test_it_reaps_orphans_and_obeys_a_second_signal(self):
        self.enqueue("hangs", "sleep", timeout_ms=50, max_attempts=1)
        self.enqueue("ends", "crash", max_attempts=1)
        self.enqueue("waits", "a")
        process, pid = self.start_command()
        self.pid("a")
        until(lambda: len(children(pid)) == 1)
        self.wait_for(f"was ended by signal {signal.SIGABRT.value}")
        os.kill(pid, signal.SIGTERM)
        self.wait_for("Stopping")
        os.kill(pid, signal.SIGTERM)
        self.assertEqual(process.wait(PATIENCE_S), 128 + signal.SIGTERM)


class Reload(Command):
    def test_changes_take_effect_and_errors_are_outlasted(self):
        self.write(after="def broken(")
        command = self.start("--reload")
        self.wait_for("starts again when a file changes")
        self.write(after="tasks.task(name='version')(lambda: 1)")
        self.assertEqual(self.enqueue("version").result(timeout_ms=PATIENCE_S * 1000), 1)
        self.write(after="tasks.task(name='version', schedule='0 0 1 1 *')(lambda: 2)")
        self.wait_for("Starting workers", 2)
        self.assertEqual(self.enqueue("version").result(timeout_ms=PATIENCE_S * 1000), 2)
        self.assertEqual(column(self.db, "SELECT name FROM msg_schedules"), ["tasks.version"])
        job = self.enqueue("waits", "a")
        self.pid("a")
        command.send_signal(signal.SIGINT)
        self.wait_for("Stopping", 2)
        (self.folder / "go").touch()
        self.assertEqual((command.wait(PATIENCE_S), job.result(0)), (0, "a"))
        self.assertEqual(self.log().count("Reloading"), 2, self.log())

    def test_the_missing_extra_is_named(self):
        (self.folder / "sitecustomize.py").write_text("import sys; sys.modules['watchfiles'] = None")
        self.environment["PYTHONPATH"] = str(self.folder)
        self.assertEqual(self.start("--reload").wait(PATIENCE_S), 2)
        self.assertIn("sqlite-msg[reload]", self.log())


class Failures(Command):
    def test_sentry_gets_every_failure_despite_a_default_dict_config(self):
        class Sentry(BaseHTTPRequestHandler):
            def do_POST(self):
                body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
                events.extend(item["extra"] for item in map(json.loads, body.splitlines()) if "extra" in item)
                self.send_response_only(200)
                self.end_headers()

        events = []
        server = self.enterContext(HTTPServer(("127.0.0.1", 0), Sentry))
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        self.addCleanup(server.shutdown)
        self.environment["no_proxy"] = "127.0.0.1"
        self.write(
            "import logging.config, sentry_sdk\nlogging.config.dictConfig({'version': 1})\n"
            "from sentry_sdk.integrations.logging import LoggingIntegration\n"
            f"sentry_sdk.init(dsn='http://key@127.0.0.1:{server.server_port}/1', auto_enabling_integrations=False,\n"
            "    shutdown_timeout=120, integrations=[LoggingIntegration(event_level=logging.ERROR)])\n"
        )
        crash, timeout = self.enqueue("ends", "crash"), self.enqueue("hangs", "sleep", timeout_ms=50, max_attempts=1)
        error = self.enqueue("ends", "unknown", max_attempts=1, priority=2000)
        self.burst()
        self.assertCountEqual(
            [[each[f"job_{name}"] for name in ("id", "task", "attempt", "outcome", "final")] for each in events],
            [[crash.id, "ends", 1, "lost", False], [timeout.id, "hangs", 1, "failed", True]]
            + [[error.id, "ends", 1, "failed", True]],
        )
        self.assertGreater(max(each["job_duration_ms"] for each in events), 1000)
        self.assertEqual(self.log().count(" ERROR "), 3)
        self.assertRegex(self.log(), f"{timeout.id}.* is now a dead letter")
