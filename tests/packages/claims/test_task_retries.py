"""A task's max_attempts and backoff, which a starting worker stores in the task's own policy row."""

import logging
import sqlite3
import sys
import uuid
from contextlib import closing
from urllib.parse import urlsplit

import sqlite_msg as msg
from installed import MONGODB, SOURCE, Case, clock, needs

sys.path.append(str(SOURCE / "tests/mongo"))
from between import Between

HOUR_MS, WEEK_MS = 3_600_000, 7 * 86_400_000


def fail(*_):
    raise ConnectionError


class Local(Case):
    def setUp(self):
        super().setUp()
        self.queue = f"q{uuid.uuid4().hex}"
        self.addCleanup(logging.disable, logging.NOTSET)
        logging.disable()

    def new_tasks(self, **options):
        tasks = msg.Tasks(self.folder / "shop.db", self.target, queue=self.queue)
        self.task = tasks.task(name="a", **options)(fail)
        return tasks

    def sql(self, sql, *parameters):
        with closing(msg.Tasks(self.folder / "shop.db", self.target, queue=self.queue).connect()) as db, db:
            return db.execute(sql, parameters).fetchall()

    def rows(self):
        sql = "SELECT topic, max_attempts, backoff_ms, backoff_max_ms FROM msg_policies WHERE topic <> 'tasks.**'"
        return {topic: values for topic, *values in self.sql(sql)}

    def test_the_options_hold_for_the_jobs_of_every_sender(self):
        tasks = self.new_tasks(max_attempts=3, backoff_ms=0)
        tasks.handler("handler", max_attempts=2, backoff_ms=0)(fail)
        tasks.subscriber("event", name="subscriber", max_attempts=1)(fail)
        tasks.task(name="slow", backoff_ms="2h", backoff_max_ms="3h")(fail)
        tasks.drain()
        self.sql("INSERT INTO msg_jobs(topic, value) VALUES ('tasks.a', '{}'), ('tasks.slow', '{}'), ('handler', 1)")
        self.sql("SELECT msg_send('event', 1)")
        tasks.drain()
        self.assertCountEqual(
            self.sql("SELECT topic, state, attempts FROM msg_jobs"),
            [("tasks.a", "dead", 3), ("handler", "dead", 2), ("subscriber", "dead", 1), ("tasks.slow", "delayed", 1)],
        )
        self.assertEqual(self.rows()["[t]asks.slow"], [None, 2 * HOUR_MS, 3 * HOUR_MS])

    def test_the_options_beat_wider_rows_but_not_the_exact_row_or_the_job(self):
        def attempts(task):
            with closing(tasks.connect()) as db, db:
                job = task.enqueue(db)
            tasks.drain()
            return job.status()["attempts"]

        tasks = self.new_tasks(max_attempts=2, backoff_ms=0)
        self.sql("INSERT INTO msg_policies(topic, max_attempts, backoff_ms) VALUES ('*', 5, 9e6), ('tasks.*', 6, 9e6)")
        self.assertEqual(attempts(self.task), 2)
        self.sql("INSERT INTO msg_policies(topic, max_attempts) VALUES ('tasks.a', 3)")
        self.assertEqual([attempts(self.task), attempts(self.task.using(max_attempts=4))], [3, 4])
        self.sql("UPDATE msg_policies SET max_attempts = 'none', backoff_max_ms = 'none' WHERE topic = 'tasks.a'")
        self.assertEqual((attempts(self.task), self.rows()["tasks.a"]), (2, [None, None, "none"]))

    def test_the_row_follows_the_code_and_keeps_what_an_operator_has_set(self):
        self.new_tasks(max_attempts=2, backoff_ms=5).drain()
        self.new_tasks(backoff_max_ms=1).drain()
        self.assertEqual(self.rows(), {"[t]asks.a": [None, None, 1]})
        self.new_tasks().drain()
        self.assertEqual(self.rows(), {})
        for name in "high_water", "paused", "max_claimed", "rate_per_s", "keep_ms", "fair_groups":
            self.new_tasks(max_attempts=2).drain()
            self.sql(f"UPDATE msg_policies SET {name} = 1 WHERE topic = '[t]asks.a'")
            self.new_tasks().drain()
            found = self.sql(f"SELECT {name}, max_attempts FROM msg_policies WHERE topic = '[t]asks.a'")
            self.assertEqual(found, [(1, None)])
            self.sql("DELETE FROM msg_policies")

    def test_a_handler_shares_its_row_with_its_history(self):
        for options in {"max_attempts": 2}, {}:
            tasks = self.new_tasks()
            tasks.handler("h", **options)(fail)
            tasks.drain()
            found = self.sql("SELECT msg_policy('h', 'keep_ms'), msg_policy('h', 'max_attempts')")
            self.assertEqual(found, [(WEEK_MS, options.get("max_attempts"))])

    def test_a_worker_does_not_start_without_room_for_the_row(self):
        self.sql("INSERT INTO msg_policies(topic, keep_ms) SELECT 't' || key, 1 FROM json_each(?)", str([0] * 1000))
        with self.assertRaisesRegex(sqlite3.Error, r"asks\.a.* at most 1000 .*max_attempts"):
            self.new_tasks(max_attempts=1).drain()


class MongoDB(Local):
    target = MONGODB

    @needs("clock")
    def test_a_start_takes_few_commands_and_writes_only_changes(self):
        link = Between(urlsplit(MONGODB).netloc)
        self.target = urlsplit(MONGODB)._replace(netloc=self.enterContext(link), query="directConnection=true").geturl()
        for attempts, writes in (2, True), (2, False), (3, True), (None, True), (None, False):
            tasks = self.new_tasks()
            for n in range(100):
                tasks.task(name=f"t{n}", max_attempts=attempts)(fail)
            link.commands.clear()
            with clock.paused():
                tasks.drain()
            commands = [each for each in link.commands if each.collection == f"sq.records.{self.queue}"]
            self.assertLess(len(commands), 30, [each.name for each in commands])
            self.assertEqual(any(b"[t]asks." in each.body for each in commands), writes)
            self.assertEqual(len(self.rows()), 100 if attempts else 0)
