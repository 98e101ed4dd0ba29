"""msg_job_list shows the rows of msg_jobs in a form that fits a terminal."""

import support


class JobList(support.Case):
    def test_it_shows_jobs_and_dead_letters(self):
        db = self.db()
        db.send("t", "a broadcast")
        later = db.enqueue("t", "soon", deliver_at=4102444800999, key="k")
        dead = db.enqueue("t", 7, deliver_at=1700000000000)
        db.rows("SELECT msg_reject(id, ?) FROM msg_claim('t')", "Declined:\n" + "x" * 99)
        self.assertEqual(
            db.rows("SELECT * FROM msg_job_list ORDER BY due"),
            [
                (dead, "t", "dead", 1, "2023-11-14 22:13:20", 7, "Declined: " + "x" * 30 + "..."),
                (later, "t", "delayed", 0, "2100-01-01 00:00:00", "soon", None),
            ],
        )
        [row] = db.dicts("SELECT * FROM msg_job_list WHERE key = 'k' AND due > datetime('now')")
        self.assertEqual(list(row), ["id", "topic", "state", "attempts", "due", "value", "error"])
        self.assertEqual(
            db.column("SELECT id FROM msg_job_list WHERE error = ?", "Declined: " + "x" * 30 + "..."), [dead]
        )

    def test_a_value_is_one_short_line(self):
        db = self.db()
        for value, shown in {
            "NULL": None,
            "1.5": 1.5,
            "''": "",
            "x''": "x''",
            "x'00ff'": "x'00ff'",
            "zeroblob(99)": "x'" + "00" * 18 + "...",
            f"'{'ä' * 40}'": "ä" * 40,
            f"'{'ä' * 41}'": "ä" * 40 + "...",
            "char(27, 97, 0, 98, 155, 127, 10)": " a b   ",
            "CAST(x'61ff62c3' AS TEXT)": "a?b?",
        }.items():
            job = db.one(f"SELECT msg_enqueue('t', {value})")
            self.assertEqual(db.column("SELECT value FROM msg_job_list WHERE id = ?", job), [shown])

    def test_it_is_read_only(self):
        db = self.db()
        db.enqueue("t")
        for sql in "DELETE FROM {}", "UPDATE {} SET state = 'ready'", "INSERT INTO {}(topic) VALUES ('t')":
            self.assertFails("may not be modified", db.rows, sql.format("msg_job_list"))
        self.assertEqual(db.one("SELECT count(*) FROM msg_job_list"), 1)


if __name__ == "__main__":
    support.main()
