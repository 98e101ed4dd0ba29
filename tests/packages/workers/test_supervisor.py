"""The command `sqlite-msg worker` and its supervisor."""

import os
import re
import signal
import subprocess
import sys
import time
import uuid
from contextlib import closing
from pathlib import Path

import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, column, costly, until

APPLICATION = """
import contextlib, os, re, subprocess, sys, time
from pathlib import Path
import sqlite_msg

tasks = sqlite_msg.Tasks("shop.db", os.environ["TARGET"], queue=os.environ["QUEUE"], lease_ms="1h")
first = {}
tasks._on_connect = lambda db: first.setdefault("db", db)  # This is the worker's own connection.
if Path("broken").exists() and os.getpid() == os.getsid(0):
    sys.exit(3)
if Path("stuck").exists() and os.getpid() == os.getsid(0):
    Path("importing").write_text(str(os.getpid()))
    re.match("(a+)+$", "a" * 99 + "b")

def stopped_clock(real=time.monotonic):
    is_ours = sys._getframe(1).f_globals["__name__"].startswith("sqlite_msg")
    return float(Path("now").read_text()) if is_ours else real()

if Path("now").exists():
    time.monotonic = stopped_clock

def announce(name, pid):
    Path(name + ".tmp").write_text(str(pid))
    os.rename(name + ".tmp", name)

def write(result=None):
    with contextlib.closing(tasks.connect()) as db, db:
        db.execute("INSERT INTO done VALUES (1)")
        tasks.current_job.complete(db, result)

@tasks.task
def waits(name):
    announce(name, os.getpid())
    subprocess.run(["sh", "-c", "until [ -e go ]; do sleep 0.05; done"], check=True)
    return name

@tasks.task(max_attempts=1)
def hangs(how):
    if "lock" in how:
        db = tasks.connect()
        db.execute("INSERT INTO done VALUES (1)")
    announce("program", subprocess.Popen(["sleep", "9999"]).pid)
    announce("hung", os.getpid())
    if "gil" in how:
        re.match("(a+)+$", "a" * 99 + "b")
    time.sleep(9999)

@tasks.task
def mails(how=None):
    with open("sent", "a") as sent:
        print("mail", file=sent)
    if how == "read-only":
        first["db"].executescript("PRAGMA query_only = 1; INSERT INTO done VALUES (1)")

@tasks.task(max_attempts=1)
def connects(url):
    raise ConnectionError(f"No route to {url}")

@tasks.task(max_attempts=2)
def ends(how):
    if tasks.current_job.attempts == 1:
        {"crash": os.abort, "_exit": lambda: os._exit(0), "exit": sys.exit}[how]()
    return how
"""


def has_ended(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] in "ZX"
    except OSError:
        return True


class Command(Case):
    def setUp(self):
        super().setUp()
        queue = f"q{uuid.uuid4().hex}"
        (self.folder / "shop.py").write_text(APPLICATION)
        self.environment = {"TARGET": self.target, "QUEUE": queue}
        self.tasks = msg.Tasks(self.folder / "shop.db", self.target, queue=queue, journal_mode="wal")
        self.db = self.enterContext(closing(self.tasks.connect()))
        self.db.execute("CREATE TABLE done(value)")

    def enqueue(self, name, *args, timeout_ms=None, **options):
        with self.db:
            value = {"args": args, "timeout_ms": timeout_ms}
            return self.tasks.job(msg.enqueue(self.db, f"tasks.{name}", value, **options))

    def start(self, *flags, tasks="shop:tasks", prefix=()):
        with open(self.folder / "log", "w") as log:
            supervisor = subprocess.Popen(
                [*prefix, sys.executable, "-m", "sqlite_msg", "worker", tasks, *flags],
                cwd=self.folder,
                env={**os.environ, **self.environment},
                stderr=log,
                process_group=0,
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            )
        self.addCleanup(supervisor.wait)
        self.addCleanup(supervisor.kill)
        return supervisor

    def burst(self, *flags):
        self.assertEqual(self.start("--burst", *flags).wait(PATIENCE_S), 0, self.log())

    def log(self):
        return (self.folder / "log").read_text()

    def pid(self, name):
        until((self.folder / name).exists)
        return int((self.folder / name).read_text())

    def stop_clock(self, at=None):
        """Stop the package's clock in the commands that start from now on, so that only time_out() ends a timeout."""
        self.now = at or time.monotonic()
        (self.folder / "now.tmp").write_text(str(self.now))
        (self.folder / "now.tmp").replace(self.folder / "now")

    def time_out(self, after_s=2):
        """Wait until a job hangs, and move the clock beyond its timeout and the time to react."""
        self.pid("hung")
        (self.folder / "hung").unlink()
        self.stop_clock(self.now + after_s)

    def runs(self, job):
        return self.db.execute("SELECT outcome, error FROM msg_runs WHERE id = ?", (job.id,)).fetchall()


