"""A second connection is closed when its user returns, so that the caller can remove the file."""

import asyncio
import threading
import time
from unittest import mock

import sqlite_msg as msg
from installed import PATIENCE_S, Case
from sqlite_msg._client import background, listeners, shared_node
from sqlite_msg._tasks.worker import TaskWorker
from sqlite_msg._work import run


class Local(Case):
    def setUp(self):
        super().setUp()
        self.db, self.closed = self.connect(), threading.Event()
        for module in run, listeners:
            self.enterContext(mock.patch.object(module, "CLOSE_S", PATIENCE_S))

    def close_slowly(self, thread_class):
        def serve_slowly(thread):
            serve(thread)
            time.sleep(0.1)
            self.closed.set()

        serve = thread_class._serve
        self.enterContext(mock.patch.object(thread_class, "_serve", serve_slowly))

    def test_a_concurrent_worker(self):
        self.close_slowly(background.ConnectionThread)
        tasks = msg.Tasks(self.folder / "shop.db", self.target)
        tasks.task(name="t")(lambda: None)
        TaskWorker(tasks, self.db, idle_ms=0, threads=2).run()
        self.assertTrue(self.closed.is_set())

    def test_a_worker_of_async_tasks(self):
        async def main():
            has_run, tasks = asyncio.Event(), msg.Tasks(self.folder / "shop.db")

            @tasks.task
            async def note():
                has_run.set()

            with self.db:
                note.enqueue(self.db)
            async with tasks.worker(concurrency=2):
                await asyncio.wait_for(has_run.wait(), PATIENCE_S)

        self.close_slowly(background.ConnectionThread)
        asyncio.run(main())
        self.assertTrue(self.closed.is_set())

    def test_a_listener(self):
        async def main():
            async with await msg.listen(self.db, "t"):
                pass

        self.close_slowly(shared_node.SharedNode)
        asyncio.run(main())
        self.assertTrue(self.closed.is_set())
