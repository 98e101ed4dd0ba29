"""SQLAlchemy and aiosqlite: enqueueing in their transactions, and the FastAPI example."""

import asyncio
import contextvars
import json
import os
import re
import sqlite3
import subprocess
import sys
import threading
import unittest
import uuid
from contextlib import closing, suppress
from http.client import HTTPConnection

import aiosqlite
import sqlalchemy as sa
import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, costly, until
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine


class Base(orm.DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "rows"
    name: orm.Mapped[str] = orm.mapped_column(primary_key=True)
    note: orm.Mapped[str | None]


def insert(name):
    return sa.insert(Row).values(name=name)


# The first run enqueues through each host, and is killed in its first task, just before its commit.
KILLED = """
import asyncio, os, sys, aiosqlite, sqlalchemy as sa, sqlite_msg
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

tasks = sqlite_msg.Tasks("shop.db", queue=sys.argv[1], lease_ms=300)

@tasks.task
def write(name):
    with Session(engine) as session, session.begin():
        session.execute(sa.text("INSERT INTO rows VALUES (:name, 'killed')"), {"name": name})
        tasks.current_job.complete(session)
        print("completed", flush=True)
        os.kill(os.getpid(), 9)

async def enqueue():
    engine = create_async_engine("sqlite+aiosqlite:///shop.db")
    async with AsyncSession(engine) as session, aiosqlite.connect("shop.db") as db:
        for name, host in (("AsyncSession", session), ("aiosqlite", db)):
            await write.enqueue_async(host, name)
            await host.commit()
    await engine.dispose()

asyncio.run(enqueue())
engine = sa.create_engine("sqlite:///shop.db")
for host in (Session(engine), engine.connect()):
    write.enqueue(host, type(host).__name__)
    host.commit()
with tasks.worker():
    asyncio.run(asyncio.sleep(120))
"""


class Local(Case):
    def setUp(self):
        super().setUp()
        self.path = self.folder / "shop.db"
        self.queue = f"q{uuid.uuid4().hex}"
        self.tasks = msg.Tasks(self.path, self.target, queue=self.queue, on_connect=self.skip_fsync)
        self.db = self.enterContext(closing(sqlite3.connect(self.path, check_same_thread=False)))
        self.db.executescript("PRAGMA journal_mode = wal; CREATE TABLE rows(name TEXT PRIMARY KEY, note TEXT)")
        self.calls = []
        self.note = self.tasks.task(name="note")(lambda value: self.calls.append(value))

    @staticmethod
    def skip_fsync(db):
        db.execute("PRAGMA synchronous = off")

    def engine(self, loads=True, **options):
        engine = sa.create_engine(f"sqlite:///{self.path}", **options)
        self.addCleanup(engine.dispose)
        if loads:
            msg.load(engine, self.target, queue=self.queue)
        return engine

    def engines(self, loads=True):
        """Yield an engine for each way in which SQLAlchemy can run transactions on SQLite."""
        yield "default", self.engine(loads)
        yield "recycled", self.engine(pool_recycle=0)
        explicit = self.engine(loads, connect_args={"isolation_level": None})
        sa.event.listen(explicit, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        yield "begin event", explicit
        yield "autocommit=False", self.engine(loads, connect_args={"autocommit": False})

    def rows(self):
        with self.db:
            return sorted(column(self.db, "DELETE FROM rows RETURNING name"))

    def assert_jobs(self, *values):
        """Run the jobs. On MongoDB, the outbox delivers them shortly after their commit."""
        until(lambda: self.tasks.drain() >= 0 and len(self.calls) >= len(values))
        self.assertCountEqual(self.calls, values)
        self.calls.clear()

    def test_a_job_commits_and_rolls_back_with_each_sync_host(self):
        expected = []
        for mode, engine in self.engines(loads=False):
            for host in (orm.Session(engine), orm.scoped_session(orm.sessionmaker(engine)), engine.connect()):
                name = f"{mode} {type(host).__name__}"
                with closing(host):
                    self.note.enqueue(host, "rolled back")
                    host.execute(insert("rolled back"))
                    host.rollback()
                    self.note.enqueue(host, f"{name} alone")
                    host.commit()
                    host.execute(insert(name))
                    with host.begin_nested():
                        self.note.call(f"{name} nested").enqueue(host)
                    with suppress(KeyError), host.begin_nested():
                        msg.enqueue_many(host, "tasks.note", [{"args": ["savepoint"]}])
                        raise KeyError
                    host.commit()
                    with suppress(KeyError), host.begin_nested():
                        self.note.enqueue(host, "first savepoint")
                        raise KeyError
                    host.commit()
                    msg.enqueue(host, "tasks.note", {"args": ["closed"]})
                self.assertEqual(self.rows(), [name])
                expected += [f"{name} alone", f"{name} nested"]
        self.assert_jobs(*expected)

    def test_a_cancellation_commits_and_rolls_back_with_the_session(self):
        for mode, engine in self.engines(loads=False):
            with self.subTest(mode), orm.Session(engine) as session:
                kept, cancelled = self.note.enqueue(session, mode), self.note.enqueue(session, "cancelled")
                session.commit()
                self.assertTrue(kept.cancel(session))
                session.rollback()
                session.execute(insert(mode))
                with suppress(KeyError), session.begin_nested():
                    self.assertTrue(kept.cancel(session))
                    raise KeyError
                self.assertTrue(cancelled.cancel(session))
                self.assertTrue(self.note.enqueue(session, "never stored").cancel(session))
                session.commit()
                self.assertEqual(self.rows(), [mode])
                self.assert_jobs(mode)
                self.assertRaises(msg.JobCancelled, cancelled.result)

    def test_a_duplicate_key_gives_the_stored_job(self):
        for mode, engine in self.engines(loads=False):
            jobs = []
            for value in mode, "duplicate":
                with orm.Session(engine) as session, session.begin():
                    session.execute(insert(f"{mode} {value}"))
                    jobs.append(self.note.using(key=mode).enqueue(session, value))
            self.assertEqual(jobs[0].id, jobs[1].id)
            self.assert_jobs(mode)
            self.assertEqual(jobs[1].status()["state"], "done")

    def test_an_enqueue_waits_for_another_writer(self):
        expected = []
        for mode, engine in (*self.engines(), *self.engines(loads=False)):
            with self.subTest(mode), orm.Session(engine) as session:
                for value in (f"{mode} first", f"{mode} second"):
                    session.connection()
                    self.db.execute("BEGIN IMMEDIATE")
                    threading.Timer(0.03, self.db.commit).start()
                    self.note.enqueue(session, value)
                    session.execute(insert(str(len(expected))))
                    session.commit()
                    expected.append(value)
        self.assert_jobs(*expected)

    def test_load_sets_the_journal_mode_of_an_engine(self):
        for number, how in enumerate([{}, {"autocommit": False}]):
            engine = sa.create_engine(f"sqlite:///{self.folder}/{number}.db", connect_args=how)
            self.addCleanup(engine.dispose)
            msg.load(engine, "local", journal_mode="wal")
            with engine.connect() as connection:
                self.assertEqual(connection.exec_driver_sql("PRAGMA journal_mode").scalar(), "wal")

    def test_autocommit_sends_at_once(self):
        with self.engine(isolation_level="AUTOCOMMIT").connect() as connection:
            self.note.after([self.note.call(1)]).enqueue(connection, 2)
            connection.rollback()
        self.assert_jobs(1, 2)

    def test_send_and_reply_take_a_session(self):
        with orm.Session(self.engine()) as session, closing(self.tasks.connect()) as db:
            asked = msg.send(db, "question", 1)
            db.commit()
            msg.reply(session, asked, "rolled back")
            msg.send(session, "news", "rolled back")
            session.rollback()
            msg.reply(session, asked, "kept")
            session.commit()
            self.assertEqual(column(db, "SELECT msg_answers(?, ?)", asked, PATIENCE_S * 1000), ["kept"])
            self.assertEqual(column(db, "SELECT value FROM msg_messages WHERE topic = 'news'"), [])

    def test_status_and_cancel_take_a_session_and_the_other_calls_refuse_it(self):
        with orm.Session(self.engine()) as session:
            id = self.note.enqueue(session, 1).id
            session.commit()
            self.assertTrue(msg.cancel(session, id))
            session.rollback()
            self.assertEqual(msg.status(session, id)["state"], "ready")
            self.assertTrue(msg.cancel(session, id))
            session.commit()
            self.assertFalse(msg.cancel(session, id))
            for call, *arguments in (msg.lock, "a", 1000), (msg.unlock, "a"), (msg.result, id), (msg.unschedule, "a"):
                self.assertRaisesRegex(TypeError, "or Django, not sqlalchemy.Session", call, session, *arguments)

    def test_a_session_with_several_binds_names_its_connection(self):
        with orm.Session(binds={Row: self.engine()}) as session:
            self.assertRaisesRegex(TypeError, "bind_arguments", self.note.enqueue, session, 1)
            self.note.enqueue(session.connection(bind_arguments={"mapper": Row}), 2)
            session.commit()
        self.assert_jobs(2)

    def test_load_reaches_the_connections_that_are_in_the_pool(self):
        engine = self.engine(loads=False)
        with engine.connect() as connection:
            for send, value in ((msg.enqueue, 1), (msg.enqueue_many, [1])):
                self.assertRaisesRegex(sqlite3.OperationalError, r"sqlite_msg\.load", send, connection, "t", value)
        msg.load(engine, self.target, queue=self.queue)
        with engine.begin() as connection:
            msg.enqueue(connection, "tasks.note", {"args": [1]})
        self.assert_jobs(1)

    def test_a_job_commits_and_rolls_back_with_each_async_host(self):
        request, seen = contextvars.ContextVar("request"), []

        @msg.around_enqueue
        def hook(topic, headers):
            seen.append(request.get())
            yield

        self.addCleanup(msg.remove_hook, hook)

        async def use(name, host):
            request.set(name)
            await self.note.call("rolled back").enqueue_async(host)
            await host.rollback()
            await msg.enqueue_async(host, "tasks.note", {"args": [name]})
            await host.commit()
            # The enqueue is cancelled while it waits for the write lock, and goes on in its thread.
            self.db.execute("BEGIN IMMEDIATE")
            waiting = asyncio.ensure_future(self.note.enqueue_async(host, "cancelled"))
            while seen.count(name) < 3 and not waiting.done():
                await asyncio.sleep(0.001)
            waiting.cancel()
            await asyncio.wait([waiting])
            self.db.rollback()
            await host.rollback()
            await host.commit()
            self.assertTrue(waiting.cancelled())
            self.assertRaisesRegex(TypeError, "enqueue_async", self.note.enqueue, host, 1)
            await host.close()

        async def main():
            engine = create_async_engine(f"sqlite+aiosqlite:///{self.path}")
            msg.load(engine, self.target, queue=self.queue)
            await use("session", AsyncSession(engine))
            await use("scoped", async_scoped_session(async_sessionmaker(engine), lambda: 1))
            await use("connection", await engine.connect())
            async with aiosqlite.connect(self.path) as db:
                await msg.load_async(db, self.target, queue=self.queue)
                await use("aiosqlite", db)
            async with AsyncSession(engine) as session, session.begin():
                await session.run_sync(msg.enqueue_many, "tasks.note", [{"args": ["run_sync"]}])
            await engine.dispose()

        asyncio.run(main())
        self.assert_jobs("session", "scoped", "connection", "aiosqlite", "run_sync")

    def test_a_killed_worker_leaves_no_row_and_loses_no_job(self):
        self.assertEqual(self.run_program(sys.executable, "-c", KILLED, self.queue, fails=True), "completed\n")
        self.assertEqual(self.rows(), [])

        @self.tasks.task
        def write(name):
            with orm.Session(self.engine()) as session, session.begin():
                session.add(Row(name=name))
                self.tasks.current_job.complete(session)
            self.calls.append(name)

        hosts = ["AsyncSession", "Connection", "Session", "aiosqlite"]
        self.assert_jobs(*hosts)
        self.assertEqual(self.rows(), hosts)

    @costly
    def test_the_fastapi_example_ships_an_order(self):
        command = [sys.executable, "-Bm", "uvicorn", "--app-dir", SOURCE / "examples/python", "--port", "0"]
        log, environment = self.folder / "log", {**os.environ, "MSG_TARGET": self.target}
        with log.open("w") as output:
            server = subprocess.Popen(
                [*command, "orders_fastapi:app"], cwd=self.folder, env=environment, stdout=output, stderr=output
            )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        until(lambda: "http://" in log.read_text() or server.poll() is not None)
        self.assertIsNone(server.poll(), log.read_text())
        address = re.search(r"http://(\S+)", log.read_text())[1]

        def call(method, path):
            with closing(HTTPConnection(address)) as client:
                client.request(method, path)
                return json.load(client.getresponse())

        self.assertEqual(call("POST", "/orders?item=tea"), {"id": 1})
        until(lambda: call("GET", "/orders/1") == {"id": 1, "item": "tea", "shipped": True})
        self.assertEqual(call("GET", "/orders/2"), {"detail": "There is no such order."})
        server.terminate()
        server.wait(PATIENCE_S)
        self.assertNotIn("Traceback", log.read_text())


class MongoDB(Local):
    target = MONGODB


class Arguments(unittest.TestCase):
    def test_a_wrong_argument_is_told_what_to_do(self):
        engine = sa.create_engine("sqlite://")
        self.addCleanup(engine.dispose)
        with orm.Session(engine) as session:
            self.assertRaisesRegex(TypeError, "pass the session", msg.enqueue, engine, "t", 1)
            self.assertRaisesRegex(TypeError, "pass the engine", msg.load, session)
            self.assertRaisesRegex(TypeError, r"use enqueue\(\)", asyncio.run, msg.enqueue_async(session, "t", 1))
            self.assertRaisesRegex(TypeError, r"Use load\(\)", asyncio.run, msg.load_async(engine))
            engine.dialect.name = "postgresql"
            self.assertRaisesRegex(TypeError, "dialect is postgresql", msg.enqueue, session, "t", 1)
            self.assertRaisesRegex(TypeError, "dialect is postgresql", msg.load, engine)


class Imports(Case):
    def test_the_package_imports_no_optional_library(self):
        code = "import sys, sqlite_msg; print({'sqlalchemy', 'aiosqlite'} & set(sys.modules))"
        self.assertEqual(self.run_program(sys.executable, "-c", code), "set()\n")