class Local(Command):
    def test_a_process_that_ends_is_replaced(self):
        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', 1)")
        jobs = {how: self.enqueue("ends", how) for how in ("crash", "_exit", "exit")}
        self.burst()
        self.assertEqual([job.result(0) for job in jobs.values()], list(jobs))
        self.assertEqual([self.runs(job)[0][0] for job in jobs.values()], ["lost", "lost", "failed"])
        for job in jobs.values():
            self.assertEqual(re.findall(rf"ends {job.id} \(attempt (\d)\)", self.log()), ["1", "2"])

    def test_a_hung_job_is_killed_and_its_error_names_the_timeout(self):
        jobs = [self.enqueue("hangs", how, timeout_ms=200, max_attempts=1) for how in ("gil", "sleep")]
        self.burst("--processes", "2")
        for job in jobs:
            self.assertRaisesRegex(msg.JobFailed, "timeout of 200 ms", job.result, 0)

    @costly
    def test_the_timeout_is_named_although_the_job_held_the_write_lock(self):
        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', 1)")
        job = self.enqueue("hangs", "lock", timeout_ms=200, max_attempts=2)
        self.stop_clock()
        supervisor = self.start("--processes", "2")
        for _ in range(2):
            self.time_out()
        self.assertRaises(msg.JobFailed, job.result, timeout_ms=PATIENCE_S * 1000)
        supervisor.terminate()
        self.assertEqual(supervisor.wait(PATIENCE_S), 0)
        self.assertEqual(["timeout of 200 ms" in error for _, error in self.runs(job)], [True, True])
        self.assertIn("timeout of 200 ms", job.status()["error"])
        self.assertEqual(column(self.db, "SELECT value FROM done"), [])

    @costly
    def test_a_killed_job_waits_for_its_backoff_beside_other_workers(self):
        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
        self.db.commit()
        self.stop_clock()
        self.start("--processes", "2")
        self.start("--processes", "2")
        for how in ("sleep", "gil", "lock"):
            with self.subTest(how):
                job = self.enqueue("hangs", how, timeout_ms=200, max_attempts=3)
                pids = [self.pid("hung"), self.pid("program")]
                self.time_out()
                until(lambda pids=pids: all(map(has_ended, pids)))
                until(lambda job=job: self.runs(job))
                error = "TimeoutError: The handler exceeded its timeout of 200 ms. Its process was killed."
                self.assertEqual(self.runs(job), [("failed", error)])
                self.assertEqual([job.status()[name] for name in ("state", "attempts")], ["delayed", 1])
                (self.folder / "program").unlink()
        self.assertEqual(column(self.db, "SELECT value FROM done"), [])

    @costly
    def test_a_job_that_holds_the_write_lock_and_the_gil_is_killed(self):
        job = self.enqueue("hangs", "lock and gil", timeout_ms=200, max_attempts=1)
        self.burst("--processes", "2")
        self.assertRaisesRegex(msg.JobFailed, "timeout of 200 ms", job.result, 0)

    @costly
    def test_the_dead_letter_of_a_crash_says_that_the_process_ended(self):
        by_option = self.enqueue("ends", "crash", max_attempts=1)
        self.burst()
        self.db.execute("INSERT INTO msg_policies(topic, max_attempts) VALUES ('tasks.ends', 1)")
        by_policy = self.enqueue("ends", "_exit")
        self.burst()
        for job in (by_option, by_policy):
            self.assertEqual(self.runs(job), [("dead", "max_attempts: the worker's process ended")])

    def test_sigterm_finishes_the_running_jobs(self):
        jobs = [self.enqueue("waits", name) for name in "abc"]
        supervisor = self.start("--processes", "2")
        pids = {self.pid("a"), self.pid("b")}
        os.kill(self.pid("a"), signal.SIGTERM)  # A service manager signals every process.
        self.stop_and_finish(supervisor, signal.SIGTERM)
        self.assertEqual([job.status()["state"] for job in jobs[:2]], ["done", "done"])
        self.assertEqual([has_ended(pid) for pid in pids], [True, True])

    def stop_and_finish(self, supervisor, number):
        os.killpg(supervisor.pid, number)
        until(lambda: "Stopping" in self.log())
        (self.folder / "go").touch()
        self.assertEqual(supervisor.wait(PATIENCE_S), 0)
        self.assertNotIn("Traceback", self.log())


class MongoDB(Local):
    target = MONGODB


