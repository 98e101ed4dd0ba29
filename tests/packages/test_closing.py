"""A second connection is closed when its user returns, so that the caller can remove the file."""

import asyncio
import threading
import time
from contextlib import suppress
from unittest import mock

import sqlite_msg as msg
from installed import PATIENCE_S, Case
from sqlite_msg._client import background, subscription
from sqlite_msg._work import run


class Local(Case):
    def setUp(self):
        def serve_slowly(thread):
            serve(thread)
            time.sleep(0.1)
            self.closed.set()

        super().setUp()
        self.db, self.closed, serve = self.connect(), threading.Event(), background.ConnectionThread._serve
        self.enterContext(mock.patch.object(background.ConnectionThread, "_serve", serve_slowly))
        for module in run, subscription:
            self.enterContext(mock.patch.object(module, "CLOSE_S", PATIENCE_S))

    def test_an_async_worker(self):
        asyncio.run(msg.Worker(self.db, "t", print, idle_ms=0).run_async())
        self.assertTrue(self.closed.is_set())

    def test_a_cancelled_worker(self):
        async def main():
            worker = asyncio.create_task(msg.Worker(self.db, "t", lambda _: worker.cancel()).run_async())
            with suppress(asyncio.CancelledError):
                await worker

        with self.db:
            msg.enqueue(self.db, "t", 1)
        asyncio.run(main())
        self.assertTrue(self.closed.is_set())

    def test_a_subscription(self):
        msg.subscribe(self.db, "t").close()
        self.assertTrue(self.closed.is_set())

    def test_an_async_subscription(self):
        async def main():
            async with msg.subscribe(self.db, "t"):
                pass

        asyncio.run(main())
        self.assertTrue(self.closed.is_set())
