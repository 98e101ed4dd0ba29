"""A job that has started becomes a dead letter when its lifetime allows no further attempt."""

import json

import support
from support import HOUR_MS, MONGODB, clock, until

TTL_MS = 600_000
WAIT = "INSERT INTO msg_acks(id, action, signal) VALUES (?, 'snooze', 'go')"
NO_SIGNAL = ("dead", "expired: the signal did not arrive")


class Expiry(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db("me")

    def started(self, lease_ms=HOUR_MS, **options):
        self.me.enqueue("t", **{"ttl_ms": TTL_MS, **options})
        return self.me.claim("t", lease_ms)["id"]

    def status(self, job):
        status = json.loads(self.me.one("SELECT msg_status(?)", job) or "null")
        return status and (status["state"], status["error"])

    def sweep_until(self, job, state):
        until(lambda: self.me.claim("t") is None and self.me.state(job) == state)

    def test_a_retry_in_a_transaction_dies_and_can_be_revived(self):
        self.me.rows("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('t', '1h')")
        self.me.rows("CREATE TABLE failures(job)")
        job = self.started()
        self.me.rows("BEGIN")
        self.me.rows("INSERT INTO failures VALUES (?)", job)
        self.me.rows("SELECT msg_retry(?, 'boom')", job)
        self.me.rows("COMMIT")
        until(lambda: self.status(job) == ("dead", "expired: boom"))
        self.assertEqual(self.me.one("SELECT msg_attempt_state(?, 1)", job), "dead")
        clock.advance(HOUR_MS)
        self.assertEqual(self.me.one("SELECT msg_redrive('t')"), 1)
        self.assertEqual(self.me.claim("t")["id"], job)

    def test_a_job_whose_signal_did_not_arrive_is_ready_when_revived(self):
        job = self.started()
        self.me.rows(WAIT, job)
        until(lambda: self.me.state(job) == "delayed")
        clock.advance(TTL_MS + 1000)
        self.sweep_until(job, "dead")
        self.assertEqual(self.status(job), NO_SIGNAL)
        self.assertEqual(self.me.one("SELECT msg_redrive('t')"), 1)
        self.assertEqual(self.me.claim("t")["id"], job)

    def test_a_lost_job_never_looks_cancelled(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '7d')")
        job = self.started(lease_ms=60_000)
        clock.advance(HOUR_MS)
        self.assertIn(self.status(job), [("claimed", None), ("dead", "expired: the lease ended")])
        self.sweep_until(job, "dead")
        self.assertEqual(self.status(job), ("dead", "expired: the lease ended"))

    @support.stores_differ
    def test_a_late_failure_keeps_the_expiry_in_the_reason(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '7d')")
        job = self.started(lease_ms=60_000)
        clock.advance(HOUR_MS)
        self.sweep_until(job, "dead")
        self.assertEqual(self.me.one("SELECT msg_retry(?, 'boom')", job), 0)
        self.assertEqual(self.status(job), ("dead", "expired: the lease ended" if MONGODB else "expired: boom"))

    @support.stores_differ
    def test_the_status_shows_the_death_before_the_sweep(self):
        job = self.started()
        self.me.rows(WAIT, job)
        until(lambda: self.me.state(job) == "delayed")
        clock.advance(TTL_MS + 1000)
        self.assertEqual(self.status(job), NO_SIGNAL)

    @support.stores_differ
    def test_a_waiting_job_dies_at_a_changed_expiry(self):
        job = self.started(ttl_ms=24 * HOUR_MS)
        self.me.rows(WAIT, job)
        self.me.rows("UPDATE msg_jobs SET ttl = ? WHERE id = ?", TTL_MS, job)
        clock.advance(TTL_MS + 1000)
        self.sweep_until(job, "dead")
        self.assertEqual(self.status(job), NO_SIGNAL)

    @support.stores_differ
    def test_a_waiting_job_that_is_made_ready_keeps_its_lifetime(self):
        job = self.started()
        self.me.rows(WAIT, job)
        self.me.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", job)
        clock.advance(TTL_MS + 1000)
        self.assertIsNone(self.me.claim("t"))


if __name__ == "__main__":
    support.main()
