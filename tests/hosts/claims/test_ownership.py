"""A claim belongs to the worker that made it: who may settle it, extend it, and give up on it."""

import itertools
import json
import time

import support

SETTLES = ("msg_ack(?)", "msg_release(?)", "msg_extend(?, 1)", "msg_reject(?, 'late')")


class SharedName(support.Case):
    """Two processes have one sender id."""

    def setUp(self):
        super().setUp()
        self.first = self.db("worker")
        self.twin = self.worker("worker")
        self.job = self.first.enqueue("t")

    def twin_takes_over(self):
        self.twin.rows("DELETE FROM msg_locks WHERE id = ?", self.job)
        self.assertEqual(self.twin.one("SELECT id FROM msg_claim('t')"), self.job)

    def assert_only_the_twin_settles(self):
        for call in SETTLES:
            with self.subTest(call):
                self.assertEqual(self.first.one(f"SELECT {call}", self.job), 0)
                self.first.rows("BEGIN")
                if call == "msg_ack(?)":
                    self.assertFails("msg: LOCKED", self.first.one, f"SELECT {call}", self.job)
                else:
                    self.assertEqual(self.first.one(f"SELECT {call}", self.job), 0)
                self.first.rows("COMMIT")
        self.assertEqual(self.twin.one("SELECT msg_ack(?)", self.job), 1)

    def test_a_late_worker_leaves_the_newer_claim_alone(self):
        other = self.first.enqueue("t")
        self.assertEqual(len(self.first.claims("t")), 2)
        self.twin_takes_over()
        self.assertEqual(self.first.one("SELECT msg_ack(?)", json.dumps([self.job, other])), 1)
        self.assert_only_the_twin_settles()

    def test_a_worker_that_released_the_job_leaves_it_alone(self):
        for _ in range(2):
            self.assertEqual(self.first.one("SELECT msg_release(id) FROM msg_claim('t')"), 1)
        self.twin_takes_over()
        self.assert_only_the_twin_settles()

    @support.stores_differ
    def test_a_rollback_gives_back_only_its_own_claim(self):
        self.first.rows("BEGIN")
        self.first.claim("t")
        if support.MONGODB:
            self.twin_takes_over()
        self.first.rows("ROLLBACK")
        if not support.MONGODB:  # The transaction held the file's write lock until now.
            self.twin_takes_over()
        self.assert_only_the_twin_settles()

    def test_a_process_settles_by_name_what_it_never_claimed(self):
        own = self.first.enqueue("other")
        self.first.claim("other")
        self.twin_takes_over()
        self.assertEqual(self.first.one("SELECT msg_ack(?)", json.dumps([self.job, own])), 2)

    @support.local_only("on MongoDB a release takes effect at COMMIT")
    def test_the_acknowledgement_of_a_restored_claim_keeps_its_result(self):
        self.first.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h')")
        self.first.claim("t")
        self.first.rows("BEGIN")
        self.first.rows("SELECT msg_release(?)", self.job)
        self.first.claim("t")
        self.first.rows("ROLLBACK")
        self.first.rows("INSERT INTO msg_acks(id, result) VALUES (?, 42)", self.job)
        self.assertEqual(self.first.rows("SELECT outcome, result FROM msg_runs"), [("done", 42)])

    @support.local_only("on MongoDB a release takes effect at COMMIT")
    def test_a_rollback_restores_the_earlier_claim(self):
        self.first.claim("t")
        self.first.rows("BEGIN")
        self.first.rows("SELECT msg_release(?)", self.job)
        self.assertEqual(self.first.claim("t")["attempts"], 2)
        self.first.rows("ROLLBACK")
        both = json.dumps([self.job, self.first.enqueue("t")])
        self.first.claim("t")
        self.first.rows("BEGIN")
        self.assertEqual(self.first.one("SELECT msg_ack(?)", both), 2)
        self.first.rows("ROLLBACK")
        self.assertEqual(self.first.one("SELECT msg_ack(?)", self.job), 1)


