"""The worker command with several jobs in a process, and the flags that end a process."""

import mmap
import unittest
from collections import Counter

import test_supervisor
from installed import MONGODB, PATIENCE_S, costly, stores_differ, until
from sqlite_msg import Job
from sqlite_msg._supervise import board

TASKS = """
if Path("patient").exists():
    from sqlite_msg._supervise import process
    process._DRAIN_S = 9999

@tasks.task
def pid():
    return os.getpid()

@tasks.task
def shares(how):
    with open("shared", "a") as shared:
        print(how, file=shared)
    if Path("crashed").exists():
        return None
    if how == "crashes":
        Path("crashed").touch()
        os._exit(1)
    if how == "snoozes":
        raise sqlite_msg.Snooze(0)
    return "result" if how == "returns" else 1 / 0 if how == "fails" else None

if Path("unsettled").exists():  # The worker takes all jobs in one claim, and settles none before the crash.
    from sqlite_msg._work import attempt, claimer, executors, settler
    def claim(db, sql, pattern, most, lease_ms, wait_ms, _slots, *rest, real=claimer.query_messages):
        return real(db, sql, pattern, most, lease_ms, wait_ms, None, *rest)
    claimer.query_messages = claim
    if not Path("crashed").exists():
        attempt.Attempt.defer = lambda *_, **__: False
        executors.Inline.has_room = lambda _: True

    # Another worker looks for jobs before the supervisor has settled those of the dead process.
    from sqlite_msg._supervise.settlement import Settlement
    def write_after_a_rival(self, db, real=Settlement._write):
        with db:
            db.execute("SELECT id FROM msg_claim('tasks.*', 9, 1)").fetchall()
        real(self, db)
    Settlement._write = write_after_a_rival

@tasks.task
def writes():
    write()

@tasks.task
async def naps(how):
    import asyncio
    await asyncio.sleep(0.1)
    if how and tasks.current_job.attempts == 1:
        announce("struck", os.getpid())
        announce("hung", os.getpid())
        time.sleep(9999) if how == "block" else os._exit(1)
    while not Path("struck").exists():
        await asyncio.sleep(0.02)
    await asyncio.sleep(0.1)

@tasks.task(max_attempts=1)
async def pays(then=None):
    import asyncio
    with open("paid", "a") as paid:
        print(tasks.current_job.id, file=paid)
    gate = first.setdefault("gate", asyncio.Barrier(3))
    await gate.wait()  # The three jobs go on in one turn of the loop.
    if then == "waits":
        await asyncio.sleep(9999)
    return "paid"

@tasks.task(max_attempts=1)
async def blocks_after_payments():
    import asyncio
    gate = first.setdefault("gate", asyncio.Barrier(3))
    while gate.n_waiting < 2:
        await asyncio.sleep(0.01)
    await gate.wait()
    await asyncio.sleep(0)
    announce("hung", os.getpid())
    time.sleep(9999)

@tasks.task
def until_stopping(name):
    announce(name, os.getpid())
    late_runs = "SELECT 1 FROM msg_jobs WHERE topic = 'tasks.late' AND state = 'claimed'"
    with contextlib.closing(tasks.connect()) as db:
        while not tasks.current_job.stopping or db.execute(late_runs).fetchall():
            time.sleep(0.01)
    write(os.getpid())

@tasks.task(max_attempts=1)
def late():
    announce("hung", os.getpid())
    while not tasks.current_job.stopping:
        time.sleep(0.01)

@tasks.task(max_attempts=1)
async def hangs_in_thread():
    import asyncio, threading
    started = threading.Event()
    call = asyncio.get_running_loop().run_in_executor(None, lambda: started.set() or time.sleep(9999))
    started.wait()  # The timeout would cancel a call that has not started.
    await call
"""


class Command(test_supervisor.Command):
    def setUp(self):
        super().setUp()
        (self.folder / "shop.py").write_text(test_supervisor.APPLICATION + TASKS)

    def burst_with_a_hung_job(self, *flags, after_s=2):
        self.stop_clock()
        supervisor = self.start("--burst", *flags)
        self.time_out(after_s)
        self.assertEqual(supervisor.wait(PATIENCE_S), 0, self.log())

    def summary(self, *jobs):
        return [(status["state"], status["attempts"]) for status in (job.status() for job in jobs)]


