"""Former patterns, the hook around_send, Django's connection on the bus, and the example under gunicorn."""

import asyncio
import json
import shutil
import socket
import sqlite3
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.request import ProxyHandler, Request, build_opener

import aiosqlite
import sqlite_msg as msg
import test_django
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, costly, stores_differ, until


class Shop(Case):
    def setUp(self):
        super().setUp()
        self.queue, self.seen = f"q{uuid.uuid4().hex[:8]}", []
        self.db = self.enterContext(closing(self.new_tasks().connect()))

    def new_tasks(self, **options):
        return msg.Tasks(self.folder / "shop.db", self.target, journal_mode="wal", queue=self.queue, **options)

    def deploy(self, patterns, handler=None, **options):
        tasks = self.new_tasks()
        tasks.subscriber(patterns, name="shipping", **options)(handler or (lambda event: self.seen.append(event.topic)))
        return tasks

    def send(self, *topics, **options):
        with self.db:
            for topic in topics:
                msg.send(self.db, topic, 1, **options)

    def stored(self):
        return sorted(column(self.db, "SELECT name || ' ' || topic FROM msg_subscriptions"))


class FormerPatterns(Shop):
    def test_a_former_pattern_makes_no_more_jobs(self):
        self.deploy("order.placed").drain()
        tasks = self.deploy("order.paid", former_patterns="order.placed")
        with self.assertNoLogs("sqlite_msg", "WARNING"):
            tasks.drain()
        self.send("order.placed", "order.paid")
        self.assertEqual((tasks.drain(), self.seen, self.stored()), (1, ["order.paid"], ["shipping order.paid"]))

    def test_only_the_jobs_that_match_no_other_pattern_are_skipped(self):
        with self.db:
            self.db.execute("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.*')")
        self.deploy(["order.*", "/^stock/", "newer"]).drain()
        self.send("order.placed", "stock.low", "order.paid", "newer")
        with self.db:
            msg.enqueue(self.db, "shipping", 1)
        with self.assertLogs("sqlite_msg", "WARNING") as logs:
            done = self.deploy("order.paid", former_patterns=["order.*", "/^stock/", "never.stored", "ship*"]).drain()
        self.assertEqual((done, sorted(self.seen)), (5, ["newer", "order.paid", "shipping"]))
        self.assertEqual(self.stored(), ["billing order.*", "shipping newer", "shipping order.paid"])
        [warning] = logs.output
        self.assertRegex(warning, "'newer'.*former_patterns")
        until(lambda: len(column(self.db, "SELECT id FROM msg_runs")) == 5)
        self.assertEqual(len(column(self.db, "SELECT id FROM msg_runs WHERE result LIKE '%former pattern%'")), 2)

    def test_every_kind_of_worker_skips(self):
        async def note(event):
            self.seen.append(event.topic)

        for handler, options in (note, {}), (note, {"concurrency": 3}), (None, {"threads": 3}), (None, {"batch": 1}):
            with self.subTest(options):
                self.seen.clear()
                self.deploy(["a", "b"]).drain()
                self.send("a", "b", "a")
                with self.deploy("b", handler, former_patterns="a").worker(**options):
                    until(lambda: self.seen and not column(self.db, "SELECT id FROM msg_jobs"))
                self.assertEqual(self.seen, ["b"])

    def test_the_new_pattern_is_stored_before_the_former_one_goes(self):
        def note(sql):
            if sql.strip() == "BEGIN" and (now := column(observer, stored)) not in states[-1:]:
                states.append(now)

        self.deploy("old").drain()
        stored = "SELECT topic FROM msg_subscriptions ORDER BY 1"
        states, observer = [], self.enterContext(closing(sqlite3.connect(self.folder / "shop.db")))
        msg.load(observer, self.target, queue=self.queue)
        # The observer looks before each of the worker's implicit transactions, and once at the end.
        tasks = self.new_tasks(on_connect=lambda db: db.set_trace_callback(note))
        tasks.subscriber("new", name="shipping", former_patterns="old")(print)
        tasks.drain()
        note("BEGIN")
        self.assertEqual(states, [["old"], ["new", "old"], ["new"]])

    def test_replicas_start_at_once(self):
        self.deploy("old").drain()
        with ThreadPoolExecutor(4) as replicas:
            list(replicas.map(lambda _: self.deploy("new", former_patterns="old").drain(), range(4)))
        until(lambda: self.stored() == ["shipping new"])

    def test_a_refused_pattern_leaves_the_former_one(self):
        self.deploy("old").drain()
        self.assertRaisesRegex(sqlite3.Error, "INVALID", self.deploy("/(/", former_patterns="old").drain)
        self.assertEqual(self.stored(), ["shipping old"])

    def test_mistakes_are_refused(self):
        for error, text, former in (
            (ValueError, "also a current one", ["old", "b"]),
            (ValueError, "INVALID", ["*", "/(/"]),
            (ValueError, "INVALID", ""),
            (TypeError, "a list of them", [7]),
            (TypeError, "a list of them", None),
        ):
            self.assertRaisesRegex(error, f"'shipping'.*{text}", self.deploy, ["a", "b"], former_patterns=former)


class FormerPatternsOnMongoDB(FormerPatterns):
    target = MONGODB


