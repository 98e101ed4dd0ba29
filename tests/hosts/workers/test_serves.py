"""msg_participants shows the patterns that each worker claims."""

# test-labels: one-layout
import json

import support
from support import HOUR_MS, clock

CLAIM = "SELECT id FROM msg_claim(?) WHERE renew = 1"


class Serves(support.Case):
    def setUp(self):
        super().setUp()
        self.n = self.db("me")

    def serves(self, node="me"):
        text = self.n.one("SELECT serves FROM msg_participants WHERE node = ?", node)
        return text and sorted(json.loads(text))

    def test_only_the_claims_of_workers_count(self):
        self.n.claim("once")
        self.assertIsNone(self.serves())
        self.n.rows(CLAIM, r'/a\."/')
        self.n.rows("SELECT msg_work('b.*', 'SELECT 1', json_object('idle_ms', 0))")
        self.assertEqual(self.serves(), [r'/a\."/', "b.*"])

    @support.stores_differ
    def test_a_new_process_does_not_inherit_the_patterns_of_its_name(self):
        for pattern in "old", "new":
            worker = self.worker("w")
            worker.rows(CLAIM, pattern)
            self.assertEqual(self.serves("w"), [pattern])
            worker.kill()
        if not support.MONGODB:
            self.assertEqual(self.n.one("SELECT count(*) FROM msg_store_record WHERE kind = 'serves'"), 1)

    @support.local_only("It reads the table of records.")
    def test_a_record_is_written_again_only_if_it_is_gone(self):
        self.n.rows(CLAIM, "a")
        before = self.n.rows("SELECT * FROM msg_store_record")
        clock.advance(HOUR_MS)
        self.n.rows(CLAIM, "a")
        self.assertEqual(self.n.rows("SELECT * FROM msg_store_record"), before)
        self.n.rows("DELETE FROM msg_store_record")
        clock.reset()
        self.n.rows(CLAIM, "a")
        self.assertIsNone(self.serves())
        clock.advance(2 * HOUR_MS)
        self.n.rows(CLAIM, "a")
        self.assertEqual(self.serves(), ["a"])

    @support.local_only("Only a file can be locked.")
    def test_a_locked_file_does_not_fail_an_empty_claim(self):
        self.n.rows("PRAGMA journal_mode = wal")
        other = self.db()
        self.n.enqueue("b")
        self.n.claims("a")
        other.rows("BEGIN IMMEDIATE")
        self.assertEqual(self.n.rows(CLAIM, "a"), [])
        other.rows("COMMIT")
        self.n.rows(CLAIM, "a")
        self.assertEqual(self.serves(), ["a"])

    def test_a_worker_that_claims_only_in_transactions_is_recorded(self):
        self.n.enqueue("a")
        self.n.enqueue("a")
        for end in "ROLLBACK", "COMMIT":
            self.n.rows("BEGIN")
            self.assertEqual(len(self.n.rows(CLAIM, "a")), 1)
            self.n.rows(end)
        self.assertEqual(self.serves(), ["a"])

    @support.local_only("The limit is the engine's.")
    def test_the_patterns_are_limited(self):
        self.n.rows("PRAGMA synchronous = OFF")
        for i in range(70):
            self.n.rows(CLAIM, f"t{i}")
        self.assertEqual(len(self.serves()), 64)


if __name__ == "__main__":
    support.main()
