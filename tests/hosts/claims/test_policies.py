"""The table msg_policies: writing, validation and transactions."""
# test-labels: one-layout
import sqlite3

import support

LIMITS = "SELECT topic, high_water FROM msg_policies ORDER BY topic"
INSERT = "INSERT INTO msg_policies(topic, high_water) VALUES"


class Policies(support.Case):
    def test_rows_are_written_and_shared(self):
        db = self.db("a")
        self.assertEqual(db.rows(LIMITS), [])
        db.rows("INSERT INTO msg_policies VALUES('o.*', '100', 50.0, 'wait', '2s', 'true', 0, 3, '0.5', 4, 10, '1m')")
        db.rows("UPDATE msg_policies SET paused = 1, max_claimed = NULL")
        row = ["o.*", 100, 50, "wait", 2000, 1, 1, None, 0.5, 4, 10, 60000]
        self.assertEqual(self.worker("b").rows("SELECT * FROM msg_policies"), [row])
        self.assertEqual(self.db("c", {"queue": "other"}).rows(LIMITS), [])
        self.assertFails("READONLY", self.db("d", {"read_only": True}).rows, "DELETE FROM msg_policies")

        db.rows("UPDATE msg_policies SET topic = 'p'")
        self.assertFails("exists already", db.rows, INSERT + "('p', 1)", kind=sqlite3.IntegrityError)
        db.rows("INSERT OR IGNORE INTO msg_policies(topic, high_water) VALUES('p', 1), ('q', 2)")
        self.assertFails("exists already", db.rows, "UPDATE msg_policies SET topic = 'q' WHERE topic = 'p'")
        self.assertEqual(db.rows(LIMITS), [("p", 100), ("q", 2)])
        db.rows("REPLACE INTO msg_policies(topic) VALUES('p')")
        db.rows("DELETE FROM msg_policies WHERE topic = 'q'")
        self.assertEqual(db.rows(LIMITS), [("p", None)])

    def test_a_bad_row_changes_nothing(self):
        db = self.db("a")
        db.rows("INSERT INTO msg_policies(topic, high_water, low_water, backoff_ms) VALUES('t', 10, 5, 100)")
        before = db.rows("SELECT * FROM msg_policies")
        for change, text in {
            "topic = NULL": "topic",
            "topic = ''": "empty",
            "topic = '/(/'": "/(/",
            "high_water = 0": "high_water must be an integer from 1",
            "high_water = 10.5": "high_water must be an integer",
            "high_water = NULL": "high_water is needed",
            "high_water = 'none'": "high_water is needed",
            "high_water = NULL, low_water = NULL, on_full = 'reject'": "high_water is needed",
            "high_water = NULL, low_water = NULL, wait_ms = 5": "high_water is needed",
            "max_claimed = 'None'": "'none' or NULL",
            "low_water = 10": "low_water must be below",
            "on_full = 'drop'": "'drop_oldest'",
            "wait_ms = 'soon'": "wait_ms",
            "fair = 2": "fair",
            "paused = x'01'": "paused",
            "max_claimed = -1": "max_claimed",
            "rate_per_s = 0": "rate_per_s",
            "rate_per_s = 'nan'": "rate_per_s",
            "rate_per_s = '5/s'": "rate_per_s",
            "max_attempts = 0": "max_attempts",
            "backoff_max_ms = 99": "backoff_max_ms must not be below",
        }.items():
            with self.subTest(change):
                self.assertIn(text, self.assertFails("msg: INVALID", db.rows, "UPDATE msg_policies SET " + change))
        self.assertFails("policy 'bad'", db.rows, INSERT + "('good', 1), ('bad', 0)")
        self.assertEqual(db.rows("SELECT * FROM msg_policies"), before)

    def test_edits_follow_the_transaction(self):
        db, other = self.db("a"), self.db("b")
        db.con.executescript(f"BEGIN; {INSERT}('gone', 1); ROLLBACK")
        db.con.executescript(f"""BEGIN; SAVEPOINT s; {INSERT}('a', 1); RELEASE s;
            SAVEPOINT s; {INSERT}('b', 2); DELETE FROM msg_policies WHERE topic = 'a'; ROLLBACK TO s""")
        self.assertFails("INVALID", db.rows, INSERT + "('good', 1), ('bad', 0)")
        self.assertEqual(db.rows(LIMITS), [("a", 1)])
        self.assertEqual(other.rows(LIMITS), [])
        db.rows("COMMIT")
        self.assertEqual(other.rows(LIMITS), [("a", 1)])

    def test_the_limit_counts_stored_and_uncommitted_rows(self):
        db = self.db()
        many = "INSERT INTO msg_policies(topic) SELECT 't' || value FROM json_each(?)"
        db.rows(many, str(list(range(600))))
        db.rows("BEGIN")
        db.rows(many, str(list(range(600, 1000))))
        self.assertFails("at most 1000 policies", db.rows, INSERT + "('more', 1)")
        db.rows("UPDATE msg_policies SET topic = 'renamed' WHERE topic = 't700'")
        db.rows("UPDATE OR REPLACE msg_policies SET topic = 't1' WHERE topic = 't0'")
        db.rows(INSERT + "('more', 1)")
        self.assertFails("at most 1000 policies", db.rows, INSERT + "('too many', 1)")
        db.rows("COMMIT")
        self.assertFails("at most 1000 policies", db.rows, INSERT + "('too many', 1)")
        self.assertEqual(db.one("SELECT count(*) FROM msg_policies"), 1000)


if __name__ == "__main__":
    support.main()
