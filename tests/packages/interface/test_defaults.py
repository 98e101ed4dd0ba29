"""What applies where no setting is given: MSG_OPTIONS, and the WAL mode of Tasks and of the Celery transport."""

import json
import os
import sqlite3
import subprocess
import sys
import uuid
from contextlib import AbstractContextManager, closing
from unittest import mock

import kombu
import sqlite_msg as msg
import sqlite_msg.celery  # noqa: F401 (This registers the URL.)
from installed import MONGODB, PATIENCE_S, Case, column, costly, needs
from sqlite_msg._admin import Database
from sqlite_msg._client.second_connection import SecondConnection, SharedConnection

OF_THE_APPLICATION = {"sender_id": "web", "intake": "outgoing", "dispatch_jobs": "concurrent"}
STARTER = """import sys, sqlite_msg
tasks = sqlite_msg.Tasks("shop.db")
print(flush=True)
sys.stdin.read()
with tasks.connect() as db:
    tasks.task(name="t")(print).enqueue(db)
db.close()
"""


def environment(**options: object) -> AbstractContextManager[object]:
    return mock.patch.dict(os.environ, MSG_OPTIONS=json.dumps(options))


def settings_of(db: sqlite3.Connection) -> dict[str, object]:
    return dict(db.execute("SELECT name, value FROM msg_settings").fetchall())


class Defaults(Case):
    def setUp(self) -> None:
        super().setUp()
        self.path = self.folder / "shop.db"
        self.queue = f"q{uuid.uuid4().hex}"

    def plain(self, name: str = "shop.db") -> sqlite3.Connection:
        return self.enterContext(closing(sqlite3.connect(self.folder / name, timeout=PATIENCE_S * 10)))

    def mode(self, name: str = "shop.db") -> str:
        with closing(sqlite3.connect(self.folder / name)) as db:
            return str(column(db, "PRAGMA journal_mode")[0])


class Options(Defaults):
    def test_a_second_connection_takes_nothing_that_its_parent_has_overridden(self) -> None:
        options = {**OF_THE_APPLICATION, "queue": "staging", "journal_mode": "wal"}
        with environment(**options):
            db = self.plain()
            msg.load(db, self.target, **dict.fromkeys(options))
            for kind in SecondConnection, SharedConnection:
                with self.subTest(kind.__name__), closing(kind(db).open()) as second:
                    self.assertEqual([settings_of(second)[name] for name in options], [None, None, None, "msg", None])
        self.assertEqual(self.mode(), "delete")

    def test_a_shared_connection_of_the_default_store_takes_the_queue_but_no_name(self) -> None:
        with environment(queue=self.queue, **OF_THE_APPLICATION), mock.patch.dict(os.environ, MSG_TARGET=self.target):
            db = self.plain()
            msg.load(db)
            with closing(SharedConnection(db).open()) as shared:
                found = settings_of(shared)
        self.assertEqual((found["queue"], found["sender_id"], found["intake"]), (self.queue, None, None))

    def test_a_command_takes_the_queue_but_is_not_the_node_of_the_application(self) -> None:
        db = self.plain()
        msg.load(db, self.target, queue=self.queue)
        with environment(queue=self.queue, **OF_THE_APPLICATION):
            self.run_program(sys.executable, "-m", "sqlite_msg", "pause", "shop.db", "mail", "--target", self.target)
            with Database(self.path, self.target, write=True) as command:
                self.assertEqual({settings_of(command.connection)[name] for name in OF_THE_APPLICATION}, {None})
        self.assertEqual(column(db, "SELECT topic FROM msg_policies WHERE paused"), ["mail"])

    def test_tasks_use_the_queue_of_the_environment_and_refuse_a_connection_to_another(self) -> None:
        tasks, other = msg.Tasks(self.path, self.target), self.plain()
        task = tasks.task(name="t")(lambda: 7)
        msg.load(other, self.target)
        with environment(queue=self.queue), closing(tasks.connect()) as db:
            self.assertRaisesRegex(sqlite3.ProgrammingError, f"use the queue '{self.queue}'", task.enqueue, other)
            with db:
                job = task.enqueue(db)
            self.assertEqual((settings_of(db)["queue"], tasks.drain(), job.result()), (self.queue, 1, 7))

    @needs("node")
    def test_the_threads_of_node_take_no_name_that_their_parent_has_overridden(self) -> None:
        script = """const msg = require("sqlite-msg"), db = require("better-sqlite3")("shop.db");
            msg.load(db, process.env.MSG_TARGET, { senderId: null, journalMode: null });
            msg.enqueue(db, "mail", 1);
            const show = () => console.log(db.prepare("SELECT owner FROM msg_locks").get().owner);
            new msg.Worker(db, "mail", show, { idleMs: 0 }).run();"""
        with environment(queue=self.queue, sender_id="web", journal_mode="wal"):
            self.assertRegex(self.run_program("node", "-e", script), r"\A(?!web\n)\S+\n\Z")
        self.assertEqual(self.mode(), "delete")


