"""listen(), whose listeners share a thread, and what messages carry besides their value."""

import asyncio
import copy
import gc
import os
import pickle
import random
import sqlite3
import sys
import threading
import time
from contextlib import closing
from dataclasses import astuple
from unittest import mock

import aiosqlite
import sqlalchemy
import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, column, stores_differ, until
from proxy import Proxy


def threads(purpose="listeners"):
    return [each for each in threading.enumerate() if each.name == f"sqlite-msg-{purpose}"]


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, PATIENCE_S))


async def values(listener, count):
    return [(await anext(listener)).value for _ in range(count)]


async def turns_while_pending(awaitable):
    """Returns a task that is still pending after the event loop has made many turns."""
    task = asyncio.ensure_future(awaitable)
    for _ in range(30):
        await asyncio.sleep(0.01)
    assert not task.done(), task
    return task


class Local(Case):
    def setUp(self):
        super().setUp()
        self.db = self.connect()
        self.db.execute("PRAGMA journal_mode = wal").fetchall()
        self.addCleanup(until, lambda: not threads())

    def send(self, topic, *values, **options):
        with self.db:
            for value in values:
                msg.send(self.db, topic, value, **options)

    def patterns(self):
        return sorted(column(self.db, "SELECT pattern FROM msg_listeners WHERE pattern NOT LIKE 'morphium.%'"))

    def test_hundreds_of_listeners_share_one_unnamed_node(self):
        async def main():
            named = self.connect()
            msg.load(named, self.target, sender_id="web")
            with self.db:
                msg.send(self.db, "order.placed", "before")
            await asyncio.sleep(0.01)
            patterns = ["order.*", "order.placed", "/^order\\.(paid|placed)$/", "stock"] * 100
            listeners = [await msg.listen(named if i % 2 else self.db, each) for i, each in enumerate(patterns)]
            self.assertEqual(len(threads()), 1)
            for topic in "order.placed", "order.paid", "order.lost", "stock", "order.placed", "stock":
                self.send(topic, topic)
            wanted = [
                ["order.placed", "order.paid", "order.lost", "order.placed"],
                ["order.placed", "order.placed"],
                ["order.placed", "order.paid", "order.placed"],
                ["stock", "stock"],
            ] * 100
            for listener, topics in zip(listeners, wanted, strict=True):
                self.assertEqual(await values(listener, len(topics)), topics)
            self.assertEqual(self.patterns(), sorted(set(patterns)))
            for listener in listeners:
                await listener.aclose()

        run(main())

    def test_the_node_has_no_name_and_does_not_catch_up(self):
        async def main():
            db = self.enterContext(closing(sqlite3.connect(self.folder / "shop.db")))
            msg.load(db)
            self.assertEqual(column(db, "SELECT msg_config('sender_id')"), ["web"])
            self.send("news", "old")
            await asyncio.sleep(0.01)
            async with await msg.listen(db, "news") as news:
                [node] = column(db, "SELECT DISTINCT node FROM msg_listeners WHERE pattern = 'news'")
                self.assertNotEqual(node, "web")
                with db:
                    msg.send(db, "news", "direct", recipient=node)
                    msg.send(db, "news", "own")
                self.assertEqual(await values(news, 1), ["own"])

        with mock.patch.dict(os.environ, MSG_TARGET=self.target, MSG_OPTIONS='{"sender_id": "web"}'):
            run(main())

    def test_listeners_that_come_and_go_miss_nothing(self):
        async def main():
            rng, open_ones, sent = random.Random(72), {}, 0
            for _ in range(150):
                action = rng.random()
                if action < 0.3:
                    pattern = rng.choice(["a*", "ab", "a?", "/b$/", "ac"])
                    open_ones[await msg.listen(self.db, pattern)] = (pattern, [])
                elif action < 0.5 and open_ones:
                    await check(*open_ones.popitem() if rng.random() < 0.5 else take_first(open_ones))
                else:
                    topic, sent = rng.choice(["ab", "ac", "b"]), sent + 1
                    self.send(topic, sent)
                    for pattern, wanted in open_ones.values():
                        wanted += [sent] * column(self.db, "SELECT msg_topic_matches(?, ?)", pattern, topic)[0]
            for item in open_ones.items():
                await check(*item)

        def take_first(open_ones):
            first = next(iter(open_ones))
            return first, open_ones.pop(first)

        async def check(listener, expectation):
            wanted, found = expectation[1], []
            while len(found) < len(wanted):
                if (value := (await anext(listener)).value) >= wanted[0]:  # Earlier ones are allowed.
                    found.append(value)
            self.assertEqual(found, wanted)
            listener.close()

        run(main())

    def test_a_slow_listener_drops_its_oldest_and_delays_nobody(self):
        async def main():
            async with await msg.listen(self.db, "t", buffer=3) as slow, await msg.listen(self.db, "t") as quick:
                for start in 0, 10:
                    self.send("t", *range(start, start + 10))
                    self.assertEqual(await values(quick, 10), list(range(start, start + 10)))
                self.assertEqual((await values(slow, 3), slow.missed, quick.missed), ([17, 18, 19], 17, 0))

        with self.assertLogs("sqlite_msg") as logs:
            run(main())
            until(lambda: not threads())
        self.assertEqual(["too slow" in line for line in logs.output], [True])

    def test_a_cancelled_read_loses_nothing(self):
        async def main():
            async with await msg.listen(self.db, "t") as events, await msg.listen(self.db, "t") as witness:
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(events), 0.01)
                reading = await turns_while_pending(anext(events))
                self.send("t", 1)
                until(lambda: witness._inbox.messages)  # The loop is blocked, so the read has not ended.
                reading.cancel()
                self.assertEqual(await values(events, 1), [1])

        run(main())

    def test_a_backlog_does_not_starve_the_event_loop(self):
        async def main():
            async with await msg.listen(self.db, "t") as events, await msg.listen(self.db, "t") as witness:
                self.send("t", *range(300))
                await values(witness, 300)
                other = asyncio.ensure_future(asyncio.sleep(0))
                await values(events, 300)
                self.assertTrue(other.done())

        run(main())

    def test_the_last_listeners_unlisten_and_close(self):
        async def main():
            one, two, other = [await msg.listen(self.db, pattern) for pattern in ("a", "a", "b")]
            reading = await turns_while_pending(anext(one, "ended"))
            threading.Thread(target=one.close).start()
            self.assertEqual((await reading, self.patterns()), ("ended", ["a", "b"]))
            del two
            gc.collect()
            until(lambda: self.patterns() == ["b"])
            await other.aclose()
            until(lambda: not threads())
            async with await msg.listen(self.db, "a") as again:
                self.send("a", 1)
                self.assertEqual(await values(again, 1), [1])

        run(main())

    def test_a_task_that_only_waits_is_not_collected(self):
        async def main():
            async def read():
                listener = await msg.listen(self.db, "t")
                ready.set()
                got.set_result(await values(listener, 1))

            ready, got = asyncio.Event(), asyncio.get_running_loop().create_future()
            asyncio.ensure_future(read())  # noqa: RUF006
            await ready.wait()
            gc.collect()
            self.send("t", 1)
            self.assertEqual(await got, [1])

        run(main())

    def test_several_event_loops_and_aiosqlite_share_the_thread(self):
        async def in_other_loop():
            async with aiosqlite.connect(self.folder / "shop.db") as db:
                await msg.load_async(db, self.target)
                listener = await msg.listen(db, "t")
            async with listener:
                ready.set()
                return await values(listener, 1)

        async def main():
            async with await msg.listen(self.db, "t") as events:
                other = asyncio.ensure_future(asyncio.to_thread(run, in_other_loop()))
                await asyncio.to_thread(ready.wait, PATIENCE_S)
                self.assertEqual(len(threads()), 1)
                self.send("t", 1)
                self.assertEqual([await values(events, 1), await other], [[1], [1]])

        ready = threading.Event()
        run(main())

    def test_an_async_send_is_part_of_its_transaction(self):
        async def main():
            async with aiosqlite.connect(self.folder / "shop.db") as db:
                await msg.load_async(db, self.target)
                async with await msg.listen(db, "t") as events:
                    for value, end in ("undone", db.rollback), ("kept", db.commit):
                        await msg.send_async(db, "t", value)
                        await end()
                    self.assertEqual(await values(events, 1), ["kept"])

        run(main())

    def test_bad_input_fails_only_its_own_listen(self):
        async def main():
            async with await msg.listen(self.db, "t") as events:
                for pattern in "/(/", "", "/(database is locked/":
                    with self.assertRaisesRegex(sqlite3.OperationalError, "INVALID"):
                        await msg.listen(self.db, pattern)
                for error, call in (
                    (UnicodeError, msg.listen(self.db, "\ud800")),
                    (TypeError, msg.listen(self.db, None)),
                    (TypeError, msg.listen("shop.db", "t")),
                    (ValueError, msg.listen(self.db, "t", buffer=0)),
                ):
                    with self.assertRaises(error):
                        await call
                self.send("t", 1)
                self.assertEqual(await values(events, 1), [1])

        run(main())

    def test_a_forked_child_starts_without_a_receiver(self):
        (self.folder / "forks.py").write_text(
            "import asyncio, os, sqlite3, sys, warnings, sqlite_msg as msg\n"
            "warnings.simplefilter('ignore', DeprecationWarning)\n"
            "async def start(file):\n"
            "    db = sqlite3.connect(file)\n"
            "    msg.load(db, 'local')\n"
            "    return db, await msg.listen(db, 't')\n"
            "async def echo(db, listener, value):\n"
            "    with db: msg.send(db, 't', value)\n"
            "    print((await anext(listener)).value, flush=True)\n"
            "parent = asyncio.run(start('parent.db'))\n"
            "if not (child := os.fork()):\n"
            "    try: asyncio.run(asyncio.wait_for(anext(parent[1]), 100))\n"
            "    except RuntimeError as error: print(str(error)[:38])\n"
            "    parent[1].close()\n"
            "    asyncio.run(echo(*asyncio.run(start('child.db')), 'child'))\n"
            "    sys.exit(0)\n"
            "assert os.waitpid(child, 0)[1] == 0\n"
            "asyncio.run(echo(*parent, 'parent'))\n"
        )
        output = self.run_program(sys.executable, "forks.py")
        warning, *lines = output.splitlines()
        self.assertIn("forks while its listeners have the queue's file open", warning)
        self.assertEqual(lines, ["This listener was opened before fork()", "child", "parent"])

    @stores_differ
    def test_messages_and_jobs_have_what_java_sends(self):
        async def listened():
            async with await msg.listen(self.db, "t") as events:
                with self.db:
                    msg.send(self.db, "t", "", **content)
                    msg.enqueue(self.db, "jobs", "", **content)
                return await anext(events)

        content, started = {"msg": "placed", "map": {"item": "tea"}, "additional": [1, "x"]}, time.time()
        content["extra"] = {} if self.target == "local" else {"class_name": "com.example.Order", "order_no": "A-7"}
        seen = [run(listened())]
        msg.Worker(self.db, "jobs", seen.append, idle_ms=0).run()
        self.assertEqual(len(seen), 2)
        for original in seen:
            plain = type(original)(*astuple(original))
            self.assertEqual((plain, hash(plain), vars(plain)), (original, hash(original), vars(original)))
            plain = pickle.loads(pickle.dumps(plain))
            self.assertEqual((plain.msg, plain.map, plain.additional, plain.timestamp), (None, {}, [], None))
            self.assertEqual(plain.extra, {})
            for each in original, pickle.loads(pickle.dumps(original)), copy.deepcopy(original):
                self.assertEqual({name: getattr(each, name) for name in content}, content)
                self.assertAlmostEqual(each.timestamp / 1000, started, delta=PATIENCE_S)