class Extend(support.Case):
    def test_inside_a_transaction_it_keeps_the_job(self):
        db = self.db()
        job = db.enqueue("t")
        db.rows("BEGIN")
        db.claim("t")
        earliest_end = time.time() * 1000 + 3_000_000
        self.assertEqual(db.one("SELECT msg_extend(?, 3600000)", job), 1)
        self.assertGreater(db.one("SELECT until FROM msg_locks"), earliest_end)
        self.assertEqual(db.one("SELECT msg_ack(?)", job), 1)
        self.assertEqual(db.one("SELECT msg_extend(?, 1)", job), 0)
        db.rows("COMMIT")
        self.assertEqual(db.rows("SELECT id FROM msg_locks"), [])
        self.assertIsNone(db.claim("t"))

    def test_a_rollback_restores_the_end_of_each_lease(self):
        db = self.db("worker")
        jobs = json.dumps([db.enqueue("t") for _ in range(41)])
        db.claims("t", 40, 600_000)
        db.claim("t", 700_000)
        ends = []
        for begin, lease_ms in (("BEGIN", 800_000), ("SAVEPOINT s", 900_000)):
            ends.append(db.rows("SELECT until FROM msg_locks ORDER BY id"))
            db.rows(begin)
            self.assertEqual(db.one("SELECT msg_extend(?, ?)", jobs, lease_ms), 41)
        for rollback in ("ROLLBACK TO s", "ROLLBACK"):
            db.rows(rollback)
            self.assertEqual(db.rows("SELECT until FROM msg_locks ORDER BY id"), ends.pop())
        self.assertEqual(db.one("SELECT msg_ack(?)", jobs), 41)


class MaxAttempts(support.Case):
    def test_the_limit_is_that_of_the_worker(self):
        cases = ((100, 1, "ready"), (2, 100, "dead"))
        for (own, other, state), end in itertools.product(cases, ("expiry", "release")):
            with self.subTest(own=own, other=other, end=end):
                topic = f"{state}.{end}"
                worker = self.db(options={"max_attempts": own})
                bystander = self.db(options={"max_attempts": other})
                job = worker.enqueue(topic)
                worker.rows("SELECT msg_release(id) FROM msg_claim(?)", topic)
                token = worker.claim(topic)["token"]
                worker.close()
                call = "msg_extend(?, 1, ?)" if end == "expiry" else "msg_release(?, ?)"
                self.assertEqual(bystander.one(f"SELECT {call}", job, token), 1)
                support.clock.advance(10)  # The lease of 1 ms ends.
                bystander.claim("elsewhere")
                bystander.close()
                # In the multi layout only a claim on the topic itself is sure to end the lease.
                successor = self.db(options={"max_attempts": 100})
                claimed = successor.claim(topic)
                self.assertEqual("ready" if claimed else successor.state(job), state)
                successor.close()


class Reply(support.Case):
    def test_the_answer_does_not_depend_on_the_selected_columns(self):
        askers, worker = [self.db("ann"), self.db("bob")], self.db()
        answers = {}
        for columns in ("*", "id, token, value", "id, sender"):
            askers[0].enqueue("t")
            askers[1].enqueue("t", msg="note", delete_after_processing=True)
            answers[columns] = []
            for job in worker.column(f"SELECT {columns} FROM msg_claim('t', 2)"):
                self.assertEqual(worker.one("SELECT msg_ack(?)", job), 1)
                answers[columns] += worker.rows(
                    "SELECT recipients, msg, priority, ttl, timing_out, delete_after_processing"
                    " FROM msg_messages WHERE id = ?",
                    worker.one("SELECT msg_reply(?, 2)", job),
                )
            self.assertEqual([row[0] for row in answers[columns]], ['["ann"]', '["bob"]'])
            self.assertEqual(answers[columns], answers["*"])


class AutomaticName(support.Case):
    @support.local_only("the name does not depend on the store")
    def test_it_differs_where_host_program_and_pid_are_equal(self):
        names = set()
        for worker in (self.worker(), self.worker()):
            names.add(worker.one("SELECT msg_open()").replace(f"-{worker.pid}-", "-1-"))
        self.assertEqual(len(names), 2)


if __name__ == "__main__":
    support.main()
