"""What differs on Windows and macOS. On Linux, the programs run without the names that only POSIX has.

tests/ci/wine-packages.sh runs this file with Python for Windows, so it needs nothing from installed.py.
"""

import ctypes
import json
import os
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path

import sqlite_msg as msg

WINDOWS = sys.platform == "win32"
PATIENCE_S = 120
APPLICATION = """
import os, re, signal, subprocess, sys, threading, time
import sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", lease_ms="1h")
# A process shows that it lives by holding the lock of a file.
HOLD = "import sqlite3; db = sqlite3.connect('{0}.lock'); db.execute('BEGIN EXCLUSIVE'); open('{0}', 'w').close()"
WAIT = "import os, time; open('{0}', 'w').close()\\nwhile not os.path.exists('go'): time.sleep(0.05)"

@tasks.task
def waits(name):
    subprocess.run([sys.executable, "-c", WAIT.format(name)], check=True)
    return [name, sys.prefix]

@tasks.task
def hangs():
    subprocess.Popen([sys.executable, "-c", HOLD.format("program") + "; import time; time.sleep(999)"])
    while not os.path.exists("program"):
        time.sleep(0.05)
    exec(HOLD.format("hung"), globals())
    re.match("(a+)+$", "a" * 99 + "b")  # This holds the GIL.

@tasks.task
def detaches():
    windows = sys.platform == "win32"
    how = {"creationflags": subprocess.CREATE_BREAKAWAY_FROM_JOB} if windows else {"start_new_session": True}
    subprocess.Popen([sys.executable, "-c", WAIT.format("detached") + "\\nopen('survived', 'w').close()"], **how)

@tasks.task
def crashes():
    if tasks.current_job.attempts == 1:
        os._exit(7)

def raise_breaks():
    while True:
        if os.path.isdir("break"):
            os.rmdir("break")
            signal.raise_signal(signal.SIGBREAK)
        time.sleep(0.05)

if sys.platform == "win32" and sys.orig_argv[1] == "-m":
    threading.Thread(target=raise_breaks, daemon=True).start()
"""
# The event goes to every process of the supervisor's own console, as a key press does.
CTRL_C = """
import ctypes, signal, sys
kernel32 = ctypes.windll.kernel32
kernel32.FreeConsole()
assert kernel32.AttachConsole(int(sys.argv[1]))
signal.signal(signal.SIGINT, signal.SIG_IGN)
assert kernel32.GenerateConsoleCtrlEvent(signal.CTRL_C_EVENT, 0)
"""
KEYS = ("C", "BREAK") if WINDOWS else ("C",)
if WINDOWS:  # A process that was started with Ctrl-C ignored passes that on to its children.
    ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, "The condition never held."
        time.sleep(0.05)


class Portable(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(" #%41 é日本", ignore_cleanup_errors=True)))
        self.environment = {name: value for name, value in os.environ.items() if name != "TZDIR"}
        if not WINDOWS:
            paths = [str(Path(__file__).resolve().with_name("without_posix")), os.environ.get("PYTHONPATH")]
            self.environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
        self.tasks = msg.Tasks(self.folder / "shop.db", journal_mode="wal")
        self.db = self.enterContext(closing(self.tasks.connect()))

    def python(self, *arguments, stdin=b""):
        how = {"cwd": self.folder, "env": self.environment, "capture_output": True, "timeout": PATIENCE_S}
        done = subprocess.run([sys.executable, *arguments], input=stdin, check=False, **how)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.decode().strip()


class Transactions(Portable):
    def test_a_task_completes_its_job_on_its_own_connection(self):
        @self.tasks.task(name="ship")
        def ship(item):
            with closing(sqlite3.connect(self.folder / "shop.db", timeout=PATIENCE_S)) as db, db:
                db.execute("INSERT INTO shipments VALUES (?)", (item,))
                self.tasks.current_job.complete(db)

        self.db.execute("CREATE TABLE shipments(item TEXT)")
        with self.db:
            ship.enqueue(self.db, "tea")
        self.tasks.drain()
        self.assertEqual(self.db.execute("SELECT item FROM shipments").fetchall(), [("tea",)])
        self.assertEqual(self.db.execute("SELECT id FROM msg_jobs").fetchall(), [])


