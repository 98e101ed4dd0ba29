"""A COMMIT that the extension fails, in Python's drivers and in the package's own transactions."""

import asyncio
import os
import sqlite3
import sys
import unittest
import uuid
import warnings
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from unittest import mock

import aiosqlite
import sqlite_msg as msg
from installed import MONGODB, SOURCE, Case, column, needs
from proxy import Proxy
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session
from sqlite_msg._client import errors

has_autocommit = unittest.skipIf(sys.version_info < (3, 12), "Older connections have no attribute autocommit.")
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

    failed_commit = "rollback"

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

    def require_keep(self) -> None:
        if self.failed_commit != "keep":
            self.skipTest("With autocommit=False, sqlite3 needs 'keep'.")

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
            msg.load(db, self.target, failed_commit=self.failed_commit)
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
        msg.load(engine, self.target, failed_commit=self.failed_commit)
        self.check(place_order)
        self.db.executescript("DELETE FROM orders")
        self.db.execute("DELETE FROM msg_jobs WHERE topic = ?", [self.topic])
        self.check(place_order_on_connection)

    def check_aiosqlite(self, **how: object) -> None:
        async def connect() -> aiosqlite.Connection:
            return await aiosqlite.connect(self.path, **how)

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
        loop.run(msg.load_async(db, self.target, failed_commit=self.failed_commit))
        self.check(lambda item: loop.run(place_order(item)))

    def test_sqlite3(self) -> None:
        self.check_sqlite3()

    def test_sqlite3_without_an_isolation_level(self) -> None:
        self.check_sqlite3(is_explicit=True, isolation_level=None)

    @has_autocommit
    def test_sqlite3_with_autocommit(self) -> None:
        self.check_sqlite3(is_explicit=True, autocommit=True)

    @has_autocommit
    def test_sqlite3_without_autocommit(self) -> None:
        self.require_keep()
        self.check_sqlite3(autocommit=False)

    def test_sqlalchemy(self) -> None:
        self.check_sqlalchemy()

    @has_autocommit
    def test_sqlalchemy_without_autocommit(self) -> None:
        self.require_keep()
        self.check_sqlalchemy(autocommit=False)

    def test_aiosqlite(self) -> None:
        self.check_aiosqlite()

    @has_autocommit
    def test_aiosqlite_without_autocommit(self) -> None:
        self.require_keep()
        self.check_aiosqlite(autocommit=False)

    def test_an_async_engine(self) -> None:
        async def place_order(item: str) -> None:
            async with engine.connect() as connection:
                await connection.execute(text(INSERT), {"item": item})
                await connection.run_sync(self.enqueue, item)
                await connection.commit()

        loop, engine = self.enterContext(asyncio.Runner()), create_async_engine(f"sqlite+aiosqlite:///{self.path}")
        self.addCleanup(lambda: loop.run(engine.dispose()))
        msg.load(engine, self.target, failed_commit=self.failed_commit)
        self.check(lambda item: loop.run(place_order(item)))

    def test_django(self) -> None:
        output = self.manage("shell", "-v0", "-c", DJANGO, TOPIC=self.topic, taken=self.taken)
        self.assertRegex(output, r"\Amsg: EXISTS: .*\nundone\nmsg: EXISTS: .*\n\Z")
        self.assert_stored("tea")

    def manage(self, *arguments: str, **environment: str) -> str:
        environment |= {"PYTHONPATH": str(SOURCE / "tests/packages/django_project")}
        environment |= {"MSG_OPTIONS": f'{{"failed_commit": "{self.failed_commit}"}}'}
        return self.run_program(sys.executable, "-m", "django", *arguments, "--settings=settings", **environment)


