"""The packages' workers with the setting intake."""

import json
import sqlite3

import sqlite_msg
from installed import MONGODB, Case, column, needs, until
from test_django import Project

TABLE = "CREATE TABLE outgoing(id INTEGER PRIMARY KEY, topic TEXT NOT NULL, value JSON, options TEXT, error TEXT)"
INSERT = "INSERT INTO outgoing(topic, value, options) VALUES (?, ?, ?)"

# The handler adds an urgent row during a backlog, in which the worker claims only inside its transactions.
NODE_WORKER = """
const Database = require("better-sqlite3");
const { load, Worker } = require("sqlite-msg");
const db = new Database("shop.db");
load(db, process.env.MSG_TARGET, { intake: "outgoing" });
const seen = [];
function handle(job) {
  seen.push(job.value);
  if (job.value === 1) db.prepare(process.argv[1]).run("node", "urgent", '{"priority": 1}');
}
new Worker(db, "node", handle, { idleMs: 0, batch: 1 }).run().then(() => console.log(JSON.stringify(seen)));
"""


class Local(Case):
    def setUp(self):
        super().setUp()
        self.app = sqlite3.connect(self.folder / "shop.db", isolation_level=None)
        self.addCleanup(self.app.close)
        self.app.executescript(f"PRAGMA journal_mode = wal; {TABLE}")

    def connect_with_intake(self):
        db = sqlite3.connect(self.folder / "shop.db")
        self.addCleanup(db.close)
        sqlite_msg.load(db, self.target, intake="outgoing")
        return db

    def insert(self, topic, *values):
        self.app.executemany(INSERT, [(topic, value, None) for value in values])

    def assert_urgent_row_overtook(self, seen):
        self.assertLessEqual(seen.index("urgent"), 2)
        self.assertEqual([value for value in seen if value != "urgent"], [1, 2, 3, 4, 5])

    def test_a_busy_python_worker(self):
        db, seen = self.connect_with_intake(), []

        def handle(job):
            seen.append(job.value)
            if job.value == 1:
                db.execute(INSERT, ("python", "urgent", '{"priority": 1}'))

        self.insert("python", 1, 2, 3, 4, 5)
        sqlite_msg.Worker(db, "python", handle, idle_ms=0, batch=1).run()
        self.assert_urgent_row_overtook(seen)

    def test_a_python_worker_that_claims_on_a_second_connection(self):
        tasks, seen = sqlite_msg.Tasks(self.folder / "shop.db", self.target, intake="outgoing"), []
        tasks.handler("concurrent")(lambda message: seen.append(message.value))
        self.insert("concurrent", 1, 2, 3)
        with tasks.worker(threads=2):
            until(lambda: len(seen) == 3)
        self.assertEqual(sorted(seen), [1, 2, 3])

    @needs("node")
    def test_a_busy_node_worker(self):
        self.insert("node", 1, 2, 3, 4, 5)
        self.assert_urgent_row_overtook(json.loads(self.run_program("node", "-e", NODE_WORKER, INSERT)))

    def test_tasks_take_text_and_blobs(self):
        tasks, seen = sqlite_msg.Tasks(self.folder / "shop.db", self.target, intake="outgoing"), []
        tasks.task(name="thumbnail")(lambda photo_id: seen.append(photo_id))
        self.insert("tasks.thumbnail", '{"args": [7], "kwargs": {}}', b'{"args": [], "kwargs": {"photo_id": 8}}')
        tasks.drain()
        self.assertEqual(seen, [7, 8])


class OnMongoDB(Local):
    target = MONGODB


class Django(Project):
    def test_the_worker_command(self):
        app = sqlite3.connect(self.folder / "shop.db", isolation_level=None)
        self.addCleanup(app.close)
        app.executescript(f"{TABLE}; CREATE TABLE app_note(id INTEGER PRIMARY KEY, text, count)")
        app.execute(INSERT, ("django.default", '{"task": "app.tasks.note", "args": ["moved"], "kwargs": {}}', None))
        self.manage("msg_worker", "--burst", MSG_OPTIONS='{"intake": "outgoing"}')
        self.assertEqual(column(app, "SELECT text FROM app_note"), ["moved"])
