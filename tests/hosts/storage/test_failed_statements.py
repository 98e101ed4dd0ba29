"""No part of a statement that fails halfway is committed, even if SQLite gives that statement no savepoint."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager

from support import MONGODB, Case, local_only, main, stores_differ

SPOILED = "msg: MISUSE: the transaction is rolled back, because an UPDATE ... FROM"
# Each entry has a table, the column that names its rows, and a column that takes a number.
TABLES = (
    ("msg_jobs", "topic", "priority"),
    ("msg_messages", "topic", "priority"),
    ("msg_policies", "topic", "max_attempts"),
    ("msg_schedules", "name", "paused"),
    ("msg_subscriptions", "name", "ttl_ms"),
)


def update_from(table: str = "msg_jobs", key: str = "topic", column: str = "priority") -> str:
    return f"UPDATE {table} SET {column} = wanted.number FROM wanted WHERE wanted.label = {table}.{key}"


@stores_differ
class FailedStatements(Case):
    def setUp(self) -> None:
        super().setUp()
        self.q = self.db()
        self.q.con.executescript("""
            CREATE TABLE app(note);
            CREATE TABLE wanted(label, number);
            INSERT INTO wanted VALUES ('a', 1), ('b', 1), ('c', 'bad'), ('d', 1), ('e', 1);
            INSERT INTO msg_jobs(topic) SELECT label FROM wanted;
            INSERT INTO msg_policies(topic, max_attempts) SELECT label, 9 FROM wanted;
            INSERT INTO msg_schedules(name, schedule, topic) SELECT label, '@yearly', label FROM wanted;
            INSERT INTO msg_subscriptions(name, topic) SELECT label, 'event' FROM wanted;
        """)

    def queue(self) -> list[object]:
        return [self.q.rows(f"SELECT {key}, {column} FROM {table} ORDER BY 1") for table, key, column in TABLES]

    @contextmanager
    def queue_stays(self, commit_error: str | None = None) -> Iterator[None]:
        """Runs the body in a transaction that also writes a row of the application."""
        before = self.queue()
        self.run_each("DELETE FROM app; BEGIN; INSERT INTO app VALUES (1)")
        yield
        if commit_error:
            self.assertFails(commit_error, self.q.rows, "COMMIT")
        else:
            self.q.rows("COMMIT")
        self.assertFalse(self.q.con.in_transaction)
        self.assertEqual(self.q.column("SELECT note FROM app"), [] if commit_error else [1])
        self.assertEqual(self.queue(), before)

    def run_each(self, script: str) -> None:
        """Unlike executescript(), this does not commit first."""
        for sql in script.split(";"):
            self.q.rows(sql)

    def fail_in(self, sql: str) -> None:
        self.assertFails("msg: INVALID", self.q.rows, sql)

    def test_an_update_from_is_undone_or_fails_the_commit(self) -> None:
        for table in TABLES:
            for verb in "UPDATE", "UPDATE OR FAIL", "UPDATE OR IGNORE":
                with self.queue_stays(None if MONGODB else SPOILED):
                    self.fail_in(update_from(*table).replace("UPDATE", verb))

    def test_an_update_from_outside_a_transaction_is_undone(self) -> None:
        before = self.queue()
        for table in TABLES:
            self.fail_in(update_from(*table))
        with self.queue_stays():
            self.assertEqual(self.queue(), before)

    def test_other_statements_are_undone_and_let_the_transaction_commit(self) -> None:
        for table, key, column in TABLES:
            with self.queue_stays():
                self.fail_in(f"UPDATE {table} SET {column} = (SELECT number FROM wanted WHERE label = {key})")
        with self.queue_stays():
            self.fail_in("INSERT INTO msg_jobs(topic, priority) SELECT * FROM wanted")
            self.fail_in("INSERT INTO msg_jobs(topic, priority) VALUES ('x', 1), ('y', 'bad')")
            self.fail_in("INSERT INTO msg_policies(topic, max_attempts) SELECT label || 2, number FROM wanted")

    @local_only("A trigger on the store's table makes the later row fail.")
    def test_a_delete_is_undone(self) -> None:
        self.q.rows("""CREATE TRIGGER guard BEFORE DELETE ON msg_store_message WHEN old.topic = 'c'
                       BEGIN SELECT RAISE(ABORT, 'planned'); END""")
        with self.queue_stays():
            self.assertFails("planned", self.q.rows, "DELETE FROM msg_jobs WHERE topic IN (SELECT label FROM wanted)")

    def test_a_failure_before_any_change_lets_the_transaction_commit(self) -> None:
        self.q.rows("UPDATE wanted SET number = 1000 WHERE number = 1")  # The jobs have that priority already.
        with self.queue_stays():
            self.fail_in(update_from())
            self.fail_in(update_from() + " AND label = 'c'")

    def test_only_an_earlier_savepoint_undoes_the_failure(self) -> None:
        with self.queue_stays():
            self.run_each("SAVEPOINT outer; SAVEPOINT inner")
            self.fail_in(update_from())
            self.run_each("RELEASE inner; ROLLBACK TO outer")
        with self.queue_stays(None if MONGODB else SPOILED):
            self.q.rows("SAVEPOINT earlier")
            self.fail_in(update_from())
            self.run_each("RELEASE earlier; SAVEPOINT later")
            self.fail_in(update_from(*TABLES[2]))
            self.q.rows("ROLLBACK TO later")

    def test_a_savepoint_that_is_the_transaction_undoes_the_failure(self) -> None:
        before = self.queue()
        self.q.rows("SAVEPOINT whole")
        self.fail_in(update_from())
        self.run_each("ROLLBACK TO whole; RELEASE whole")
        self.assertEqual(self.queue(), before)

    def test_the_rule_holds_after_an_acknowledgement(self) -> None:
        id = self.q.enqueue("other")
        token = self.q.claim("other")["token"]
        policies = "SELECT DISTINCT max_attempts FROM msg_policies"
        self.q.rows("BEGIN")
        self.q.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", id, token)
        self.fail_in(update_from(*TABLES[2]))
        if MONGODB:
            self.q.rows("COMMIT")
        else:
            self.assertFails(SPOILED, self.q.rows, "COMMIT")
        self.assertEqual(self.q.column(policies), [9])
        self.assertEqual(self.q.state(id), None if MONGODB else "claimed")

    def test_or_fail_and_or_ignore_keep_the_rows_before_a_duplicate(self) -> None:
        rename = """UPDATE OR {} msg_policies SET topic = column2 FROM (VALUES ('{}', '{}'), ('d', 'e'))
                    WHERE topic = column1"""
        self.q.rows("BEGIN")
        self.assertFails("EXISTS", self.q.rows, rename.format("FAIL", "a", "x"), kind=sqlite3.IntegrityError)
        self.q.rows(rename.format("IGNORE", "b", "y"))
        self.q.rows("COMMIT")
        self.assertEqual(self.q.column("SELECT topic FROM msg_policies ORDER BY 1"), list("cdexy"))


if __name__ == "__main__":
    main()