class Workers(Portable):
    def enqueue(self, name, *args, timeout_ms=None, **options):
        with self.db:
            value = {"args": args, "timeout_ms": timeout_ms}
            return self.tasks.job(msg.enqueue(self.db, f"tasks.{name}", value, **options))

    def start(self, *flags):
        (self.folder / "shop.py").write_text(APPLICATION)
        if WINDOWS:
            how = {"creationflags": subprocess.CREATE_NO_WINDOW}
        else:
            how = {"process_group": 0, "preexec_fn": lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)}
        with open(self.folder / "log", "w") as log:
            command = [sys.executable, "-m", "sqlite_msg", "worker", "shop:tasks", *flags]
            supervisor = subprocess.Popen(command, cwd=self.folder, env=self.environment, stderr=log, **how)
        self.addCleanup(supervisor.wait)
        self.addCleanup(supervisor.kill)
        return supervisor

    def press(self, supervisor, key):
        if key == "BREAK":  # Wine cannot send this event, so the supervisor raises its signal itself.
            (self.folder / "break").mkdir()
        elif WINDOWS:
            self.python("-c", CTRL_C, str(supervisor.pid))
        else:
            os.killpg(supervisor.pid, signal.SIGINT)

    def log(self):
        return (self.folder / "log").read_text(errors="replace")

    def await_files(self, supervisor, *names):
        until(lambda: supervisor.poll() is not None or all((self.folder / name).exists() for name in names))
        self.assertIsNone(supervisor.poll(), self.log())

    def stop(self, supervisor, key):
        self.press(supervisor, key)
        until(lambda: supervisor.poll() is not None or "Stopping" in self.log())
        self.assertIn("Stopping", self.log())

    def assert_ended(self, *names):
        for name in names:
            with closing(sqlite3.connect(self.folder / f"{name}.lock", timeout=PATIENCE_S)) as lock:
                lock.execute("BEGIN EXCLUSIVE")

    def test_a_crashed_job_returns_and_a_hung_one_is_killed(self):
        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', 1)")
        crashed, hung = self.enqueue("crashes"), self.enqueue("hangs", timeout_ms=200, max_attempts=1)
        self.assertEqual(self.start("--burst", "--processes", "2").wait(PATIENCE_S), 0, self.log())
        self.assertIn("exited with status 7", self.log())
        self.assertEqual([crashed.status()[name] for name in ("state", "attempts")], ["done", 2])
        self.assertRaisesRegex(msg.JobFailed, "timeout of 200 ms", hung.result, 0)
        self.assert_ended("hung", "program")

    def test_a_detached_program_outlives_the_workers(self):
        job = self.enqueue("detaches", max_attempts=1)
        try:
            self.assertEqual(self.start("--burst").wait(PATIENCE_S), 0, self.log())
        finally:
            (self.folder / "go").touch()
        self.assertIsNone(job.result(0))
        until((self.folder / "survived").exists)

    def test_a_key_lets_the_running_jobs_finish(self):
        for key in KEYS:
            with self.subTest(key):
                self.setUp()
                jobs = [self.enqueue("waits", name) for name in "abc"]
                supervisor = self.start("--processes", "2")
                self.await_files(supervisor, "a", "b")
                self.stop(supervisor, key)
                (self.folder / "go").touch()
                self.assertEqual(supervisor.wait(PATIENCE_S), 0, self.log())
                self.assertEqual([job.result(0) for job in jobs[:2]], [["a", sys.prefix], ["b", sys.prefix]])
                self.assertNotIn("Traceback", self.log())

    def test_a_second_key_or_a_kill_ends_every_process(self):
        for key in (*KEYS, None):
            with self.subTest(key):
                self.setUp()
                job = self.enqueue("hangs")
                supervisor = self.start()
                self.await_files(supervisor, "hung")
                if key:
                    self.stop(supervisor, key)
                    self.press(supervisor, key)
                else:
                    supervisor.kill()
                self.assertNotEqual(supervisor.wait(PATIENCE_S), 0)
                self.assert_ended("hung", "program")
                claimed = self.db.execute("SELECT id FROM msg_claim('tasks.hangs', 1, 1000, ?)", (PATIENCE_S * 1000,))
                self.assertEqual(claimed.fetchall(), [(job.id,)])


class Programs(Portable):
    def test_the_command_reads_a_pipe_and_a_path_with_any_characters(self):
        command = ("-m", "sqlite_msg")
        file = str(self.folder / "shop.db")
        self.python(*command, "import", file, "-", stdin="topic,value\r\nmail,é日本\r\n".encode())
        self.python(*command, "enqueue", file, "mail", "日本é")
        jobs = json.loads(self.python(*command, "jobs", file, "--json"))
        self.assertCountEqual([job["value"] for job in jobs], ["é日本", "日本é"])

    def test_tasks_accept_a_connection_by_another_spelling_of_the_path(self):
        tasks = msg.Tasks(f"\\\\?\\{self.folder}\\shop.db" if WINDOWS else f"{self.folder}/./shop.db")
        with self.db:
            job = tasks.task(name="nothing")(lambda: None).enqueue(self.db)
        self.assertEqual(job.status()["state"], "ready")

    def test_tzdata_serves_a_system_without_zone_files(self):
        program = """if True:
            import os, sqlite3
            given = os.environ.get("TZDIR")
            import sqlite_msg
            if os.name != "nt":
                assert os.environ.get("TZDIR") == given
                sqlite_msg._client.zones.offer_tzdata()
            db = sqlite3.connect("shop.db")
            sqlite_msg.load(db)
            with db:
                sqlite_msg.schedule(db, "noon", "CRON_TZ=Asia/Kolkata 0 12 * * *", "mail", None)
            print(ascii(os.environ["TZDIR"]))
        """
        self.assertIn("tzdata", self.python("-c", program))
        [(next_at,)] = self.db.execute("SELECT next_at FROM msg_schedules").fetchall()
        self.assertEqual(datetime.fromtimestamp(next_at / 1000, timezone.utc).strftime("%H:%M"), "06:30")
        self.environment["TZDIR"] = str(self.folder)
        with self.assertRaisesRegex(AssertionError, "unknown time zone"):
            self.python("-c", program)

    @unittest.skipIf(WINDOWS, "The frameworks are not installed there.")
    def test_every_module_can_be_imported(self):
        # Celery itself needs fcntl on Linux, so the broker is imported without the transport around it.
        bare = "sys.modules['sqlite_msg.celery'] = util.module_from_spec(util.find_spec('sqlite_msg.celery'))"
        modules = "_cli.command", "celery._broker", "web", "django.management.commands.msg_worker"
        imports = "; ".join(f"import sqlite_msg.{name}" for name in modules)
        program = f"import os, sys; from importlib import util; {bare}; {imports}; print(hasattr(os, 'fork'))"
        self.assertEqual(self.python("-c", program), "False")
