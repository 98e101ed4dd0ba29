"""A time column that is compared with seconds or with a date in text fails, instead of matching all rows or none."""

import datetime

import support

REFUSAL = "1000 * unixepoch("
JOB_TIMES = ["timestamp", "deliver_at", "delete_at", "since", "until"]
TIMES = {
    "msg_jobs": JOB_TIMES,
    "msg_messages": JOB_TIMES,
    "msg_runs": ["sent_at", "started_at", "finished_at"],
    "msg_locks": ["since", "until"],
    "msg_named_locks": ["since", "until"],
    "msg_participants": ["started_at", "last_seen"],
    "msg_schedules": ["next_at"],
    "msg_steps": ["recorded_at"],
    "msg_signals": ["sent_at"],
    "msg_history": ["time", "depth_time"],
    "msg_rates('1h', 'mail')": ["time"],
    "msg_cursors": ["last_event"],
    "msg_claim('mail')": ["timestamp", "deliver_at", "delete_at", "until"],
}


class TimeBounds(support.Case):
    def setUp(self):
        super().setUp()
        self.n = self.db()
        self.n.con.executescript("""
            INSERT INTO msg_policies(topic, keep_ms) VALUES ('mail', '1d');
            INSERT INTO msg_schedules(name, schedule, topic) VALUES ('yearly', '@yearly', 'other');
            INSERT INTO msg_jobs(topic) VALUES ('mail'), ('mail'), ('mail');
            SELECT msg_ack(id, token) FROM msg_claim('mail');
            SELECT id FROM msg_claim('mail', 1, '1h')""")

    def test_every_time_column_refuses_a_date_with_every_operator(self):
        for table, columns in TIMES.items():
            for column in columns:
                for term in "< ?", "<= ?", "> ?", ">= ?", f"> 0 AND {column} > ?", "BETWEEN 0 AND ?":
                    with self.subTest(table=table, column=column, term=term):
                        sql = f"SELECT * FROM {table} WHERE {column} {term} LIMIT 1"
                        self.assertIn("msg: INVALID", self.assertFails(REFUSAL, self.n.rows, sql, "2030-01-31"))
        self.assertEqual(len(self.n.claims("mail")), 1)

    def test_every_time_column_refuses_other_text(self):
        for table, columns in TIMES.items():
            for column in columns:
                for term, text in ("< ?", ""), ("BETWEEN ? AND 9e15", "7d"):
                    with self.subTest(table=table, column=column, term=term):
                        self.assertFails(REFUSAL, self.n.rows, f"SELECT * FROM {table} WHERE {column} {term}", text)
        self.assertEqual(len(self.n.claims("mail")), 1)

    def test_every_time_column_refuses_seconds(self):
        for table, columns in TIMES.items():
            for column in columns:
                for term in "< unixepoch()", "> 0 AND 1.8e9 <= @", "BETWEEN 0 AND '1800000000'":
                    with self.subTest(table=table, column=column, term=term):
                        sql = f"SELECT * FROM {table} WHERE {column} {term.replace('@', column)}"
                        self.assertFails("looks like seconds", self.n.rows, sql)
        self.assertEqual(len(self.n.claims("mail")), 1)

    def test_a_function_acts_on_no_job_that_seconds_select(self):
        self.n.rows("CREATE TABLE orders AS SELECT unixepoch('now', '+1 day') AS due")
        cancel = "SELECT msg_cancel(id) FROM orders, msg_jobs WHERE deliver_at > "
        for bound in "due", "unixepoch('now', '+1 day')":
            self.assertFails("looks like seconds", self.n.rows, cancel + bound)
            self.assertEqual(self.n.rows(f"{cancel} 1000 * {bound}"), [])
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_jobs"), 2)

    def test_a_julian_day_is_refused(self):
        self.assertFails("Julian day", self.n.rows, "DELETE FROM msg_jobs WHERE timestamp > julianday('now')")

    def test_a_blob_is_refused_too(self):
        for table, columns in TIMES.items():
            for column in columns:
                self.assertFails("compared with a blob", self.n.rows, f"SELECT * FROM {table} WHERE {column} < ?", b"7")

    def test_equality_with_text_matches_no_row(self):
        for table, columns in TIMES.items():
            for column in columns:
                if (table, column) == ("msg_claim('mail')", "until"):
                    continue  # A claim fails if it rejects all the jobs that it has leased.
                for condition in "= ''", "IN ('7d', 1)":
                    self.assertEqual(self.n.rows(f"SELECT * FROM {table} WHERE {column} {condition}"), [])
                self.assertEqual(self.n.rows(f"SELECT * FROM {table} WHERE {column} = ?", "7d"), [])

    def test_a_delete_changes_nothing_for_any_text(self):
        now = datetime.datetime.now(datetime.UTC)
        dates = [str(now), now.isoformat(), "20300131T0800", " 2030-01", "31.01.2030", "1/31/2030", "now"]
        dates += ["7d", "-7 days", "yesterday", "", " ", "inf", "nan", "0x10", "1e", "1,000"]
        for table, column in ("msg_jobs", "timestamp"), ("msg_runs", "finished_at"), ("msg_locks", "since"):
            before = self.n.rows(f"SELECT * FROM {table}")
            for date in dates:
                self.assertFails(REFUSAL, self.n.rows, f"DELETE FROM {table} WHERE {column} < ?", date)
            self.assertFails(REFUSAL, self.n.rows, f"DELETE FROM {table} WHERE datetime('now', '-1 day') > {column}")
            self.assertEqual(self.n.rows(f"SELECT * FROM {table}"), before)

    def test_numbers_stay_valid_also_in_text(self):
        counts = {"msg_jobs": 2, "msg_runs": 1, "msg_locks": 1, "msg_schedules": 1}
        for table, count in counts.items():
            sql = f"SELECT count(*) FROM {table} WHERE {TIMES[table][0]} > ?"
            for small in 5, "5", "20300131", "1.5", " 2e3 ", "-1":
                self.assertEqual(self.n.one(sql, small), count, (table, small))
            self.assertEqual(self.n.one(sql, "9000000000000"), 0)
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_rates('1h', 'mail') WHERE time > 5 AND acked"), 1)
        self.assertEqual(self.n.one("SELECT count(id) FROM msg_claim('mail') WHERE until > '5'"), 1)


if __name__ == "__main__":
    support.main()
