"""SELECT * FROM msg_jobs shows a job, and an INSERT that relies on the order of the columns is not misread."""

# test-labels: one-layout
import support

COLUMNS = ["id", "topic", "state", "attempts", "value", "reason", "key", "group", "priority", "timestamp", "deliver_at"]


class JobColumns(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.n = self.db()
        self.n.con.executescript("""
            INSERT INTO msg_jobs(topic, value, key, "group", priority) VALUES ('mail', 'a', 'k', 'g', 7);
            SELECT msg_reject(id, 'bad address', token) FROM msg_claim('mail');
            INSERT INTO msg_jobs(topic, value) VALUES ('mail', 'b'), ('bill', 'c');
            CREATE TABLE archive AS SELECT * FROM msg_jobs WHERE state = 'dead'""")

    def jobs(self) -> list[tuple[str, str]]:
        return self.n.rows("SELECT value, state FROM msg_jobs ORDER BY value")

    def test_an_archive_identifies_its_jobs(self) -> None:
        [row] = self.n.dicts("SELECT * FROM archive")
        self.assertEqual(list(row), COLUMNS)
        self.assertEqual(list(row.values())[1:9], ["mail", "dead", 1, "a", "bad address", "k", "g", 7])
        self.n.rows("DELETE FROM msg_jobs WHERE id IN (SELECT id FROM archive)")
        self.assertEqual(self.jobs(), [("b", "ready"), ("c", "ready")])

    def test_an_archive_is_enqueued_again_only_with_named_columns(self) -> None:
        self.n.rows("DELETE FROM msg_jobs")
        error = self.assertFails("msg: INVALID", self.n.rows, "INSERT INTO msg_jobs SELECT * FROM archive")
        self.assertEqual(self.jobs(), [])
        self.n.rows(error.split("as in ")[1])
        self.assertEqual(self.jobs(), [("a", "ready")])

    def test_an_insert_of_two_unnamed_columns_fails(self) -> None:
        before = self.jobs()
        self.n.con.executescript("""
            CREATE TABLE orders(item);
            CREATE TRIGGER ship AFTER INSERT ON orders BEGIN INSERT INTO msg_jobs VALUES ('ship', new.item); END""")
        for sql in "msg_jobs VALUES ('t', 1)", "msg_jobs SELECT topic, value FROM archive", "orders VALUES (1)":
            self.assertFails("11 columns but 2 values", self.n.rows, f"INSERT INTO {sql}")
        self.assertEqual(self.jobs(), before)

    def test_a_reflected_table_can_write_all_its_columns(self) -> None:
        self.assertEqual(self.n.column("SELECT name FROM pragma_table_info('msg_jobs')"), COLUMNS)
        names, marks = ", ".join(f'"{name}"' for name in COLUMNS), ", ".join("?" * len(COLUMNS))
        new = dict.fromkeys(COLUMNS) | {"topic": "ship", "value": "d"}
        self.n.rows(f"INSERT INTO msg_jobs({names}) VALUES ({marks})", *new.values())
        [row] = self.n.dicts("SELECT * FROM msg_jobs WHERE topic = 'ship'")
        row["priority"] = 3
        self.n.rows(f"UPDATE msg_jobs SET ({names}) = ({marks}) WHERE id = ?", *row.values(), row["id"])
        self.assertEqual(self.n.dicts("SELECT * FROM msg_jobs WHERE topic = 'ship'"), [row])

    def test_a_declared_table_shows_its_list_or_else_the_same_columns(self) -> None:
        self.n.con.executescript("""
            CREATE VIRTUAL TABLE temp.pairs USING msg_jobs(topic, value);
            CREATE VIRTUAL TABLE temp.work USING msg_jobs;
            INSERT INTO pairs VALUES ('ship', 'd')""")
        self.assertEqual(self.n.rows("SELECT * FROM pairs WHERE topic = 'ship' AND state = 'ready'"), [("ship", "d")])
        self.assertEqual(self.n.column("SELECT name FROM pragma_table_info('work')"), COLUMNS)


if __name__ == "__main__":
    support.main()