class DriversWithKeep(Drivers):
    failed_commit = "keep"

    def test_a_task_on_an_engine_without_load(self) -> None:
        def place_order(item: str) -> None:
            with Session(engine) as session:
                session.execute(text(INSERT), {"item": item})
                task.enqueue(session)
                self.enqueue(session, item)
                session.commit()

        task = msg.Tasks(self.path, self.target, failed_commit="keep").task(name=self.topic)(lambda: None)
        engine = create_engine(f"sqlite:///{self.path}", pool_size=1)
        self.addCleanup(engine.dispose)
        self.check(place_order)

    def test_sqlalchemy_keeps_its_transaction_after_an_error_in_a_later_row(self) -> None:
        engine = create_engine(f"sqlite:///{self.path}")
        self.addCleanup(engine.dispose)
        msg.load(engine, self.target, failed_commit="keep")
        with engine.begin() as connection:
            connection.execute(text(INSERT), {"item": "tea"})
            rows = connection.execute(text("SELECT msg_duration_ms(value) FROM json_each(json_array(1, 2, 'x'))"))
            self.assertRaisesRegex(Exception, "msg: INVALID:", rows.fetchall)
            self.enqueue(connection, "tea")
        self.assert_stored("tea")

    def test_sqlalchemy_rolls_back_a_commit_that_meets_a_stale_snapshot(self) -> None:
        engine = create_engine(f"sqlite:///{self.path}")
        self.addCleanup(engine.dispose)
        msg.load(engine, self.target, failed_commit="keep", offline=True)  # Such a node always writes its outbox.
        with engine.connect() as connection:
            driver = connection.connection.driver_connection
            connection.execute(text("BEGIN"))
            connection.execute(text("SELECT * FROM orders")).all()
            connection.execute(text("SELECT msg_enqueue(:topic, 'stale')"), {"topic": self.topic}).all()
            self.db.execute("CREATE TABLE other(x)")
            self.assertFalse(errors.has_failed_commit(driver))
            self.assertRaisesRegex(Exception, "msg: BUSY:", connection.commit)
            self.assertEqual((driver.in_transaction, errors.has_failed_commit(driver)), (False, False))
        self.assert_stored()

    def test_a_step_in_a_django_project_without_autocommit(self) -> None:
        (self.folder / "sending.py").write_text(DJANGO_STEP)
        self.manage("shell", "-c", "from sending import send; send.enqueue(True); send.enqueue(False)")
        change = "DATABASES['default']['AUTOCOMMIT'] = False"
        self.manage("msg_worker", "--burst", CHANGE_SETTINGS=change)
        [reason] = column(self.db, "SELECT reason FROM msg_jobs WHERE topic = 'django.default'")
        self.assertIn("msg: EXISTS:", reason)
        self.assertEqual(column(self.db, "SELECT value FROM msg_jobs WHERE topic = 'sent'"), [1])


class Workers(Shop):
    def setUp(self) -> None:
        super().setUp()
        self.proxy = Proxy(self)
        self.own = self.enterContext(closing(sqlite3.connect(self.path)))
        msg.load(self.own, self.proxy.target, failed_commit="keep")

    def test_the_error_is_not_that_of_a_locked_file(self) -> None:
        with self.assertRaises(sqlite3.OperationalError) as raised, self.own:
            msg.enqueue(self.own, self.topic, None, id=self.taken)
        self.assertEqual(raised.exception.sqlite_errorcode, errors.BUSY)
        self.assertEqual(errors.result_code(raised.exception), errors.ERROR)

    def test_a_batch_fails_only_the_job_at_fault(self) -> None:
        def handle(job: msg.Job) -> None:
            self.own.execute(INSERT, {"item": job.value})
            msg.enqueue(self.own, self.topic, job.value, id=self.taken if job.value == "taken" else None)

        msg.enqueue_many(self.db, "batch", ["tea", "taken", "milk"], max_attempts=1)
        with mock.patch("sqlite_msg._work.batch._QUICK_NEEDED", 0), self.assertLogs("sqlite_msg", "WARNING"):
            self.assertEqual(msg.Worker(self.own, "batch", handle, batch=10, idle_ms=0).run(), 2)
        self.assert_stored("tea", "milk")
        self.assertIn("msg: EXISTS:", *column(self.db, "SELECT reason FROM msg_jobs WHERE topic = 'batch'"))

    def test_a_step_repeats_a_commit_that_an_outage_has_failed(self) -> None:
        def trace(sql: str) -> None:
            if sql == "COMMIT" and calls and not cuts:
                cuts.append(sql)
                self.proxy.down.set()
            elif sql == "ROLLBACK":
                self.proxy.down.clear()

        calls, cuts = [], []
        msg.enqueue(self.db, "step", None, max_attempts=1)
        self.own.set_trace_callback(trace)
        worker = msg.Worker(self.own, "step", lambda job: job.step("s", calls.append, 1), idle_ms=0, lease_ms="1h")
        self.assertEqual((worker.run(), calls, cuts), (1, [1], ["COMMIT"]))

    @needs("node")
    def test_node_finds_a_fault_of_the_file_behind_the_code(self) -> None:
        program = """
            const { fileCodeOf } = require("./../node_modules/sqlite-msg/bindings/node/drivers/index.js");
            for (const fields of [{ code: "SQLITE_BUSY" }, { code: "ERR_SQLITE_ERROR", errcode: 5 }]) {
              const texts = ["msg: IO: outbox", "msg: EXISTS: send", "database is locked"];
              console.log(texts.map((message) => fileCodeOf({ ...fields, message })).join());
            }"""
        self.assertEqual(self.run_program("node", "-e", program), "10,,\n" * 2)