class OptionsOnMongoDB(Options):
    target = MONGODB

    def test_a_second_connection_takes_a_layout_that_was_named_in_sql(self) -> None:
        with environment(queue=self.queue), mock.patch.dict(os.environ, MSG_TARGET=self.target):
            msg.load(self.plain(), layout="standard")
            msg.load(db := self.plain())
            column(db, """SELECT msg_open(NULL, '{"layout": "multi", "implementation_check": "warn"}')""")
            with closing(SecondConnection(db).open()) as second:
                self.assertEqual(column(second, "SELECT msg_config('layout')"), ["multi"])

    def test_a_command_without_a_file_is_not_offline(self) -> None:
        with environment(queue=self.queue, offline=True):
            self.run_program(sys.executable, "-m", "sqlite_msg", "enqueue", self.target, "mail", "welcome")
        db = self.plain()
        msg.load(db, self.target, queue=self.queue)
        self.assertEqual(column(db, "SELECT value FROM msg_jobs"), ["welcome"])


class GuessedLayout(Defaults):
    """An offline node on a new file guesses the layout standard, but its idle queue has the layout multi."""

    target = MONGODB

    def check(self, *command: str) -> None:
        """Each step has its own process, because a process remembers the layout."""
        show = "import sqlite3, sqlite_msg; db = sqlite3.connect(':memory:'); sqlite_msg.load(db, {})\n"
        show += "print(*db.execute('SELECT msg_config(?)', ['layout']).fetchone()); db.close()"
        with environment(queue=self.queue):
            self.run_program(sys.executable, "-c", show.format("layout='multi'"))
            self.run_program(*command)
            self.assertEqual(self.run_program(sys.executable, "-c", show.format("read_only=True")), "multi\n")

    def test_a_call_in_python_does_not_store_the_guess(self) -> None:
        code = """if True:
            import contextlib, sqlite3, sqlite_msg
            sqlite_msg.load(db := sqlite3.connect("shop.db"), offline=True)
            with contextlib.suppress(sqlite3.Error, TimeoutError):
                sqlite_msg.call(db, "price", 1, "10s")"""
        self.check(sys.executable, "-c", code)

    @needs("node")
    def test_a_call_in_node_does_not_store_the_guess(self) -> None:
        script = """const msg = require("sqlite-msg"), db = require("better-sqlite3")("shop.db");
            msg.load(db, null, { offline: true });
            msg.call(db, "price", 1, "10s").catch(() => {});"""
        self.check("node", "-e", script)


class Helper(Defaults):
    def test_the_connection_in_memory_takes_no_setting(self) -> None:
        code = "from sqlite_msg._client.connection import *; print(ask_engine('SELECT msg_config(?)', 'intake'))"
        with environment(**OF_THE_APPLICATION):
            self.assertEqual(self.run_program(sys.executable, "-c", code), "None\n")


