"""An ordinary table named msg_jobs keeps a writable node from opening, and the doctor's advice moves its rows."""

import json
import os
import subprocess

from support import LAYOUT, MSG_SO, PATIENCE_S, SQLITE3, Case, Db, local_only, main, stores_differ

FINDING = "SELECT value, advice FROM msg_doctor WHERE item = 'jobs outside the queue'"
REFUSAL = "msg: MISUSE: the database has an ordinary table msg_jobs"


class StrayJobs(Case):
    def reader(self) -> Db:
        return self.db(options={"read_only": True})

    def follow_advice(self, rows: int) -> str:
        """Pastes the advice into a shell that continues after errors, and returns those errors."""
        [(count, advice)] = self.reader().rows(FINDING)
        self.assertEqual(count, str(rows))
        script = f".load '{MSG_SO}'\n.timeout {PATIENCE_S * 1000}\n{advice.split('one line: ')[1]}\n"
        return subprocess.run(
            [SQLITE3, self.path],
            input=script,
            env={**os.environ, "MSG_OPTIONS": json.dumps({"layout": LAYOUT})},
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
            check=False,
        ).stderr

    def test_rows_keep_their_options_and_triggers_enqueue_again(self) -> None:
        self.db().enqueue("t", "earlier")
        self.plain().executescript("""
            CREATE TABLE MSG_JOBS(id INTEGER PRIMARY KEY, "index", Topic, value, "group", delay_ms);
            INSERT INTO msg_jobs VALUES (1, 0, 't', x'ff', 'g', NULL), (2, 1, 't', 7, NULL, '2h');
            CREATE TABLE orders(item);
            CREATE TRIGGER ship AFTER INSERT ON orders
            BEGIN INSERT INTO msg_jobs(topic, value) VALUES ('t', new.item); END;
        """)
        rows = self.reader().rows("SELECT * FROM msg_jobs")
        self.assertEqual(self.follow_advice(2), "")
        db = self.db()
        db.rows("INSERT INTO orders VALUES ('tea')")
        self.assertCountEqual(
            db.rows('SELECT value, "group", state FROM msg_messages'),
            [("earlier", None, "ready"), (b"\xff", "g", "ready"), (7, None, "delayed"), ("tea", None, "ready")],
        )
        self.assertEqual(db.rows("SELECT * FROM msg_jobs_copy"), rows)
        self.assertEqual(db.rows(FINDING), [])

    def test_a_table_with_every_option_is_moved(self) -> None:
        options = self.db().column(
            "SELECT DISTINCT quote(name) FROM msg_help WHERE kind = 'option' AND internal IN (0, 1)"
        )
        self.plain().executescript(f"""
            CREATE TABLE msg_jobs(topic, value, options, {", ".join(options)});
            INSERT INTO msg_jobs(topic, value) VALUES ('t', 1);
        """)
        self.assertEqual(self.follow_advice(1), "")
        self.assertEqual(self.db().claim("t")["value"], 1)

    @stores_differ
    def test_a_refused_row_or_an_earlier_copy_loses_nothing(self) -> None:
        self.plain().executescript("CREATE TABLE msg_jobs(topic, value); INSERT INTO msg_jobs VALUES ('t', 1), ('', 2)")
        self.assertIn("msg: INVALID", self.follow_advice(2))
        self.plain().execute("CREATE TABLE msg_jobs AS SELECT 't' AS topic, 3 AS value")
        self.assertEqual(self.follow_advice(1), "")
        self.assertEqual(self.db().rows("SELECT topic, value FROM msg_jobs"), [("t", 3)])
        self.assertEqual(self.db().rows("SELECT * FROM msg_jobs_copy"), [("t", 1), ("", 2)])
        self.assertEqual(self.db().rows("SELECT value FROM msg_messages"), [(3,)])

    @stores_differ
    def test_a_node_opens_once_the_table_is_renamed(self) -> None:
        tool = self.plain()
        tool.executescript("CREATE TABLE Msg_Jobs(topic, value); INSERT INTO msg_jobs VALUES ('t', 1)")
        db = self.reader()
        self.assertFails(REFUSAL, db.open, "writer")
        self.assertEqual(db.rows("SELECT * FROM msg_topics"), [])
        tool.execute("ALTER TABLE msg_jobs RENAME TO strays")
        db.open("writer")
        db.rows("INSERT INTO msg_jobs(topic, value) SELECT * FROM strays")
        self.assertEqual(db.claim("t")["value"], 1)

    @local_only("A connection of the tests opens its node on MongoDB at once.")
    def test_the_default_node_is_refused_too_and_the_doctor_still_answers(self) -> None:
        self.db().enqueue("t")
        self.plain().execute("CREATE TABLE msg_jobs(topic, value)")
        db = self.db()
        self.assertFails(REFUSAL, db.claim, "t")
        self.assertEqual(db.one(FINDING), "0")
        unwritable = self.db(path=f"file:{self.path}?mode=ro", uri=True)
        self.assertEqual(unwritable.column("SELECT topic FROM msg_messages"), ["t"])

    @local_only("A connection of the tests opens its node on MongoDB at once.")
    def test_a_connection_that_only_inserts_is_refused_until_the_table_is_renamed(self) -> None:
        tool = self.plain()
        for renames_itself, name in (True, "first"), (False, "second"):
            tool.execute("CREATE TABLE msg_jobs(topic, value)")
            db = self.db()
            self.assertFails(REFUSAL, db.rows, "INSERT OR IGNORE INTO msg_jobs VALUES ('t', 0)")
            (db.con if renames_itself else tool).execute(f"ALTER TABLE msg_jobs RENAME TO {name}")
            db.rows(f"INSERT INTO {name} VALUES ('t', ?)", name)
            db.rows(f"INSERT INTO msg_jobs(topic, value) SELECT * FROM {name}")
            self.assertEqual(db.claim("t")["value"], name)

    def test_a_table_in_temp_or_an_attached_file_is_refused_too(self) -> None:
        for schema in "temp", "other":
            db = self.db()
            db.con.executescript(f"ATTACH ':memory:' AS other; CREATE TABLE {schema}.msg_jobs(topic)")
            self.assertFails(REFUSAL, db.open)

    @local_only("A connection of the tests opens its node on MongoDB at once.")
    def test_the_declared_table_opens_without_a_read_transaction(self) -> None:
        other = self.db()
        other.con.executescript("PRAGMA journal_mode = wal; CREATE VIRTUAL TABLE msg_jobs USING msg_jobs")
        other.enqueue("t")
        db = self.db()
        db.con.executescript("BEGIN; SELECT msg_open('local', NULL, 0)")
        other.enqueue("t")  # A snapshot from before this commit could not write.
        db.rows("INSERT INTO msg_jobs(topic) VALUES ('t')")
        db.rows("COMMIT")
        self.assertEqual(len(db.claims("t")), 3)

    def test_other_tables_of_that_name_get_no_such_advice(self) -> None:
        db = self.db()
        for definition in ("TABLE msg_jobs(topic, salary)", "VIRTUAL TABLE msg_jobs USING msg_jobs"):
            db.rows("CREATE " + definition)
            self.assertEqual(db.rows(FINDING), [])
            db.rows("DROP TABLE msg_jobs")


if __name__ == "__main__":
    main()
