"""Reading a status or a result: beside a writer, in an outage, in a transaction, and by many coroutines."""

import asyncio
import os
import socket
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import patch

import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, costly, stores_differ, until

FOREVER_MS = PATIENCE_S * 10_000  # A call that waits for a lock so long ends the test run.
UNKNOWN = "1" * 24


def reader_threads():
    return {thread for thread in threading.enumerate() if thread.name == "sqlite-msg"}


class Local(Case):
    queue = "results"
    crowd = 1000

    def setUp(self):
        super().setUp()
        self.path = self.folder / "shop.db"
        self.connections = []
        self.tasks = self.new_tasks()
        self.echo = self.tasks.task(name="echo")(lambda value=None: value)
        self.db = self.enterContext(closing(self.tasks.connect()))
        self.db.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.threads = reader_threads()

    def new_tasks(self, **settings):
        return msg.Tasks(self.path, self.target, queue=self.queue, on_connect=self.on_connect, **settings)

    def on_connect(self, db):
        self.connections.append(threading.current_thread())
        db.execute(f"PRAGMA busy_timeout = {FOREVER_MS}")

    def plain(self, **how):
        return self.enterContext(closing(sqlite3.connect(self.path, timeout=FOREVER_MS / 1000, **how)))

    def enqueue(self, task, *args):
        with self.db:
            return task.enqueue(self.db, *args)

    def test_no_read_waits_for_the_write_lock(self):
        job = self.enqueue(self.echo, 7)
        self.tasks.drain()
        writer = self.plain()
        writer.execute("BEGIN IMMEDIATE")
        for settings in ({}, {"journal_mode": "wal"}, {"journal_mode": "delete"}, {"sender_id": "web"}):
            job = self.new_tasks(busy_timeout_ms=FOREVER_MS, **settings).job(job.id)
            self.assertEqual((job.status()["result"], job.result(0)), (7, 7))
            self.assertEqual((asyncio.run(job.status_async())["result"], asyncio.run(job.result_async(0))), (7, 7))
        db = self.plain()
        msg.load(db, self.target, queue=self.queue, journal_mode="wal", busy_timeout_ms=FOREVER_MS)
        self.assertEqual((msg.status(db, job.id)["result"], msg.result(db, job.id)), (7, 7))
        self.assertEqual(asyncio.run(msg.result_async(db, job.id)), 7)
        db.close()

    def test_what_is_no_id_is_unknown(self):
        for id in ("abc", "", "ü" * 24, "\0", UNKNOWN + "\0", "\ud800", None, 7, 10**30, 0.5, []):
            job = self.tasks.job(id)
            self.assertEqual((job.status(), msg.status(self.db, id)), (None, None))
            self.assertEqual((job.cancel(), msg.cancel(self.db, id), self.db.in_transaction), (False, False, False))
            self.assertRaisesRegex(TimeoutError, "is unknown", job.result)
            self.assertRaisesRegex(TimeoutError, "is unknown", msg.result, self.db, id, timeout_ms=2)
            self.assertRaisesRegex(TimeoutError, "is unknown", asyncio.run, job.result_async(timeout_ms=2))

    def test_a_timeout_needs_its_unit(self):
        job = self.enqueue(self.echo, 7)
        for wait in (
            job.result,
            lambda *args, **kwargs: msg.result(self.db, job.id, *args, **kwargs),
            lambda *args, **kwargs: asyncio.run(job.result_async(*args, **kwargs)),
            lambda *args, **kwargs: asyncio.run(msg.result_async(self.db, job.id, *args, **kwargs)),
        ):
            for bare in 30, 0.5, "30":
                self.assertRaisesRegex(ValueError, "has no unit", wait, bare)
            self.assertRaisesRegex(ValueError, "has no unit", wait, timeout=30)
            self.assertRaisesRegex(TimeoutError, "timeout_ms=0", wait, 0)
            self.assertRaisesRegex(TimeoutError, "timeout_ms=2", wait, "2ms")
            self.assertRaisesRegex(TimeoutError, "timeout_ms=3", wait, timeout_ms=3)

    @costly
    def test_many_waits_share_one_connection(self):
        async def main(wait):
            job = self.enqueue(self.echo, 7)
            self.connections.clear()
            waits = [asyncio.create_task(wait(job, PATIENCE_S * 1000)) for _ in range(self.crowd)]
            with self.assertRaisesRegex(TimeoutError, "still ready"):
                await wait(job, 20)
            waits.pop(0).cancel()
            [thread] = reader_threads() - self.threads
            self.assertIn(self.connections, ([], [thread]))
            self.tasks.drain()
            self.assertEqual(await asyncio.gather(*waits), [7] * len(waits))
            self.assertFalse(thread.is_alive())

        asyncio.run(main(lambda job, timeout: job.result_async(timeout_ms=timeout)))
        asyncio.run(main(lambda job, timeout: msg.result_async(self.db, job.id, timeout_ms=timeout)))

    def test_waits_in_several_event_loops(self):
        job = self.enqueue(self.echo, 7)
        with ThreadPoolExecutor() as pool:
            other = pool.submit(asyncio.run, job.result_async())
            [thread] = until(lambda: reader_threads() - self.threads)
            self.assertRaises(TimeoutError, asyncio.run, job.result_async(timeout_ms=5))
            self.assertEqual(reader_threads() - self.threads, {thread})
            self.tasks.drain()
            self.assertEqual(other.result(), 7)

    def test_cancelling_the_last_wait_closes_the_connection(self):
        waiting = asyncio.wait_for(self.enqueue(self.echo).result_async(), 0.05)
        self.assertRaises(asyncio.TimeoutError, asyncio.run, waiting)
        until(lambda: reader_threads() <= self.threads)

    def test_a_connection_that_has_not_opened_its_store(self):
        job = self.enqueue(self.echo, 7)
        self.tasks.drain()
        with patch.dict(os.environ, MSG_TARGET=self.target, MSG_OPTIONS=f'{{"queue": "{self.queue}"}}'):
            msg.load(db := self.plain())
            self.assertEqual(asyncio.run(msg.result_async(db, job.id)), 7)
        self.assertEqual(db.execute("SELECT msg_node_serial()").fetchall(), [(None,)])

    def test_a_wait_in_a_transaction_that_has_not_written(self):
        for journal_mode, read in (("delete", "SELECT 1"), ("wal", "SELECT 1"), ("wal", "SELECT * FROM done")):
            self.db.execute(f"PRAGMA journal_mode = {journal_mode}").fetchall()
            job = self.enqueue(self.echo, 7)
            self.db.execute("BEGIN")
            self.db.execute(read).fetchall()
            self.assertRaisesRegex(TimeoutError, "still ready", msg.result, self.db, job.id, timeout_ms=20)
            with ThreadPoolExecutor() as pool:
                pool.submit(self.tasks.drain)
                self.assertEqual(msg.result(self.db, job.id, timeout_ms=PATIENCE_S * 1000), 7)
            self.assertTrue(self.db.in_transaction)
            self.db.rollback()

    def test_a_wait_with_autocommit_false(self):
        self.db.autocommit = False
        job = self.enqueue(self.echo, 7)
        self.assertRaisesRegex(TimeoutError, "still ready", msg.result, self.db, job.id, timeout_ms=20)
        self.tasks.drain()
        self.assertEqual(msg.result(self.db, job.id), 7)

    @stores_differ
    def test_a_wait_leaves_the_writes_of_its_caller_open(self):
        job = self.enqueue(self.echo)
        self.db.execute("INSERT INTO done VALUES (1)")
        error = sqlite3.OperationalError if self.target == "local" else TimeoutError
        self.assertRaisesRegex(error, "COMMIT first|still ready", msg.result, self.db, job.id, timeout_ms=200)
        self.assertEqual([db.execute("SELECT * FROM done").fetchall() for db in (self.db, self.plain())], [[(1,)], []])

    def test_a_task_that_has_written_cancels_another_job(self):
        @self.tasks.task
        def stop(id):
            with closing(self.tasks.connect()) as db, db:
                db.execute("INSERT INTO done VALUES (1)")
                self.tasks.current_job.complete(db, self.tasks.job(id).cancel(db))

        later = self.enqueue(self.echo.using(delay_ms="1h"))
        job = self.enqueue(stop, later.id)
        self.tasks.drain()
        self.assertIs(job.result(), True)
        self.assertRaises(msg.JobCancelled, later.result)


class MongoDB(Local):
    target = MONGODB
    crowd = 50

    def test_asynchronous_waits_outlast_an_outage(self):
        async def main():
            waits = [job.result_async("300ms") for _ in range(100)] + [msg.result_async(db, UNKNOWN, "300ms")]
            for error in await asyncio.gather(*waits, return_exceptions=True):
                self.assertIsInstance(error, TimeoutError)
                self.assertIn("could not be read", str(error))

        closed = self.enterContext(socket.socket())  # It is bound but does not listen, so it refuses connections.
        closed.bind(("127.0.0.1", 0))
        target = f"mongodb://127.0.0.1:{closed.getsockname()[1]}/shop?serverSelectionTimeoutMS=100"
        job = msg.Tasks(self.path, target, on_connect=self.on_connect).job(UNKNOWN)
        self.connections.clear()
        with patch.dict(os.environ, MSG_TARGET=target):
            msg.load(db := self.plain())
            asyncio.run(main())
        self.assertNotIn(threading.current_thread(), self.connections)
        self.assertLess(len(self.connections), 100)  # One failure answers all reads that wait for it.