@has_autocommit
class Warnings(Case):
    target = MONGODB

    def warnings_of(self, load: Callable[[], object], **environment: str) -> list[warnings.WarningMessage]:
        with warnings.catch_warnings(record=True) as caught, mock.patch.dict(os.environ, environment):
            warnings.simplefilter("always")
            load()
        return [each for each in caught if each.category is RuntimeWarning]

    def test_load_warns_only_if_the_setting_is_missing_on_mongodb(self) -> None:
        given = '{"failed_commit": "rollback"}'
        cases = [
            (1, self.target, {}, {}),
            (1, "env:QUEUE", {}, {"QUEUE": self.target}),
            (1, None, {}, {"MSG_TARGET": self.target}),
            (1, None, {}, {"MSG_TARGET": "env:QUEUE", "QUEUE": self.target, "MSG_OPTIONS": '{"queue": "other"}'}),
            (1, self.target, {}, {"MSG_OPTIONS": given}),  # The variable does not apply to a given target.
            (0, None, {}, {"MSG_TARGET": self.target, "MSG_OPTIONS": given}),
            (0, self.target, {"failed_commit": "keep"}, {}),
            (0, self.target, {"failed_commit": "rollback"}, {}),
            (0, "local", {}, {"MSG_TARGET": self.target}),
            (0, None, {}, {}),
        ]
        for count, target, settings, environment in cases:
            with self.subTest(target, **settings, **environment):
                with closing(sqlite3.connect(":memory:", autocommit=False)) as db:
                    caught = self.warnings_of(lambda: msg.load(db, target, **settings), **environment)  # noqa: B023
                    self.assertEqual(len(caught), count)
                    self.assertEqual(self.warnings_of(lambda: msg.load(db), MSG_TARGET=self.target), [])

    def test_the_warning_opens_nothing_and_names_the_caller_but_not_the_address(self) -> None:
        with closing(sqlite3.connect(":memory:", autocommit=False)) as db:
            [caught] = self.warnings_of(lambda: msg.load(db), MSG_TARGET=self.target)
            self.assertEqual(column(db, "SELECT msg_node_serial()"), [None])
        self.assertEqual(caught.filename, __file__)
        self.assertIn('failed_commit="keep"', str(caught.message))
        self.assertNotIn("mongodb:", str(caught.message))

    def test_other_modes_get_no_warning(self) -> None:
        for how in {}, {"autocommit": True}:
            self.assertEqual(self.warnings_of(lambda how=how: self.connect(**how)), [])

    def test_aiosqlite_and_an_engine_warn_too(self) -> None:
        async def load_async() -> None:
            async with aiosqlite.connect(":memory:", autocommit=False) as db:
                await msg.load_async(db, self.target)

        engine = create_engine(f"sqlite:///{self.folder}/shop.db", connect_args={"autocommit": False})
        self.addCleanup(engine.dispose)
        msg.load(engine, self.target)
        self.assertEqual(len(self.warnings_of(lambda: engine.connect().close())), 1)
        self.assertEqual(len(self.warnings_of(lambda: asyncio.run(load_async()))), 1)