class Wal(Defaults):
    def open_tasks(self, name: str = "shop.db", **settings: object) -> None:
        msg.Tasks(self.folder / name, self.target, **{"queue": self.queue, **settings}).connect().close()

    def open_broker(self, name: str, **settings: object) -> None:
        options = {"target": self.target, "settings": {"queue": self.queue, **settings}}
        with kombu.Connection(f"sqlitemsg:///{self.folder}/{name}", transport_options=options) as connection:
            connection.connect()

    def test_the_file_is_switched_unless_a_setting_decides(self) -> None:
        cases: list[tuple[dict[str, object], dict[str, object], str]] = [
            ({}, {}, "wal"),
            ({}, {"sender_id": "web"}, "wal"),
            ({"journal_mode": "delete"}, {}, "delete"),
            ({"journal_mode": None}, {"journal_mode": "wal"}, "delete"),
            ({}, {"journal_mode": "delete"}, "delete"),
            ({"read_only": True}, {}, "delete"),
            ({}, {"read_only": True}, "delete"),
        ]
        for open_file in self.open_tasks, self.open_broker:
            for settings, options, mode in cases:
                with self.subTest(open_file.__name__, settings=settings, options=options), environment(**options):
                    name = f"{uuid.uuid4().hex}.db"
                    open_file(name, **settings)
                    self.assertEqual(self.mode(name), mode)

    def test_a_reader_does_not_block_an_enqueue(self) -> None:
        task = msg.Tasks(self.path, self.target, queue=self.queue).task(name="t")(print)
        db = self.plain()
        db.executescript("CREATE TABLE users(n); INSERT INTO users VALUES (1), (2), (3)")
        with db:
            task.enqueue(db)
        with closing(self.plain().execute("SELECT n FROM users")) as report, db:
            self.assertEqual((report.fetchone(), self.mode()), ((1,), "wal"))
            db.execute("INSERT INTO users VALUES (4)")
            task.enqueue(db)
        self.assertEqual(column(db, "SELECT count(*) FROM msg_jobs"), [2])


class WalOnMongoDB(Wal):
    target = MONGODB

    def test_another_file_of_the_application_is_not_switched(self) -> None:
        with self.plain("other.db") as db:
            msg.Tasks(self.path, self.target, queue=self.queue).task(name="t")(print).enqueue(db)
        self.assertEqual(self.mode("other.db"), "delete")


class WalObstacles(Defaults):
    def test_a_busy_file_is_left_to_a_later_connection(self) -> None:
        tasks, reader, db = msg.Tasks(self.path), self.plain(), self.plain()
        reader.executescript("CREATE TABLE users(n); BEGIN; SELECT * FROM users")
        with db:
            tasks.task(name="t")(lambda: None).enqueue(db)
            reader.rollback()
        self.assertEqual(column(db, "PRAGMA busy_timeout"), [PATIENCE_S * 10_000])
        self.assertEqual((self.mode(), tasks.drain(), self.mode()), ("delete", 1, "wal"))

    def test_an_open_transaction_is_left_to_a_later_connection(self) -> None:
        for options in {}, {"journal_mode": "wal"}:
            name = f"{len(options)}.db"
            tasks = msg.Tasks(self.folder / name)
            with self.subTest(options), environment(**options):
                with self.plain(name) as db:
                    db.executescript("BEGIN; CREATE TABLE orders(id)")
                    tasks.task(name="t")(lambda: None).enqueue(db)
                self.assertEqual((self.mode(name), tasks.drain(), self.mode(name)), ("delete", 1, "wal"))

    def test_a_connection_that_cannot_use_wal_still_opens_the_queue(self) -> None:
        task = msg.Tasks(self.path).task(name="t")(print)
        with closing(sqlite3.connect(f"file:{self.path}?vfs=unix-dotfile", uri=True)) as db, db:
            task.enqueue(db)
        with closing(sqlite3.connect(f"file:{self.path}?mode=ro", uri=True)) as db:
            self.assertRaisesRegex(sqlite3.OperationalError, "READONLY|readonly", task.enqueue, db)
            self.assertEqual((self.mode(), column(db, "SELECT count(*) FROM msg_jobs")), ("delete", [1]))

    def test_a_mode_that_on_connect_has_set_or_that_an_attached_file_needs_stays(self) -> None:
        for sql in "PRAGMA journal_mode = truncate", f"ATTACH '{self.folder}/other.db' AS other":
            msg.Tasks(self.path, on_connect=lambda db, sql=sql: column(db, sql)).connect().close()
            self.assertEqual(self.mode(), "delete", sql)

    @costly
    def test_many_processes_may_start_at_once(self) -> None:
        command, pipes = [sys.executable, "-c", STARTER], {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        processes = [self.enterContext(subprocess.Popen(command, cwd=self.folder, **pipes)) for _ in range(8)]
        for process in processes:
            process.stdout.readline()
        for process in processes:
            process.stdin.close()
        self.assertEqual([process.wait(PATIENCE_S) for process in processes], [0] * 8)
        with closing(msg.Tasks(self.path).connect()) as db:
            self.assertEqual((self.mode(), column(db, "SELECT count(*) FROM msg_jobs")), ("wal", [8]))
