"""allow_lapsed: acknowledging and extending a lease that has ended."""

import json
import sqlite3

import support
from support import HOUR_MS, clock, until

ACK = "INSERT INTO msg_acks(id, token, allow_lapsed) VALUES (:id, :token, 1)"


class Lapsed(support.Case):
    def setUp(self):
        super().setUp()
        self.me, self.other = self.db("me"), self.db("other")
        self.me.rows("CREATE TABLE done(value)")

    def claim(self, **options):
        self.me.enqueue("t", 1, **options)
        return self.me.claim("t", HOUR_MS)

    def lapse(self, job, state="ready"):
        """Ends the lease, and has a sweep return the job."""
        clock.advance(HOUR_MS + 1000)
        self.sweep(job, state)

    def sweep(self, job, state):
        finds_nothing = "SELECT id FROM msg_claim('t') WHERE value = 'none'"
        until(lambda: not self.other.rows(finds_nothing) and self.other.state(job["id"]) == state)

    def ack(self, job):
        self.me.con.execute(ACK, job)

    def assert_refused(self, job):
        before = self.me.rows("SELECT id, state, attempts FROM msg_jobs")
        for begin in ("SELECT 1", "BEGIN"):
            self.me.rows(begin)
            with self.assertRaisesRegex(sqlite3.IntegrityError, "not yours"):
                self.ack(job)
            self.me.con.commit()
        self.assertEqual(self.me.one("SELECT msg_extend(?, '1h', ?, 1)", job["id"], job["token"]), 0)
        self.assertEqual(self.me.rows("SELECT id, state, attempts FROM msg_jobs"), before)

    def assert_empty(self):
        self.assertEqual(self.other.rows("SELECT state FROM msg_jobs"), [])
        self.assertIsNone(self.other.claim("t"))

    def test_it_is_opt_in(self):
        job = self.claim()
        self.lapse(job)
        for value in (0, None, "false"):
            with self.assertRaises(sqlite3.IntegrityError):
                self.me.con.execute(ACK.replace("1)", ":value)"), {**job, "value": value})
        with self.assertRaisesRegex(sqlite3.OperationalError, "allow_lapsed is not a boolean"):
            self.me.rows("INSERT INTO msg_acks(id, token, allow_lapsed) VALUES (?, ?, 2)", job["id"], job["token"])
        self.assertEqual(self.me.column("SELECT name FROM pragma_table_info('msg_acks')"), ["id", "token"])
        self.assert_refused({**job, "token": "1" * 24})
        self.ack(job)
        self.assert_empty()
        self.assert_refused(job)

    def test_a_batch_takes_back_only_the_jobs_that_nobody_has_touched(self):
        jobs = [self.claim() for _ in range(3)]
        self.me.rows("INSERT INTO msg_jobs(topic) SELECT 't' FROM json_each(?)", str([0] * 40))
        jobs += self.me.claims("t", 40, HOUR_MS)
        self.lapse(jobs[-1])
        [(taken,)] = self.other.rows("SELECT id FROM msg_claim('t', 1, '9h', '2m') WHERE id = ?", jobs[10]["id"])
        self.other.one("SELECT msg_cancel(?)", jobs[1]["id"])
        claims = json.dumps([{"id": job["id"], "token": job["token"]} for job in jobs])
        for _ in range(2):
            self.assertEqual(self.me.one("SELECT msg_extend(?, '1h', NULL, 1)", claims), 41)
            owners = dict(self.other.rows("SELECT id, owner FROM msg_locks"))
            self.assertEqual((owners.pop(taken), list(owners.values())), ("other", ["me"] * 41))
            clock.advance(HOUR_MS + 1000)

    def test_every_kind_of_job_on_every_route(self):
        for options in ({}, {"ttl_ms": "9h"}, {"recipient": "me"}, {"group": "g"}):
            for before in ([], ["BEGIN"], ["BEGIN", "INSERT INTO done VALUES (1)"]):
                with self.subTest(options=options, before=before):
                    job = self.claim(**options)
                    self.lapse(job)
                    for sql in before:
                        self.me.rows(sql)
                    self.ack(job)
                    self.me.con.commit()
                    self.assert_empty()

    def test_a_policy_does_not_refuse_it_and_the_group_goes_on(self):
        job = self.claim(group="g")
        follower = self.me.enqueue("t", 2, group="g")
        self.lapse(job)
        self.me.rows("INSERT INTO msg_policies(topic, paused) VALUES ('t', 1)")
        self.ack(job)
        self.assertEqual(self.me.rows("SELECT id, state FROM msg_jobs"), [(follower, "ready")])

    def test_the_lease_may_end_before_the_commit(self):
        self.me.rows("CREATE VIRTUAL TABLE temp.msg_acks USING msg_acks")  # Without a write, this skips the outbox.
        for write in ("SELECT 1", "INSERT INTO done VALUES (1)"):
            job = self.claim()
            self.me.rows("BEGIN")
            self.me.rows(write)
            self.ack(job)
            if support.MONGODB:
                clock.advance(HOUR_MS + 1000)
                self.sweep(job, "ready")
            self.me.rows("COMMIT")
            self.assert_empty()

    def test_a_rollback_keeps_the_job(self):
        job = self.claim()
        self.lapse(job)
        self.me.rows("BEGIN")
        self.ack(job)
        self.me.rows("ROLLBACK")
        self.lapse(job)
        self.assertEqual(self.other.claim("t")["attempts"], 2)

    def test_an_extension_keeps_the_token_and_the_attempt(self):
        job = self.claim()
        self.lapse(job)
        self.assertEqual(self.other.one("SELECT msg_extend(?, '1h', ?)", job["id"], job["token"]), 0)
        self.assertEqual(self.other.one("SELECT msg_extend(?, '1h', ?, 1)", job["id"], job["token"]), 1)
        self.assertEqual(self.me.rows("SELECT owner, token FROM msg_locks"), [("me", job["token"])])
        self.assertIsNone(self.other.claim("t"))
        self.assertEqual(self.me.one("SELECT msg_retry(?, 'late', ?)", job["id"], job["token"]), 1)
        self.assertEqual(self.me.rows("SELECT attempts, reason FROM msg_jobs"), [(1, "late")])

    @support.local_only("The server's sweep does not wait for the file's write lock.")
    def test_the_write_lock_protects_a_last_attempt(self):
        job = self.claim(max_attempts=1)
        self.me.rows("BEGIN IMMEDIATE")
        clock.advance(HOUR_MS + 1000)
        self.ack(job)
        self.me.rows("COMMIT")
        self.assert_empty()

    def test_not_after_a_release_or_a_cancellation(self):
        for ending in ("msg_release(:id, :token)", "msg_snooze(:id, 0, :token)", "msg_retry(:id, 'no', :token)", None):
            with self.subTest(ending=ending):
                job = self.claim()
                self.me.con.execute(f"SELECT {ending}" if ending else "DELETE FROM msg_jobs WHERE id = :id", job)
                self.lapse(job, "ready" if ending else None)
                self.assert_refused(job)
                self.me.rows("DELETE FROM msg_jobs")

    def test_not_after_a_death_or_an_expiry(self):
        job = self.claim(max_attempts=1)
        self.lapse(job, "dead")
        self.assert_refused(job)
        self.assertEqual(self.me.one("SELECT msg_redrive('t')"), 1)
        self.assert_refused(job)
        self.me.rows("DELETE FROM msg_jobs")
        job = self.claim(ttl_ms="90m")
        self.lapse(job)
        clock.advance(HOUR_MS)
        with self.assertRaises(sqlite3.IntegrityError):
            self.ack(job)

    def test_not_after_another_claim_however_it_ended(self):
        for ending in ("SELECT msg_release(:id, :token)", "SELECT msg_snooze(:id, 0, :token)", "SELECT :id"):
            with self.subTest(ending=ending):
                job = self.claim()
                self.lapse(job)
                again = self.me.claim("t", HOUR_MS)
                self.assert_refused(job)
                self.me.con.execute(ending, again)
                self.lapse(job)
                self.assert_refused(job)
                self.me.rows("DELETE FROM msg_jobs")

    def test_a_freed_lease_counts_from_its_end(self):
        job = self.claim()
        self.other.rows("DELETE FROM msg_locks WHERE id = ?", job["id"])
        self.assert_refused(job)
        self.lapse(job)
        self.ack(job)
        self.assert_empty()


if __name__ == "__main__":
    support.main()
