"""msg_ack_results acknowledges many jobs with their results in one call."""

import json

import support

VALUES = [0.1 + 0.2, 5e-324, -(2**63), "a\0b", b"\0\xff", "", None, "x" * (2 << 20)]


class AckResults(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db("me")
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d')")

    def claimed(self, count):
        for _ in range(count):
            self.me.enqueue("t")
        rows = self.me.rows("SELECT id, token FROM msg_claim('t', ?)", count)
        return [id for id, _ in rows], rows[0][1]

    def ack(self, ids, token, *results):
        return self.me.one(f"SELECT msg_ack_results(?, ?{', ?' * len(results)})", json.dumps(ids), token, *results)

    def results(self, ids):
        return [self.me.one("SELECT result FROM msg_runs WHERE id = ?", id) for id in ids]

    def test_each_job_gets_the_result_that_msg_acks_would_store(self):
        singly, token = self.claimed(len(VALUES))
        for id, value in zip(singly, VALUES, strict=True):
            self.me.rows("INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ?)", id, token, value)
        for in_transaction in (False, True):
            ids, token = self.claimed(len(VALUES))
            ids.reverse()
            if in_transaction:
                self.me.rows("BEGIN")
            self.assertEqual(self.ack(ids, token, *VALUES), len(VALUES))
            if in_transaction:
                self.me.rows("COMMIT")
            self.assertEqual(self.results(ids), self.results(singly))
            self.assertEqual(self.results(ids)[:-1], VALUES[:-1])

    def test_json_stays_json(self):
        [id], token = self.claimed(1)
        self.assertEqual(self.me.one("SELECT msg_ack_results(?, ?, json('[1]'))", id, token), 1)
        self.assertEqual(json.loads(self.me.one("SELECT msg_status(?)", id))["result"], [1])

    def test_a_lost_job_is_not_counted_and_shifts_no_result(self):
        ids, token = self.claimed(3)
        self.me.rows("SELECT msg_ack_results(?, ?, 'first')", ids[1], token)
        self.assertEqual(self.ack(ids, token, 0, 1, 2), 2)
        self.assertEqual(self.results(ids), [0, "first", 2])

    def test_the_store_is_called_no_more_often_than_for_one_job(self):
        def calls(count):
            ids, token = self.claimed(count)
            self.me.rows("BEGIN")
            before = self.me.one("SELECT value FROM msg_stats WHERE name = 'store_calls'")
            self.ack(ids, token, *range(count))
            after = self.me.one("SELECT value FROM msg_stats WHERE name = 'store_calls'")
            self.me.rows("COMMIT")
            return after - before

        self.assertLessEqual(calls(20), calls(1) + 1)  # The policies may be due for a new read.

    def test_each_id_needs_a_result(self):
        ids, token = self.claimed(2)
        self.assertFails("results is 1, not 2", self.ack, ids, token, 1)
        self.assertFails("results is 3, not 2", self.ack, ids, token, 1, 2, 3)
        self.assertFails("a result for each id", self.me.one, "SELECT msg_ack_results()")
        self.assertEqual(self.ack([], token), 0)
        self.assertEqual([self.me.state(id) for id in ids], ["claimed"] * 2)


if __name__ == "__main__":
    support.main()