class OnlyLocal(Case):
    def test_a_writer_blocks_neither_listen_nor_reading(self):
        async def main():
            listening = await turns_while_pending(msg.listen(db, "t"))
            writer.commit()
            async with await listening as events:
                with db:
                    msg.send(db, "t", 1)
                writer.execute("BEGIN EXCLUSIVE")
                async with await msg.listen(db, "t"):
                    other = await turns_while_pending(msg.listen(db, "other"))
                writer.commit()
                await (await other).aclose()
                self.assertEqual(await values(events, 1), [1])

        for mode in "delete", "wal":
            with self.subTest(mode):
                writer, db = self.connect(), self.connect(timeout=PATIENCE_S)
                writer.execute(f"PRAGMA journal_mode = {mode}").fetchall()
                writer.execute("BEGIN EXCLUSIVE")
                run(main())
                until(lambda: not threads())

    def test_a_writer_does_not_block_the_first_use_of_a_connection(self):
        async def main():
            listening = await turns_while_pending(msg.listen(first, "t"))
            with self.assertRaisesRegex(TimeoutError, "not sent"):
                await msg.call_async(second, "t", 1, 50)
            writer.commit()
            await (await listening).aclose()

        writer = self.connect()
        writer.execute("CREATE TABLE t(x)")
        first, second = (sqlite3.connect(self.folder / "shop.db", timeout=600) for _ in range(2))
        for db in first, second:
            self.addCleanup(db.close)
            msg.load(db)
        writer.execute("BEGIN EXCLUSIVE")
        run(main())
        self.assertEqual(column(first, "PRAGMA busy_timeout"), [600_000])

    def test_a_file_with_one_connection_is_refused(self):
        db = sqlite3.connect(":memory:")
        self.addCleanup(db.close)
        msg.load(db)
        self.assertRaisesRegex(sqlite3.NotSupportedError, "in memory", run, msg.listen(db, "t"))
        self.assertRaisesRegex(sqlite3.NotSupportedError, "in memory", msg.call, db, "t", 1, "1h")

    def test_a_connection_without_the_extension_is_told_so(self):
        db = sqlite3.connect(self.folder / "shop.db")
        self.addCleanup(db.close)
        self.assertRaisesRegex(sqlite3.OperationalError, "not loaded", run, msg.listen(db, "t"))

    def test_an_engine_is_told_to_open_a_connection(self):
        engine = sqlalchemy.create_engine("sqlite://")
        self.assertRaisesRegex(TypeError, "not Engine.*open one connection", run, msg.listen(engine, "t"))

    def test_listeners_learn_that_their_file_is_gone(self):
        async def main():
            events = await msg.listen(self.connect(), "t")
            (self.folder / "shop.db").unlink()
            with self.assertRaisesRegex(sqlite3.OperationalError, "UNAVAILABLE"):
                await anext(events)

        run(main())


class MongoDB(Local):
    target = MONGODB
    test_a_forked_child_starts_without_a_receiver = None

    def setUp(self):
        self.target = MONGODB.replace("/p", f"/p{self.id().rpartition('.test_')[2][:20]}")
        super().setUp()

    def test_an_outage_blocks_nothing_and_loses_nothing(self):
        async def main():
            proxy.down.set()
            listening = await turns_while_pending(msg.listen(db, "t"))
            proxy.down.clear()
            async with await listening as events:
                proxy.down.set()
                with sender:
                    msg.send(sender, "t", 1, ttl_ms="1h")
                reading = await turns_while_pending(anext(events))
                proxy.down.clear()
                self.assertEqual((await reading).value, 1)

        self.target, proxy = MONGODB, Proxy(self)
        sender, db = self.connect(), sqlite3.connect(":memory:")
        self.addCleanup(db.close)
        with mock.patch.dict(os.environ, MSG_TARGET=proxy.target):
            msg.load(db)
            run(main())
