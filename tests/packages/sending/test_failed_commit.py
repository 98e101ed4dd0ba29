"""A COMMIT that the extension fails, in Python's drivers and in the package's own transactions."""

import asyncio
import sqlite3
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import aiosqlite
import sqlite_msg as msg
from installed import MONGODB, SOURCE, Case, column, costly
from proxy import Proxy
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

INSERT = "INSERT INTO orders VALUES (:item)"
DJANGO = """
import os, sqlite_msg
from django.db import connection, transaction

for item in "taken", "undone", "taken", "tea":
    try:
        with transaction.atomic():
            connection.cursor().execute("INSERT INTO orders VALUES (%s)", [item])
            sqlite_msg.enqueue(connection, os.environ["TOPIC"], item, id=os.environ.get(item))
            if item == "undone":
                raise LookupError(item)
    except Exception as error:
        print(error)
"""
DJANGO_STEP = """
import django.db, sqlite_msg
from sqlite_msg.django import current_job, task

@task
def send(is_taken):
    job = current_job()

    def enqueue():
        with django.db.transaction.atomic():
            sqlite_msg.enqueue(django.db.connection, "sent", 1, id=job.id if is_taken else None)
            job.complete()
        django.db.transaction.commit()

    job.step("send", enqueue)
"""


class Shop(Case):
    target = MONGODB

    def setUp(self) -> None:
        super().setUp()
        self.path, self.topic = self.folder / "shop.db", f"t{uuid.uuid4().hex}"
        self.db = self.connect(isolation_level=None)
        self.db.executescript("PRAGMA journal_mode = wal; CREATE TABLE orders(item)")
        self.taken = msg.enqueue(self.db, "other", None)
        self.assertEqual(column(self.db, "SELECT msg_flush()"), [0])

    def assert_stored(self, *items: str) -> None:
        self.assertEqual(column(self.db, "SELECT msg_flush()"), [0])
        self.assertCountEqual(column(self.db, "SELECT item FROM orders"), items)
        self.assertCountEqual(column(self.db, "SELECT value FROM msg_jobs WHERE topic = ?", self.topic), items)


