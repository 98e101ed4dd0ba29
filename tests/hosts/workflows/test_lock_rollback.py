"""Named locks follow the transaction in which they are taken and freed."""

# test-labels: one-layout

import support

LOCK = "SELECT msg_lock('l', '1h')"
UNLOCK = "SELECT msg_unlock('l')"
HELD = "SELECT owner, fence FROM msg_named_locks"


class Transactions(support.Case):
    def setUp(self):
        super().setUp()
        self.a = self.db("a")
        self.a.rows("PRAGMA journal_mode = wal")
        self.b = self.db("b")
        self.b.one(UNLOCK)

    def test_an_unlock_takes_effect_at_the_commit(self):
        self.a.one(LOCK)
        for ending, held in ("ROLLBACK", [("a", 1)]), ("COMMIT", []):
            self.a.rows("BEGIN")
            self.assertEqual([self.a.one(UNLOCK), self.a.one(UNLOCK), self.a.rows(HELD)], [1, 0, []])
            self.assertEqual([self.b.one(LOCK), self.b.rows(HELD)], [None, [("a", 1)]])
            self.a.rows(ending)
            self.assertEqual(self.b.rows(HELD), held)
        self.assertEqual(self.b.one(LOCK), 2)

    def test_a_rollback_frees_a_new_lock_but_not_a_renewed_one(self):
        self.a.con.executescript(f"BEGIN; {LOCK}; {LOCK}; ROLLBACK")
        fence = self.b.one(LOCK)
        self.assertIsNotNone(fence)
        self.b.con.executescript(f"BEGIN; {LOCK}; ROLLBACK")
        self.assertEqual(self.a.rows(HELD), [("b", fence)])

    def test_lock_unlock_and_lock_in_one_transaction(self):
        self.a.rows("BEGIN")
        self.assertEqual([self.a.one(sql) for sql in (LOCK, UNLOCK, LOCK, LOCK)], [1, 1, 2, 2])
        self.a.rows("COMMIT")
        self.assertEqual(self.b.rows(HELD), [("a", 2)])
        self.a.con.executescript(f"BEGIN; {UNLOCK}; {LOCK}; {UNLOCK}; COMMIT")
        self.assertEqual(self.b.rows(HELD), [])
        self.a.con.executescript(f"BEGIN; {LOCK}; {UNLOCK}; {LOCK}; ROLLBACK")
        self.assertEqual(self.b.rows(HELD), [])

    def test_a_rollback_restores_a_lock_that_was_freed_and_taken_again(self):
        self.a.one(LOCK)
        before = self.b.rows("SELECT * FROM msg_named_locks")
        for db, free in (self.a, UNLOCK), (self.b, "DELETE FROM msg_named_locks"):
            db.rows("BEGIN")
            db.rows(free)
            self.assertEqual(db.one("SELECT msg_lock('l', '1m')"), 2)
            support.clock.advance(120000)
            db.rows("ROLLBACK")
            self.assertEqual(self.b.rows("SELECT * FROM msg_named_locks"), before)
        self.assertEqual(self.a.one(LOCK), 1)

    def test_savepoints_and_failed_statements(self):
        self.a.rows("CREATE TABLE results(n CHECK (n < 0))")
        self.a.con.executescript(f"BEGIN; {LOCK}; SAVEPOINT s; {UNLOCK}; SELECT msg_lock('m', '1h'); ROLLBACK TO s")
        for call in "msg_unlock('l')", "msg_lock('m', '1h')":
            self.assertFails("CHECK", self.a.rows, f"INSERT INTO results SELECT {call} FROM json_each('[1, 2]')")
        self.a.rows("COMMIT")
        self.assertEqual(self.b.rows(HELD), [("a", 1)])

    def test_closing_the_connection_frees_a_new_lock(self):
        self.a.con.executescript(f"BEGIN; {LOCK}")
        self.a.close()
        self.assertIsNotNone(self.b.one(LOCK))

    @support.mongodb_only("a local transaction keeps all others from locking")
    def test_the_end_of_a_transaction_spares_the_next_holder(self):
        for ending in ("ROLLBACK", "COMMIT"):
            self.a.con.executescript(f"BEGIN; SELECT msg_lock('l', '1m'); {UNLOCK}")
            support.clock.advance(120000)
            fence = self.b.one(LOCK)
            self.a.rows(ending)
            self.assertEqual(self.a.rows(HELD), [("b", fence)])
            self.b.one(UNLOCK)

    @support.mongodb_only("a local unlock does not need its node at the commit")
    def test_a_node_stays_open_until_its_unlock_has_committed(self):
        self.a.con.executescript(f"{LOCK}; BEGIN; {UNLOCK}")
        self.assertFails("COMMIT or ROLLBACK first", self.a.one, "SELECT msg_close()")
        self.a.rows("COMMIT")
        self.assertEqual(self.a.one("SELECT msg_close()"), 1)
        self.assertEqual(self.b.one(LOCK), 2)


if __name__ == "__main__":
    support.main()
