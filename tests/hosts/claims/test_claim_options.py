"""What the packages' workers ask of a claim: isolation, prefetch, a refund, and one token for an array."""

import json
import time

import support
from support import HOUR_MS, clock

ISOLATING = "SELECT id, token, value FROM msg_claim(?, 10) WHERE slots = 10"


class ClaimOptions(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db("me")

    def values(self, topic="t"):
        return [job["value"] for job in self.me.dicts(ISOLATING, topic)]

    def attempts(self):
        return self.me.column("SELECT attempts FROM msg_jobs ORDER BY value")

    def test_a_job_on_its_last_attempt_is_alone(self):
        for value in range(5):
            self.me.enqueue("t", value, max_attempts=2)
        jobs = self.me.claims("t")
        for job in jobs:
            self.assertEqual(self.me.one("SELECT msg_release(?, NULL, NULL, ?)", job["id"], job["value"] != 2), 1)
        self.assertEqual(self.attempts(), [0, 0, 1, 0, 0])
        self.assertEqual([self.values() for _ in range(4)], [[0, 1], [2], [3, 4], []])
        self.assertEqual(self.attempts(), [1, 1, 2, 1, 1])

    def test_a_job_with_one_attempt_is_alone(self):
        self.me.rows("INSERT INTO msg_policies(topic, max_attempts) VALUES ('t.once', 1)")
        jobs = [("t.once", None), ("t.once", None), ("t.once", 2), ("t.other", None), ("t.other", 1)]
        for value, (topic, limit) in enumerate(jobs):
            self.me.enqueue(topic, value, max_attempts=limit)
        self.assertEqual([self.values("t.*") for _ in range(5)], [[0], [1], [2, 3], [4], []])
        self.assertEqual(self.attempts(), [1] * 5)

    def test_a_limited_topic_pays_only_for_the_jobs_that_are_kept(self):
        self.me.rows("INSERT INTO msg_policies(topic, max_claimed, max_attempts) VALUES ('t.*', 2, 1)")
        for value, topic in enumerate(("t.a", "t.a", "t.a", "t.b")):
            self.me.enqueue(topic, value)
        self.assertEqual(sorted(self.values("t.*") for _ in range(4)), [[], [0], [1], [3]])

    @support.local_only("A claim on a server is not part of the transaction.")
    def test_a_rollback_does_not_count_a_prefetched_job(self):
        self.me.enqueue("t", 1)
        for prefetch, attempt in ((1, 1), (1, 1), (0, 1), (0, 2)):
            self.me.rows("BEGIN IMMEDIATE")
            self.assertEqual(self.me.one("SELECT attempts FROM msg_claim('t') WHERE prefetch = ?", prefetch), attempt)
            self.me.rows("ROLLBACK")

    @support.local_only("A claim on a server does not wait for the write lock.")
    def test_a_claim_that_has_waited_for_the_lock_goes_by_the_time_at_which_it_got_it(self):
        other = self.db("other")
        other.rows("PRAGMA journal_mode = wal")
        other.enqueue("t", "expires", ttl_ms=HOUR_MS)
        other.enqueue("t", "stays")
        self.me.enqueue("first", 1), self.me.claim("first")  # A node's first claim makes other writes before.
        other.rows("BEGIN IMMEDIATE")
        claim = self.me.running("SELECT value, until FROM msg_claim('t', 2, '1h')")
        time.sleep(0.2)
        clock.advance(2 * HOUR_MS)
        other.rows("COMMIT")
        self.assertEqual([(value, until > clock.now_ms()) for value, until in claim.result()], [("stays", True)])

    def test_one_token_serves_the_elements_that_have_none(self):
        for value in range(3):
            self.me.enqueue("t", value)
        first, second = self.me.claims("t", 2)
        third = self.me.claim("t")
        ids = json.dumps([job["id"] for job in (first, third)])
        self.assertEqual(self.me.one("SELECT msg_ack(?, ?)", ids, first["token"]), 1)
        mixed = json.dumps([second["id"], {"id": third["id"], "token": third["token"]}])
        self.assertEqual(self.me.one("SELECT msg_ack(?, ?)", mixed, second["token"]), 2)
        self.assertEqual(self.attempts(), [])

    def test_bad_arguments_are_refused(self):
        self.me.enqueue("t", 1)
        for text, sql in (
            ("slots", "SELECT id FROM msg_claim('t') WHERE slots = 0"),
            ("prefetch is not a boolean", "SELECT id FROM msg_claim('t') WHERE prefetch = 'x'"),
            ("refund is not a boolean", "SELECT msg_release('[]', NULL, NULL, 2)"),
            ("not a valid claim token", "SELECT msg_ack('[]', 'x')"),
        ):
            self.assertFails(text, self.me.rows, sql)
        self.assertEqual(self.attempts(), [0])


if __name__ == "__main__":
    support.main()