class Local(Command):
    @costly
    def test_a_thread_that_outlasts_an_async_tasks_timeout_is_killed(self):
        for concurrency in ("1", "2"):
            job = self.enqueue("hangs_in_thread", timeout_ms=50)
            self.burst("--concurrency", concurrency)
            self.assertRegex(job.status()["error"], "timeout of 50 ms. Its process was killed")

    def test_only_the_job_that_hangs_or_crashes_in_a_batch_loses_an_attempt(self):
        jobs = [self.enqueue("pid"), self.enqueue("hangs", "sleep", timeout_ms=100, max_attempts=2)]
        jobs += [self.enqueue("writes"), self.enqueue("pid"), self.enqueue("ends", "crash"), self.enqueue("writes")]
        with self.db:
            self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
        self.burst_with_a_hung_job("--batch", "10")
        done = ("done", 1)
        self.assertEqual(self.summary(*jobs), [done, ("delayed", 1), done, done, ("done", 2), done], self.log())
        self.assertEqual(self.log().count("ERROR"), 2, self.log())
        self.assertEqual(self.db.execute("SELECT count(*) FROM done").fetchall(), [(2,)])

    @stores_differ
    def test_after_a_crash_the_supervisor_acknowledges_only_the_jobs_that_have_succeeded_without_a_result(self):
        ways = "succeeds", "returns", "fails", "snoozes", "crashes", "waits"
        jobs = [self.enqueue("shares", how) for how in ways]
        (self.folder / "unsettled").touch()
        self.burst()
        runs = Counter((self.folder / "shared").read_text().split())
        self.assertEqual([runs[how] for how in ways], [1, 2, 2, 2, 2, 1], self.log())
        self.assertEqual(self.summary(*jobs), [("done", 1)] * 4 + [("done", 2), ("done", 1)])

    @costly
    def test_a_timeout_costs_concurrent_jobs_nothing(self):
        jobs = [self.enqueue("naps", None, max_attempts=2), self.enqueue("naps", None, timeout_ms="1h")]
        hung = self.enqueue("naps", "block", timeout_ms="10m", max_attempts=1)
        self.burst_with_a_hung_job("--concurrency", "3", after_s=602)
        self.assertEqual(self.summary(*jobs, hung), [("done", 1), ("done", 1), ("dead", 1)], self.log())
        self.assertEqual(self.log().count("ERROR"), 1, self.log())

    def test_a_timeout_repeats_no_job_on_its_last_attempt(self):
        finished, running = self.enqueue("pays"), self.enqueue("pays", "waits")
        hung = self.enqueue("blocks_after_payments", timeout_ms="10m")
        self.stop_clock()
        self.start("--burst", "--concurrency", "3")
        self.assertEqual(finished.result(timeout_ms=PATIENCE_S * 1000), "paid")
        self.time_out(602)
        until(lambda: self.summary(running, hung) == [("dead", 1)] * 2)
        self.assertIn("because of another job", running.status()["error"])
        until(lambda: f"{running.id} (attempt 1) failed: Its process ended because of another job" in self.log())
        self.assertCountEqual((self.folder / "paid").read_text().split(), [finished.id, running.id])

    @costly
    def test_the_other_threads_finish_before_a_process_is_killed_for_a_timeout(self):
        (self.folder / "patient").touch()
        cases = ("hangs", ["sleep"], "dead", "Its process was killed"), ("late", [], "done", "^$")
        for name, arguments, state, error in cases:
            healthy = [self.enqueue("until_stopping", f"{name}{n}") for n in range(2)]
            hung = self.enqueue(name, *arguments, timeout_ms=100, max_attempts=1)
            waiting = self.enqueue("pid")
            self.stop_clock()
            supervisor = self.start("--burst", "--threads", "3")
            [pid] = {self.pid(f"{name}{n}") for n in range(2)}
            self.time_out()
            self.assertEqual(supervisor.wait(PATIENCE_S), 0, self.log())
            self.assertEqual(self.summary(*healthy, hung, waiting), [("done", 1)] * 2 + [(state, 1), ("done", 1)])
            self.assertEqual([job.result(0) == pid for job in (*healthy, waiting)], [True, True, False])
            self.assertRegex(hung.status()["error"] or "", error)
            self.assertNotIn("WARNING", self.log())

    def test_a_burst_waits_only_for_limits_that_lift(self):
        for name, rate, most, paused in (("pid", 2, 1, 0), ("paused", 1, 1, 1), ("other", 1, 1, 0), ("later", 1, 1, 0)):
            sql = "INSERT INTO msg_policies(topic, rate_per_s, max_claimed, paused) VALUES (?, ?, ?, ?)"
            self.db.execute(sql, (f"tasks.{name}", rate, most, paused))
        self.db.execute("INSERT INTO msg_policies(topic, max_claimed) VALUES ('mail', 1)")
        self.db.execute("INSERT INTO msg_jobs(topic) VALUES ('mail')")
        jobs = [self.enqueue("pid") for _ in range(4)]
        left = [self.enqueue("paused", group="a"), self.enqueue("paused", group="a")]
        left += [self.enqueue("later", delay_ms="1h", group="b"), self.enqueue("later", group="b")]
        left += [self.enqueue("other", recipient="another")]
        self.burst()
        self.assertEqual(self.summary(*jobs), [("done", 1)] * 4)
        self.assertEqual([attempts for _, attempts in self.summary(*left)], [0] * 5)