class Processes(Command):
    """What does not depend on the store."""

    stop_and_finish = Local.stop_and_finish

    def test_ctrl_c_does_not_interrupt_the_programs_of_a_job(self):
        job = self.enqueue("waits", "a")
        supervisor = self.start()
        self.pid("a")
        self.stop_and_finish(supervisor, signal.SIGINT)
        self.assertEqual(job.result(0), "a")

    def test_no_orphan_remains(self):
        for number, how in ((signal.SIGKILL, "gil"), (signal.SIGINT, "sleep"), (signal.SIGTERM, "sleep")):
            with self.subTest(number):
                self.setUp()
                self.enqueue("hangs", how)
                supervisor = self.start()
                pids = [self.pid("hung"), self.pid("program")]
                if number != signal.SIGKILL:
                    supervisor.send_signal(number)
                    until(lambda: "Stopping" in self.log())
                supervisor.send_signal(number)
                self.assertNotEqual(supervisor.wait(PATIENCE_S), 0)
                until(lambda pids=pids: all(map(has_ended, pids)))

    @costly
    def test_a_process_that_cannot_start_is_retried_with_backoff(self):
        (self.folder / "broken").touch()
        self.assertEqual(self.start("--burst").wait(PATIENCE_S), 1)
        self.assertEqual(self.log().count("exited with status 3"), 3)
        self.start()
        until(lambda: re.findall(r"starts in (\S+) s", self.log())[:3] == ["0.25", "0.5", "1"])
        (self.folder / "broken").unlink()
        (self.folder / "go").touch()
        self.assertEqual(self.enqueue("waits", "a").result(timeout_ms=PATIENCE_S * 1000), "a")

    def test_the_log_hides_the_password_of_a_url(self):
        self.enqueue("connects", "postgresql://shop:hunter2@db/shop")
        self.burst()
        self.assertIn("ConnectionError: No route to postgresql://shop:***@db/shop", self.log())
        self.assertNotIn("hunter2", self.log())

    def test_a_process_that_never_becomes_ready_is_logged_and_stopped(self):
        (self.folder / "stuck").touch()
        self.stop_clock()
        supervisor = self.start()
        until((self.folder / "importing").exists)
        self.assertNotIn("not ready", self.log())
        self.stop_clock(self.now + 31)
        until(lambda: "is not ready after 30 s" in self.log())
        supervisor.terminate()
        until(lambda: "Stopping" in self.log())
        self.stop_clock(self.now + 6)
        self.assertEqual(supervisor.wait(PATIENCE_S), 0)
        self.assertEqual(self.log().count("not ready"), 1)
        self.assertTrue(has_ended(self.pid("importing")))

    @costly
    def test_mistakes_are_explained(self):
        (self.folder / "cron.py").write_text("from shop import *\ntasks.task(name='a', schedule='x')(lambda: 1)")
        for tasks, flags, message in (
            ("shop", [], "is not MODULE:NAME"),
            ("shoq:tasks", [], "No module named 'shoq'"),
            ("shop:os", [], "no sqlite_msg.Tasks named 'os'"),
            ("cron:tasks", [], "the task 'a'"),
            ("shop:tasks", ["--processes", "0"], "from 1 to 256"),
            ("shop:tasks", ["--max-tasks", "0"], "from 1 to"),
            ("shop:tasks", ["--batch", "0"], "from 1 to 1,000"),
            ("shop:tasks", ["--threads", "0"], "from 1 to 1,000"),
            ("shop:tasks", ["--only", "wait"], "matches no task"),
            ("shop:tasks", ["--reload", "--burst"], "cannot be combined"),
        ):
            with self.subTest(message):
                self.assertEqual(self.start(*flags, tasks=tasks).wait(PATIENCE_S), 2)
                self.assertIn(message, self.log())
                self.assertNotIn("Traceback", self.log())


class FailingFile(Command):
    def damage(self, name):
        self.enqueue("mails")
        [page] = column(self.db, "SELECT rootpage FROM sqlite_schema WHERE name = ?", name) if name else [1]
        [size] = column(self.db, "PRAGMA page_size")
        self.db.close()
        with open(self.folder / "shop.db", "r+b") as file:
            file.seek((page - 1) * size)
            file.write(bytes(size))

    def test_a_single_worker_stops_on_a_damaged_file(self):
        self.damage("msg_store_message_id")
        self.assertEqual(self.start("--processes", "1").wait(PATIENCE_S), 3, self.log())
        self.assertEqual((self.folder / "sent").read_text().count("mail"), 1)

    def test_damage_at_the_start_has_the_same_status(self):
        self.damage(None)
        self.assertEqual(self.start().wait(PATIENCE_S), 3, self.log())
        self.assertIn("file is not a database", self.log())

    @costly
    def test_all_workers_stop_on_a_damaged_file(self):
        self.damage("msg_store_message_id")
        self.assertEqual(self.start("--processes", "2").wait(PATIENCE_S), 3, self.log())
        self.assertIn("The database file is damaged", self.log())
        # The second process may get the job of the first before it is stopped.
        self.assertIn((self.folder / "sent").read_text().count("mail"), (1, 2))

    @costly
    def test_a_worker_that_fails_after_each_job_is_restarted_with_backoff(self):
        for _ in range(2):
            self.enqueue("mails", "read-only")
        self.start()
        until(lambda: re.findall(r"starts in (\S+) s", self.log())[:2] == ["0.25", "0.5"])
        self.assertEqual((self.folder / "sent").read_text().count("mail"), 2)
