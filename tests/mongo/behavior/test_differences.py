"""What is otherwise on MongoDB than on the local store (README.md, docs/mongodb/differences.md), where no other test shows it."""
import json

from harness import HOUR_MS, Case, clock, main, now_ms, until


class Differences(Case):
    def setUp(self):
        super().setUp()
        self.a, self.b = self.db("a"), self.db("b")

    def test_what_was_sent_is_claimed_only_after_commit(self):
        self.a.rows("BEGIN")
        id = self.a.enqueue("work", 1)
        self.assertIsNone(self.a.claim("work"))
        self.a.rows("COMMIT")
        self.assertEqual(self.a.claim("work")["id"], id)

    def test_what_a_transaction_frees_is_claimed_again_after_commit(self):
        id = self.a.enqueue("work", 1)
        for free in ("SELECT msg_release('%s')" % id, "DELETE FROM msg_locks"):
            self.a.rows("BEGIN")
            self.assertEqual(self.a.claim("work")["id"], id)
            self.a.rows(free)
            self.assertIsNone(self.a.claim("work"))
            self.a.rows("COMMIT")
            self.assertEqual(self.b.claim("work")["id"], id)
            self.b.one("SELECT msg_release(?)", id)

    def test_a_key_sent_before_gives_the_stored_id_in_a_writing_statement(self):
        self.a.rows("CREATE TABLE sent(id)")
        for _ in range(2):
            self.a.rows("INSERT INTO sent SELECT msg_enqueue('work', 1, ?)", json.dumps({"key": "k"}))
        self.assertEqual(self.a.one("SELECT count(DISTINCT id) FROM sent"), 1)
        self.assertEqual(self.a.one("SELECT count(*) FROM msg_messages"), 1)

    def test_a_killed_workers_claim_comes_back_when_its_lease_ends(self):
        id = self.a.enqueue("work", 1)
        worker = self.worker("w")
        worker.rows("SELECT * FROM msg_claim('work', 1, ?)", HOUR_MS)
        worker.kill()
        self.assertIsNone(self.b.claim("work"))
        clock.advance(self.at(id, "until") - now_ms() - 200)
        self.assertEqual(self.b.claim("work", wait_ms=20000)["id"], id)

    def test_every_delivery_counts(self):
        """Also one that was rolled back, and one whose worker died inside BEGIN."""
        self.a.enqueue("work", 1)
        self.a.rows("BEGIN")
        self.assertEqual(self.a.claim("work")["attempts"], 1)
        self.a.rows("ROLLBACK")
        worker = self.worker("w")
        worker.rows("BEGIN")
        self.assertEqual(worker.one("SELECT attempts FROM msg_claim('work', 1, ?, 5000)", HOUR_MS), 2)
        worker.kill()
        clock.advance(HOUR_MS)
        self.assertEqual(self.b.claim("work", wait_ms=20000)["attempts"], 3)

    def at(self, id, what):
        return self.document(id, exact=False)["sq"][what]["$date"]

    def done_after_its_lease(self, **how):
        """What was acknowledged just before its lease ended."""
        id = self.a.enqueue("work", 1, **how)
        token = self.a.claim("work", HOUR_MS)["token"]
        end_ms = self.at(id, "until")
        clock.advance(end_ms - now_ms() - 5000)
        self.assertEqual(self.a.one("SELECT msg_ack(?, ?)", id, token), 1)
        clock.advance(end_ms - now_ms() + 300)
        return id

    def test_what_is_done_stays_for_ten_seconds(self):
        """So that an ack that is tried again counts the same, however short the lease was."""
        for how in {}, {"group": "g"}:
            id = self.done_after_its_lease(**how)
            self.assertIsNone(self.a.claim("work"))  # it sweeps
            self.assertEqual(self.document(id, exact=False)["sq"]["state"], "done")
            clock.advance(10000)
            until(lambda: [self.a.claim("work"), not self.find({"topic": "work"})][1])

    def test_the_id_of_a_done_job_stays_taken_until_its_lease_would_have_ended(self):
        send = "INSERT INTO msg_jobs(id, topic) VALUES ('%s', 'work')" % ("1" * 24)
        self.a.rows(send)
        self.a.rows("SELECT msg_ack(?)", self.a.claim("work", HOUR_MS)["id"])
        clock.advance(HOUR_MS - 600000)
        self.assertIsNone(self.a.claim("work"))  # A claim sweeps.
        self.assertFails("exists already", self.a.rows, send)
        clock.advance(600000)
        until(lambda: [self.a.claim("work"), not self.find({"topic": "work"})][1])
        self.a.rows(send)

    def test_a_participant_leaves_with_its_process(self):
        worker = self.worker("w")
        worker.rows("SELECT msg_send('t', 1)")
        alive = "SELECT alive FROM msg_participants WHERE node = 'w'"
        self.assertEqual(self.a.one(alive), 1)
        worker.kill()
        until(lambda: self.a.one(alive) == 0)


if __name__ == "__main__":
    main()