class MongoDB(Local):
    target = MONGODB


class Processes(Command):
    def test_a_crash_costs_each_running_job_an_attempt(self):
        jobs = [self.enqueue("naps", how) for how in (None, "crash", None)]
        self.burst("--concurrency", "2")
        self.assertEqual(self.summary(*jobs), [("done", 2), ("done", 2), ("done", 1)], self.log())
        self.assertEqual(self.log().count("(attempt 1) lost"), 2, self.log())

    @costly
    def test_threads_combine_with_processes_and_concurrency(self):
        jobs = [self.enqueue("until_stopping", f"thread{n}") for n in range(2)]
        supervisor = self.start("--processes", "2", "--threads", "2", "--concurrency", "2")
        until(lambda: all((self.folder / f"thread{n}").exists() for n in range(2)))
        (self.folder / "struck").touch()
        self.enqueue("naps", None).result(timeout_ms=PATIENCE_S * 1000)
        supervisor.terminate()
        self.assertEqual((supervisor.wait(PATIENCE_S), self.summary(*jobs)), (0, [("done", 1)] * 2), self.log())

    def test_a_burst_leaves_the_tasks_that_only_excludes(self):
        self.db.execute("INSERT INTO msg_policies(topic, max_claimed) VALUES ('*', 1)")
        jobs = [self.enqueue("pid"), self.enqueue("writes"), self.enqueue("ends", "crash")]
        self.burst("--only", "pid", "--only", "wr*")
        self.assertEqual(self.summary(*jobs), [("done", 1), ("done", 1), ("ready", 0)])

    @costly
    def test_max_tasks_replaces_a_process_at_no_cost(self):
        jobs = [self.enqueue("pid", max_attempts=1) for _ in range(5)]
        self.burst("--max-tasks", "2")
        pids = [job.result(0) for job in jobs]
        self.assertEqual([pids.index(pid) for pid in pids], [0, 0, 2, 2, 4])
        self.assertNotRegex(self.log(), "WARNING|ERROR")


class Board(unittest.TestCase):
    def test_jobs_that_never_end_do_not_displace_a_running_one(self):
        memory = mmap.mmap(-1, board.SIZE)
        writer = board.Writer(memory)
        running, *lost = (Job(str(n), "token", "topic", None, "sender", 1, None, None) for n in range(2100))
        writer.start(running, "é" * 200, 5, False)
        writer.set_running(running, True)
        for job in lost:
            writer.add(job)
        entries = {entry.id: entry for entry in board.Reader(memory).entries()}
        self.assertEqual((entries["0"].is_running, entries["0"].name), (True, "é" * 127))
        self.assertEqual(("1" in entries, entries["2099"].has_started), (False, False))
