"""SQLAlchemy and aiosqlite: enqueueing in their transactions, tasks.session(), and the FastAPI example."""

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
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection

import aiosqlite
import sqlalchemy as sa
import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, until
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


@contextmanager
def listening(target, name, listener):
    sa.event.listen(target, name, listener)
    try:
        yield
    finally:
        sa.event.remove(target, name, listener)


# The first run enqueues through each host, and is killed in its first task, which has committed its session.
KILLED = """
import asyncio, os, sys, aiosqlite, sqlalchemy as sa, sqlite_msg
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

tasks = sqlite_msg.Tasks("shop.db", queue=sys.argv[1], lease_ms=300)

@tasks.task
def write(name):
    tasks.session().execute(sa.text("INSERT INTO rows VALUES (:name, 'killed')"), {"name": name})
    tasks.session().commit()
    print("committed", flush=True)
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
        if sys.version_info >= (3, 12):
            yield "autocommit=False", self.engine(loads, connect_args={"autocommit": False})

    def rows(self):
        with self.db:
            return sorted(column(self.db, "DELETE FROM rows RETURNING name"))

    def assert_jobs(self, *values):
        """Run the jobs. On MongoDB, the outbox delivers them shortly after their commit."""
        until(lambda: self.tasks.drain() >= 0 and len(self.calls) >= len(values))
        self.assertCountEqual(self.calls, values)
        self.calls.clear()

    def attempt(self, function, **options):
        """Run `function` as a task with one attempt. Return its error, or None if the job is done."""
        task = self.tasks.task(name=uuid.uuid4().hex, max_attempts=1, **options)(function)
        with closing(self.tasks.connect()) as db:
            db.isolation_level = None
            task.enqueue(db)
        with self.assertLogs("sqlite_msg", "INFO") as logs:
            self.tasks.drain()
        [record] = [each for each in logs.records if getattr(each, "job_task", None) == task.name]
        return None if record.job_outcome == "done" else repr(record.exc_info[1])

    # --- Enqueueing ---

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
        for number, how in enumerate([{}, {"autocommit": False}] if sys.version_info >= (3, 12) else [{}]):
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
            self.assertEqual(msg.answers(db, asked, PATIENCE_S * 1000), ["kept"])
            self.assertEqual(column(db, "SELECT value FROM msg_messages WHERE topic = 'news'"), [])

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
        self.assertEqual(self.run_program(sys.executable, "-c", KILLED, self.queue, fails=True), "committed\n")
        self.assertEqual(self.rows(), [])

        @self.tasks.task
        def write(name):
            self.tasks.session().add(Row(name=name))
            self.calls.append(name)

        hosts = ["AsyncSession", "Connection", "Session", "aiosqlite"]
        self.assert_jobs(*hosts)
        self.assertEqual(self.rows(), hosts)

    # --- tasks.session() ---

    def writers(self):
        """Return functions that each write the row "a" in another way."""

        def pending(session):
            session.add(Row(name="a"))

        def flushed_and_closed(session):
            pending(session)
            session.flush()
            session.close()

        def in_with(session):
            with session:
                pending(session)

        def committed(session):
            pending(session)
            session.commit()

        def begun(session):
            with session, session.begin():
                pending(session)

        def nested(session):
            with session.begin_nested():
                pending(session)
            with suppress(sa.exc.IntegrityError), session.begin_nested():
                session.add_all([Row(name="b")])
                session.execute(insert("a"))

        def left_nested(session):
            session.begin_nested()
            session.execute(insert("a"))

        def after_rollback(session):
            session.execute(insert("b"))
            session.rollback()
            committed(session)

        def rollback_of_a_read(session):
            committed(session)
            session.get(Row, "a").name = "b"
            session.rollback()

        def with_cte(session):
            session.execute(sa.text("/* a */ WITH n AS (SELECT 'a') INSERT INTO rows(name) SELECT * FROM n"))

        def on_connection(session):
            session.bind.execute(insert("a"))
            session.bind.commit()

        def in_callback(session):
            self.tasks.current_job.before_commit(lambda: pending(session))

        def after_tasks_db(session):
            self.tasks.db.execute("INSERT INTO rows VALUES ('b', NULL)")
            row = session.get(Row, "b")
            with self.tasks.session():
                pass
            row.name = "a"

        return [value for value in locals().values() if value is not self]

    def test_the_rows_of_a_session_commit_only_with_the_job(self):
        for write in self.writers():

            def fail(write=write):
                write(self.tasks.session())
                self.tasks.current_job.before_commit(lambda: 1 / 0)

            with self.subTest(write.__name__):
                self.assertIn("ZeroDivisionError", self.attempt(fail))
                self.assertEqual(self.rows(), [])
                self.assertIsNone(self.attempt(lambda write=write: write(self.tasks.session())))
                self.assertEqual(self.rows(), ["a"])

    def test_a_job_fails_if_writes_that_it_relies_on_are_undone(self):
        def commit_rollback_commit(session):
            session.execute(insert("a"))
            session.commit()
            session.execute(insert("b"))
            session.rollback()

        def rollback_after_tasks_db(session):
            self.tasks.db.execute("INSERT INTO rows VALUES ('a', NULL)")
            session.execute(insert("b"))
            session.rollback()

        def rollback_of_an_enqueue(session):
            session.execute(insert("a"))
            session.commit()
            self.note.enqueue(session, "rolled back")
            session.rollback()

        def rollback_by_sqlite(session):
            session.execute(insert("a"))
            with suppress(sa.exc.IntegrityError):
                session.execute(insert("a").prefix_with("OR ROLLBACK"))

        def error_in_inner_block(session):
            session.add(Row(name="a"))
            with suppress(KeyError), self.tasks.session():
                raise KeyError

        rollbacks = (commit_rollback_commit, rollback_after_tasks_db, rollback_of_an_enqueue, rollback_by_sqlite)
        for undo in (*rollbacks, error_in_inner_block):

            def task(undo=undo):
                undo(session := self.tasks.session())
                session.add(Row(name="c"))
                session.commit()

            with self.subTest(undo.__name__):
                self.assertIn("A rollback has undone", self.attempt(task))
                self.assertEqual(self.rows(), [])

    def test_a_caught_flush_error_needs_a_rollback(self):
        def task(rolls_back):
            session = self.tasks.session()
            session.execute(insert("a"))
            session.add(Row(name="a"))
            with suppress(sa.exc.IntegrityError):
                session.flush()
            if rolls_back:
                session.rollback()
                session.add(Row(name="b"))

        self.assertIn("Call session.rollback()", self.attempt(lambda: task(False)))
        self.assertIsNone(self.attempt(lambda: task(True)))
        self.assertEqual(self.rows(), ["b"])

    def test_reads_open_no_transaction(self):
        def task():
            for _ in self.tasks.db.execute("VALUES (1), (2), (3)"):
                self.tasks.session().get(Row, "a")
            self.tasks.session().execute(sa.select(sa.select(Row).cte())).all()
            self.tasks.session().commit()
            self.assertFalse(self.tasks.db.in_transaction)

        self.assertIsNone(self.attempt(task))

    def test_a_read_for_update_takes_the_write_lock(self):
        def task(read):
            read(self.tasks.session())
            with closing(sqlite3.connect(self.tasks.path, timeout=0)) as other:
                self.assertRaisesRegex(sqlite3.OperationalError, "locked", other.execute, "BEGIN IMMEDIATE")

        reads = (
            lambda session: session.get(Row, "a", with_for_update=True),
            lambda session: session.scalars(sa.select(Row).limit(1).with_for_update()).all(),
            lambda session: session.execute(sa.text("BEGIN IMMEDIATE")),
        )
        for read in reads:
            self.assertIsNone(self.attempt(lambda read=read: task(read)))

    def test_a_commit_in_sql_is_refused(self):
        def task():
            self.tasks.session().execute(insert("a"))
            self.tasks.session().execute(sa.text(" commit"))

        self.assertIn("Only the worker may commit", self.attempt(task))
        self.assertEqual(self.rows(), [])

    def test_an_enqueue_through_the_session_commits_with_the_job(self):
        def task(divisor):
            session = self.tasks.session()
            self.note.enqueue(session, "rolled back")
            session.rollback()
            self.note.enqueue(session, divisor)
            session.commit()
            return 1 / divisor

        self.assertIn("ZeroDivisionError", self.attempt(lambda: task(0)))
        self.assertIsNone(self.attempt(lambda: task(1)))
        self.assert_jobs(1)

    def test_an_async_task_has_a_session_until_its_timeout(self):
        async def task(name, seconds):
            self.tasks.session().execute(insert(name))
            await asyncio.sleep(seconds)
            self.tasks.session().add(Row(name=name.upper()))

        self.assertIn("TimeoutError", self.attempt(lambda: task("a", PATIENCE_S), timeout_ms=50))
        self.assertIsNone(self.attempt(lambda: task("b", 0)))
        self.assertEqual(self.rows(), ["B", "b"])

    def test_each_job_of_a_batch_has_its_own_session(self):
        sessions = []

        @self.tasks.task(max_attempts=1)
        def write(number):
            session = self.tasks.session()
            self.assertEqual(len(session.identity_map), 0)
            for earlier in sessions[-1:]:
                self.assertRaisesRegex(RuntimeError, "has ended", earlier.add, Row(name="late"))
                self.assertRaisesRegex(RuntimeError, "has ended", earlier.execute, insert("late"))
            sessions.append(session)
            if number == 125:
                session.execute(insert("undone"))
                session.rollback()
            session.add_all([Row(name=str(number)), *([Row(name="0")] if number in (110, 115) else [])])

        with closing(self.tasks.connect()) as db:
            msg.enqueue_many(db, write.topic, [{"args": [n]} for n in range(130)], max_attempts=1)
            db.commit()
            with self.assertLogs("sqlite_msg", "INFO") as logs, self.tasks.worker(batch=50):
                until(lambda: sum(hasattr(record, "job_outcome") for record in logs.records) == 130)
        self.assertCountEqual(self.rows(), [str(n) for n in range(130) if n not in (110, 115)])

    def assert_atomic(self):
        """Check that a task's writes before, in and after its session commit only with its job."""

        def task(divisor):
            self.tasks.db.execute("INSERT INTO rows VALUES ('a', NULL)")
            self.tasks.session().execute(insert("b"))
            self.tasks.session().commit()
            self.tasks.session().execute(insert("c"))
            self.tasks.db.execute("INSERT INTO rows VALUES ('d', NULL)")
            return 1 / divisor

        self.assertIn("ZeroDivisionError", self.attempt(lambda: task(0)))
        self.assertEqual(self.rows(), [])
        self.assertIsNone(self.attempt(lambda: task(1)))
        self.assertEqual(self.rows(), ["a", "b", "c", "d"])

    def test_a_listener_on_all_engines_cannot_end_the_transaction(self):
        def in_with(db):
            with db:
                pass

        actions = {
            "isolation_level": lambda db: setattr(db, "isolation_level", None),
            "autocommit": lambda db: setattr(db, "autocommit", True),
            "no autocommit": lambda db: setattr(db, "autocommit", False),
            "commit": lambda db: db.commit(),
            "cursor's connection": lambda db: db.cursor().connection.commit(),
            "SQL": lambda db: db.cursor().execute("/* a */ commit"),
            "script": lambda db: db.executescript("SELECT ';'; END; SELECT 2 -- b"),
            "with": in_with,
        }
        rollbacks = {"rollback": lambda db: db.rollback(), "ROLLBACK": lambda db: db.execute("ROLLBACK")}
        for target, name in ((sa.Engine, "connect"), (sa.Pool, "checkout")):
            for what, action in (actions | rollbacks).items():
                with self.subTest(name, what=what), listening(target, name, lambda db, *_, act=action: act(db)):
                    self.assert_atomic()
        for name in ("engine_connect", "begin", "commit"):
            for what, action in actions.items():

                def listener(connection, *, action=action):
                    action(connection.connection.dbapi_connection)

                with self.subTest(name, what=what), listening(sa.Engine, name, listener):
                    self.assert_atomic()

    def test_the_recipe_that_begins_in_a_listener_works(self):
        with (
            listening(sa.Engine, "connect", lambda db, _: setattr(db, "isolation_level", None)),
            listening(sa.Engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN")),
        ):
            self.assert_atomic()

    def test_a_listener_on_all_engines_still_prepares_the_connection(self):
        def prepare(db, _):
            if isinstance(db, sqlite3.Connection):
                db.executescript("PRAGMA synchronous = normal; PRAGMA foreign_keys = on")
                db.create_function("answer", 0, lambda: 42)
                msg.load(db)

        @self.tasks.task(max_attempts=1)
        def read(writes_first):
            if writes_first:
                self.tasks.db.execute("INSERT INTO rows VALUES (random(), NULL)")
            self.note.enqueue(self.tasks.session(), 1)
            return list(self.tasks.session().execute(sa.text("SELECT answer(), * FROM pragma_foreign_keys")).one())

        # SQLite ignores this pragma inside a transaction, so there it takes effect only for the next job.
        for writes_first, expected in ((False, [[42, 1], [42, 1]]), (True, [[42, 0], [42, 1]])):
            for threads in (None, 1):
                with self.subTest(writes_first=writes_first, threads=threads), listening(sa.Engine, "connect", prepare):
                    with self.db:
                        jobs = [read.enqueue(self.db, writes_first) for _ in range(2)]
                    with self.tasks.worker(threads=threads):
                        self.assertCountEqual([job.result(PATIENCE_S * 1000) for job in jobs], expected)

    def test_a_listener_commits_a_transaction_of_its_own(self):
        def task():
            self.tasks.session().execute(insert("undone"))
            raise ZeroDivisionError

        def prepare(db, _):
            with db:
                db.execute("INSERT INTO rows VALUES ('a', NULL)")
            db.executescript("BEGIN; INSERT INTO rows VALUES ('b', NULL); COMMIT")

        with listening(sa.Engine, "connect", prepare):
            self.assertIn("ZeroDivisionError", self.attempt(task))
        self.assertEqual(self.rows(), ["a", "b"])

    def test_a_session_replaces_no_sql_function(self):
        def task():
            self.tasks.db.create_function("regexp", -1, lambda *_: "own")
            self.tasks.db.create_function("FLOOR", 1, lambda _: "own")
            self.assertEqual(self.tasks.session().scalar(sa.text("SELECT 'a' REGEXP 'b'")), "own")
            self.assertEqual(self.tasks.db.execute("SELECT 'a' REGEXP 'b', floor(1)").fetchall(), [("own", "own")])

        self.assertIsNone(self.attempt(task))

    def test_a_session_adds_the_sql_functions_that_are_missing(self):
        def task():
            query = sa.select(sa.literal("milk").regexp_match("^m"), sa.func.floor(7.5))
            self.assertEqual(tuple(self.tasks.session().execute(query).one()), (True, 7))

        self.assertIsNone(self.attempt(task))

    def test_concurrency_refuses_a_session(self):
        task = self.tasks.task(name="refused", max_attempts=1)(lambda: self.tasks.session())
        with self.db:
            job = task.enqueue(self.db)
        with self.assertLogs("sqlite_msg", "ERROR"), self.tasks.worker(concurrency=2):
            self.assertRaisesRegex(msg.JobFailed, "--concurrency", job.result, PATIENCE_S * 1000)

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