class Hooks(Shop):
    def add(self, register, hook):
        self.addCleanup(msg.remove_hook, register(hook))

    def test_the_headers_of_a_send_reach_subscribers_and_listeners(self):
        def sign(topic, headers):
            headers["trace"] = topic
            yield

        def not_for_events(_topic, headers):
            headers["job"] = True
            yield

        async def listened():
            async with aiosqlite.connect(self.folder / "shop.db", timeout=PATIENCE_S) as db:
                await msg.load_async(db, self.target, queue=self.queue)
                async with await msg.listen(db, "order.paid") as events:
                    await msg.send_async(db, "order.paid", 1)
                    await db.commit()
                    return (await asyncio.wait_for(anext(events), PATIENCE_S)).map

        tasks, given = self.deploy("order.*", lambda _: self.seen.append(tasks.current_job.map)), {"mine": 1}
        tasks.drain()
        self.add(msg.around_send, sign)
        self.add(msg.around_enqueue, not_for_events)
        self.send("order.placed", map=given)
        self.assertEqual(asyncio.run(listened()), {"trace": "order.paid"})
        with self.db:
            msg.enqueue(self.db, "shipping", 1)
        msg.remove_hook(sign)
        self.send("order.sent")
        tasks.drain()
        expected = [{"mine": 1, "trace": "order.placed"}, {"trace": "order.paid"}, {"job": True}, {}]
        self.assertCountEqual(self.seen, expected)
        self.assertEqual(given, {"mine": 1})

    def test_a_hook_sees_the_error_of_a_send_and_can_prevent_one(self):
        def guard(topic, _headers):
            if topic == "secret":
                raise PermissionError
            try:
                yield
            except sqlite3.Error as error:
                self.seen.append(error)

        self.add(msg.around_send, guard)
        self.assertRaises(PermissionError, self.send, "secret")
        self.assertRaisesRegex(sqlite3.Error, "INVALID", self.send, "open", no_such_option=1)
        self.assertEqual((len(self.seen), column(self.db, "SELECT id FROM msg_messages")), (1, []))


class HooksOnMongoDB(Hooks):
    target = MONGODB


class Servers(test_django.Project):
    @costly
    @stores_differ
    def test_the_functions_take_djangos_connection(self):
        wal = "DATABASES['default']['OPTIONS']['init_command'] = 'PRAGMA journal_mode = wal'"
        self.python("-m", "on_the_bus", "Bus", *["Local"] * (self.target == "local"), CHANGE_SETTINGS=wal)

    @costly
    def test_a_django_test_never_runs_the_jobs_of_the_real_queue(self):
        with closing(msg.Tasks(self.folder / "shop.db", self.target).connect()) as db:
            with db:
                msg.enqueue(db, "billing", "real")
            in_file = "DATABASES['default']['TEST'] = {'NAME': 'test_shop.db'}"
            start = "import multiprocessing; multiprocessing.set_start_method({!r}, force=True); ".format
            for change, count, *classes in (
                (start("fork") + in_file, 2, "InAFile", "FromTheSettings"),
                (start("spawn"), 4, "InMemory", "InATransaction"),
                (in_file, 2, "WithoutDatabase"),
                (in_file, 2, "InATransaction"),
                ("", 2, "InMemory"),
            ):
                names = [f"with_subscribers.{name}" for name in classes]
                environment = {"CHANGE_SETTINGS": change, "MSG_OPTIONS": '{"queue": "real"}'}
                self.assertIn(f"Ran {count} tests", self.manage("test", "--parallel=2", *names, **environment))
            self.assertEqual(column(db, "SELECT value || attempts FROM msg_jobs"), ["real0"])
        self.assertTrue((self.folder / "own.db").exists())

    def test_django_without_the_application_is_told_to_add_it(self):
        code = "import django, django.db, sqlite_msg; django.setup(); sqlite_msg.send(django.db.connection, 't', 1)"
        output = self.python("-c", code, fails=True, CHANGE_SETTINGS="INSTALLED_APPS = []")
        self.assertIn("add 'sqlite_msg.django' to INSTALLED_APPS", output)

    @costly
    def test_the_example_of_the_bus_under_gunicorn_with_preload(self):
        for name in "web.py", "run.py":
            shutil.copy(SOURCE / "examples/bus" / name, self.folder)
        self.python("-c", "import run, sqlite3; sqlite3.connect('shop.db').executescript(run.SCHEMA)")
        with socket.create_server(("127.0.0.1", 0)) as listener:
            fd, site = listener.fileno(), f"http://127.0.0.1:{listener.getsockname()[1]}"
            flags = "--preload", "-w2", "-t0", "-k", "uvicorn.workers.UvicornWorker", "-b", f"fd://{fd}"
            environment = {"HOME": self.folder, "PRICE_TIMEOUT": f"{PATIENCE_S}s"}
            self.start(sys.executable, "-m", "gunicorn", *flags, "web:app", pass_fds=[fd], **environment)
        tasks, fetch = msg.Tasks(self.folder / "shop.db", self.target), build_opener(ProxyHandler({})).open
        tasks.responder("price")(lambda _: {"cents": 120})
        order = Request(f"{site}/orders", b'{"customer": "Ann", "item": "tea"}', {"Content-Type": "application/json"})
        with tasks.worker(), fetch(f"{site}/events", None, PATIENCE_S) as stream:
            self.assertEqual(stream.readline(), b"event: ready\n")
            with fetch(order, None, PATIENCE_S) as response:
                placed = json.load(response)
            event = until(lambda: (line := stream.readline()).startswith(b"data: {") and json.loads(line[6:]))
        self.assertEqual(event, {"topic": "order.placed", "order": placed})
        self.assertEqual(placed, {"id": 1, "customer": "Ann", "item": "tea", "cents": 120})


class ServersOnMongoDB(test_django.OnMongoDB, Servers):
    pass
