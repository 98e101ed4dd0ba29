"""Sending and acknowledging by INSERT, with the default settings of Python's driver."""

# test-labels: one-layout
import sqlite3

from support import Case, main

ACK = "INSERT INTO msg_acks(id, token) VALUES (:id, :token)"


class Jobs(Case):
    def test_one_step_enqueues_every_row(self):
        db = self.db(isolation_level="")
        db.con.executescript("CREATE TABLE orders(item); INSERT INTO orders VALUES (1), (2), (3)")
        with db.con:
            cursor = db.con.execute("INSERT INTO msg_jobs(topic, value) SELECT 'o', item FROM orders")
            self.assertEqual((cursor.rowcount, cursor.lastrowid), (3, 3))
            db.con.executemany("INSERT INTO msg_jobs(topic, value) VALUES ('o', ?)", [(4,), (b"5",)])
        jobs = db.claims("o")
        self.assertEqual([job["value"] for job in jobs], [1, 2, 3, 4, b"5"])
        self.assertEqual({job["delete_at"] for job in jobs}, {None})

    def test_a_rollback_or_a_failed_statement_enqueues_nothing(self):
        db = self.db(isolation_level="")
        db.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'rolled back')")
        db.con.rollback()
        for _ in range(2):
            self.assertFails("topic", db.rows, "INSERT INTO msg_jobs(topic, value) VALUES ('t', 1), (NULL, 2)")
            db.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'kept')")
        db.con.commit()
        self.assertEqual(db.column("SELECT value FROM msg_messages"), ["kept", "kept"])

    def test_options_are_columns_that_override_the_json(self):
        db = self.db()
        columns = "topic, delay_ms, ttl_ms, key, recipient, priority"
        for table in ("msg_jobs", "msg_messages"):
            row = (table, 60000, 90000, "k", "bob", 5)
            insert = f"INSERT INTO {table}({columns}, options) VALUES (?, ?, ?, ?, ?, ?, ?)"
            db.rows(insert, *row, '{"deliver_at": 0, "ttl_ms": 1, "recipient": "eve"}')
            found = db.rows(f"SELECT {columns}, state FROM {table} WHERE topic = ?", table)
            self.assertEqual(found, [(table, None, 90000, "k", "bob", 5, "delayed")])

    def test_bad_statements_are_refused(self):
        db = self.db()
        db.enqueue("t")
        for error, sql in (
            ("one owner", "INSERT INTO msg_jobs(topic, exclusive) VALUES ('t', 0)"),
            ("contradict", "INSERT INTO msg_jobs(topic, delay_ms, deliver_at) VALUES ('t', 1, 1)"),
            ("twice", "INSERT INTO msg_jobs(topic, ttl, ttl_ms) VALUES ('t', 1, 1)"),
            ("cannot be changed", "UPDATE msg_jobs SET recipient = 'bob'"),
            ("'valeu' is unknown", "CREATE VIRTUAL TABLE j USING msg_jobs(topic, valeu)"),
            ("no message id", "INSERT INTO msg_acks VALUES ('x', NULL)"),
            ("not a valid claim token", "INSERT INTO msg_acks SELECT id, 'x' FROM msg_jobs"),
        ):
            self.assertFails(error, db.rows, sql)
        self.assertEqual(db.column("SELECT state FROM msg_messages"), ["ready"])

    def test_broadcasts_are_not_jobs(self):
        db = self.db()
        db.send("t", "news", ttl_ms=600000)
        db.enqueue("t", "job")
        self.assertEqual(db.rows("SELECT topic, value FROM msg_jobs ORDER BY seq LIMIT 1"), [("t", "job")])
        db.rows("UPDATE msg_jobs SET priority = 1")
        self.assertEqual(db.column("SELECT value FROM msg_messages WHERE priority = 1"), ["job"])
        db.rows("DELETE FROM msg_jobs")
        self.assertEqual(db.column("SELECT value FROM msg_messages"), ["news"])


class Acks(Case):
    def test_an_ack_follows_the_implicit_transaction(self):
        db = self.db(isolation_level="")
        db.enqueue("t")
        job = db.claim("t", 600000)
        db.con.execute(ACK, job)
        db.con.rollback()
        self.assertEqual(db.state(job["id"]), "claimed")
        with db.con:
            db.con.execute(ACK, job)
        self.assertEqual(db.rows("SELECT id FROM msg_jobs UNION ALL SELECT id FROM msg_acks"), [])

    def test_a_lost_lease_rolls_the_worker_back(self):
        db = self.db(isolation_level="")
        db.rows("CREATE TABLE done(x)")
        db.enqueue("t")
        late = db.claim("t")
        with db.con:
            db.rows("DELETE FROM msg_locks")
        self.assertTrue(self.db().claim("t", 600000))
        with self.assertRaisesRegex(sqlite3.IntegrityError, late["id"]), db.con:
            db.rows("INSERT INTO done VALUES (1)")
            db.con.execute(ACK, late)
        self.assertEqual(db.rows("SELECT * FROM done"), [])
        with db.con:
            self.assertEqual(db.con.execute(ACK.replace("INTO", "OR IGNORE INTO"), late).rowcount, 0)
        self.assertEqual(db.state(late["id"]), "claimed")

    def test_a_statement_acks_all_rows_or_none(self):
        db = self.db()
        db.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 1), ('t', 2), ('t', 3)")
        job = db.claim("t", 600000)
        self.assertFails("lease", db.con.execute, ACK + ", (:id, :token)", job)
        db.rows("INSERT INTO msg_acks SELECT id, token FROM msg_claim('t', 5)")
        self.assertEqual(db.column("SELECT value FROM msg_jobs"), [1])
        db.rows("INSERT INTO msg_acks(id) VALUES (?)", job["id"])
        self.assertEqual(db.column("SELECT value FROM msg_jobs"), [])


if __name__ == "__main__":
    main()
