"""A WHERE clause on msg_claim selects the messages before they are leased."""

from support import Background, Case, clock, main, stores_differ, until

CLAIM = "msg_claim('t', 100, 600000)"
CONDITIONS = """
    value = 'mine'; 'mine' = value; value <> 'mine'; value = 'MINE' COLLATE NOCASE; value > 5;
    value BETWEEN 1 AND 7; value IS NULL; value IS NOT NULL; value IS NOT 7; value = x'00';
    value = NULL; value IN ('mine', 7); value = 'mine' OR value = 7; value IN (SELECT 1 WHERE 0);
    value LIKE 'mi%'; value GLOB 'M*'; key = 2; key IN (1, 2); priority = '3'; key IS '4';
    priority < 4 AND value <> 'other'; recipients IS NULL; sender = 'nobody'; delete_at > 0;
    value REGEXP 'other'; id IN (SELECT id FROM msg_jobs WHERE length(value) = 4);
    topic IN ('u', 't'); topic IN ('T', 'tt'); topic COLLATE NOCASE IN ('T', 'u'); topic IN ('t', 1, NULL)
"""


class ClaimWhere(Case):
    def leased(self, db):
        return db.column("SELECT value FROM msg_jobs WHERE state = 'claimed' ORDER BY priority")

    def fill(self, db, *values):
        for i, value in enumerate(values):
            kind = ({}, {"ttl_ms": 600000}, {"recipient": "me"})[i % 3]
            db.enqueue("t", value, priority=i, key=str(i), **kind)

    @stores_differ
    def test_exactly_the_matching_rows_are_leased(self):
        db = self.db("me", {"max_attempts": 1000})
        db.con.create_function("regexp", 2, lambda pattern, value: pattern == value)
        self.fill(db, "other", "mine", "Mine", 7, 2.5, None, b"\0", "", "mine")
        db.rows("CREATE TEMP TABLE model AS SELECT * FROM msg_messages")
        for condition in CONDITIONS.split(";"):
            with self.subTest(condition):
                db.rows("DELETE FROM msg_locks")
                wanted = db.column(f"SELECT value FROM model WHERE {condition} ORDER BY priority")
                self.assertEqual(db.column(f"SELECT value, id FROM {CLAIM} WHERE {condition}"), wanted)
                self.assertEqual(self.leased(db), wanted)
                # A claim also gives back what SQLite drops later, but those jobs would use up its count.
                db.rows("DELETE FROM msg_locks")
                exact = f"SELECT value, id FROM msg_claim('t', {len(wanted) or 1}) WHERE {condition}"
                self.assertEqual(db.column(exact), wanted)

    @stores_differ
    def test_count_and_limit_apply_to_the_matches(self):
        db = self.db("me")
        self.fill(db, *range(9))
        self.assertEqual(db.column("SELECT value, id FROM msg_claim('t*') WHERE value > ?", 4), [5])
        self.assertEqual(db.column(f"SELECT value, id FROM {CLAIM} WHERE value > 4 LIMIT 2"), [6, 7])
        self.assertEqual(db.one("SELECT sum(attempts) FROM msg_jobs"), 3)
        db.rows("DELETE FROM msg_locks")
        self.assertEqual(db.column(f"SELECT value, id FROM {CLAIM} WHERE attempts = 2"), [5, 6, 7])

    @stores_differ
    def test_a_join_shares_the_count_and_keeps_affinity(self):
        db = self.db("me")
        self.fill(db, "1", "2", "3", "4")
        db.con.executescript("CREATE TEMP TABLE w(n INT); INSERT INTO w VALUES (2), (3), (2), (4)")
        found = db.column("SELECT value, id FROM w LEFT JOIN msg_claim('t', 2) ON value = n")
        self.assertEqual(found, ["2", "3", "2", None])
        self.assertEqual(self.leased(db), ["2", "3"])

    @stores_differ
    def test_a_wait_lasts_until_a_match_arrives(self):
        worker, db = self.db(), self.db()
        sql = "SELECT id FROM msg_claim('t', 1, 300000, 600000) WHERE value = 'mine'"
        waiting = Background(worker.one, sql)
        until(lambda: db.one("SELECT sum(waiters) FROM msg_cursors"))
        db.enqueue("t", "other")
        mine = db.enqueue("t", "mine")
        self.assertEqual(waiting.result(), mine)
        # The job comes back when its lease ends.
        again = "SELECT id FROM msg_claim('t', 1, 30000) WHERE id = ?"
        clock.advance(200000)
        self.assertIsNone(worker.one(again, mine))
        clock.advance(100000)
        self.assertEqual(worker.one(again, mine), mine)
        self.assertEqual(db.one("SELECT attempts FROM msg_jobs WHERE value = 'other'"), 0)


if __name__ == "__main__":
    main()