class Drivers(Shop):
    """The COMMIT of the order "taken" fails, and the application itself rolls back the order "undone"."""

    def enqueue(self, host: object, item: str) -> None:
        msg.enqueue(host, self.topic, item, id=self.taken if item == "taken" else None)
        if item == "undone":
            raise LookupError(item)

    def check(self, place_order: Callable[[str], object]) -> None:
        self.assertRaisesRegex(Exception, "msg: EXISTS:", place_order, "taken")
        self.assertRaises(LookupError, place_order, "undone")
        self.assertRaisesRegex(Exception, "msg: EXISTS:", place_order, "taken")
        self.db.executescript("BEGIN IMMEDIATE; ROLLBACK")  # The failed transaction has freed the write lock.
        place_order("tea")
        self.assert_stored("tea")

    def check_sqlite3(self, is_explicit: bool = False, **how: object) -> None:
        def place_order(item: str) -> None:
            with explicitly() if is_explicit else db:
                db.execute(INSERT, {"item": item})
                self.enqueue(db, item)

        @contextmanager
        def explicitly() -> Iterator[None]:
            db.execute("BEGIN IMMEDIATE")
            try:
                yield
                db.execute("COMMIT")
            finally:
                if db.in_transaction:
                    db.execute("ROLLBACK")

        with closing(sqlite3.connect(self.path, **how)) as db:
            msg.load(db, self.target)
            self.check(place_order)

    def check_sqlalchemy(self, **how: object) -> None:
        def place_order(item: str) -> None:
            with Session(engine) as session:
                session.execute(text(INSERT), {"item": item})
                self.enqueue(session, item)
                session.commit()

        def place_order_on_connection(item: str) -> None:
            with engine.connect() as connection:
                connection.execute(text(INSERT), {"item": item})
                self.enqueue(connection, item)
                connection.commit()

        engine = create_engine(f"sqlite:///{self.path}", connect_args=how, pool_size=1)
        self.addCleanup(engine.dispose)
        msg.load(engine, self.target)
        self.check(place_order)
        self.db.executescript("DELETE FROM orders")
        self.db.execute("DELETE FROM msg_jobs WHERE topic = ?", [self.topic])
        self.check(place_order_on_connection)

    def test_aiosqlite(self) -> None:
        async def connect() -> aiosqlite.Connection:
            return await aiosqlite.connect(self.path)

        async def place_order(item: str) -> None:
            try:
                await db.execute(INSERT, {"item": item})
                await msg.enqueue_async(db, self.topic, item, id=self.taken if item == "taken" else None)
                if item == "undone":
                    raise LookupError(item)
                await db.commit()
            except Exception:
                await db.rollback()
                raise

        loop = self.enterContext(asyncio.Runner())
        db = loop.run(connect())
        self.addCleanup(lambda: loop.run(db.close()))
        loop.run(msg.load_async(db, self.target))
        self.check(lambda item: loop.run(place_order(item)))

    def test_sqlite3(self) -> None:
        self.check_sqlite3()

    def test_sqlite3_without_an_isolation_level(self) -> None:
        self.check_sqlite3(is_explicit=True, isolation_level=None)

    def test_sqlite3_with_autocommit(self) -> None:
        self.check_sqlite3(is_explicit=True, autocommit=True)

    def test_a_call_of_the_package_begins_the_transaction_that_sqlite3_has_lost(self) -> None:
        db = self.connect(autocommit=False)
        task = msg.Tasks(self.path, self.target).task(name=self.topic)(lambda: None)
        calls = {
            "enqueue": lambda: msg.enqueue(db, self.topic, "undone"),
            "enqueue_many": lambda: msg.enqueue_many(db, self.topic, ["undone"]),
            "task": lambda: task.enqueue(db),
            "schedule": lambda: msg.schedule(db, self.topic, "@daily", self.topic, None),
        }
        for name, call in calls.items():
            with self.subTest(name):
                self.enqueue(db, "taken")
                self.assertRaisesRegex(sqlite3.OperationalError, "msg: EXISTS:", db.commit)
                call()
                db.execute(INSERT, {"item": "undone"})
                db.rollback()
        with db:
            db.execute(INSERT, {"item": "tea"})
            self.enqueue(db, "tea")
        self.assert_stored("tea")
        self.assertEqual(column(self.db, "SELECT id FROM msg_jobs WHERE topic = ?", task.topic), [])
        self.assertFalse(msg.unschedule(self.db, self.topic))

    def test_sqlite3_without_autocommit_as_the_manual_advises(self) -> None:
        def place_order(item: str) -> None:
            try:
                db.execute(INSERT, {"item": item})
                self.enqueue(db, item)
                db.commit()
            except Exception:
                db.autocommit = False
                db.rollback()
                raise

        db = self.connect(autocommit=False)
        db.commit()
        self.check(place_order)

    def test_sqlalchemy(self) -> None:
        self.check_sqlalchemy()

    def test_sqlalchemy_without_autocommit(self) -> None:
        self.check_sqlalchemy(autocommit=False)

    def check_async_engine(self, **how: object) -> None:
        async def place_order(item: str) -> None:
            async with engine.connect() as connection:
                await connection.execute(text(INSERT), {"item": item})
                await connection.run_sync(self.enqueue, item)
                await connection.commit()

        loop = self.enterContext(asyncio.Runner())
        engine = create_async_engine(f"sqlite+aiosqlite:///{self.path}", connect_args=how)
        self.addCleanup(lambda: loop.run(engine.dispose()))
        msg.load(engine, self.target)
        self.check(lambda item: loop.run(place_order(item)))

    def test_an_async_engine(self) -> None:
        self.check_async_engine()

    def test_an_async_engine_without_autocommit(self) -> None:
        self.check_async_engine(autocommit=False)

    def test_django(self) -> None:
        output = self.manage("shell", "-v0", "-c", DJANGO, TOPIC=self.topic, taken=self.taken)
        self.assertRegex(output, r"\Amsg: EXISTS: .*\nundone\nmsg: EXISTS: .*\n\Z")
        self.assert_stored("tea")

    def manage(self, *arguments: str, **environment: str) -> str:
        environment |= {"PYTHONPATH": str(SOURCE / "tests/packages/django_project")}
        return self.run_program(sys.executable, "-m", "django", *arguments, "--settings=settings", **environment)

    def test_a_task_on_an_engine_without_load_and_autocommit(self) -> None:
        def place_order(item: str) -> None:
            with Session(engine) as session:
                session.execute(text(INSERT), {"item": item})
                task.enqueue(session)
                self.enqueue(session, item)
                session.commit()

        task = msg.Tasks(self.path, self.target).task(name=self.topic)(lambda: None)
        engine = create_engine(f"sqlite:///{self.path}", connect_args={"autocommit": False}, pool_size=1)
        self.addCleanup(engine.dispose)
        self.check(place_order)

    @costly
    def test_a_step_in_a_django_project_without_autocommit(self) -> None:
        (self.folder / "sending.py").write_text(DJANGO_STEP)
        self.manage("shell", "-c", "from sending import send; send.enqueue(True); send.enqueue(False)")
        change = "DATABASES['default']['AUTOCOMMIT'] = False"
        self.manage("msg_worker", "--burst", CHANGE_SETTINGS=change)
        [reason] = column(self.db, "SELECT reason FROM msg_jobs WHERE topic = 'django.default'")
        self.assertIn("msg: EXISTS:", reason)
        self.assertEqual(column(self.db, "SELECT value FROM msg_jobs WHERE topic = 'sent'"), [1])


