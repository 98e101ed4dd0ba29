"""Settling a job and extending its lease after that lease has ended."""

import json
import sqlite3

import support
from support import HOUR_MS, clock, until

ACK = "INSERT INTO msg_acks(id, token) VALUES (:id, :token)"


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
        self.assertEqual(self.me.one("SELECT msg_extend(?, '1h', ?)", job["id"], job["token"]), 0)
        self.assertEqual(self.me.rows("SELECT id, state, attempts FROM msg_jobs"), before)

    def assert_empty(self):
        self.assertEqual(self.other.rows("SELECT state FROM msg_jobs"), [])
        self.assertIsNone(self.other.claim("t"))

    def test_the_token_decides(self):
        job = self.claim()
        self.lapse(job)
        self.assertEqual(self.me.column("SELECT name FROM pragma_table_info('msg_acks')"), ["id", "token"])
        self.assert_refused({**job, "token": "1" * 24})
        self.ack(job)
        self.assert_empty()
        self.assert_refused(job)

    def test_every_function_settles(self):
        self.me.rows("INSERT INTO msg_policies(topic, backoff_ms, backoff_max_ms) VALUES ('t', '9h', '9h')")
        for call, left in {
            "msg_ack(:id, :token)": [],
            "msg_ack(:id)": [],
            "msg_ack_results(:id, :token, 7)": [],
            "msg_reject(:id, 'no', :token)": [("dead", 1)],
            "msg_retry(:id, 'no', :token)": [("delayed", 1)],
            "msg_release(:id, :token, '9h')": [("delayed", 1)],
            "msg_snooze(:id, '9h', :token)": [("delayed", 0)],
        }.items():
            for is_swept in False, True:
                with self.subTest(call, is_swept=is_swept):
                    self.me.rows("DELETE FROM msg_jobs")
                    job = self.claim()
                    clock.advance(HOUR_MS + 1000)
                    if is_swept:
                        self.sweep(job, "ready")
                    self.assertEqual(self.me.con.execute(f"SELECT {call}", job).fetchall(), [(1,)])
                    self.assertEqual(self.me.rows("SELECT state, attempts FROM msg_jobs"), left)

    def test_a_list_settles_those_of_its_jobs_that_are_still_ours(self):
        for begin in "SELECT 1", "BEGIN":
            jobs = [self.claim() for _ in range(5)]
            self.lapse(jobs[-1])
            self.assertEqual(self.me.one("SELECT msg_extend(?, '1h')", jobs[3]["id"]), 1)
            taken = self.other.claim("t", 9 * HOUR_MS)["id"]
            self.me.rows(begin)
            ids = [job["id"] for job in jobs]
            if self.me.con.in_transaction:
                self.assertFails(f"message '{taken}'", self.me.one, "SELECT msg_ack(?)", json.dumps(ids))
                ids.remove(taken)
            self.assertEqual(self.me.one("SELECT msg_ack(?)", json.dumps(ids)), 4)
            self.me.con.commit()
            self.assertEqual(self.me.rows("SELECT id, owner FROM msg_jobs"), [(taken, "other")])
            self.other.one("SELECT msg_ack(?)", taken)

    def test_the_fourth_argument_of_an_extension_is_its_options(self):
        job = self.claim()
        for arguments, error in {
            "1": "options",
            "0": "options",
            "'true'": "options",
            "1, 1": "wrong number of arguments",
            "json_object('renew', 2)": "option 'renew' takes true or false",
        }.items():
            sql = f"SELECT msg_extend(?, '9h', ?, {arguments})"
            self.assertFails(error, self.me.rows, sql, job["id"], job["token"])
        self.assertEqual(self.me.one("SELECT until FROM msg_locks"), job["until"])

    def test_a_batch_takes_back_only_the_jobs_that_nobody_has_touched(self):
        jobs = [self.claim() for _ in range(3)]
        self.me.rows("INSERT INTO msg_jobs(topic) SELECT 't' FROM json_each(?)", str([0] * 40))
        jobs += self.me.claims("t", 40, HOUR_MS)
        self.lapse(jobs[-1])
        [(taken,)] = self.other.rows("SELECT id FROM msg_claim('t', 1, '9h', '2m') WHERE id = ?", jobs[10]["id"])
        self.other.one("SELECT msg_cancel(?)", jobs[1]["id"])
        claims = json.dumps([{"id": job["id"], "token": job["token"]} for job in jobs])
        for _ in range(2):
            self.assertEqual(self.me.one("SELECT msg_extend(?, '1h')", claims), 41)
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

    @support.stores_differ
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
        self.assertEqual(self.other.one("SELECT msg_extend(?, '1h', ?)", job["id"], job["token"]), 1)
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
