"""job.wait() and signal() under Worker and with tasks."""

import asyncio
import random
import sqlite3
import subprocess
import sys
import time
import uuid
from contextlib import closing, suppress
from unittest import mock

import sqlite_msg as msg
from installed import MONGODB, column, costly, until
from test_steps import UNCHANGED
from test_worker import Queue

ROUNDS = 3
WORKER = f"""
import sqlite3, sys
import sqlite_msg

db = sqlite3.connect("kills.db", timeout=60)
sqlite_msg.load(db, sys.argv[1], queue=sys.argv[2], lease_ms=500)

def handler(job):
    for round in range({ROUNDS}):
        job.step(str(round), db.execute, "INSERT INTO got VALUES (?)", [job.wait(str(round))])

sqlite_msg.Worker(db, "orders", handler).run()
"""


class Local(Queue):
    def make_ready(self):
        self.other.execute("UPDATE msg_jobs SET state = 'ready' WHERE topic = ?", [self.topic])

    def test_a_wait_costs_no_attempt_and_its_signal_commits_with_the_sender(self):
        seen = []

        def handler(job):
            with suppress(Exception):
                seen.append((job.wait("charge", "3d"), job.attempts))
            job.step("charge", seen.append, "charged")

        [id] = self.enqueue(0)
        self.assertEqual(self.worker(handler).run(), 0)
        wait = msg.status(self.other, id)["wait"]
        self.assertEqual((wait["signal"], round((wait["until"] / 1000 - time.time()) / 86_400)), ("charge", 3))
        for end, done in (self.db.rollback, 0), (self.db.commit, 1):
            self.assertTrue(msg.signal(self.db, id, "charge", {"by": done}))
            end()
            self.assertEqual(self.worker(handler).run(), done)
        self.assertEqual(seen, [({"by": 1}, 1), "charged"])
        self.assertEqual([msg.signal(self.other, gone, "charge") for gone in (id, "no id")], [False, False])

    def test_a_replay_sees_the_timeout_even_after_a_signal(self):
        seen = []

        def handler(job):
            seen.append(job.wait("go", "1h"))
            job.sleep("rest", "9d")

        [id] = self.enqueue(0)
        self.worker(handler).run()
        self.make_ready()
        with mock.patch("time.time", return_value=time.time() + 7200):
            self.worker(handler).run()
        self.assertEqual([msg.signal(self.other, id, "go", value) for value in (1, 2, 1)], [True, False, True])
        self.assertEqual(msg.status(self.other, id)["wait"]["sleep"], "rest")
        self.make_ready()
        self.worker(handler).run()
        self.assertEqual(seen, [None, None])

    def test_async_waits_get_their_values_unchanged_on_every_run(self):
        values, seen = [value for value in UNCHANGED if value not in (None, "ü\0x")], []

        async def handler(job):
            seen.append([await job.wait(str(n)) for n in range(len(values))])
            await asyncio.gather(job.wait("end"), job.step("beside", int))

        [id] = self.enqueue(0)
        for signals in [], enumerate(values), [("end", 1)]:
            for name, value in signals:
                msg.signal(self.other, id, str(name), value)
            self.async_worker(handler).run()
        self.assertEqual((repr(seen), self.left("state")), (repr([values] * 2), []))

    def test_mistakes_are_refused(self):
        handlers = [lambda job: job.wait("x" * 201), lambda job: job.wait("a", "soon")]
        handlers.append(lambda job: (job.wait("a", 0), job.wait("a", 0)))
        id, *_ = self.enqueue(0, 1, 2)
        self.assertRaisesRegex(sqlite3.Error, "take for a timeout", msg.signal, self.other, id, "a", None)
        self.assertRaisesRegex(TypeError, "JSON cannot hold", msg.signal, self.other, id, "a", {1})
        self.assertRaisesRegex(TypeError, "id as text", msg.signal, self.other, None, "a")
        self.worker(lambda job: handlers[job.value](job)).run()
        self.assert_failed({0: "1 to 200 bytes", 1: "timeout of wait", 2: "already"})

    def test_a_wait_that_is_raced_or_not_awaited_fails_its_job(self):
        async def handler(job):
            with closing(job.wait("a")):
                [lambda: job.wait("b"), lambda: job.sleep("b", "1s"), lambda: job.complete(self.db)][job.value]()

        self.enqueue(0, 1, 2)
        self.async_worker(handler).run()
        self.assert_failed({0: "beside another wait", 1: "beside another wait", 2: "came before the wait"})

    def test_a_job_cannot_be_completed_past_a_step_or_a_sleep_that_was_not_awaited(self):
        async def handler(job):
            with closing(job.sleep("rest", "1h") if job.value else job.step("charge", int)):
                job.complete(self.db)

        self.enqueue(0, 1)
        self.async_worker(handler).run()
        self.assert_failed({0: "came before the step 'charge'", 1: "came before the step 'rest'"})

    def test_a_task_gets_a_signal_from_an_async_session(self):
        from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

        tasks = msg.Tasks(self.folder / "tasks.db", self.target, queue=f"q{uuid.uuid4().hex}")
        order = tasks.task(lambda: tasks.current_job.wait("go"), name="order")

        async def approve(job):
            engine = create_async_engine(f"sqlite+aiosqlite:///{tasks.path}")
            async with AsyncSession(engine) as session, session.begin():
                self.assertTrue(await job.signal_async(session, "go", [1]))
            await engine.dispose()

        with closing(tasks.connect()) as db, db:
            job = order.enqueue(db)
        self.assertEqual(tasks.drain(), 0)
        asyncio.run(approve(job))
        self.assertEqual((tasks.drain(), job.result()), (1, [1]))

    @costly
    def test_killed_workers_miss_no_signal(self):
        queue, chance = f"q{uuid.uuid4().hex}", random.Random(1)

        def start():
            worker = subprocess.Popen([sys.executable, "-c", WORKER, self.target, queue], cwd=self.folder)
            self.addCleanup(worker.wait)
            self.addCleanup(worker.kill)
            return worker

        db = self.enterContext(closing(sqlite3.connect(self.folder / "kills.db", timeout=60, isolation_level=None)))
        msg.load(db, self.target, queue=queue, journal_mode="wal")
        db.execute("CREATE TABLE got(value)")
        ids = [msg.enqueue(db, "orders", 0, max_attempts=1000) for _ in range(12)]
        signals = [(id, str(round), f"{id} {round}") for round in range(ROUNDS) for id in chance.sample(ids, len(ids))]
        worker = start()
        for sent, signal in enumerate(signals):
            self.assertTrue(msg.signal(db, *signal))
            if sent % 6 == 5:
                until(lambda sent=sent: column(db, "SELECT count(*) FROM got")[0] > sent - 5)
                worker.kill()
                worker.wait()
                worker = start()
        until(lambda: column(db, "SELECT count(*) FROM msg_jobs") == [0])
        self.assertCountEqual(column(db, "SELECT value FROM got"), [signal[2] for signal in signals])


class MongoDB(Local):
    target = MONGODB