class Cancellations(Shop):
    def test_the_rows_of_a_cancellation_that_comes_too_late_are_rolled_back(self) -> None:
        engine = create_engine(f"sqlite:///{self.path}", pool_size=1)
        self.addCleanup(engine.dispose)
        tasks = msg.Tasks(self.path, self.target)
        elsewhere = msg.Tasks(self.folder / "elsewhere.db", self.target)
        elsewhere.task(name=self.topic)(lambda: None)
        with Session(engine) as session:
            job = tasks.task(name=self.topic)(lambda: None).enqueue(session)
            session.commit()
            session.execute(text(INSERT), {"item": "refund"})
            self.assertTrue(job.cancel(session))
            self.assertEqual(elsewhere.drain(), 1)
            self.assertRaisesRegex(Exception, "msg: LOCKED:", session.commit)
            session.rollback()
            self.assertFalse(job.cancel(session))
        self.assertEqual(job.status()["state"], "done")
        self.assert_stored()


class Workers(Shop):
    def setUp(self) -> None:
        super().setUp()
        self.proxy = Proxy(self)
        self.own = self.enterContext(closing(sqlite3.connect(self.path)))
        msg.load(self.own, self.proxy.target)

    def test_a_batch_fails_only_the_job_at_fault(self) -> None:
        def handle(job: msg.Job) -> None:
            self.own.execute(INSERT, {"item": job.value})
            msg.enqueue(self.own, self.topic, job.value, id=self.taken if job.value == "taken" else None)

        msg.enqueue_many(self.db, "batch", ["tea", "taken", "milk"], max_attempts=1)
        with self.assertLogs("sqlite_msg", "WARNING"):
            self.assertEqual(msg.Worker(self.own, "batch", handle, idle_ms=0).run(), 2)
        self.assert_stored("tea", "milk")
        self.assertIn("msg: EXISTS:", *column(self.db, "SELECT reason FROM msg_jobs WHERE topic = 'batch'"))

    def test_a_step_repeats_a_commit_that_an_outage_has_failed(self) -> None:
        def trace(sql: str) -> None:
            if sql == "COMMIT" and calls and not cuts:
                cuts.append(sql)
                self.proxy.down.set()
            elif "msg_ping" in sql and cuts:
                self.proxy.down.clear()

        calls, cuts = [], []
        msg.enqueue(self.db, "step", None, max_attempts=1)
        self.own.set_trace_callback(trace)
        worker = msg.Worker(self.own, "step", lambda job: job.step("s", calls.append, 1), idle_ms=0, lease_ms="1h")
        self.assertEqual((worker.run(), calls, cuts), (1, [1], ["COMMIT"]))
