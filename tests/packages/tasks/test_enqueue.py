"""Defining and enqueueing tasks: options, annotations, types, duplicates and the default history."""

import json
import os
import sqlite3
import sys
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from importlib.util import find_spec

import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, costly

WEEK_MS = 7 * 86_400_000
DJANGO = {"PYTHONPATH": str(SOURCE / "tests/packages/django_project"), "DJANGO_SETTINGS_MODULE": "settings"}
IMPORTS = {
    "tasks": "import sqlite_msg; task = sqlite_msg.Tasks('shop.db').task\n",
    "django": "import django; django.setup(); from sqlite_msg.django import task\n",
}
TYPED = """from typing import Any
from django.tasks import TaskContext
from sqlite_msg.django import Task, task
@task
def bare(order: int) -> str: return ""
@task(priority=1, max_attempts=3, schedule=None)
def mail(order: int) -> str: return ""
@task(takes_context=True, timeout_ms="1s")
def aware(context: TaskContext[Any, Any], order: int) -> str: return ""
some: Task = mail
text: str = aware.using(key="k", priority=2).enqueue(7).return_value
bare.enqueue("seven")  # refused
mail.enqueue("seven")  # refused
aware.enqueue("seven")  # refused
mail.using(key="k", priority=2).enqueue("seven")  # refused
number: int = mail.enqueue(7).return_value  # refused
"""


class Defining(Case):
    def run_module(self, source, **environment):
        (self.folder / "module.py").write_text(source)
        return self.run_program(sys.executable, "module.py", **DJANGO, **environment)

    def test_a_misspelt_option_raises_at_the_definition_without_opening_a_store(self):
        body = (
            "@task(max_attempts=3, timeout_ms=5, recipients=['a'], key=None)\n"
            "def one(): ...\n"
            "def two(): ...\n"
            "for name in 'max_atempts', 'answers':\n"
            "    try: task(two, **{name: 1})\n"
            "    except TypeError as error: print(error)\n"
        )
        for name, imports in IMPORTS.items():
            with self.subTest(name):
                output = self.run_module(imports + body, MSG_TARGET="local:missing", MSG_OPTIONS="nonsense")
                misspelt, misplaced = output.splitlines()
                self.assertIn("'max_atempts': did you mean 'max_attempts'", misspelt)
                self.assertIn("'answers' is not for msg_enqueue", misplaced)
                self.assertEqual(os.listdir(self.folder), ["module.py"])

    def test_annotations_are_not_evaluated(self):
        self.run_module(IMPORTS["tasks"] + "@task\ndef one(a: Missing, b: int.missing): ...\none.call(1, 2)")
        self.run_module(IMPORTS["django"] + "@task(takes_context=True)\ndef one(context: Missing) -> Missing: ...")

    def test_a_decorator_gives_its_timeout_to_each_function(self):
        decorate = msg.Tasks(self.folder / "shop.db").task(timeout_ms=5)
        self.assertEqual([decorate(function)._timeout_ms for function in (column, abs)], [5, 5])

    @costly
    @unittest.skipUnless(find_spec("mypy_django_plugin") and find_spec("mypy"), "This needs mypy and django-stubs.")
    def test_mypy_knows_the_signature_of_a_django_task(self):
        (self.folder / "typed.py").write_text(TYPED)
        output = self.run_program(sys.executable, "-m", "mypy", "--strict", "typed.py", fails=True)
        refused = [f"typed.py:{n}" for n, line in enumerate(TYPED.splitlines(), 1) if line.endswith("# refused")]
        self.assertEqual([line.split(": ")[0] for line in output.splitlines() if ": error" in line], refused, output)


