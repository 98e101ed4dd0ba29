"""INSERT OR REPLACE replaces the waiting job of a key, unless a trigger has only inherited those words."""

# test-labels: one-layout
import sqlite3

import support

JOB = "INTO msg_jobs(topic, value, key) VALUES ('t', {}, 'k')"


class OrReplace(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.n = self.db()
        self.n.rows("CREATE TABLE orders(id INTEGER PRIMARY KEY, item)")
        self.n.rows("INSERT " + JOB.format("'old'"))

    def values(self) -> list[object]:
        return self.n.column("SELECT value FROM msg_jobs ORDER BY value")

    def set_trigger(self, *verbs: str) -> None:
        body = "".join(f"{verb} {JOB.format('new.item')};" for verb in verbs)
        self.n.rows("DROP TRIGGER IF EXISTS ship")
        self.n.rows(f"CREATE TRIGGER ship AFTER INSERT ON orders BEGIN {body} END")

    def test_only_replace_replaces(self) -> None:
        for verb in "INSERT OR REPLACE", "REPLACE", "WITH unused AS (SELECT 1) insert /* a */ or replace":
            self.n.rows(f"{verb} {JOB.format('?')}", verb)
            for other in "INSERT", "INSERT OR IGNORE", "INSERT OR ABORT":
                self.n.rows(other + " " + JOB.format("replace('a', 'a', 'b')"))
            self.assertEqual(self.values(), [verb])

    def test_each_row_follows_its_own_key_and_option(self) -> None:
        self.n.rows("""INSERT OR REPLACE INTO msg_jobs(topic, value, key, on_duplicate, options) VALUES
            ('t', 1, 'k', NULL, NULL), ('t', 2, NULL, '', '{"key": "k"}'), ('t', 3, 'k', 'ignore', NULL),
            ('t', 4, 'k', NULL, '{"on_duplicate": "ignore"}'), ('t', 5, 'k', 'keep', NULL),
            ('t', 6, NULL, NULL, NULL), ('t', 7, '', NULL, NULL), ('t', 8, 'other', NULL, NULL)""")
        self.assertEqual(self.values(), [2, 6, 7, 8])

    def test_other_tables_of_the_module_replace_too(self) -> None:
        self.n.rows("CREATE VIRTUAL TABLE temp.work USING msg_jobs(key, topic, value)")
        self.n.rows("REPLACE INTO work VALUES ('k', 't', 1)")
        self.assertEqual(self.values(), [1])
        self.n.rows("REPLACE INTO msg_messages(key, topic, value, exclusive) VALUES ('k', 't', 2, 1)")
        self.assertEqual(self.values(), [2])

    def test_a_rollback_brings_the_old_job_back(self) -> None:
        self.n.con.executescript(f"BEGIN; REPLACE {JOB.format(1)}; ROLLBACK")
        self.assertEqual(self.values(), ["old"])

    def test_a_trigger_that_says_replace_replaces(self) -> None:
        for verb in "insert\n  or\treplace", "REPLACE":
            self.set_trigger(verb)
            for outer in "INSERT", "INSERT OR REPLACE":
                self.n.rows(f"{outer} INTO orders(item) VALUES (replace(?, 'REPLACE INTO', ''))", verb + outer)
                self.assertEqual(self.values(), [verb + outer])

    def test_an_inherited_replace_does_not_repeat_a_finished_job(self) -> None:
        self.n.con.executescript("""
            SELECT msg_ack(id, token) FROM msg_claim('t');
            CREATE TABLE carts(item);
            CREATE TRIGGER buy AFTER INSERT ON carts BEGIN REPLACE INTO orders VALUES (1, new.item); END;
            CREATE TRIGGER edit AFTER UPDATE ON orders BEGIN INSERT INTO orders(item) VALUES (new.item); END""")
        for verbs in ["INSERT"], ["INSERT OR IGNORE"], ["INSERT", "REPLACE"]:
            self.set_trigger(*verbs)
            for sql in (
                "INSERT OR REPLACE INTO orders VALUES (1, 'a')",
                "REPLACE INTO orders VALUES (1, 'a'), (2, 'b')",
                "UPDATE OR REPLACE orders SET item = 'c' WHERE id = 1",
                "INSERT INTO carts VALUES ('d')",
            ):
                self.n.rows(sql)
                self.assertEqual(self.values(), [], (verbs, sql))

    def test_a_redefined_trigger_counts_for_the_same_statement(self) -> None:
        for begin, commit in ("SELECT 1", "SELECT 1"), ("BEGIN", "COMMIT"):
            self.n.rows(begin)
            for verb, item in ("INSERT", "lost"), ("REPLACE", begin), ("INSERT", "lost"):
                self.set_trigger(verb)
                self.n.rows("REPLACE INTO orders VALUES (1, ?)", item)
            self.n.rows(commit)
            self.assertEqual(self.values(), [begin])

    def test_an_unfinished_statement_does_not_count(self) -> None:
        self.set_trigger("INSERT")
        for (item,) in self.n.con.execute("REPLACE INTO orders VALUES (1, 'a'), (2, 'b'), (3, 'c') RETURNING item"):
            self.n.rows("REPLACE " + JOB.format("?"), item)
            self.assertEqual(self.values(), [item])

    def test_the_program_is_read_once_and_only_for_a_replace_with_a_key(self) -> None:
        compiled = []

        def authorize(action: int, table: str | None, *_: object) -> int:
            compiled.append((action, table))
            return sqlite3.SQLITE_OK

        self.n.enqueue("first", key="k", on_duplicate="replace")  # This creates an index, which ends a verdict.
        self.n.con.set_authorizer(authorize)
        self.set_trigger("INSERT")
        for into, columns, looks in (
            ("INSERT INTO msg_jobs(topic, key)", "'many', key", 0),
            ("REPLACE INTO msg_jobs(topic, key)", "'many', NULL", 0),
            ("REPLACE INTO msg_jobs(topic, key)", "'many', key", 1),
            ("REPLACE INTO orders(item)", "key", 1),
        ):
            sql = f"{into} SELECT {columns} FROM json_each('[1, 2, 3]')"
            compiled.clear()
            self.n.rows(sql)
            self.n.rows(sql)
            self.assertEqual(compiled.count((sqlite3.SQLITE_INSERT, "msg_jobs")), 2 + looks, sql)


if __name__ == "__main__":
    support.main()
