"""msg_cancel ends an unfinished job, leaves every other message alone, and says which it did."""

import json

from support import HOUR_MS, Case, clock, local_only, main, until


class Cancel(Case):
    def setUp(self):
        super().setUp()
        self.app = self.db()
        self.app.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d')")

    def cancel(self, job):
        return self.app.one("SELECT msg_cancel(?)", job)

    def status(self, job):
        return self.app.one("SELECT msg_status(?) ->> 'state'", job)

    def claimed(self, topic, **options):
        self.app.enqueue(topic, **options)
        return self.app.claim(topic, HOUR_MS)

    def test_it_cancels_a_job_in_each_unfinished_state_once(self):
        self.app.enqueue("t", group="g", part_of="s")
        jobs = [
            ("ready", self.app.enqueue("t")),
            ("delayed", self.app.enqueue("t", delay_ms=HOUR_MS)),
            ("blocked", self.app.enqueue("t", group="g")),
            ("blocked", self.app.enqueue("t", wait_for="s")),
            ("claimed", self.claimed("running")["id"]),
        ]
        for state, job in jobs:
            with self.subTest(state):
                self.assertEqual(self.status(job), state)
                self.assertEqual([self.cancel(job), self.cancel(job), self.status(job)], [1, 0, "cancelled"])
        self.assertEqual(self.app.one("SELECT count(*) FROM msg_jobs"), 1)
        self.assertEqual(self.app.column("SELECT outcome FROM msg_runs"), ["cancelled"] * len(jobs))

    def test_it_leaves_a_finished_job_and_its_key(self):
        for state, sql in ("done", "SELECT msg_ack(?)"), ("dead", "SELECT msg_reject(?, 'bad')"):
            with self.subTest(state):
                job = self.claimed(state, key="k")["id"]
                self.app.rows(sql, job)
                self.assertEqual([self.cancel(job), self.status(job)], [0, state])
                self.assertEqual(self.app.enqueue(state, key="k"), job)

    def test_it_leaves_what_is_no_job(self):
        broadcast = self.app.send("news", "open")
        self.assertEqual([self.cancel(id) for id in (broadcast, "1" * 24, None)], [0, 0, 0])
        self.assertEqual(self.app.state(broadcast), "ready")
        self.assertFails("msg_cancel: id", self.cancel, "order-17")

    def test_it_frees_the_key_the_group_and_the_set(self):
        jobs = [self.app.enqueue("t", key="k", group="g"), self.app.enqueue("t", part_of="s")]
        self.app.enqueue("t", "follower", group="g")
        self.app.enqueue("t", "waiting", wait_for="s", on_failure="run")
        self.assertEqual([self.cancel(job) for job in jobs], [1, 1])
        self.app.enqueue("t", "again", key="k")
        self.assertCountEqual([each["value"] for each in self.app.claims("t")], ["follower", "waiting", "again"])

    def test_the_worker_of_a_cancelled_job_cannot_acknowledge_it(self):
        claim = self.claimed("t")
        self.assertEqual(self.cancel(claim["id"]), 1)
        late = "INSERT INTO msg_acks(id, token) VALUES (?, ?)"
        self.assertFails("has ended", self.app.rows, late, claim["id"], claim["token"])

    def test_a_job_that_the_transaction_has_ended_stays_so(self):
        for state, sql in ("done", "SELECT msg_ack(?)"), ("dead", "SELECT msg_reject(?, 'bad')"):
            with self.subTest(state):
                job = self.claimed(state)["id"]
                self.app.rows("BEGIN")
                self.app.rows(sql, job)
                self.assertEqual(self.cancel(job), 0)
                self.app.rows("COMMIT")
                self.assertEqual(self.status(job), state)

    def test_an_expired_job_stays_cancelled(self):
        job = self.app.enqueue("t", ttl_ms=HOUR_MS)
        clock.advance(2 * HOUR_MS)
        self.assertEqual(self.status(job), "cancelled")
        self.app.rows("UPDATE msg_messages SET ttl = NULL WHERE id = ?", job)
        self.assertEqual([self.cancel(job), self.status(job), self.app.claim("t")], [0, "cancelled", None])

    def test_a_trigger_cancels_the_jobs_of_deleted_rows(self):
        self.app.con.executescript("""
            CREATE TABLE orders(job);
            CREATE TEMP TRIGGER withdrawn AFTER DELETE ON orders BEGIN SELECT msg_cancel(old.job); END;
            INSERT INTO orders VALUES (msg_enqueue('t', 1)), (msg_enqueue('t', 2));
            DELETE FROM orders WHERE rowid = 1""")
        self.assertEqual(self.app.column("SELECT value FROM msg_jobs"), [2])

    def test_one_statement_cancels_what_it_scans(self):
        for value in range(30):
            self.app.enqueue("t", value)
        self.assertEqual(self.app.one("SELECT sum(msg_cancel(id)) FROM msg_jobs WHERE value >= 10"), 20)
        self.assertCountEqual(self.app.column("SELECT value FROM msg_jobs"), range(10))

    def test_a_handler_cannot_cancel_its_own_job(self):
        job = self.app.enqueue("t")
        self.app.rows("SELECT msg_work('t', 'SELECT msg_cancel(:id)', ?)", json.dumps({"max": 1}))
        self.assertIn("cannot delete its own job", self.app.one("SELECT msg_status(?) ->> 'error'", job))

    def test_it_reaches_a_concurrent_send_of_another_connection(self):
        sender = self.db(None, {"dispatch": "concurrent"})
        sender.enqueue("warm-up")
        sender.rows("SELECT msg_flush()")
        jobs = [sender.enqueue("t") for _ in range(20)]
        self.assertEqual([self.cancel(job) for job in reversed(jobs)], [1] * len(jobs))

    def test_record_deletes_applies(self):
        job = self.app.enqueue("t")
        self.app.rows("SELECT msg_config('record_deletes', 0)")
        self.assertEqual([self.cancel(job), self.status(job)], [1, None])

    def test_a_rollback_undoes_it(self):
        job, waiting = self.app.enqueue("t", part_of="s"), self.app.enqueue("t", wait_for="s")
        self.app.rows("BEGIN")
        self.assertEqual(self.cancel(job), 1)
        self.app.rows("ROLLBACK")
        self.assertEqual([self.status(job), self.status(waiting)], ["ready", "blocked"])
        self.app.rows("BEGIN")
        self.assertEqual(self.cancel(job), 1)
        self.app.rows("COMMIT")
        until(lambda: self.status(waiting) == "dead")

    @local_only("On MongoDB any node's sweep may make such a job a dead letter first.")
    def test_a_delete_removes_the_jobs_whose_last_lease_has_ended(self):
        for _ in range(3):
            self.claimed("t", max_attempts=1)
        clock.advance(2 * HOUR_MS)
        self.app.rows("DELETE FROM msg_jobs")
        self.assertEqual(self.app.one("SELECT count(*) FROM msg_jobs"), 0)


if __name__ == "__main__":
    main()
