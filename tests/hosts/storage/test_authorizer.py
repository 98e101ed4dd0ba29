"""An authorizer that hides a part of our tables makes a call fail, and never makes it lose something."""

# test-labels: local-only
import json
import sqlite3
from sqlite3 import SQLITE_DENY, SQLITE_IGNORE, SQLITE_INSERT, SQLITE_READ, SQLITE_UPDATE

import support

SUBSCRIBE = "INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.paid')"


def hide(db: support.Db, answer: int, *question: int | str) -> None:
    """The question consists of an action, a table and perhaps a column."""
    db.con.set_authorizer(lambda *asked: answer if asked[:len(question)] == question else sqlite3.SQLITE_OK)


class Authorizer(support.Case):
    def test_whatever_is_ignored_in_any_table_is_noticed(self) -> None:
        db = self.db("a")
        tables = json.loads(db.one("SELECT msg_create_tables()"))
        tables.remove("msg_store_outbox")  # A local node does not use it.
        questions: list[tuple[int | str, ...]] = []
        for table in tables:
            has_rowid = not db.one("SELECT wr FROM pragma_table_list(?)", table)
            questions.append((SQLITE_INSERT, table))
            for column, is_key in db.rows("SELECT name, pk FROM pragma_table_info(?)", table):
                questions.append((SQLITE_READ, table, column))
                if not (has_rowid and is_key):  # SQLite changes a rowid all the same.
                    questions.append((SQLITE_UPDATE, table, column))
        for question in questions:
            with self.subTest(question):
                hide(db, SQLITE_IGNORE, *question)
                self.assertIn(f"table {question[1]},", self.assertFails("SQLITE_IGNORE", db.enqueue, "t"))
        hide(db, SQLITE_IGNORE, SQLITE_READ, "orders")
        db.enqueue("t", 1)
        self.assertEqual(db.column("SELECT value FROM msg_jobs"), [1])

    def test_an_event_is_not_stored_without_the_jobs_of_hidden_subscriptions(self) -> None:
        hidden = [(answer, *column) for answer in (SQLITE_IGNORE, SQLITE_DENY) for column in ([], ["kind"], ["body"])]
        for i, (answer, *column) in enumerate(hidden):
            owner = self.db("owner", path=f"{self.path}{i}")
            early, opened, new = (self.db(path=owner.path) for _ in range(3))
            for publisher in early, opened, new:
                hide(publisher, answer, SQLITE_READ, "msg_store_record", *column)
            early.open()  # The table does not exist yet.
            early.send("news")
            owner.rows(SUBSCRIBE)
            for name, publisher in ("early", early), ("first send", new):
                with self.subTest(name, answer=answer, column=column):
                    self.assertFails("AUTH", publisher.send, "order.paid")
            with self.subTest("opened", answer=answer, column=column):
                self.assertFails("AUTH", opened.rows, "SELECT msg_open(), msg_send('order.paid', 1)")
            self.assertEqual(owner.column("SELECT topic FROM msg_messages"), ["news"])
            for publisher in early, opened, new:
                publisher.con.set_authorizer(None)
                publisher.send("order.paid")
            self.assertEqual(owner.column("SELECT topic FROM msg_jobs"), ["billing"] * 3)

    def test_a_step_is_not_lost_in_a_table_that_it_creates(self) -> None:
        db = self.db("a")
        id = db.enqueue("t")
        hide(db, SQLITE_IGNORE, SQLITE_INSERT, "msg_store_step")
        self.assertFails("inserting into table msg_store_step", db.one, "SELECT msg_signal(?, 'paid')", id)

    def test_jobs_need_no_right_to_the_subscriptions(self) -> None:
        self.db("owner").rows(SUBSCRIBE)
        db = self.db()
        hide(db, SQLITE_DENY, SQLITE_READ, "msg_store_record")
        db.enqueue("t", 1)
        self.assertEqual(db.column("SELECT msg_ack(id) FROM msg_claim('t')"), [1])


if __name__ == "__main__":
    support.main()
