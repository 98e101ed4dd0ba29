"""The views and triggers of an untrusted file may use the counts and the pure functions, and nothing else."""

# test-labels: one-layout
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import support
from support import SOURCE, Case, Db, main

TABLES = {"msg_queues", "msg_topics", "msg_sets", "msg_history", "msg_rates"}
FUNCTIONS = {
    "msg_contains": """('{"a": 1}', '{"a": 1}')""",
    "msg_duration_ms": "('1s')",
    "msg_skip_reason": """('a', '["b"]', '["a"]')""",
    "msg_sparkline": "(1)",
    "msg_topic_matches": "('a*', 'ab')",
    "msg_version": "()",
}
ADVICE = "SELECT advice FROM msg_doctor WHERE item = 'trusted schema'"


def through_view(db: Db, select: str) -> list[tuple[object, ...]]:
    db.con.executescript(f"DROP VIEW IF EXISTS v; CREATE VIEW v AS {select}")
    return db.rows("SELECT * FROM v")


class Innocuous(Case):
    def setUp(self) -> None:
        super().setUp()
        self.n = self.db()
        self.n.rows("PRAGMA trusted_schema = OFF")

    def test_msg_help_and_the_reference_list_exactly_these_names(self) -> None:
        marked = dict(self.n.rows("SELECT name, internal FROM msg_help WHERE innocuous"))
        self.assertCountEqual(marked, [*TABLES, *FUNCTIONS])
        page = Path(SOURCE, "docs/reference/functions.md").read_text("utf-8")
        listed = re.findall(r"msg_\w+", page.split("*innocuous* names:\n\n")[1].split("\n\n")[0])
        self.assertCountEqual(listed, [name for name, internal in marked.items() if not internal])

    @support.stores_differ
    def test_a_stored_view_shows_the_counts(self) -> None:
        self.n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('mail', '1h')")
        self.n.enqueue("mail")
        self.n.enqueue("mail", part_of="letters")
        self.n.rows("SELECT msg_ack(id, token) FROM msg_claim('mail')")
        self.n.rows("SELECT msg_sample()")
        for table in TABLES:
            with self.subTest(table):
                self.assertTrue(through_view(self.n, f"SELECT * FROM {table}"))
                self.assertFails("may not be modified", self.n.rows, f"DELETE FROM {table}")
        self.assertEqual(through_view(self.n, "SELECT topic, depth FROM msg_topics"), [("mail", 1)])

    @support.local_only("The connection must have no node.")
    def test_a_stored_view_calls_the_pure_functions_without_a_node(self) -> None:
        for name, arguments in FUNCTIONS.items():
            select = f"SELECT {name}{arguments}"
            self.assertEqual(through_view(self.n, select), self.n.rows(select))
        self.assertIsNone(self.n.one("SELECT msg_node_serial()"))

    def test_every_other_function_is_refused(self) -> None:
        for name, count in self.n.rows("SELECT name, narg FROM pragma_function_list WHERE name GLOB 'msg_*'"):
            if name not in FUNCTIONS:
                with self.subTest(name, count=count):
                    select = f"SELECT {name}({', '.join(['NULL'] * count)})"
                    self.assertFails(f"unsafe use of {name}()", through_view, self.n, select)

    def test_every_other_table_is_refused(self) -> None:
        names = set(self.n.column("SELECT name FROM pragma_module_list WHERE name GLOB 'msg_*'"))
        for name in names - TABLES - {"msg_queue"}:  # That stub has no table of its own name.
            with self.subTest(name):
                self.assertFails(f'unsafe use of virtual table "{name}"', through_view, self.n, f"SELECT 1 FROM {name}")

    def test_the_doctor_warns_only_of_the_other_names(self) -> None:
        self.n.con.executescript("""
            CREATE TABLE log(msg_id, my_msg_jobs);
            CREATE VIEW msg_depths AS SELECT msg_sparkline(depth), msg_topic_matches('*', topic) FROM msg_topics;
            CREATE TRIGGER note AFTER DELETE ON log BEGIN INSERT INTO log(msg_id) SELECT depth FROM msg_queues; END;
            CREATE VIEW plain AS SELECT msg_id, my_msg_jobs FROM log""")
        self.assertIsNone(self.n.one(ADVICE))
        for select in ("* FROM MSG_JOBS", '* FROM msg_topics, "msg_locks"', "msg_policy('t')", "msg_node_serial()"):
            with self.subTest(select):
                self.assertFails("unsafe use", through_view, self.n, "SELECT " + select)
                self.assertIn("not innocuous", self.n.one(ADVICE))
        self.n.con.executescript("""
            DROP VIEW v; CREATE TRIGGER send AFTER INSERT ON log BEGIN SELECT msg_enqueue('t', 1); END""")
        self.assertIn("not innocuous", self.n.one(ADVICE))


class FirstCall(Case):
    def setUp(self) -> None:
        super().setUp()
        self.plain().executescript("""
            CREATE VIEW depths AS SELECT topic, depth FROM msg_topics;
            CREATE TABLE notes(msg_id);
            CREATE TRIGGER copy AFTER INSERT ON notes BEGIN INSERT INTO notes SELECT topic FROM msg_topics; END;
        """)

    def untrusting(self) -> closing[sqlite3.Connection]:
        con = support.connect(self.path)
        con.execute("PRAGMA trusted_schema = OFF")
        return closing(con)

    @support.local_only("The default target is local.")
    def test_a_view_opens_the_files_own_queue(self) -> None:
        self.db().enqueue("mail")
        with self.untrusting() as con:
            self.assertEqual(con.execute("SELECT * FROM depths").fetchall(), [("mail", 1)])

    @support.mongodb_only("MSG_TARGET names a server.")
    def test_the_schema_cannot_open_a_server(self) -> None:
        before = Path(self.path).read_bytes()
        with self.untrusting() as con:
            for sql in ("SELECT * FROM depths", "INSERT INTO notes(msg_id) VALUES (1)"):
                self.assertFails("MISUSE: the file's untrusted schema may not open MSG_TARGET", con.execute, sql)
            self.assertEqual(con.execute("SELECT msg_node_serial()").fetchall(), [(None,)])
            self.assertEqual(Path(self.path).read_bytes(), before)
            con.execute("SELECT msg_open(), msg_enqueue('mail', 1)").fetchall()
            self.assertEqual(con.execute("SELECT * FROM depths").fetchall(), [("mail", 1)])

    @support.mongodb_only("MSG_TARGET names a server.")
    def test_the_users_own_sql_and_a_trusted_schema_open_it(self) -> None:
        self.db().enqueue("mail")
        for script, source in (
            ("", "MSG_TOPICS"),
            ("CREATE TEMP VIEW own AS SELECT * FROM msg_topics", "own"),
            ("PRAGMA trusted_schema = ON", "depths"),
        ):
            with self.subTest(source), self.untrusting() as con:
                con.executescript(script)
                self.assertEqual(con.execute(f"SELECT topic, depth FROM {source}").fetchall(), [("mail", 1)])


if __name__ == "__main__":
    main()
