"""A typed queue of version 0.8.0 or earlier can be dropped, and refuses everything else."""

from pathlib import Path

import support

REFUSAL = "msg: UNSUPPORTED: tables of the module msg_queue cannot be created, read or written: use msg_jobs"
# These are stored arguments, each with the visible columns that they gave.
DEFINITIONS = {
    "topic='orders', customer TEXT, total REAL": ["customer", "total", "msg_id"],
    "total\tINTEGER, topic = 'a=b', hide_id = 1, exclusive=0, node=\"ann\"": ["total"],
    "\"topic\"='t', hide_id=0, order, first ANY, größe$ NUMERIC": ["order", "first", "größe$", "msg_id"],
    "topic=t, \"a = b\" TEXT, [c d] INT, `e``f`, topic TEXT": ["a = b", "c d", "e`f", "topic", "msg_id"],
}


class TypedQueueStub(support.Case):
    def stored(self, arguments, *statements):
        """Returns a node on a file that has the typed queue 'orders', and the objects that `statements` create."""
        file = self.plain()
        for sql in statements:
            file.execute(sql)
        file.execute("PRAGMA writable_schema = ON")
        sql = f"CREATE VIRTUAL TABLE orders USING msg_queue({arguments})"
        file.execute("INSERT INTO sqlite_schema VALUES ('table', 'orders', 'orders', 0, ?)", [sql])
        file.execute("PRAGMA writable_schema = RESET")
        return self.db()

    def test_it_declares_its_columns_and_can_be_dropped(self):
        for arguments, columns in DEFINITIONS.items():
            with self.subTest(arguments):
                db = self.stored(arguments)
                self.assertEqual(db.column("SELECT name FROM pragma_table_info('orders')"), columns)
                db.rows("DROP TABLE orders")
                self.assertEqual(db.rows("SELECT name FROM sqlite_schema WHERE name = 'orders'"), [])

    def test_it_refuses_creating_reading_and_writing(self):
        db = self.stored("topic='orders', total REAL")
        db.enqueue("orders", '{"total": 7}')
        for sql in (
            "CREATE VIRTUAL TABLE other USING msg_queue(topic='t', n)",
            "SELECT total FROM orders WHERE msg_state = 'ready'",
            "INSERT INTO orders VALUES (1, NULL)",
            "INSERT OR IGNORE INTO orders(total, msg_key) VALUES (1, 'k')",
            "UPDATE orders SET total = 2",
            "DELETE FROM orders",
        ):
            with self.subTest(sql):
                self.assertFails(REFUSAL, db.rows, sql)
        db.rows("DROP TABLE orders")
        self.assertEqual(db.rows("SELECT topic, value ->> 'total' FROM msg_jobs"), [("orders", 7)])

    def test_a_trigger_loses_no_job_and_lets_the_schema_change(self):
        db = self.stored(
            "topic='orders', total REAL",
            "CREATE TABLE sale(total)",
            "CREATE TRIGGER sold AFTER INSERT ON sale BEGIN INSERT INTO orders(total) VALUES (new.total); END",
            "CREATE VIEW totals AS SELECT total, msg_attempts FROM orders",
        )
        self.assertFails(REFUSAL, db.rows, "INSERT INTO sale VALUES (7)")
        db.rows("ALTER TABLE sale RENAME TO sales")
        db.rows("VACUUM")
        self.assertEqual(db.rows("SELECT * FROM sales"), [])
        self.assertEqual(db.one("PRAGMA integrity_check"), "ok")

    def test_the_upgrade_step_of_the_changelog(self):
        db = self.stored(
            "topic='orders', total REAL",
            "CREATE TABLE sales(total)",
            "CREATE TRIGGER sold AFTER INSERT ON sales BEGIN INSERT INTO orders(total) VALUES (new.total); END",
        )
        section = Path(support.SOURCE, "CHANGELOG.md").read_text("utf-8").split("### Replacing a typed queue")[1]
        *changes, query = section.split("\n\n")[2].splitlines()
        db.con.executescript("".join(changes) + "INSERT INTO sales VALUES (7)")
        self.assertEqual([total for _, total in db.rows(query)], [7])


if __name__ == "__main__":
    support.main()
