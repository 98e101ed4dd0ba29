"""The doctor's advice moves the rows of an ordinary table named msg_jobs to the queue."""

import json
import os
import subprocess

from support import LAYOUT, MSG_SO, PATIENCE_S, SQLITE3, Case, main, stores_differ

FINDING = "SELECT value, advice FROM msg_doctor WHERE item = 'jobs outside the queue'"


class StrayJobs(Case):
    def follow_advice(self, rows: int) -> str:
        """Pastes the advice into a shell that continues after errors, and returns those errors."""
        [(count, advice)] = self.db().rows(FINDING)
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
        rows = self.db().rows("SELECT * FROM msg_jobs")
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
        options = self.db().column("SELECT DISTINCT quote(name) FROM msg_help WHERE kind = 'option'")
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

    def test_other_tables_of_that_name_get_no_such_advice(self) -> None:
        db = self.db()
        for definition in ("TABLE msg_jobs(topic, salary)", "VIRTUAL TABLE msg_jobs USING msg_jobs"):
            db.rows("CREATE " + definition)
            self.assertEqual(db.rows(FINDING), [])
            db.rows("DROP TABLE msg_jobs")


if __name__ == "__main__":
    main()
