"""A task that calls job.complete() on a new connection takes the round trips that docs/operations/speed.md lists."""

import collections
import sqlite3
import sys
import uuid
from contextlib import closing
from urllib.parse import urlsplit

import sqlite_msg
from installed import MONGODB, SOURCE, Case, clock, column, needs
from sqlite_msg._tasks.worker import TaskWorker

sys.path.append(str(SOURCE / "tests/mongo"))
from between import Between, is_sweep

TASKS = 30
BACKGROUND = TASKS // 2  # The cursor thread's commands pass the proxy too.


@needs("clock")
class MongoDB(Case):
    target = MONGODB

    def setUp(self):
        super().setUp()
        self.link = Between(urlsplit(MONGODB).netloc)
        target = urlsplit(MONGODB)._replace(netloc=self.enterContext(self.link), query="directConnection=true")
        self.tasks = sqlite_msg.Tasks(self.folder / "shop.db", target.geturl(), queue="q" + uuid.uuid4().hex)
        self.positions = []

    def ship(self, n):
        self.positions.append(len(self.link.commands))
        with closing(sqlite3.connect(self.tasks.path, timeout=30)) as db, db:
            db.execute("INSERT INTO shipments VALUES (?)", [n])
            self.tasks.current_job.complete(db)

    def assert_commands(self, count, enqueue, **options):
        db = self.enterContext(closing(self.tasks.connect()))
        db.execute("CREATE TABLE shipments(n)")
        with db:
            for n in range(TASKS + 2):
                enqueue(db, n)
        with clock.paused(), closing(self.tasks._connect_worker()) as own:
            self.tasks._declare(own)
            worker = TaskWorker(self.tasks, own, idle_ms=0, handle_signals=False, **options)
            self.assertEqual(worker.run(), TASKS + 2)
        commands = self.link.commands[self.positions[1] : self.positions[-1]]  # The first task creates indexes.
        sent = [each[:2] for each in commands if each.name != "getMore" and not is_sweep(each)]
        self.assertLessEqual(len(sent), count * TASKS + BACKGROUND, collections.Counter(sent))
        self.assertCountEqual(column(db, "SELECT n FROM shipments"), range(TASKS + 2))

    def test_a_task_takes_eight_commands(self):
        self.assert_commands(8, self.tasks.task(name="ship")(lambda n: self.ship(n)).enqueue, batch=1)

    def test_quick_tasks_share_the_two_commands_of_their_claims(self):
        self.assert_commands(6.25, self.tasks.task(name="ship")(lambda n: self.ship(n)).enqueue)

    def test_a_task_with_a_step_takes_fifteen(self):
        task = self.tasks.task(name="ship")(lambda n: self.tasks.current_job.step("ship", self.ship, n))
        self.assert_commands(15, task.enqueue, batch=1)

    def test_a_responder_takes_nine(self):
        self.tasks.responder("ship")(lambda call: self.ship(call.value))
        self.assert_commands(9, lambda db, n: sqlite_msg.enqueue(db, "ship", n, call_timeout_ms="1h"), batch=1)
