"""A program that ends right after its commit has still delivered its job to MongoDB."""

import sys
import uuid

from installed import MONGODB, Case, column, needs

PYTHON = """
import sqlite3, sys, sqlite_msg
db = sqlite3.connect("sender.db")
sqlite_msg.load(db)
with db:
    db.execute("CREATE TABLE orders(n)")
    db.execute("INSERT INTO orders VALUES (1)")
    sqlite_msg.enqueue(db, sys.argv[1], 1)
"""
NODE = """
const db = new (require("better-sqlite3"))("sender.db"), { enqueue, load } = require("sqlite-msg");
load(db);
db.transaction(() => (db.exec("CREATE TABLE orders(n)"), enqueue(db, process.argv[1], 1))).immediate();
"""


class MongoDB(Case):
    target = MONGODB

    def check(self, *command: str) -> None:
        topic = uuid.uuid4().hex
        self.run_program(*command, topic)
        self.assertEqual(column(self.connect(), "SELECT count(*) FROM msg_jobs WHERE topic = ?", topic), [1])

    def test_python_ends_with_an_open_connection(self) -> None:
        self.check(sys.executable, "-c", PYTHON)

    @needs("node")
    def test_the_event_loop_runs_empty(self) -> None:
        self.check("node", "-e", NODE)

    @needs("node")
    def test_process_exit(self) -> None:
        self.check("node", "-e", NODE + "process.exit();")