class Local(Case):
    def setUp(self):
        super().setUp()
        self.queue = f"q{uuid.uuid4().hex}"
        self.tasks = msg.Tasks(self.folder / "shop.db", self.target, queue=self.queue, journal_mode="wal")
        self.db = self.enterContext(closing(self.tasks.connect()))
        self.db.executescript("PRAGMA journal_mode = wal; CREATE TABLE clicks(n)")
        self.ran = []
        self.note = self.tasks.task(name="note")(lambda what: self.ran.append(what))
        self.pack = self.tasks.task(name="pack")(lambda: self.ran.append("pack"))

    def album(self, rule, key="album"):
        nested = self.note.after([self.note.call("inner")]).call("outer")
        return self.pack.using(key=key, on_duplicate=rule).after([nested])

    def click(self, task, db=None):
        with db or self.db as db:
            db.execute("INSERT INTO clicks VALUES (1)")
            return task.enqueue(db)

    def assert_runs(self, *expected):
        self.tasks.drain()
        self.assertEqual(self.ran, list(expected))
        self.assertEqual(column(self.db, "SELECT state FROM msg_jobs"), [])
        self.ran.clear()

    def test_a_duplicate_adds_no_members(self):
        autocommit = self.enterContext(closing(sqlite3.connect(self.tasks.path, isolation_level=None)))
        for rule in (None, "ignore", "keep"):
            with self.subTest(rule):
                album = self.album(rule, key=str(rule))
                with self.db:
                    first, same_transaction = album.enqueue(self.db), album.enqueue(self.db)
                duplicates = [same_transaction, self.click(album), album.enqueue(autocommit)]
                self.assertEqual([(job.id, job.dependencies) for job in duplicates], [(first.id, ())] * 3)
                self.assert_runs("inner", "outer", "pack")
                self.assertEqual(self.click(album).id == first.id, rule != "keep")
                self.assert_runs(*(("inner", "outer", "pack") if rule == "keep" else ()))

    def test_a_cancelled_job_is_no_duplicate_in_the_same_transaction(self):
        keyed = self.pack.using(key="k", on_duplicate="keep")
        first = self.click(keyed)
        with self.db:
            self.assertTrue(first.cancel(self.db))
            second = keyed.after([self.note.call("member")]).enqueue(self.db)
        self.assertNotEqual(second.id, first.id)
        self.assert_runs("member", "pack")

    def test_a_replacement_waits_for_its_own_members(self):
        for draft in (1, 2):
            self.click(self.pack.using(key="k", on_duplicate="replace").after([self.note.call(draft)]))
        self.assert_runs(1, 2, "pack")

    def test_racing_duplicates_add_no_members(self):
        start = threading.Barrier(4, timeout=PATIENCE_S)

        def race(album):
            with closing(sqlite3.connect(self.tasks.path, timeout=PATIENCE_S)) as db:
                msg.load(db, self.target, queue=self.queue)
                start.wait()
                return self.click(album, db).id

        for rule in ("ignore", "keep"):
            with self.subTest(rule), ThreadPoolExecutor(4) as pool:
                self.assertEqual(len(set(pool.map(race, [self.album(rule, key=rule)] * 4))), 1)
                self.assert_runs("inner", "outer", "pack")

    def test_a_task_enqueues_its_successor_with_members(self):
        @self.tasks.task(key="k", on_duplicate="keep")
        def step(n):
            self.ran.append(n)
            if n < 3:
                with ThreadPoolExecutor() as pool:
                    pool.submit(send_duplicate).result()
                with closing(self.tasks.connect()) as db, db:
                    if n == 2:
                        self.tasks.current_job.complete(db)
                    step.after([self.note.call("member")]).enqueue(db, n + 1)
                    if n == 1:
                        self.tasks.current_job.complete(db)

        def send_duplicate():
            with closing(self.tasks.connect()) as other, other:
                step.after([self.note.call("duplicate")]).enqueue(other, 9)

        with self.db:
            step.enqueue(self.db, 1)
        self.assert_runs(1, "member", 2, "member", 3)

    def test_a_keyed_job_may_share_a_group_with_its_members(self):
        grouped = self.note.using(group="g")
        with self.db:
            grouped.using(key="k").after([grouped.call("member")]).enqueue(self.db, "last")
        self.assert_runs("member", "last")

    def test_enqueue_refuses_an_unknown_option_of_using(self):
        task = self.tasks.task(name="typo")(lambda: None).using(kye="k")
        self.assertRaisesRegex(sqlite3.Error, "did you mean 'key'", self.click, task)

    def test_a_refused_call_opens_no_transaction(self):
        circle = []
        circle.append(circle)
        self.note.enqueue(self.db, what={"ü": [1.5, None, (True,)]})
        self.db.rollback()
        for value in (circle, "\ud800", {"\ud800": 1}, [{1: 1}], float("inf"), {"a": {1}}):
            self.assertRaisesRegex(TypeError, "JSON cannot hold the arg", self.note.enqueue, self.db, what=value)
        self.assertRaisesRegex(TypeError, "cannot be called this way", self.note.enqueue, self.db, which=1)
        self.assertFalse(self.db.in_transaction)

    def test_a_connection_is_refused_after_it_has_opened_another_queue(self):
        self.click(self.pack)
        self.db.execute("""SELECT msg_open(?, '{"queue": "other", "sender_id": "other"}')""", (self.target,))
        self.assertRaisesRegex(sqlite3.ProgrammingError, "the queue 'other'", self.pack.enqueue, self.db)
        for queue in (self.queue, "third"):  # The name of the node stays the same.
            self.db.execute("SELECT msg_close()")
            self.assertRaisesRegex(sqlite3.Error, "closed", self.pack.enqueue, self.db)
            options = json.dumps({"queue": queue, "sender_id": "other"})
            self.db.execute("SELECT msg_open(?, ?)", (self.target, options))
            if queue == self.queue:
                self.click(self.pack)
        self.assertRaisesRegex(sqlite3.ProgrammingError, "the queue 'third'", self.pack.enqueue, self.db)

    def test_a_connection_that_one_application_has_accepted_is_still_refused_by_another(self):
        self.click(self.pack)
        other = msg.Tasks(self.tasks.path, self.target, queue="other").task(name="other")(lambda: None)
        self.assertRaisesRegex(sqlite3.ProgrammingError, "use the queue 'other'", other.enqueue, self.db)

    def keep(self, topic, keep_ms):
        with self.db:
            self.db.execute("INSERT OR REPLACE INTO msg_policies(topic, keep_ms) VALUES (?, ?)", (topic, keep_ms))

    def test_any_keep_ms_overrides_the_stored_default(self):
        def kept(topic):
            return column(self.db, "SELECT msg_policy(?, 'keep_ms')", topic)[0]

        # Released versions have stored these rows.
        topics = {"tasks.**": "tasks.a", "[t]asks.b": "tasks.b", "django.**": "django.a", "[d]jango.b": "django.b"}
        for row in (*topics, "mail.**"):
            self.keep(row, "7d")
        self.assertEqual([kept(topic) for topic in topics.values()], [WEEK_MS] * 4)
        self.keep("*", 5)
        self.assertEqual([kept(topic) for topic in topics.values()], [5] * 4)
        self.assertEqual(kept("mail.a"), WEEK_MS)
        self.keep("tasks.**", 6)  # An edited row is the application's own.
        self.assertEqual([kept(topic) for topic in topics.values()], [6, 6, 5, 5])

    def test_a_running_worker_follows_a_later_keep_ms(self):
        with self.db:
            self.tasks.task(name="turn_off")(lambda: self.keep("*", 0)).using(priority=1).enqueue(self.db)
            job = self.note.enqueue(self.db, "private")
        self.assert_runs("private")
        self.assertEqual(column(self.db, "SELECT id FROM msg_runs WHERE id = ?", job.id), [])


class MongoDB(Local):
    target = MONGODB
