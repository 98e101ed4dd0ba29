"""A task that calls job.complete() on a new connection takes the round trips that docs/operations/speed.md lists."""

import collections
import sqlite3
import sys
import uuid
from contextlib import closing
from urllib.parse import urlsplit

import sqlite_msg
from installed import MONGODB, SOURCE, Case, clock, column, needs

sys.path.append(str(SOURCE / "tests/mongo"))
from between import Between, is_sweep

TASKS = 30
BACKGROUND = TASKS // 2  # The cursor thread's commands pass the proxy too.


@needs("clock")
class MongoDB(Case):
    target = MONGODB

    def test_a_task_takes_ten_commands(self):
        link = Between(urlsplit(MONGODB).netloc)
        target = urlsplit(MONGODB)._replace(netloc=self.enterContext(link), query="directConnection=true")
        tasks = sqlite_msg.Tasks(self.folder / "shop.db", target.geturl(), queue="q" + uuid.uuid4().hex)
        positions = []

        @tasks.task(name="ship")
        def ship(n):
            positions.append(len(link.commands))
            with closing(sqlite3.connect(tasks.path, timeout=30)) as db, db:
                db.execute("INSERT INTO shipments VALUES (?)", [n])
                tasks.current_job.complete(db)

        db = self.enterContext(closing(tasks.connect()))
        db.execute("CREATE TABLE shipments(n)")
        with db:
            for n in range(TASKS + 2):
                ship.enqueue(db, n)
        with clock.paused():
            self.assertEqual(tasks.drain(), TASKS + 2)
        commands = link.commands[positions[1] : positions[-1]]  # The first task creates the indexes of runs.
        sent = [each[:2] for each in commands if each.name != "getMore" and not is_sweep(each)]
        self.assertLessEqual(len(sent), 10 * TASKS + BACKGROUND, collections.Counter(sent))
        self.assertCountEqual(column(db, "SELECT n FROM shipments"), range(TASKS + 2))
